// Ends the attempt of an active job as completed, failed, retried, delayed or waiting for children. Each is one
// transaction, which the attempt's fence guards.
import type { KeepJobs, MoveToWaitingChildrenOpts } from "bullmq";
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { type TaskError, TaskState } from "../../gen/mesh/v1/task.js";
import type { AttemptEnd, Change, TaskRef, TrimChange } from "../../gen/mesh/v1/transaction.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import {
  atEnd,
  atTime,
  awaitingChildren,
  cappedMs,
  deleteTask,
  edit,
  exists,
  FROM_MESH,
  hasRevision,
  hasTaskIn,
  inState,
  type JobEvent,
  not,
  publish,
  pushedBack,
  RELEASED,
  report,
  stopWhen,
  variableRef,
  when,
} from "./changes.js";
import { finishClaim, releaseClaim } from "./deduplication.js";
import { countChildren } from "./dependencies.js";
import {
  failedChildren,
  lockMismatch,
  missingJob,
  missingLock,
  notInState,
  pendingChildren,
  resultTooLarge,
} from "./errors.js";
import type { HeldJob } from "./held-job.js";
import {
  type Attempts,
  attemptsOf,
  CHANGES_PREFIX,
  encodeResult,
  jsonOf,
  parentOf,
  priorityOf,
  writeChanges,
} from "./job-format.js";
import { isWindowFull } from "./limiter.js";
import type { MeshQueue } from "./mesh-queue.js";
import { countJob } from "./metrics.js";
import { isEnabled, numberOf } from "./options.js";
import { postpone } from "./writer-scopes.js";
import { MAX_VALUE_BYTES } from "../../contract/input/value-limits.js";

/** With this token, BullMQ skips the check of the lock. */
const ANY_TOKEN = "0";
/** Maximum total length of a job's stack traces, in characters. The oldest are dropped first. */
const MAX_STACKTRACE_LENGTH = 200_000;
const MAX_REASON_LENGTH = TRANSACTION_LIMITS.errorLength;
/** How many jobs BullMQ removes at a time for their age. */
const DEFAULT_AGE_LIMIT = 1_000;
/** Reported if other jobs are waiting when a job finishes. */
const BACKLOG_TAG = 0;
const MAX_KEPT = 2 ** 32 - 1;

export type KeepOption = boolean | number | KeepJobs | null | undefined;

/** What BullMQ passes along with a failure. A processor can throw anything, so the reason has no fixed type. */
export interface FailureFields {
  readonly failedReason?: unknown;
  readonly stacktrace?: string | undefined;
  readonly tm?: string | undefined;
}

export class Transitions {
  readonly held: HeldJob;
  readonly #queue: MeshQueue;
  readonly #command: string;
  readonly #ref: TaskRef;
  #asksForBacklog = false;

  private constructor(queue: MeshQueue, held: HeldJob, command: string) {
    this.held = held;
    this.#queue = queue;
    this.#command = command;
    this.#ref = queue.taskRef(held.job.task.id);
  }

  /**
   * Rejects unless a worker of this process holds the job with that token.
   * @param command BullMQ's name for the call, which ends its error messages
   */
  static async of(
    queue: MeshQueue,
    jobId: string,
    token = ANY_TOKEN,
    command: string,
  ): Promise<Transitions> {
    const held = queue.held.get(jobId);
    if (held?.isHeld() === true) {
      if (token !== held.token && token !== ANY_TOKEN) throw lockMismatch(jobId, command);
      return new Transitions(queue, held, command);
    }
    const job = await queue.findJob(jobId);
    if (job === undefined) throw missingJob(jobId, command);
    throw token === ANY_TOKEN && job.state !== TaskState.RUNNING
      ? notInState(jobId, "active", command)
      : missingLock(jobId, command);
  }

