// A job that a worker of this process has started: one attempt of its task, and BullMQ's lock on it.
import type { WorkerOptions } from "bullmq";
import pRetry from "p-retry";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import type { TaskError } from "../../gen/mesh/v1/task.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import { type WriterScope, writerTracker } from "../../rpc/calls/writer-tracker.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import type { Job } from "./job-format.js";
import type { Attempt } from "./lane.js";
import { RETRY } from "./session.js";

const MAX_DASHBOARD_PROGRESS = 2_048;

/** The worker that holds a job. Any BullMQ object of the process may end the job. */
export interface Holder {
  readonly options: WorkerOptions;
  readonly scope: WriterScope;
  /** Ignores the jobs whose end has been sent. */
  runsOtherJob(held: HeldJob): boolean;
  forget(held: HeldJob): void;
  pauseIntake(waitMs?: number): void;
  recordMetric(outcome: "completed" | "failed", atMs: number): Promise<unknown> | undefined;
}

export interface StoredState extends Pick<
  HeldJob,
  "job" | "mayHaveChildren" | "failedChildRevision"
> {
  readonly hasStalled: boolean;
}

export class HeldJob {
  /** False if the job is known to have none. */
  mayHaveChildren = false;
  /** The revision of the failed child's variable, if this attempt fails for that child. */
  failedChildRevision: number | undefined;
  /** On the monotonic clock. */
  lockedUntilMs: number;
  isEnding = false;
  #hasEnded = false;
  readonly #rejectionsBefore = writerTracker.rejections;

  /** @param isAutomatic true if a processor runs the job, false if the application fetched it with `getNextJob` */
  constructor(
    readonly consumer: Holder,
    readonly attempt: Attempt,
    readonly token: string,
    readonly isAutomatic: boolean,
    public job: Job,
  ) {
    this.lockedUntilMs = monotonicMs() + (consumer.options.lockDuration ?? 0);
  }

  restore({ job, mayHaveChildren, failedChildRevision }: StoredState): void {
    this.job = { ...job, task: { ...job.task, startedAtMs: Date.now() } };
    [this.mayHaveChildren, this.failedChildRevision] = [mayHaveChildren, failedChildRevision];
  }

  isHeld(): boolean {
    return !this.#hasEnded && this.attempt.isHeld();
  }

  /** Whether the error comes from a write outside the worker's context, which a full Redis has rejected. */
  isRejectedWrite({ message, stack }: TaskError): boolean {
    const { type } = this.attempt.assignment;
    return writerTracker.excuses(type, this.#rejectionsBefore, () => `${message}\n${stack}`);
  }

  /** Waits for the transaction that ends the attempt. If that is rejected, the job stays active. */
  async end<T>(transaction: Promise<T>): Promise<T> {
    this.isEnding = true;
    try {
      const result = await transaction;
      this.#hasEnded = true;
      this.consumer.forget(this);
      return result;
    } finally {
      this.isEnding = false;
    }
  }

  /** An outage must not fail a job, so this retries for as long as the job is held. */
  retry<T>(call: () => Promise<T>): Promise<T> {
    const shouldRetry = ({ error }: { error: Error }): boolean =>
      error instanceof UnavailableError && this.isHeld();
    return pRetry(call, { ...RETRY, shouldRetry });
  }

  /** Shows progress in the dashboard. */
  showProgress(value: unknown): void {
    const text = JSON.stringify(value);
    if (typeof value === "number" && value >= 0 && value <= 100)
      this.attempt.progress(value, undefined);
    else if (text.length <= MAX_DASHBOARD_PROGRESS && jsonFaultOf(text) === undefined)
      this.attempt.progress(undefined, text);
  }
}
