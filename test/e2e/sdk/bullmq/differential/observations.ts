// Removes from an observation whatever differs between two runs on Redis, and finds the first difference between
// two observations. Everything that this file does not mention is compared exactly.
import { HOUR_MS } from "../application.js";

type Fields = Record<string, unknown>;
export type QueueEvent = readonly [name: string, payload: unknown];

const UUID = /[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}/g;
const TIME = /\b\d{13}\b/g;
/** Fields that Redis reads from a set or a hash. */
const UNORDERED = new Set(["unprocessed", "failed", "children", "items", "jobs"]);

/** The support table lists how these differ. The interpreter compares the `delay` of jobs that are not due. */
const INEXACT_JOB_FIELDS = new Set(["delay", "deferredFailure"]);

export class Normalizer {
  readonly #uuids = new Map<string, string>();

  /** @param epochMs the start of the first run. Times become whole hours since then. */
  constructor(readonly epochMs: number) {}

  normalize(value: unknown): unknown {
    if (typeof value === "string") return this.text(value);
    if (typeof value === "number") return value > 1e12 ? this.text(String(value)) : value;
    if (Array.isArray(value)) return value.map((item) => this.normalize(item));
    if (typeof value !== "object" || value === null) return value;
    const fields = (value as { toJSON?: () => Fields }).toJSON?.() ?? (value as Fields);
    const entries = Object.entries(fields)
      .filter(([, item]) => item !== undefined && typeof item !== "function")
      .filter(([key]) => !("attemptsMade" in fields && INEXACT_JOB_FIELDS.has(key)))
      .map(([key, item]) => [this.text(key), this.#field(key, item, fields)] as const);
    return Object.fromEntries(entries.toSorted(([a], [b]) => a.localeCompare(b)));
  }

  /** Replaces times, and the random IDs of a flow's jobs. */
  text(text: string): string {
    return text
      .replace(UUID, (uuid) => {
        if (!this.#uuids.has(uuid)) this.#uuids.set(uuid, `uuid${this.#uuids.size}`);
        return this.#uuids.get(uuid) ?? uuid;
      })
      .replace(TIME, (time) => `T+${Math.round((Number(time) - this.epochMs) / HOUR_MS)}h`);
  }

  #field(key: string, value: unknown, owner: Fields): unknown {
    if (key === "token") return "token";
    if (key === "stacktrace" && value !== null) {
      const stacks = (typeof value === "string" ? JSON.parse(value) : value) as string[];
      return stacks.map((stack) => this.text(stack.split("\n")[0] ?? ""));
    }
    // A scheduler derives these from the current time.
    if (key === "offset") return typeof value;
    if (key === "delay" && typeof value === "number" && value < 1e12 && value > 1_000) {
      const isScheduled = owner["repeatJobKey"] !== undefined || "repeat" in owner;
      return isScheduled ? "positive" : `${Math.round(value / HOUR_MS)}h`;
    }
    const normal = this.normalize(value);
    return UNORDERED.has(key) && Array.isArray(normal) ? sorted(normal) : normal;
  }
}

/** Reduces the results that depend on the current time. */
export function stableResult(method: string, result: unknown): unknown {
  switch (method) {
    case "getRateLimitTtl":
    case "moveToWait":
      return Number(result) > 0 ? `${Math.round(Number(result) / HOUR_MS)}h` : result;
    // Redis counts its own leftover keys, such as the logs of a job that was replaced.
    case "removeOrphanedJobs":
      return typeof result;
    case "getMetrics":
      return (result as { meta: { count: number } }).meta.count;
    default:
      return result;
  }
}

/** Arranges normalized events by job, and as one sequence, so that a test can ignore the order between jobs. */
export function arrangeEvents(events: readonly QueueEvent[]): Fields {
  const eventsByJob: Record<string, QueueEvent[]> = {};
  const jobOf = ([, payload]: QueueEvent) => (payload as { jobId?: string }).jobId ?? "queue";
  for (const event of events) (eventsByJob[jobOf(event)] ??= []).push(event);
  // Redis removes a job's children in the order of a set, and the last one makes its parent wait first.
  const removed = new Set(events.filter(([name]) => name === "removed").map(jobOf));
  const eventOrder = events
    .filter((event) => !removed.has(jobOf(event)))
    .map((event) => `${event[0]} ${jobOf(event)}`);
  return { eventsByJob, eventOrder };
}

export function sorted<T>(values: readonly T[]): T[] {
  return values.toSorted((a, b) => JSON.stringify(a).localeCompare(JSON.stringify(b)));
}

/** Describes the first place in which two normalized values differ, apart from the `ignored` fields. */
export function firstDifference(
  expected: unknown,
  actual: unknown,
  ignored: ReadonlySet<string>,
  path = "",
): string | undefined {
  if (Object.is(expected, actual)) return undefined;
  const show = (value: unknown) => (value === undefined ? "nothing" : JSON.stringify(value));
  const here = `at ${path}\n  expected ${show(expected)}\n  received ${show(actual)}`;
  if (!isObject(expected) || !isObject(actual)) return here;
  if (Array.isArray(expected) !== Array.isArray(actual)) return here;
  for (const key of new Set([...Object.keys(expected), ...Object.keys(actual)])) {
    if (ignored.has(key)) continue;
    const difference = firstDifference(expected[key], actual[key], ignored, `${path}/${key}`);
    // A short value is easier to understand as a whole.
    if (difference !== undefined)
      return here.length < 700 && ignored.size === 0 ? here : difference;
  }
  return undefined;
}

function isObject(value: unknown): value is Fields {
  return typeof value === "object" && value !== null;
}
