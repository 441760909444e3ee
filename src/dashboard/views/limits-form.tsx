// The form that changes the limits of a queue, a key or a named limit.
import type { ComponentChildren } from "preact";
import { defaultBurst, type QueueJson } from "../../contract/resources/queue.js";
import { useSubmit } from "../components/action.js";
import { Button } from "../components/button.js";
import { fieldText } from "./form-fields.js";

interface LimitsFormProps {
  readonly name: string;
  readonly label?: string;
  readonly path: string;
  readonly bodyOf: (fields: FormData) => object;
  readonly onClose: () => void;
  readonly children: ComponentChildren;
}

export function LimitsForm({ name, label, path, bodyOf, onClose, children }: LimitsFormProps) {
  const { onSubmit, problem } = useSubmit(async (fields, send) => {
    await send("PUT", path, bodyOf(fields));
    onClose();
    return `Saved the limits of ${name}.`;
  });
  return (
    <form class="controls limits" aria-label={label ?? `Limits of ${name}`} onSubmit={onSubmit}>
      {children}
      {problem.value === null ? null : (
        <p class="error-text" role="alert">
          {problem.value}
        </p>
      )}
      <button type="submit">Save</button>
      <Button class="quiet" onClick={onClose}>
        Go back
      </Button>
    </form>
  );
}

interface LimitFieldsProps {
  readonly limits: Pick<QueueJson, "concurrency" | "rate"> | null | undefined;
  /** Of the names of the fields, if a form has several such groups. */
  readonly prefix?: string;
}

/** The concurrency and the rate, which every scope has. */
export function LimitFields({ limits, prefix = "" }: LimitFieldsProps) {
  const { concurrency = null, rate = null } = limits ?? {};
  // A burst that was derived from the rate must follow a change of the rate.
  const hasOwnBurst =
    rate !== null && rate.fixedWindow !== true && rate.burst !== defaultBurst(rate);
  return (
    <>
      <Field
        label="Concurrency"
        name={`${prefix}concurrency`}
        value={concurrency}
        hint="no limit"
      />
      <Field label="Rate limit" name={`${prefix}rate.count`} value={rate?.count} hint="no limit" />
      <Field
        label="Period in seconds"
        name={`${prefix}rate.seconds`}
        value={rate === null ? 1 : rate.perMs / 1_000}
        hint="1"
        step="0.001"
      />
      <Field
        label="Burst"
        name={`${prefix}rate.burst`}
        value={hasOwnBurst ? rate.burst : null}
        hint="automatic"
      />
    </>
  );
}

export interface FieldProps {
  readonly label: string;
  readonly name: string;
  readonly value: number | null | undefined;
  /** What an empty field means. */
  readonly hint: string;
  readonly step?: string;
  readonly min?: string;
}

export function Field({ label, name, value = null, hint, step = "1", min = step }: FieldProps) {
  return (
    <label>
      {label}{" "}
      <input
        type="number"
        name={name}
        min={min}
        step={step}
        // Uncontrolled, because the list refreshes while the user types.
        defaultValue={value === null ? "" : String(value)}
        placeholder={hint}
      />
    </label>
  );
}

/** Null if the field is empty. */
export function numberOf(fields: FormData, name: string): number | null {
  const text = fieldText(fields, name);
  return text === "" ? null : Number(text);
}

/** Reads what `LimitFields` shows. */
export function limitsOf(fields: FormData, prefix = ""): object {
  return {
    concurrency: numberOf(fields, `${prefix}concurrency`),
    rate: rateOf(fields, `${prefix}rate`),
  };
}

function rateOf(fields: FormData, name: string): object | null {
  const count = numberOf(fields, `${name}.count`);
  if (count === null) return null;
  const perMs = Math.round((numberOf(fields, `${name}.seconds`) ?? 1) * 1_000);
  const fixedWindow = fields.has(`${name}.fixedWindow`) || undefined;
  return { count, perMs, burst: numberOf(fields, `${name}.burst`), fixedWindow };
}
