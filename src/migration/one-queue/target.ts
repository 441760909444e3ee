// The interface of an import target, which turns jobs into tasks for taskmesh handlers or into jobs for the
// BullMQ backend.
import type { LeftBehind } from "./bullmq-job.js";
import type { BullJob, BullScheduler } from "../redis/bullmq-source.js";

/** The mesh holds a copy, so the original can be deleted. */
export interface Imported {
  readonly kind: "imported";
  /** The parts of the original that the copy lacks. */
  readonly losses: readonly string[];
}

export type Outcome = Imported | LeftBehind;

export interface ImportedScheduler extends Imported {
  /** Undefined if the next job needs no task of its own. */
  readonly nextJob: Outcome | undefined;
}

export interface Target {
  /**
   * Runs before the other methods.
   * @param jobIds the jobs that may be imported
   */
  prepare?(jobIds: ReadonlySet<string>): Promise<void>;
  /** Stores the jobs in order. */
  importJobs(jobs: readonly BullJob[]): Promise<ReadonlyMap<BullJob, Outcome>>;
  /** Never overwrites anything in the mesh. */
  importScheduler(scheduler: BullScheduler): Promise<ImportedScheduler | LeftBehind>;
  close?(): Promise<void>;
}
