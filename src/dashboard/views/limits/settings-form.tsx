// The form for the settings that keys and named limits share.
import type { ComponentChildren } from "preact";
import type { NamedLimitJson } from "../../../contract/resources/limit.js";
import { useSubmit } from "../../components/action.js";
import { FormFooter } from "../../components/form-footer.js";
import { formatNumber } from "../../components/figure.js";
import { Field, numberOf, RateFields, rateOf } from "../rate-fields.js";

type Settings = Pick<NamedLimitJson, "concurrency" | "rate" | "running">;

export function runningText({ running, concurrency }: Settings): string {
  return formatNumber(running) + (concurrency === null ? "" : ` / ${formatNumber(concurrency)}`);
}

interface SettingsFormProps {
  readonly name: string;
  readonly path: string;
  readonly settings: Settings | undefined;
  /** Further fields, and their part of the body. */
  readonly children?: ComponentChildren;
  readonly bodyOf?: (fields: FormData) => object;
  readonly onClose: () => void;
}

export function SettingsForm({
  name,
  path,
  settings,
  children,
  bodyOf,
  onClose,
}: SettingsFormProps) {
  const { onSubmit, problem } = useSubmit(async (fields, send) => {
    const shared = { concurrency: numberOf(fields, "concurrency"), rate: rateOf(fields, "rate") };
    await send("PUT", path, { ...shared, ...bodyOf?.(fields) });
    onClose();
    return `Saved the limits of ${name}.`;
  });
  return (
    <form class="controls limits" aria-label={`Limits of ${name}`} onSubmit={onSubmit}>
      <Field label="Concurrency" name="concurrency" value={settings?.concurrency} hint="no limit" />
      <RateFields name="rate" rate={settings?.rate ?? null} />
      {children}
      <FormFooter problem={problem.value} onClose={onClose} />
    </form>
  );
}