  async complete(value: unknown, keep: KeepOption, fetchNext: boolean): Promise<void> {
    const { job, mayHaveChildren } = this.held;
    const stored = encodeResult(jsonOf(value) ?? "null");
    const bytes = Buffer.byteLength(stored);
    if (bytes > MAX_VALUE_BYTES) throw resultTooLarge(job.id, bytes);
    if (mayHaveChildren) {
      const [unprocessed, failed] = await this.#countChildren();
      if (unprocessed > 0) throw pendingChildren(job.id, this.#command);
      if (failed > 0) throw failedChildren(job.id, this.#command);
    }
    const events = [
      { event: "completed", jobId: job.id, returnvalue: FROM_MESH.result, prev: "active" },
    ];
    const changes = this.#finish(TaskState.COMPLETED, events, keep, fetchNext);
    const ordered = this.#isOrdered(TaskState.COMPLETED, changes);
    await this.#end({ $case: "completed", value: stored }, changes, ordered);
  }

  async fail(fields: FailureFields, keep: KeepOption, fetchNext: boolean): Promise<void> {
    const { job, failedChildRevision } = this.held;
    const counters = this.#counters(fields);
    const attempts = {
      ...counters,
      failedForChild: failedChildRevision ?? counters.failedForChild,
    };
    const events: JobEvent[] = [
      { event: "failed", jobId: job.id, failedReason: attempts.failedReason ?? "", prev: "active" },
    ];
    if (attempts.made >= (job.envelope.opts.attempts ?? 0))
      events.push({ event: "retries-exhausted", jobId: job.id, attemptsMade: attempts.made });
    const changes = [
      ...writeChanges(this.#ref, { attempts, failure: undefined }),
      ...this.#finish(TaskState.DEAD, events, keep, fetchNext),
    ];
    const ordered = this.#isOrdered(TaskState.DEAD, changes);
    await this.#end({ $case: "dead", value: errorOf(attempts) }, changes, ordered);
  }

  /** @param fields the details of a failure, or undefined if the attempt does not count */
  async delay(fromMs: number, delayMs: number, fields: FailureFields | undefined): Promise<void> {
    const dueAtMs = fromMs + cappedMs(delayMs);
    const placement = atTime(this.#queue.session.clock.meshTimeOf(dueAtMs));
    const event = { event: "delayed", jobId: this.held.job.id, delay: dueAtMs };
    const changes = [edit(this.#ref, { placement }), this.#queue.publish(event)];
    await this.#requeue(
      fields,
      [...writeChanges(this.#ref, { delay: delayMs }), ...changes],
      false,
    );
  }

  /** @param fields see `delay`. Such a job goes to the front of the queue. */
  async retry(isLifo: boolean, fields: FailureFields | undefined): Promise<void> {
    const { job } = this.held;
    const place = (priority: number): Change =>
      edit(this.#ref, {
        placement: fields ? atEnd(isLifo && priority === 0) : pushedBack(job.id, priority),
      });
    // Only the mesh knows whether the job has a priority now, and that matters only for a place at the front.
    const isRanked = exists(this.#ref, { ranked: true });
    const placing =
      isLifo || !fields
        ? when([], stopWhen([isRanked], place(1)), place(0))
        : place(priorityOf(job));
    const event = { event: "waiting", jobId: job.id, prev: "active" };
    await this.#requeue(fields, [placing, this.#queue.publish(event)], true);
  }

  /** Returns false if there is no child to wait for. */
  async waitForChildren({ child }: MoveToWaitingChildrenOpts): Promise<boolean> {
    const queue = this.#queue;
    const { job } = this.held;
    const [[unprocessed, failed], named] = await Promise.all([
      this.#countChildren(),
      child && this.held.retry(() => queue.qualifiedSibling(child.queue).findJob(textOf(child.id))),
    ]);
    if (failed > 0) throw failedChildren(job.id, this.#command);
    const isBlockedByChild = named?.blocks === true && parentOf(named)?.id === job.id;
    if (unprocessed === 0 || (child && !isBlockedByChild)) return false;
    const changes = [
      edit(this.#ref, { placement: awaitingChildren() }),
      ...writeChanges(this.#ref, { delay: 0 }),
      queue.publish({ event: "waiting-children", jobId: job.id, prev: "active" }),
      // The last child may have finished since it was counted.
      edit(this.#ref, { placement: RELEASED }),
    ];
    await this.#requeue(undefined, changes, false);
    return true;
  }

  /**
   * BullMQ makes no second try to record a failure, which would leave the job active. The worker protocol needs no
   * transaction, so the job fails that way instead. An application that has fetched the job itself gets the error.
   */
  async failIfRejected(error: unknown, { failedReason }: FailureFields): Promise<void> {
    const { held } = this;
    if (!held.isAutomatic || !held.isHeld() || error instanceof UnavailableError) return;
    held.consumer.forget(held);
    await held.attempt.fail(
      `the failure could not be stored (${String(error)}): ${textOf(failedReason)}`,
    );
  }

  async remove(): Promise<void> {
    const queue = this.#queue;
    const { job } = this.held;
    const event = queue.publish({ event: "removed", jobId: job.id, prev: "active" });
    await this.#end(undefined, [event, ...releaseClaim(queue, job), deleteTask(this.#ref)], false);
  }

  /** A stored or imported job can wait without its priority for one attempt. `changePriority` may have set another since. */
  #restorePriority(): Change[] {
    const { job } = this.held;
    const rank = this.#queue.session.rankOf(priorityOf(job));
    if (rank === job.rank) return [];
    const key = `${CHANGES_PREFIX}priority`;
    const revision = job.variables?.find((one) => one.key === key)?.revision;
    return [when([hasRevision(variableRef(this.#ref, key), revision)], edit(this.#ref, { rank }))];
  }

  /** Whether finishing may put a parent or a deduplicated job ahead of the jobs that are waiting. */
  #isOrdered(state: TaskState, changes: readonly Change[]): boolean {
    // Trimming a failed child wakes its parent.
    if (state === TaskState.DEAD && changes.some(({ kind }) => kind?.$case === "trim")) return true;
    const { job } = this.held;
    return (
      parentOf(job) !== undefined || isEnabled(job.envelope.opts.deduplication?.keepLastIfActive)
    );
  }

  #countChildren(): Promise<[unprocessed: number, failed: number]> {
    const count = (outcome: "unprocessed" | "failed"): Promise<number> =>
      countChildren(this.#queue, this.#ref, outcome);
    return this.held.retry(() => Promise.all([count("unprocessed"), count("failed")]));
  }

  /** The changes that follow a job's last attempt. */
  #finish(
    state: TaskState,
    events: readonly JobEvent[],
    keep: KeepOption,
    fetchNext: boolean,
  ): Change[] {
    const queue = this.#queue;
    const { job, consumer } = this.held;
    const changes = finishClaim(queue, job);
    // The event must copy a result before the job is removed, but follows that of a parent that a removal wakes.
    if (state === TaskState.COMPLETED) changes.push(publish(queue.meshName, events, this.#ref));
    const rule =
      keep ?? consumer.options[state === TaskState.DEAD ? "removeOnFail" : "removeOnComplete"];
    changes.push(...removalsOf(rule, this.#ref, state));
    if (state === TaskState.DEAD) changes.push(queue.publish(...events));
    if (numberOf(consumer.options.metrics?.maxDataPoints))
      changes.push(countJob(queue, state === TaskState.DEAD ? "failed" : "completed"));
    // The report waits for Redis. The leader's outlook does not, but it knows nothing about a queue that is closed.
    this.#asksForBacklog = fetchNext && this.#isOrdered(state, changes);
    if (this.#asksForBacklog)
      changes.push(when([hasTaskIn(TaskState.PENDING)], report(BACKLOG_TAG)));
    // The queue cannot be drained while this worker runs another job.
    if (consumer.runsOtherJob(this.held)) return changes;
    const isBusy = [hasTaskIn(TaskState.PENDING, TaskState.RUNNING)];
    const max = numberOf(consumer.options.limiter?.max);
    // A worker that fetches also sees delayed jobs and its limiter.
    if (fetchNext) isBusy.push(hasTaskIn(TaskState.DELAYED));
    if (fetchNext && max !== undefined) isBusy.push(isWindowFull(queue, max));
    changes.push(when(isBusy.map(not), queue.publish({ event: "drained" })));
    return changes;
  }

  #counters(fields: FailureFields | undefined): Attempts {
    const { job } = this.held;
    const before = attemptsOf(job);
    const failure = fields && {
      made: before.made + 1,
      failedReason:
        "failedReason" in fields
          ? textOf(fields.failedReason).slice(0, MAX_REASON_LENGTH)
          : before.failedReason,
      stacktrace: newestTraces(fields.stacktrace) ?? before.stacktrace,
      trace: fields.tm ?? before.trace,
    };
    return { ...before, ...failure, fence: job.task.fence };
  }

  #requeue(fields: FailureFields | undefined, changes: Change[], ordered: boolean): Promise<void> {
    const attempts = this.#counters(fields);
    changes.unshift(...this.#restorePriority());
    // A task that was listed while it was running still has the priority of its submission.
    if ((this.held.job.task.priority ?? MAX_PRIORITY) !== MAX_PRIORITY)
      changes.unshift(edit(this.#ref, { priority: MAX_PRIORITY }));
    const outcome = fields && ({ $case: "failed", value: errorOf(attempts) } as const);
    return this.#end(outcome, [...writeChanges(this.#ref, { attempts }), ...changes], ordered);
  }

  async #end(outcome: AttemptEnd["outcome"], changes: Change[], ordered: boolean): Promise<void> {
    const hasFailed = outcome?.$case === "failed" || outcome?.$case === "dead";
    if (hasFailed && this.held.isRejectedWrite(outcome.value)) {
      const error = await postpone(this.held);
      // An application that calls `moveToFailed` itself does not expect an error.
      if (this.held.isAutomatic) throw error;
      return;
    }
    const { id, task } = this.held.job;
    const { fence, startedAtMs = 0 } = task;
    const attempt = { taskId: task.id, fence, startedAtMs, outcome };
    const { applied, reports, outlook } = await this.held.end(
      this.#queue.transact(changes, { attempt, ordered }, { isPatient: true }),
    );
    if (!applied) throw missingLock(id, this.#command);
    const ended = this.held.attempt;
    if (this.#asksForBacklog) ended.leftBacklog = reports.some(({ tag }) => tag === BACKLOG_TAG);
    ended.outlook = outlook;
  }
}

/** Applies `removeOnComplete` or `removeOnFail` after a job has finished in `state`. */
function removalsOf(keep: KeepOption, job: TaskRef, state: TaskState): Change[] {
  const rule = ruleOf(keep);
  const [count = -1, age, limit = DEFAULT_AGE_LIMIT] = [rule.count, rule.age, rule.limit].map(
    numberOf,
  );
  if (count === 0) return [deleteTask(inState(job, state))];
  const byAge =
    age === undefined
      ? []
      : [
          trim(state, limit, {
            ageMs: Math.min(Math.max(0, Math.ceil(age * 1_000)), Number.MAX_SAFE_INTEGER),
          }),
        ];
  return count < 0
    ? byAge
    : [...byAge, trim(state, Infinity, { keep: Math.min(Math.floor(count), MAX_KEPT) })];
}

function ruleOf(keep: KeepOption): { count?: number; age?: number; limit?: number } {
  if (typeof keep === "number") return { count: keep };
  if (typeof keep === "object") return keep ?? {};
  return keep ? { count: 0 } : {};
}

function trim(state: TaskState, max: number, rule: Partial<TrimChange>): Change {
  const limit = Math.min(
    max < 0 ? Infinity : Math.max(1, Math.floor(max)),
    TRANSACTION_LIMITS.trimmedTasks,
  );
  return { kind: { $case: "trim", value: { state, limit, ...rule } } };
}

function textOf(reason: unknown): string {
  if (reason === undefined || reason === null) return "";
  return typeof reason === "string" ? reason : (jsonOf(reason) ?? "");
}

/** The error that the dashboard shows. */
function errorOf({ failedReason = "", stacktrace = "[]" }: Attempts): TaskError {
  const stack = textOf((JSON.parse(stacktrace) as unknown[]).at(-1)).slice(0, MAX_REASON_LENGTH);
  return { name: /^\w+(?=[:\n])/.exec(stack)?.[0] ?? "Error", message: failedReason, stack };
}

function newestTraces(json: string | undefined): string | undefined {
  if (json === undefined || json.length <= MAX_STACKTRACE_LENGTH) return json;
  const traces = (JSON.parse(json) as unknown[]).map((trace) =>
    textOf(trace).slice(0, MAX_REASON_LENGTH),
  );
  let length = 0;
  const firstDropped = traces.findLastIndex(
    (trace) => (length += trace.length) > MAX_STACKTRACE_LENGTH,
  );
  return JSON.stringify(traces.slice(firstDropped + 1));
}
