// What an import or an export moves, independent of how Redis or the mesh stores it.
import type { JobJson } from "bullmq";
import type { Series } from "../../sdk/bullmq/metrics.js";
import type { Scheduler } from "../../sdk/bullmq/schedulers.js";

export const STATES = [
  "waiting",
  "prioritized",
  "delayed",
  "waiting-children",
  "active",
  "completed",
  "failed",
] as const;
export type Counts = Record<(typeof STATES)[number] | "schedulers", number>;

/** An active job belongs to its worker, and never moves. */
export type MovableState = Exclude<(typeof STATES)[number], "active">;

export interface JobRecord {
  /** The prefix and the name of its queue. */
  readonly queueKey: string;
  readonly state: MovableState;
  readonly job: JobJson;
  /** Set if it is delayed. */
  readonly dueAtMs?: number | undefined;
  readonly logs: readonly string[];
  /** Whether its parent still waits for it. */
  readonly blocksParent: boolean;
  readonly children?: Children | undefined;
  /** Set if it holds its deduplication ID. */
  readonly claim?: { readonly ttlMs: number | undefined } | undefined;
  /** The job that `keepLastIfActive` adds when this one finishes. */
  readonly follower?: JobJson | undefined;
}

/** The entries are job keys, with a result as JSON text or the reason for a failure. */
export interface Children {
  readonly unprocessed: number;
  readonly processed: readonly (readonly [string, string])[];
  readonly ignored: readonly (readonly [string, string])[];
  readonly failed: readonly string[];
}

/** What moves atomically: a job, a scheduler, or a scheduler and its next job. */
export interface Item {
  readonly queueKey: string;
  readonly record?: JobRecord | undefined;
  readonly scheduler?: Scheduler | undefined;
  /** Instead: the ID of a waiting job that has moved ahead of its children, and now takes its place in the queue. */
  readonly turnOf?: string | undefined;
  /** Identifies a job whose original can stay in Redis. For a day, it is a duplicate even if its copy is gone. */
  readonly copyKey?: string | undefined;
}

/** A deduplication ID whose TTL outlasts its job. */
export interface LooseClaim {
  readonly id: string;
  readonly jobId: string;
  readonly ttlMs: number;
}

export const SETTING_FIELDS = ["paused", "concurrency", "max", "duration"] as const;
export type Settings = Partial<Record<(typeof SETTING_FIELDS)[number], string>>;

export const METRIC_OUTCOMES = ["completed", "failed"] as const;

/** The state of a queue apart from its jobs and schedulers. */
export interface QueueRecord {
  readonly settings: Settings;
  readonly lastJobNumber: number;
  /** The current window of the rate limit. */
  readonly window?: { readonly count: number; readonly ttlMs: number } | undefined;
  readonly metrics: Partial<Record<(typeof METRIC_OUTCOMES)[number], Series>>;
}

export function settingsOf(meta: Readonly<Record<string, string>>): Settings {
  return Object.fromEntries(
    SETTING_FIELDS.flatMap((field) => (field in meta ? [[field, meta[field]]] : [])),
  );
}

export function hasFinished({ state }: Pick<JobRecord, "state">): boolean {
  return state === "completed" || state === "failed";
}

export function totalOf(counts: Counts): number {
  return Object.values(counts).reduce((sum, count) => sum + count, 0);
}
