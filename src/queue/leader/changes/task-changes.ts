// Cancels, retries, edits and deletes single tasks on the leader. Redis decides the outcome when it applies the
// command, and stores it for repeated calls.
import { setTimeout as sleep } from "node:timers/promises";
import type { Command, EditCommand, RetryCommand } from "../../../gen/mesh/v1/command.js";
import { type Task, TaskStatus } from "../../../gen/mesh/v1/task.js";
import type {
  CancelTaskRequest,
  DeleteTaskRequest,
  EditTaskRequest,
  RetryTaskRequest,
} from "../../../gen/mesh/v1/task_service.js";
import type { Resolution } from "../../../gen/mesh/v1/workflow.js";
import { SEARCH_LIMITS } from "../../../contract/input/request-limits.js";
import { chunksOf } from "../../redis/keyspace.js";
import type { SkipReason } from "../../../contract/bulk-preview.js";
import { QueueError, requireThat, taskNotFound } from "../../../contract/errors.js";
import type { AppliedIndexWatch } from "../../redis/apply/applied-index-watch.js";
import type { OperationResponse, OperationReader } from "../../redis/operation-reader.js";
import type { TaskReader } from "../../redis/reader.js";
import { editedJob, frameworkOf, withEta, withJobData } from "../../../contract/jobs.js";
import { isTerminal } from "../../../contract/resources/task.js";
import { definitionOf, type RunState } from "../../redis/records/run-state.js";
import { FIELD, inputContext } from "../../../security/encryption/cipher.js";
import type { KnownOperation } from "../../state/operation-table.js";
import { checkFromStep, checkResolution } from "../../task/step-rules.js";
import { rolledBackParents } from "../../redis/steps/rolled-back-parents.js";
import {
  fromStepError,
  plainRetryRejection,
  resolutionOf,
  seenFailureError,
  stoppedAncestors,
} from "../../redis/steps/retry-rules.js";
import { throwApiError } from "../../redis/api-errors.js";
import type { QueueLeader } from "../leader.js";
import { isForeign } from "../requests/key-owners.js";
import { inferRejection, type RejectedChange, rejectionError } from "./task-rejections.js";
import { REJECTION } from "../../redis/records/layouts.js";

/**
 * Timeout for Redis to apply a change. The caller's deadline is only slightly longer, and it should still get a
 * response.
 */
const APPLY_TIMEOUT_MS = 3_000;
const RETRY_AFTER_MS = 1_000;
/** How long a deletion waits for tasks that have just finished to release their relatives. */
const SETTLE_TIMEOUT_MS = 500;
const SETTLE_POLL_MS = 20;
/** Each read holds a journal in memory. */
const JOURNALS_IN_FLIGHT = 16;
const FAILED_STATUSES: readonly TaskStatus[] = [TaskStatus.DEAD, TaskStatus.CANCELLED];

export interface TaskChangesOptions {
  readonly commitIndex: () => number;
  readonly leadership: { requireLeader(): QueueLeader };
  readonly reader: TaskReader;
  /** Shares the connection of `reader`. */
  readonly operationReader: OperationReader;
  readonly appliedWatch: AppliedIndexWatch;
  /** Added to the wait for Redis while the nodes are short of CPU time. */
  readonly slackMs: () => number;
}

export class TaskChanges {
  readonly #options: TaskChangesOptions;
  /** The latest edit in flight of each task. An edit can depend on what it has read, so it waits for that one. */
  readonly #lastEdits = new Map<string, Promise<Task>>();

  constructor(options: TaskChangesOptions) {
    this.#options = options;
  }

  /**
   * Returns the task, which is unfinished if it is rolling back.
   * @throws QueueError "not_found", "already_ended", or an operation's rejection
   */
  async cancel({ id, operation, descendants }: CancelTaskRequest): Promise<Task> {
    const { operations, recall } = this.#options.leadership.requireLeader();
    const value = { taskIds: [id], root: descendants === true ? id : undefined };
    const { known } = await operations.run(operation, { $case: "cancel", value });
    await recall.awaitCancelled([id], known.index);
    const response = await this.responseTo(known);
    const task =
      response.rejection === REJECTION.ROLLING_BACK
        ? await this.#read((reader) => reader.getTask(id))
        : response.task;
    return task ?? this.#reject({ action: "cancel", id }, response);
  }

