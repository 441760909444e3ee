// Finishes the attempt of an active job as completed, failed, retried, delayed or waiting for children.
import { setTimeout as sleep } from "node:timers/promises";
import type { MoveToWaitingChildrenOpts } from "bullmq";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import { type AttemptResult, DEFAULT_MAX_RESULT_BYTES } from "../../worker/attempts/outcome.js";
import type { Consumer } from "./consumer.js";
import { releaseIdOf } from "./deduplication.js";
import {
  childCompleted,
  childFailed,
  countChildren,
  isUnprocessed,
  markWaiting,
  type Release,
  releaseIfReady,
} from "./dependencies.js";
import {
  failedChildren,
  lockMismatch,
  missingJob,
  missingLock,
  notInState,
  pendingChildren,
} from "./errors.js";
import type { HeldJob } from "./held-job.js";
import {
  type Attempts,
  attemptsOf,
  checkedDelay,
  encodeResult,
  PARENT_DELAY_MS,
  parentOf,
} from "./job-format.js";
import { findTask, type NewChanges, variableChanges } from "./jobs.js";
import type { MeshQueue } from "./mesh-queue.js";
import { type KeepOptions, removesImmediately } from "./queue-settings.js";

/** With this token, BullMQ skips the check of the lock. */
const ANY_TOKEN = "0";
const RETRY_MS = 200;
const PROMOTION_POLL_MS = 5;
const MAX_PROMOTION_POLLS = 20;
/** Maximum total length of a job's stack traces, in characters. The oldest are dropped first. */
const MAX_STACKTRACE_LENGTH = 200_000;
const MAX_REASON_LENGTH = 65_536;

/** What BullMQ passes along with a failure. */
export interface FailureFields {
  readonly failedReason?: string | undefined;
  readonly stacktrace?: string | undefined;
  readonly tm?: string | undefined;
}

export class Transitions {
  readonly #queue: MeshQueue;
  readonly #held: HeldJob;
  readonly #command: string;

  /** @param command BullMQ's name for the call, which ends its error messages */
  private constructor(queue: MeshQueue, held: HeldJob, command: string) {
    this.#queue = queue;
    this.#held = held;
    this.#command = command;
  }

  /** Rejects unless a worker of this process holds the job with that token. */
  static async of(
    queue: MeshQueue,
    jobId: string,
    token = ANY_TOKEN,
    command: string,
  ): Promise<Transitions> {
    const held = queue.held.get(jobId);
    if (held?.isHeld() === true) {
      if (token !== held.token && token !== ANY_TOKEN) throw lockMismatch(jobId, command);
      // The events of the job's pending updates must precede those of the transition.
      await held.lastWrite;
      return new Transitions(queue, held, command);
    }
    const task = await findTask(queue, jobId);
    if (task === undefined) throw missingJob(jobId, command);
    const isActive = task.status === TaskStatus.RUNNING;
    throw token === ANY_TOKEN && !isActive
      ? notInState(jobId, "active", command)
      : missingLock(jobId, command);
  }

  get isAutomatic(): boolean {
    return this.#held.isAutomatic;
  }

