// What the importer and its targets exchange. A target stores jobs as tasks for taskmesh handlers, or as jobs for the
// BullMQ backend.
import { createHash } from "node:crypto";
import { isPlain } from "../../contract/input/text-rule.js";
import type { JobRecord } from "../model/records.js";
import type { BacklogJob } from "../redis/backlog.js";
import type { StoredScheduler } from "../redis/redis-format.js";

const MAX_KEY_LENGTH = 200;
export const TASK_REMOVED_REASON =
  "imported earlier, but the task has been removed and cannot be verified";
export const PAYLOAD_HIDDEN_REASON =
  "already in the mesh, but this token cannot read payloads to verify the copy";

/** A job that can run on its own. */
export interface BullJob extends JobRecord {
  readonly kind: "job";
  readonly stored: BacklogJob;
}

/** Why a job or scheduler stays in BullMQ. */
export interface LeftBehind {
  readonly kind: "left";
  readonly reason: string;
}

/** The mesh holds a copy, so the original can be deleted. */
export interface Imported {
  readonly kind: "imported";
  /** The parts of the original that the copy lacks. */
  readonly losses: readonly string[];
}

export type Outcome = Imported | LeftBehind;
/** `nextJob` is undefined if that job needs no task of its own. */
export type SchedulerOutcome = Outcome & { readonly nextJob?: Outcome | undefined };

export interface Target {
  /** Runs first, with the IDs of the jobs that may be imported. */
  prepare(jobIds: ReadonlySet<string>): Promise<void>;
  /** Stores the jobs in order. */
  importJobs(jobs: readonly BullJob[]): Promise<ReadonlyMap<BullJob, Outcome>>;
  /** Never overwrites anything in the mesh. */
  importScheduler(scheduler: StoredScheduler, next?: BullJob): Promise<SchedulerOutcome>;
  close?(): Promise<void>;
}

export function leftBehind(reason: string): LeftBehind {
  return { kind: "left", reason };
}

export function rejectAsLossy(losses: readonly string[]): LeftBehind {
  return leftBehind(`would lose its ${losses.join(" and ")}; pass --allow-lossy to accept that`);
}

/** Undefined if no field differs from the copy of an earlier import. */
export function rejectIfChanged(fields: readonly string[]): LeftBehind | undefined {
  if (fields.length === 0) return undefined;
  return leftBehind(
    `imported earlier with different ${fields.join(", ")}; reconcile the two copies manually`,
  );
}

/** BullMQ reuses IDs after a queue is obliterated; the timestamp distinguishes those jobs. */
export function importKeyOf(source: string, id: string, timestamp: string): string {
  const key = `bullmq:${source}:${id}:${timestamp}`;
  if (key.length <= MAX_KEY_LENGTH && isPlain(key)) return key;
  return `bullmq:${createHash("sha256").update(key).digest("hex")}`;
}
