// Shows and reads the rate limits and other numbers in the forms of queues, keys and named limits.
import { formatExactDuration } from "../../contract/input/duration.js";
import { defaultBurst, type QueueJson } from "../../contract/resources/queue.js";
import { formatNumber } from "../components/figure.js";
import { fieldText } from "./form-fields.js";

type Rate = NonNullable<QueueJson["rate"]>;

export function rateText({ count, perMs, burst, fixedWindow }: Rate): string {
  const pace = fixedWindow === true ? "fixed window" : `burst ${formatNumber(burst)}`;
  return `${formatNumber(count)} in ${formatExactDuration(perMs)}, ${pace}`;
}

export function RateFields({ name, rate }: { readonly name: string; readonly rate: Rate | null }) {
  // A burst that was derived from the rate must follow a change of the rate.
  const hasOwnBurst =
    rate !== null && rate.fixedWindow !== true && rate.burst !== defaultBurst(rate);
  return (
    <>
      <Field label="Rate limit" name={`${name}.count`} value={rate?.count} hint="no limit" />
      <Field
        label="Period in seconds"
        name={`${name}.seconds`}
        value={rate === null ? 1 : rate.perMs / 1_000}
        hint="1"
        step="0.001"
      />
      <Field
        label="Burst"
        name={`${name}.burst`}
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

/** Reads what `RateFields` shows. */
export function rateOf(fields: FormData, name: string): object | null {
  const count = numberOf(fields, `${name}.count`);
  if (count === null) return null;
  const perMs = Math.round((numberOf(fields, `${name}.seconds`) ?? 1) * 1_000);
  const fixedWindow = fields.has(`${name}.fixedWindow`) || undefined;
  return { count, perMs, burst: numberOf(fields, `${name}.burst`), fixedWindow };
}