  /**
   * BullMQ's worker loop does not start the next job until this returns. It therefore returns before the result
   * is durable, unless something else depends on the result being durable.
   */
  async complete(
    value: unknown,
    keep: KeepOptions["removeOnComplete"],
    consumer: Consumer | undefined,
  ): Promise<void> {
    const queue = this.#queue;
    const held = this.#held;
    const { job } = held;
    const { id, opts } = job.envelope;
    const json = (JSON.stringify(value) as string | undefined) ?? "null";
    const stored = encodeResult(json);
    if (Buffer.byteLength(stored) > DEFAULT_MAX_RESULT_BYTES)
      throw new Error(
        `the result of job ${id} exceeds ${DEFAULT_MAX_RESULT_BYTES} bytes: store it elsewhere and return a reference`,
      );
    if (held.hasChildren) {
      const [unprocessed = 0, failed = 0] = await this.#retryWhileHeld(() =>
        countChildren(queue, job.task.id, ["unprocessed", "failed"]),
      );
      if (unprocessed > 0 && job.changes.continues !== true)
        throw pendingChildren(id, this.#command);
      if (failed > 0) throw failedChildren(id, this.#command);
    }
    const hasParent = parentOf(job) !== undefined;
    const release = hasParent
      ? await this.#retryWhileHeld(() => childCompleted(queue, job, json))
      : undefined;
    const isRemoved = removesImmediately(keep ?? consumer?.options.removeOnComplete);
    // The job's ID is free once the job is removed, and a listener may rely on that.
    const freesId = opts.deduplication !== undefined || (isRemoved && opts.jobId !== undefined);
    const isAwaited = !held.isAutomatic || freesId || release !== undefined;
    const finished = this.#finish({ kind: "result", json: stored }, isAwaited, isRemoved, release);
    this.#recordMetric(consumer, "completed");
    if (isAwaited || consumer === undefined) await finished;
    else queue.trackWrite(finished.catch(consumer.onError));
  }

  async fail(
    fields: FailureFields,
    keep: KeepOptions["removeOnFail"],
    consumer: Consumer | undefined,
  ): Promise<void> {
    const { job } = this.#held;
    await this.#storeCounters(fields, { failure: undefined });
    const isRemoved = removesImmediately(keep ?? consumer?.options.removeOnFail);
    const release = await this.#retryWhileHeld(() =>
      childFailed(this.#queue, job, fields.failedReason ?? "", isRemoved),
    );
    await this.#finish(failureOf(fields, undefined), true, isRemoved, release);
    this.#recordMetric(consumer, "failed");
  }

  /** @param fields the details of a failure, or undefined if the attempt does not count */
  async requeue(delayMs: number, fields: FailureFields | undefined): Promise<void> {
    const snoozeMs = checkedDelay(delayMs);
    const due = snoozeMs > 0 ? ({ next: "delayed", dueAtMs: Date.now() + snoozeMs } as const) : {};
    await this.#storeCounters(fields, { delay: snoozeMs }, due);
    const { taskId, attempt, maxAttempts } = this.#held.assignment;
    // A suspension has no limit on attempts or their delay, but the dashboard shows no error for it.
    const isRetry =
      fields !== undefined && attempt < maxAttempts && snoozeMs <= SUBMISSION_LIMITS.attemptMs;
    await this.#report(isRetry ? failureOf(fields, snoozeMs) : suspensionOf(snoozeMs), true);
    // An immediate retry is scheduled until the next log entry, and would look delayed.
    for (let polls = 0; isRetry && snoozeMs === 0 && polls < MAX_PROMOTION_POLLS; polls += 1) {
      const task = await this.#queue.task(taskId).catch(() => undefined);
      if (task?.status !== TaskStatus.SCHEDULED || task.fence !== this.#held.assignment.fence)
        break;
      await sleep(PROMOTION_POLL_MS);
    }
  }

  /** Returns false if there is no child to wait for. */
  async waitForChildren({ child }: MoveToWaitingChildrenOpts): Promise<boolean> {
    const queue = this.#queue;
    const { task, envelope } = this.#held.job;
    const [unprocessed = 0, failed = 0] = await countChildren(queue, task.id, [
      "unprocessed",
      "failed",
    ]);
    if (failed > 0) throw failedChildren(envelope.id, this.#command);
    if (unprocessed === 0) return false;
    if (child !== undefined && !(await isUnprocessed(queue, task.id, `${child.queue}:${child.id}`)))
      return false;
    await this.#storeCounters(undefined, { continues: undefined }, { next: "waiting-children" });
    await this.#retryWhileHeld(() => markWaiting(queue, task.id));
    await this.#report(suspensionOf(PARENT_DELAY_MS), true);
    // The last child may have finished while this job was still active.
    await releaseIfReady(queue, task.id).catch(rethrowUnlessTemporary);
    return true;
  }

  /** The counters are stored before the report, so the next attempt always finds them. */
  async #storeCounters(
    fields: FailureFields | undefined,
    changes: NewChanges,
    { next, dueAtMs }: Pick<Attempts, "next" | "dueAtMs"> = {},
  ): Promise<void> {
    const { job, assignment } = this.#held;
    const before = attemptsOf(job);
    const failure = fields && {
      made: before.made + 1,
      failedReason: fields.failedReason?.slice(0, MAX_REASON_LENGTH),
      stacktrace: newestTraces(fields.stacktrace),
      trace: fields.tm ?? before.trace,
    };
    const attempts = { ...before, ...failure, fence: assignment.fence, next, dueAtMs };
    const write = { changes: variableChanges(assignment.taskId, { ...changes, attempts }) };
    const { isWritten } = await this.#retryWhileHeld(() => this.#queue.variables.write(write));
    if (!isWritten) throw missingJob(job.envelope.id, this.#command);
  }

  async #finish(
    result: AttemptResult,
    isAwaited: boolean,
    isRemoved: boolean,
    release: Release | undefined,
  ): Promise<void> {
    const { job } = this.#held;
    await this.#report(result, isAwaited);
    if (isRemoved) this.#queue.markRemoved(job.task.id);
    // Neither call is needed for correctness: a finished job holds no deduplication ID, and the sweep
    // reschedules the parent.
    await Promise.all([releaseIdOf(this.#queue, job, false), release?.()]).catch(
      rethrowUnlessTemporary,
    );
  }

  async #report(result: AttemptResult, isAwaited: boolean): Promise<void> {
    if (!(await this.#held.finish(result, isAwaited)))
      throw missingLock(this.#held.job.envelope.id, this.#command);
  }

  #recordMetric(consumer: Consumer | undefined, outcome: "completed" | "failed"): void {
    const recorded = consumer?.metrics?.[outcome].record(Date.now());
    if (recorded !== undefined)
      this.#queue.trackWrite(this.#queue.session.track(recorded).catch(consumer?.onError));
  }

  /** An outage must not fail a job that has been processed, so this retries for as long as the job is held. */
  async #retryWhileHeld<T>(call: () => Promise<T>): Promise<T> {
    for (;;) {
      if (!this.#held.isHeld()) throw missingLock(this.#held.job.envelope.id, this.#command);
      try {
        return await call();
      } catch (error) {
        rethrowUnlessTemporary(error);
        // BullMQ has stopped renewing the lock.
        this.#held.lockedUntilMs = Infinity;
        await sleep(RETRY_MS);
      }
    }
  }
}

function rethrowUnlessTemporary(error: unknown): void {
  if (!(error instanceof UnavailableError)) throw error;
}

function suspensionOf(snoozeMs: number): AttemptResult {
  return { kind: "suspended", suspension: { sleeps: [], events: [], children: false, snoozeMs } };
}

/** @param retryAfterMs undefined if the failure is final */
function failureOf(
  { failedReason = "", stacktrace = "[]" }: FailureFields,
  retryAfterMs: number | undefined,
): AttemptResult {
  const stack = ((JSON.parse(stacktrace) as string[]).at(-1) ?? "").slice(0, MAX_REASON_LENGTH);
  const name = /^\w+(?=[:\n])/.exec(stack)?.[0] ?? "Error";
  const error = { name, message: failedReason.slice(0, MAX_REASON_LENGTH), stack };
  return {
    kind: "failure",
    failure: { error, retryable: retryAfterMs !== undefined, timedOut: false, retryAfterMs },
  };
}

function newestTraces(json: string | undefined): string | undefined {
  if (json === undefined || json.length <= MAX_STACKTRACE_LENGTH) return json;
  const traces = (JSON.parse(json) as string[]).map((trace) => trace.slice(0, MAX_REASON_LENGTH));
  let length = 0;
  const firstDropped = traces.findLastIndex(
    (trace) => (length += trace.length) > MAX_STACKTRACE_LENGTH,
  );
  return JSON.stringify(traces.slice(firstDropped + 1));
}