  /** @throws QueueError "not_found", "not_retryable", "already_ended", or an operation's rejection */
  async retry(
    request: RetryTaskRequest,
    family: Pick<RetryCommand, "descendantsReadAt" | "failed"> = {},
  ): Promise<Task> {
    const { id, operation, fromStep, dependents } = request;
    const { operations } = this.#options.leadership.requireLeader();
    if (fromStep !== undefined) checkFromStep(fromStep, dependents);
    const states = await this.#read((reader) => reader.getStates([id]));
    const rejection =
      (await this.#supersededAmong(states)).get(id) ?? this.#deletedLimitError(states.get(id));
    const ancestors = await this.ancestorsOf(
      [id, ...(family.failed?.descendantIds ?? [])],
      request,
    );
    // No read may follow this check, or the parent's rollback could overtake the retry.
    await this.checkRetry(request);
    const { known } = await (rejection === undefined
      ? operations.run(
          operation,
          this.retryCommand([id], false, { ...family, fromStep, ancestors }),
        )
      : operations.reject(operation, rejection));
    const response = await this.responseTo(known);
    return response.task ?? this.#reject({ action: "retry", id, fromStep }, response);
  }

  /**
   * Records an operator's verdict on a call of a stopped task, and retries the task.
   * @throws QueueError "invalid_field", "not_found", "not_retryable", or an operation's rejection
   */
  async resolve(request: RetryTaskRequest, verdict: Resolution): Promise<Task> {
    const { id, operation, fromStep, failed, dependents } = request;
    const { operations } = this.#options.leadership.requireLeader();
    const isAlone = fromStep === undefined && failed !== true && dependents !== true;
    requireThat(isAlone, "resolution", "cannot be combined with fromStep, failed or dependents");
    checkResolution(verdict);
    const ancestors = await this.ancestorsOf([id], request);
    const stored = await this.#read((reader) => reader.getJournal(id));
    const resolution = stored === undefined ? taskNotFound(id) : resolutionOf(stored, verdict);
    await this.checkRetry(request);
    const { known } = await (resolution instanceof QueueError
      ? operations.reject(operation, resolution)
      : operations.run(operation, this.retryCommand([id], true, { resolution, ancestors })));
    const response = await this.responseTo(known);
    return response.task ?? this.#reject({ action: "retry", id }, response);
  }

  /** The stopped ancestors that continue with these tasks. @throws QueueError "redis_unavailable" */
  async ancestorsOf(
    taskIds: readonly string[],
    { within }: Pick<RetryTaskRequest, "within">,
  ): Promise<RetryCommand["ancestors"]> {
    if (taskIds.length === 0) return undefined;
    const ids = await this.#read(async (reader) =>
      stoppedAncestors(reader, await reader.getStates(taskIds), within?.queues),
    );
    return ids.length === 0 ? undefined : { ids: ids.slice(0, SEARCH_LIMITS.ids) };
  }

  /**
   * Rejects a retry that is based on an earlier run, that the task's journal rules out, or of a child that only its
   * parent's running attempt may restart. Redis cannot decide the last, because a replay may lack the parent.
   * @throws QueueError "not_retryable", "already_ended", or an operation's rejection
   */
  async checkRetry(request: RetryTaskRequest): Promise<void> {
    const { id, operation, parentFence, asOfMs = Infinity } = request;
    const { operations, submissions } = this.#options.leadership.requireLeader();
    const state = await this.#stateOf(id);
    if ((state?.finishedAtMs ?? 0) > asOfMs) await operations.reject(operation, ranAgainError(id));
    const error =
      state && FAILED_STATUSES.includes(state.status)
        ? await this.#journalError(request)
        : undefined;
    if (error !== undefined) await operations.reject(operation, error);
    if (state?.options.parent === undefined) return;
    const rejection =
      parentFence === undefined
        ? await this.#rolledBackError(request, state)
        : submissions.staleFenceError(state.options.parent, parentFence);
    if (rejection !== undefined) await operations.reject(operation, rejection);
  }

