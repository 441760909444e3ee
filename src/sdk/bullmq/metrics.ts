// The `metrics` option of BullMQ's workers: finished jobs in total and per minute. The transaction that finishes a job
// increments a counter, so neither a crash nor a full Redis loses it. Workers then move that count to the series.
import type { Change } from "../../gen/mesh/v1/transaction.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import { isOverloaded } from "../../rpc/calls/writer-scope.js";
import { hasRevision, increment, isSet, writeJson } from "./changes.js";
import type { MeshQueue } from "./mesh-queue.js";

type Outcome = "completed" | "failed";

const MINUTE_MS = 60_000;

export interface Series {
  readonly count: number;
  /** The time and the total count when counting of the current minute started. */
  readonly sinceMs: number;
  readonly countBefore: number;
  /** The counts of the earlier minutes, newest first. */
  readonly minutes: readonly number[];
}

export const METRICS_PREFIX = "metrics/";
const keyOf = (outcome: Outcome): string => METRICS_PREFIX + outcome;
const counterKeyOf = (outcome: Outcome): string => `${keyOf(outcome)}/new`;

export function countJob(queue: MeshQueue, outcome: Outcome): Change {
  return increment(queue.variable(counterKeyOf(outcome)));
}

interface StoredMetrics {
  readonly series: Series | undefined;
  readonly revision: number | undefined;
  /** Finished jobs that are not in the series yet. */
  readonly newJobs: number;
}

/** Reads both variables at the same moment. */
async function readStored(queue: MeshQueue, outcome: Outcome): Promise<StoredMetrics> {
  const variables = await queue.list(queue.variable(keyOf(outcome)));
  const series = variables.find(({ key }) => key === keyOf(outcome));
  return {
    series: series && (JSON.parse(series.value) as Series),
    revision: series?.revision,
    newJobs: Number(variables.find(({ key }) => key === counterKeyOf(outcome))?.value ?? 0),
  };
}

function withJobs(
  series: Series | undefined,
  jobs: number,
  atMs: number,
  maxMinutes: number,
): Series {
  if (series === undefined) return { count: jobs, sinceMs: atMs, countBefore: 0, minutes: [] };
  const { count, sinceMs, countBefore, minutes } = series;
  const elapsedMinutes = Math.min(
    Math.floor(atMs / MINUTE_MS) - Math.floor(sinceMs / MINUTE_MS),
    maxMinutes,
  );
  if (elapsedMinutes <= 0) return { ...series, count: count + jobs };
  const idleMinutes = Array.from({ length: elapsedMinutes - 1 }, () => 0);
  const allMinutes = [...idleMinutes, count - countBefore, ...minutes];
  return {
    count: count + jobs,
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
  /** When the newest job finished. Undefined unless a write is waiting. */
  #finishedAtMs: number | undefined;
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

  /** Moves the count of new jobs to the series. If Redis is full, a later job does that. */
  record(atMs: number): Promise<unknown> {
    const flush = (): Promise<void> => {
      const finishedAtMs = this.#finishedAtMs ?? atMs;
      this.#finishedAtMs = undefined;
      return this.#write(finishedAtMs).catch((error: unknown) => {
        if (!isOverloaded(error)) throw error;
      });
    };
    if (this.#finishedAtMs === undefined) this.#lastWrite = this.#lastWrite.then(flush, flush);
    this.#finishedAtMs = atMs;
    return this.#lastWrite;
  }

  async #write(atMs: number): Promise<void> {
    const queue = this.#queue;
    const variable = queue.variable(keyOf(this.#outcome));
    const counter = queue.variable(counterKeyOf(this.#outcome));
    for (let isApplied = false; !isApplied;) {
      const { series, revision, newJobs } = await readStored(queue, this.#outcome);
      if (newJobs <= 0) return;
      const changes = [
        writeJson(variable, withJobs(series, newJobs, atMs, this.#maxMinutes)),
        increment(counter, undefined, -newJobs),
      ];
      const conditions = [hasRevision(variable, revision), isSet(counter)];
      isApplied = (await queue.transact(changes, { conditions, writer: this.#writer() })).applied;
    }
  }
}

export async function readSeries(queue: MeshQueue, outcome: Outcome): Promise<Series | undefined> {
  const { series, newJobs } = await readStored(queue, outcome);
  // With no minutes to keep, none is started.
  return series === undefined && newJobs === 0
    ? undefined
    : withJobs(series, newJobs, Date.now(), 0);
}

export async function readMetrics(
  queue: MeshQueue,
  outcome: Outcome,
  start: number,
  end: number,
): Promise<[string[], string[], number]> {
  const series = await readSeries(queue, outcome);
  if (series === undefined) return [[], [], 0];
  const { count, sinceMs, countBefore, minutes } = series;
  const range = minutes.slice(start, end === -1 ? undefined : end + 1);
  return [[count, sinceMs, countBefore].map(String), range.map(String), minutes.length];
}
