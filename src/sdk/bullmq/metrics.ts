// The `metrics` option of BullMQ's workers: finished jobs in total and per minute, in one variable per outcome.
import { hasRevision, writeJson } from "./changes.js";
import type { MeshQueue } from "./mesh-queue.js";

type Outcome = "completed" | "failed";

const MINUTE_MS = 60_000;

interface Series {
  readonly count: number;
  /** The time and the total count when counting of the current minute started. */
  readonly sinceMs: number;
  readonly countBefore: number;
  /** The counts of the earlier minutes, newest first. */
  readonly minutes: readonly number[];
}

const keyOf = (outcome: Outcome): string => `metrics/${outcome}`;

function withJob(series: Series | undefined, atMs: number, maxMinutes: number): Series {
  if (series === undefined) return { count: 1, sinceMs: atMs, countBefore: 0, minutes: [] };
  const { count, sinceMs, countBefore, minutes } = series;
  const elapsedMinutes = Math.min(
    Math.floor(atMs / MINUTE_MS) - Math.floor(sinceMs / MINUTE_MS),
    maxMinutes,
  );
  if (elapsedMinutes <= 0) return { ...series, count: count + 1 };
  const idleMinutes = Array.from({ length: elapsedMinutes - 1 }, () => 0);
  const allMinutes = [...idleMinutes, count - countBefore, ...minutes];
  return {
    count: count + 1,
    sinceMs: atMs,
    countBefore: count,
    minutes: allMinutes.slice(0, maxMinutes),
  };
}

/** Jobs that finish while a write is in flight share the next one. */
export class MetricsRecorder {
  readonly #queue: MeshQueue;
  readonly #outcome: Outcome;
  readonly #maxMinutes: number;
  #timesMs: number[] = [];
  #lastWrite: Promise<unknown> = Promise.resolve();

  constructor(queue: MeshQueue, outcome: Outcome, maxMinutes: number) {
    this.#queue = queue;
    this.#outcome = outcome;
    this.#maxMinutes = maxMinutes;
  }

  /** Resolves once the job is counted. */
  record(atMs: number): Promise<unknown> {
    if (this.#timesMs.push(atMs) === 1) {
      const write = (): Promise<void> => this.#write();
      this.#lastWrite = this.#lastWrite.then(write, write);
    }
    return this.#lastWrite;
  }

  async #write(): Promise<void> {
    const timesMs = this.#timesMs;
    this.#timesMs = [];
    const queue = this.#queue;
    const variable = queue.variable(keyOf(this.#outcome));
    for (let isApplied = false; !isApplied;) {
      const stored = await queue.read<Series>(variable);
      const value = timesMs.reduce(
        (series, atMs) => withJob(series, atMs, this.#maxMinutes),
        stored?.value,
      );
      const conditions = [hasRevision(variable, stored?.revision)];
      isApplied = (await queue.transact([writeJson(variable, value)], { conditions })).applied;
    }
  }
}

export async function readMetrics(
  queue: MeshQueue,
  outcome: Outcome,
  start: number,
  end: number,
): Promise<[string[], string[], number]> {
  const series = (await queue.read<Series>(queue.variable(keyOf(outcome))))?.value;
  if (series === undefined) return [[], [], 0];
  const { count, sinceMs, countBefore, minutes } = series;
  const range = minutes.slice(start, end === -1 ? undefined : end + 1);
  return [[count, sinceMs, countBefore].map(String), range.map(String), minutes.length];
}
