// The options that change the limits of queues, keys and named limits.
import { formatExactDuration } from "../../../contract/input/duration.js";
import { valueAt } from "../../../contract/presentation.js";
import { usageError } from "../../../tooling/exit.js";
import { textOf } from "../../../tooling/gateway-client.js";
import { durationParser } from "../../context.js";

/** Where each option's limit is in the JSON. Keys and named limits have only the first ones. */
export const LIMIT_OF_OPTION = {
  concurrency: "concurrency",
  rate: "rate",
  weight: "weight",
  "worker-wait": "workerWaitMs",
  "key-concurrency": "perKey.concurrency",
  "key-rate": "perKey.rate",
  "key-ordered": "perKey.ordered",
  "keep-completed": "retention.completedMs",
  "keep-dead": "retention.deadMs",
  "keep-completed-count": "retention.completedCount",
  "keep-dead-count": "retention.deadCount",
} as const;

export interface Rate {
  readonly count: number;
  readonly perMs: number;
}

export interface LimitOptions {
  readonly concurrency?: number;
  readonly rate?: Rate;
  readonly burst?: number;
  readonly weight?: number;
  readonly clear?: readonly (keyof typeof LIMIT_OF_OPTION)[];
}

/**
 * The body of a change, in which undefined keeps a limit and null removes it.
 * @param queueLimits the limits that only a queue has
 */
export function changeOf(options: LimitOptions, queueLimits: object = {}): object {
  const { concurrency, rate, burst, weight, clear = [] } = options;
  const body: Record<string, unknown> = {
    concurrency,
    rate: withBurst(rate, burst),
    weight,
    ...queueLimits,
  };
  for (const option of clear) {
    if ((valueAt(body, LIMIT_OF_OPTION[option]) ?? null) !== null)
      throw usageError(`--clear ${option} cannot be combined with --${option}`);
    const [name = "", field] = LIMIT_OF_OPTION[option].split(".");
    if (body[name] !== null)
      body[name] = field ? { ...(body[name] as object), [field]: null } : null;
  }
  return body;
}

export function hasChanges(change: object): boolean {
  return Object.values(change).some((value) => value !== undefined);
}

/** @param prefix of the two flags */
export function withBurst(rate?: Rate, burst?: number, prefix = "--"): object | undefined {
  if (burst !== undefined && rate === undefined)
    throw usageError(`${prefix}burst needs ${prefix}rate`);
  return rate && { ...rate, burst };
}

/** Formats a rate as `--rate` accepts it. */
export function rateText({ count, perMs }: Rate): string {
  return `${textOf(count)}/${formatExactDuration(perMs)}`;
}

export function rateParser(flag: string): (text: string) => Rate {
  return (text) => {
    const [count = "", time = "", ...rest] = text.split("/").map((part) => part.trim());
    const hasValidCount = /^\d+$/.test(count) && Number(count) >= 1 && rest.length === 0;
    if (!hasValidCount || time === "")
      throw usageError(`${flag} ${text}: expected a rate such as 10/1s`);
    // "10/s" is 10/1s.
    const perMs = durationParser(flag)(/^\d/.test(time) ? time : `1${time}`);
    return { count: Number(count), perMs };
  };
}