  #journalError({
    id,
    fromStep,
    failed,
    resolution,
  }: RetryTaskRequest): Promise<QueueError | undefined> {
    return this.#read(async (reader) => {
      const stored = resolution === undefined ? await reader.getJournal(id) : undefined;
      if (stored === undefined) return undefined;
      if (fromStep !== undefined) return fromStepError(stored, fromStep);
      // This retry includes the stopped children, except in a rollback.
      if (failed === true && !stored.journal.isRollingBack) return seenFailureError(stored);
      return (await plainRetryRejection(reader, stored))?.error;
    });
  }

  async #rolledBackError(
    { id, fromStep }: RetryTaskRequest,
    state: RunState,
  ): Promise<QueueError | undefined> {
    const parent = (await this.#read((reader) => rolledBackParents(reader, [[id, state]]))).get(id);
    if (parent === undefined) return undefined;
    if (state.options.rollback?.isActive === true && fromStep === undefined) return undefined;
    const message = `task ${id} cannot be retried, because ${parent.advice}`;
    return new QueueError("not_retryable", message, { field: "parent" });
  }

  /** The tasks whose plain retry the leader would reject. @throws QueueError "redis_unavailable" */
  async rejectedRetries(ids: readonly string[]): Promise<Map<string, SkipReason>> {
    const rejected = new Map<string, SkipReason>();
    if (ids.length === 0) return rejected;
    const states = await this.#read((reader) => reader.getStates(ids));
    for (const id of (await this.#supersededAmong(states)).keys()) rejected.set(id, "superseded");
    for (const [id, state] of states)
      if (this.#deletedLimitError(state)) rejected.set(id, "limit-deleted");
    const forward = [...states].filter(([, { options }]) => options.rollback?.isActive !== true);
    const parents = await this.#read((reader) => rolledBackParents(reader, forward));
    for (const id of parents.keys()) rejected.set(id, "parent-rolled-back");
    await this.#read(async (reader) => {
      for (const chunk of chunksOf(await reader.withJournal(ids), JOURNALS_IN_FLIGHT)) {
        const checks = chunk.map(async (id) => {
          const stored = rejected.has(id) ? undefined : await reader.getJournal(id);
          const rejection = stored && (await plainRetryRejection(reader, stored));
          if (rejection !== undefined) rejected.set(id, rejection.reason);
        });
        await Promise.all(checks);
      }
    });
    return rejected;
  }

  /** @throws QueueError "invalid_field", "not_found", "not_editable", "already_ended", "redis_unavailable" */
  async edit(request: EditTaskRequest): Promise<Task> {
    const { id } = request;
    const values = this.#options.leadership.requireLeader().submissions.defineEdit(request);
    const apply = async (): Promise<Task> =>
      this.#applyEdit(request, values, await this.#stateOf(id));
    const edit = this.#lastEdits.get(id)?.then(apply, apply) ?? apply();
    this.#lastEdits.set(id, edit);
    try {
      return await edit;
    } finally {
      if (this.#lastEdits.get(id) === edit) this.#lastEdits.delete(id);
    }
  }

  async #applyEdit(
    request: EditTaskRequest,
    values: Pick<EditCommand, "data" | "priority" | "runAtMs">,
    state: RunState | undefined,
  ): Promise<Task> {
    const { id, operation } = request;
    const { operations, submissions } = this.#options.leadership.requireLeader();
    const envelope = state && (await this.#editedEnvelope(request, state, values.runAtMs));
    const { data } =
      envelope === undefined ? values : submissions.defineEdit({ id, data: envelope });
    const dataOwner = state && inputContext(definitionOf(state), FIELD.data).owner;
    const rejection =
      state && (changedError(state, request) ?? pastDeadlineError(state, request, values.runAtMs));
    const { known } = await (dataOwner === undefined || rejection !== undefined
      ? operations.reject(operation, rejection ?? taskNotFound(id))
      : operations.run(
          operation,
          {
            $case: "edit",
            value: { taskIds: [id], ...values, data, dataOwner },
          },
          undefined,
          request.writer,
        ));
    const response = await this.responseTo(known);
    return (
      response.task ?? this.#reject({ action: "edit", id, hasData: data !== undefined }, response)
    );
  }

  /** The new data of a job's task. Undefined if the edit needs no change to an envelope. */
  async #editedEnvelope(
    { id, data, jobData }: EditTaskRequest,
    state: RunState,
    runAtMs: number | undefined,
  ): Promise<string | undefined> {
    const framework = frameworkOf(definitionOf(state));
    const etaMs = framework === "celery" ? runAtMs : undefined;
    if ((data ?? jobData ?? etaMs) === undefined) return undefined;
    const task = framework && (await this.#read((reader) => reader.getTask(id)));
    if (task?.job === undefined) {
      const rule = "applies only to a BullMQ or Celery job: set data instead";
      requireThat(jobData === undefined, "jobData", rule);
      return undefined;
    }
    let envelope = task.data;
    if (jobData !== undefined) envelope = withJobData(task, jobData || "null");
    else if (data !== undefined) envelope = editedJob(task, data || "null");
    return etaMs === undefined ? envelope : withEta(envelope, etaMs);
  }

  /** @throws QueueError "not_found", "not_deletable", "redis_unavailable" */
  async delete({ id, operation }: DeleteTaskRequest): Promise<void> {
    const { operations } = this.#options.leadership.requireLeader();
    await this.waitUntilSettled();
    const value = { taskIds: [id], anyFinished: true };
    const { known } = await operations.run(operation, { $case: "drop", value });
    const response = await this.responseTo(known);
    if (response.changed.length === 0) await this.#reject({ action: "delete", id }, response);
  }

  async #reject(change: RejectedChange, response: OperationResponse): Promise<never> {
    const rejection =
      response.rejection ??
      (await inferRejection(change, response, () => this.#stateOf(change.id)));
    throw rejectionError(rejection, change, response);
  }

  /** A failed task does not keep its limits from being deleted, and would run without them. */
  #deletedLimitError(state: RunState | undefined): QueueError | undefined {
    if (state === undefined || !FAILED_STATUSES.includes(state.status)) return undefined;
    const { limits } = this.#options.leadership.requireLeader();
    const { id, uses } = definitionOf(state);
    const name = uses?.items.find((one) => !limits.has(one.name))?.name;
    if (name === undefined) return undefined;
    const message = `task ${id} uses the limit ${name}, which was deleted: set that limit again before you retry it`;
    return new QueueError("not_retryable", message, { field: "uses" });
  }

  /**
   * The error for each task that a later one has replaced. A listed task's framework reports that. For a failed
   * debounced task, it is a newer task of its key that has completed: a retry would overwrite that task's work with
   * older data. Redis rejects that too, unless the task predates the rule DATA_AGE.
   * @throws QueueError "redis_unavailable"
   */
  async #supersededAmong(
    states: ReadonlyMap<string, RunState>,
  ): Promise<ReadonlyMap<string, QueueError>> {
    const errors = new Map<string, QueueError>();
    await this.#read(async (reader) => {
      const lookups = Array.from(states, async ([id, state]) => {
        if (isReplaced(state)) errors.set(id, replacedError(id));
        const definition = definitionOf(state);
        const { debounce, queue, type } = definition;
        if (debounce === undefined || !FAILED_STATUSES.includes(state.status)) return;
        if (state.options.rollback?.isActive === true) return;
        const { ids: newest } = await reader.listIds({
          debounceKey: debounce.key,
          queues: [queue],
          types: [type],
          statuses: [TaskStatus.COMPLETED],
          limit: 1,
          waitLimitMs: Infinity,
        });
        for (const [other, later] of await reader.getStates(newest)) {
          if (later.sequence > state.sequence && !isForeign(definition, definitionOf(later)))
            errors.set(id, supersededError(id, other));
        }
      });
      await Promise.all(lookups);
    });
    return errors;
  }

  /** Waits briefly until finished tasks have released the relatives that they no longer need. */
  async waitUntilSettled(): Promise<void> {
    const deadlineMs = performance.now() + SETTLE_TIMEOUT_MS;
    while ((await this.#read((reader) => reader.isSettling())) && performance.now() < deadlineMs) {
      await sleep(SETTLE_POLL_MS);
    }
  }

  async #stateOf(id: string): Promise<RunState | undefined> {
    return (await this.#read((reader) => reader.getStates([id]))).get(id);
  }

  #read<T>(read: (reader: TaskReader) => Promise<T>): Promise<T> {
    const message = "nothing was changed, because Redis is unavailable";
    return this.readWhenApplied(message, () => read(this.#options.reader));
  }

  retryCommand(
    taskIds: string[],
    onlyDead: boolean,
    family: Omit<RetryCommand, "taskIds" | "onlyDead"> = {},
  ): NonNullable<Command["kind"]> {
    return { $case: "retry", value: { taskIds, onlyDead, awaitsDependencies: true, ...family } };
  }

  /**
   * Reads Redis once it has applied the entry at `index`, which by default is the last committed one.
   * @throws QueueError "redis_unavailable", with `timeoutMessage` if Redis stays behind; "invalid_cursor"
   */
  async readWhenApplied<T>(
    timeoutMessage: string,
    read: (index: number) => Promise<T>,
    index = this.#options.commitIndex(),
  ): Promise<T> {
    const { appliedWatch, reader, slackMs } = this.#options;
    if (!(await appliedWatch.waitFor(index, APPLY_TIMEOUT_MS + slackMs())))
      throw new QueueError("redis_unavailable", timeoutMessage, { retryAfterMs: RETRY_AFTER_MS });
    return reader.readAtIndex(index, () => read(index)).catch(throwApiError);
  }

  /**
   * What the operation did when it took effect.
   * @throws QueueError "redis_unavailable", "outcome_unknown"
   */
  async responseTo({ id, index }: KnownOperation): Promise<OperationResponse> {
    const message = "the change will be applied when Redis is available again";
    const read = () => this.#options.operationReader.responseOf(id);
    const response = await this.readWhenApplied(message, read, index);
    if (response !== undefined) return response;
    throw new QueueError(
      "outcome_unknown",
      "the change was applied, but its result is no longer retained",
    );
  }
}

function supersededError(id: string, successor: string): QueueError {
  const message = `task ${successor} has completed with newer data for the debounce key of ${id}: submit a new task`;
  return new QueueError("not_retryable", message, { field: "debounce" });
}

/** See "Listed tasks" in docs/reference/transactions.md. */
function isReplaced({ listing, status, error }: RunState): boolean {
  return listing !== undefined && status === TaskStatus.CANCELLED && error?.name === "Retry";
}

function replacedError(id: string): QueueError {
  const message = `${id} is an earlier try of a job that continued in a new task: retry the job's latest task`;
  return new QueueError("not_retryable", message);
}

function ranAgainError(id: string): QueueError {
  const message = `task ${id} was retried and has finished again since you read it: check that run first`;
  return new QueueError("not_retryable", message, { field: "asOfMs" });
}

function changedError(
  state: RunState,
  { id, ifRevision }: EditTaskRequest,
): QueueError | undefined {
  if (ifRevision === undefined || ifRevision === state.changedIndex) return undefined;
  const message = `task ${id} has changed since revision ${ifRevision}: read it again`;
  return new QueueError("not_editable", message, { field: "ifRevision" });
}

function pastDeadlineError(
  { status, options: { deadlineAtMs } }: RunState,
  { delayMs }: EditTaskRequest,
  runAtMs = 0,
): QueueError | undefined {
  if (deadlineAtMs === 0 || runAtMs < deadlineAtMs || isTerminal(status)) return undefined;
  const field = delayMs === undefined ? "runAt" : "delayMs";
  const message = `${field} must start the task before its deadline, ${new Date(deadlineAtMs).toISOString()}: choose an earlier time, or submit another task`;
  return new QueueError("invalid_field", message, { field });
}
