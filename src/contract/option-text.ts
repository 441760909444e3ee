// Describes the options of a submission in the same words for the CLI and the dashboard.
import type { SubmittedTaskJson } from "./resources/schemas.js";
import { formatExactDuration } from "./input/duration.js";

/** JSON has null for an unset limit, and protobuf has undefined. */
type Limits<Name extends string> = { readonly [Key in Name]?: number | null | undefined };

/** Describes a debounce rule, such as "2s after the latest submission, at most 30s after the first". */
export function debounceText(debounce: { delayMs: number } & Limits<"maxDelayMs">): string {
  const { delayMs, maxDelayMs } = debounce;
  const limit =
    typeof maxDelayMs === "number"
      ? `, at most ${formatExactDuration(maxDelayMs)} after the first`
      : "";
  return `${formatExactDuration(delayMs)} after the latest submission${limit}`;
}

/**
 * Describes a retention rule, such as "completed: 1h, at most 500; dead or cancelled: 7d". Empty if nothing is
 * set.
 */
export function retentionText(
  retention: Limits<"completedMs" | "deadMs" | "completedCount" | "deadCount"> = {},
): string {
  const rules = [
    ["completed", retention.completedMs, retention.completedCount],
    ["dead or cancelled", retention.deadMs, retention.deadCount],
  ] as const;
  return rules
    .flatMap(([status, ms, count]) => {
      const limits = [
        ...(typeof ms === "number" ? [formatExactDuration(ms)] : []),
        ...(typeof count === "number" ? [`at most ${count.toLocaleString("en")}`] : []),
      ];
      return limits.length === 0 ? [] : [`${status}: ${limits.join(", ")}`];
    })
    .join("; ");
}

/** Describes the limits of retained tasks, such as "at most 7d and 500,000 tasks". */
export function retainedLimitsText(limits: { maxCount: number } & Limits<"maxAgeMs">): string {
  const { maxAgeMs, maxCount } = limits;
  const age = typeof maxAgeMs === "number" ? `${formatExactDuration(maxAgeMs)} and ` : "";
  return `at most ${age}${maxCount.toLocaleString("en")} tasks`;
}

/** Says so if a key has returned a task that differs from the submission. */
export function submissionWarnings({ differs }: SubmittedTaskJson): string[] {
  if (differs === undefined) return [];
  const fields = new Intl.ListFormat("en").format(differs);
  return [`the key returned an existing task, which differs in ${fields}`];
}
