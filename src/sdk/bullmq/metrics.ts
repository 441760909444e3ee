// The `metrics` option of BullMQ's workers: finished jobs in total and per minute, in one variable per outcome.
import { MEMORY_RETRY_MS } from "../../contract/worker-protocol.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import { isOverloaded } from "../../rpc/calls/writer-scope.js";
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
  readonly #writer: () => Writer | undefined;
  #timesMs: number[] = [];
  #lastWrite: Promise<unknown> = Promise.resolve();

  /** @param writer returns another job of the worker, because those that are counted have finished */
  constructor(
    queue: MeshQueue,
    outcome: Outcome,
    maxMinutes: number,
    writer: () => Writer | undefined,
  ) {
    this.#writer = writer;
    this.#queue = queue;
    this.#outcome = outcome;
    this.#maxMinutes = maxMinutes;
  }

  /** Resolves once the job is counted, or a full Redis has postponed that. */
  record(atMs: number): Promise<unknown> {
    return this.#timesMs.push(atMs) === 1 ? this.#schedule() : this.#lastWrite;
  }

  /** Writes the counts that are postponed. Never rejects. */
  retry(): Promise<unknown> | undefined {
    return this.#timesMs.length === 0 ? undefined : this.#schedule().catch(() => undefined);
  }

  #schedule(): Promise<unknown> {
    const flush = (): Promise<void> => this.#flush();
    return (this.#lastWrite = this.#lastWrite.then(flush, flush));
  }

  async #flush(): Promise<void> {
    const timesMs = this.#timesMs;
    this.#timesMs = [];
    try {
      if (timesMs.length > 0) await this.#write(timesMs);
    } catch (error) {
      if (!isOverloaded(error)) throw error;
      const isScheduled = this.#timesMs.length > 0;
      this.#timesMs = timesMs.concat(this.#timesMs);
      if (!isScheduled) setTimeout(() => void this.retry(), MEMORY_RETRY_MS).unref();
    }
  }

  async #write(timesMs: readonly number[]): Promise<void> {
    const queue = this.#queue;
    const variable = queue.variable(keyOf(this.#outcome));
    for (let isApplied = false; !isApplied;) {
      const stored = await queue.read<Series>(variable);
      const value = timesMs.reduce(
        (series, atMs) => withJob(series, atMs, this.#maxMinutes),
        stored?.value,
      );
      const conditions = [hasRevision(variable, stored?.revision)];
      isApplied = (
        await queue.transact([writeJson(variable, value)], { conditions, writer: this.#writer() })
      ).applied;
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
