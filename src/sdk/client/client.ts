// The application client, which submits, awaits, finds and changes tasks.
import { payload, type ValueOf } from "../../contract/resources/fields.js";
import { STEP, STEP_FAILURE } from "../../contract/resources/step.js";
import { POSITION_RULE, resolvePositions } from "../../contract/input/atomic-batch.js";
import { PRIORITY_BY_WORD } from "../../contract/input/request-limits.js";
import { differences } from "../../contract/resources/duplicates.js";
import { TaskAction } from "../../gen/mesh/v1/task_selection.js";
import type { BulkResult } from "../../contract/bulk-preview.js";
import {
  type BulkCancelOptions,
  type BulkOptions,
  type BulkRetryOptions,
  type BulkPreview,
  changePreviewed,
  changeTasks,
  type PreviewOptions,
  previewTasks,
  type TaskSelection,
} from "./bulk-actions.js";
import { GatheredBatch } from "../../rpc/calls/atomic-batch.js";
import type { MeshClient } from "../../rpc/calls/mesh-client.js";
import { type Task as WireTask, TaskStatus as WireStatus } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import { checkValue } from "../../contract/task-types/standard-schema.js";
import type {
  DataOf,
  ResultOf,
  SubmitOptions,
  TaskTypes,
} from "../../contract/task-types/index.js";
import { selectsNothing } from "../../contract/input/bulk-actions.js";
import { withDefaults } from "../../contract/task-types/define-tasks.js";
import { waitForFinish, TaskHandle } from "./task-handle.js";
import {
  atomicItemError,
  toClientError,
  invalidField,
  RefusedError,
  TaskFailedError,
  TaskmeshError,
  UnavailableError,
} from "../../rpc/calls/client-errors.js";
import {
  Delivery,
  CALL_RULES,
  type CallOptions,
  type OpenCall,
  type OpenCalls,
} from "./open-calls.js";
import { MAX_SUBMIT_BATCH, PAGE_ITEMS } from "./fixed-limits.js";
import {
  FLAG,
  validateOptions,
  KEY,
  isArray,
  isObject,
  requireString,
  type Rules,
  STRING,
  withoutNulls,
} from "../../rpc/calls/option-rules.js";
import { itemsOf, requestSender, type SendRequest } from "./requests.js";
import { Queues } from "./queues.js";
import { Schedules } from "./schedules.js";
import {
  serializeTaskData,
  jsonOf,
  submissionOf,
  SUBMIT_RULES,
} from "../../rpc/calls/submission.js";
import { needsRedis } from "../../rpc/calls/submission-lanes.js";
import { type Task, taskFrom } from "../../contract/task-types/task.js";
import { TaskChanges, type WatchFilter } from "./task-changes.js";
import { KeyOrder, type KeyTicket } from "./key-order.js";
import { requireSelectors, selectionOf, type TaskFilter } from "./task-filter.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import type { ListTaskStepsResponse as StepPage } from "../../gen/mesh/v1/steps.js";

type NameOf<Types extends TaskTypes> = keyof Types & string;

const SUBMISSION_TIMEOUT_DETAIL = "the task may or may not have been accepted";

/** One task in a `submitMany` call. */
export type Submission<Types extends TaskTypes> = {
  [Name in NameOf<Types>]: SubmitOptions & {
    readonly type: Name;
    readonly data: DataOf<Types[Name]>;
  };
}[NameOf<Types>];

/** One task in an atomic `submitMany` call. */
export type AtomicSubmission<Types extends TaskTypes> = {
  [Name in NameOf<Types>]: Omit<SubmitOptions, "after"> & {
    readonly type: Name;
    readonly data: DataOf<Types[Name]>;
    /** Ids of tasks, or positions of earlier tasks in this call, that must finish first. */
    readonly after?: readonly (string | number)[] | undefined;
  };
}[NameOf<Types>];

export interface SubmitManyOptions extends CallOptions {
  /** Stores all of the tasks or none. */
  readonly atomic?: boolean | undefined;
}

/** The outcome of one submission. Each is accepted or rejected independently. */
export type SubmissionOutcome<Result = unknown> =
  | { readonly handle: TaskHandle<Result>; readonly error?: undefined }
  | { readonly handle?: undefined; readonly error: TaskmeshError };

/** A step, sleep or event of a task. */
export type Step = ValueOf<typeof STEP>;

/** A failed try of a step. */
export type StepFailure = ValueOf<typeof STEP_FAILURE>;

export interface CancelOptions extends CallOptions {
  /** Also cancels the task's children, recursively. The task itself may already have finished. */
  readonly descendants?: boolean | undefined;
}

export interface SendEventOptions extends CallOptions {
  /** Queues the event behind earlier ones of its name. A repeated ID is ignored. */
  readonly eventId?: string | undefined;
}

export interface RetryOptions extends CallOptions {
  /** Runs the failed steps again, even if later steps followed them, and retries the dead children. */
  readonly failed?: boolean | undefined;
  /** Discards this step and all later ones. Children and events are kept. */
  readonly fromStep?: string | undefined;
  /** Also retry the dependents and descendants that were cancelled with it. */
  readonly dependents?: boolean | undefined;
}

/** What `edit` changes. Omitted fields keep their values, and `delayMs` is counted from now. */
export interface TaskEdit extends Pick<SubmitOptions, "priority" | "delayMs" | "runAt"> {
  readonly data?: unknown;
  /** Replaces only the own data of a BullMQ or Celery job. Cannot be combined with `data`. */
  readonly jobData?: unknown;
}

const EDIT_RULES: Rules<TaskEdit> = {
  data: [() => true, ""],
  jobData: [() => true, ""],
  priority: SUBMIT_RULES.priority,
  delayMs: SUBMIT_RULES.delayMs,
  runAt: SUBMIT_RULES.runAt,
};

/** A submission before validation. `options` includes the defaults of its type. */
export interface OutgoingTask {
  readonly type: string;
  readonly data: unknown;
  readonly options: SubmitOptions;
}

/** Wraps each task of `submit` and `submitMany`. Pass a modified copy to `next` to change the task. */
export type ClientMiddleware = (
  task: OutgoingTask,
  next: (task?: OutgoingTask) => Promise<TaskHandle>,
) => Promise<TaskHandle>;

/** Sends a task that has passed the middleware. */
type Transmit = (task: OutgoingTask) => Promise<TaskHandle>;

/** @internal */
export interface Connection {
  readonly mesh: MeshClient;
  readonly calls: OpenCalls;
  /** Closes what the connection has opened. */
  readonly stop: () => void;
}

/**
 * A connection to a mesh, created by `connect` or `createClient`. Methods reject with a
 * TaskmeshError, or with the abort reason of the caller's signal.
 */
export class Client<Types extends TaskTypes = TaskTypes> {
  readonly schedules: Schedules<Types>;
  readonly queues: Queues;
  readonly #mesh: MeshClient;
  readonly #calls: OpenCalls;
  readonly #request: SendRequest;
  readonly #keyOrder = new KeyOrder();
  readonly #types: Types | undefined;
  readonly #middleware: readonly ClientMiddleware[];
  readonly #stop: () => void;

  /** @internal */
  constructor(
    { mesh, calls, stop }: Connection,
    types: Types | undefined,
    middleware: readonly ClientMiddleware[] = [],
  ) {
    this.#middleware = middleware;
    this.#mesh = mesh;
    this.#calls = calls;
    this.#stop = stop;
    this.#types = types;
    this.#request = requestSender(mesh, calls);
    this.schedules = new Schedules(this.#request, types, (...task) => this.#resultOf(...task));
    this.queues = new Queues(this.#request);
  }

  /**
   * Submits a task and resolves once a majority of the voters have stored it. Concurrent
   * submissions are batched, and automatic retries never create duplicates.
   *
   * @throws RefusedError "invalid_field", "unknown_type" and others
   * @throws UnavailableError; after "timed_out" or "outcome_unknown" the task may have been
   *   accepted
   */
  async submit<Name extends NameOf<Types>>(
    type: Name,
    data: DataOf<Types[Name]>,
    options: SubmitOptions = {},
    call: CallOptions = {},
  ): Promise<TaskHandle<ResultOf<Types[Name]>>> {
    const ticket = this.#reserveKeyOrder(type, options);
    let delivery: Delivery | undefined;
    try {
      return await this.#calls.run(
        call,
        (openCall) => this.#send(type, data, options, (delivery = new Delivery(openCall)), ticket),
        SUBMISSION_TIMEOUT_DETAIL,
      );
    } catch (error) {
      throw delivery?.unsentError(error) ?? error;
    } finally {
      ticket?.release();
    }
  }

  /**
   * Stores all of the tasks or none. A number in `after` is the position of an earlier task in `tasks`. For the
   * limits, see docs/reference/http-api.md#atomic-batches.
   *
   * @returns the outcomes, in input order. Each has a handle.
   * @throws RefusedError with a field such as `items.3.queue` if a task is rejected; "too_many_items"
   * @throws UnavailableError; after "timed_out" or "outcome_unknown" all of the tasks may have been accepted
   */
  submitMany(
    tasks: readonly AtomicSubmission<Types>[],
    options: SubmitManyOptions & { readonly atomic: true },
  ): Promise<{ readonly handle: TaskHandle; readonly error?: undefined }[]>;
  /**
   * Submits several tasks. Each is accepted or rejected independently, with one exception that preserves order:
   * after a task with a concurrency key fails temporarily, the remaining tasks with that key are not sent.
   *
   * @returns the outcomes, in input order
   */
  submitMany(
    tasks: readonly Submission<Types>[],
    options?: SubmitManyOptions,
  ): Promise<SubmissionOutcome[]>;
  async submitMany(
    tasks: readonly AtomicSubmission<Types>[],
    { atomic, ...call }: SubmitManyOptions = {},
  ): Promise<SubmissionOutcome[]> {
    if (!isArray(tasks)) throw invalidField("tasks", "must be an array");
    validateOptions({ atomic: FLAG }, { atomic });
    if (atomic !== true) return this.#submitEach(tasks as readonly Submission<Types>[], call);
    return this.#calls.run(call, (openCall) => this.#submitAtomic(tasks, openCall));
  }

  async #submitEach(
    tasks: readonly Submission<Types>[],
    call: CallOptions,
  ): Promise<SubmissionOutcome[]> {
    const outcomes: SubmissionOutcome[] = [];
    const failedKeys = new Set<string | undefined>();
    for (let from = 0; from < tasks.length; from += MAX_SUBMIT_BATCH) {
      const batch = tasks.slice(from, from + MAX_SUBMIT_BATCH);
      const settled = await this.#submitBatch(batch, call, failedKeys);
      for (const [index, task] of batch.entries()) {
        if (!(settled[index]?.error instanceof UnavailableError) || !isObject(task)) continue;
        failedKeys.add(this.#keyOf(task.type, task));
      }
      failedKeys.delete(undefined);
      outcomes.push(...settled);
    }
    return outcomes;
  }

  /** Returns a handle for an existing task without contacting the mesh. */
  handle<Name extends NameOf<Types>>(type: Name, id: string): TaskHandle<ResultOf<Types[Name]>> {
    requireString("id", id);
    return new TaskHandle(id, false, (call) => this.#resultOf(type, id, call));
  }

  /**
   * Returns the current state of a task.
   *
   * @throws RefusedError "not_found"
   */
  async get(id: string, call: CallOptions = {}): Promise<Task> {
    requireString("id", id);
    const request = { id, waitMs: 0, linearizable: false, minIndex: 0 };
    return taskFrom(
      await this.#calls.run(call, ({ limits }) =>
        this.#mesh.get(request, limits.signal, limits.retryForMs),
      ),
    );
  }

  /** Returns the newest task that matches, such as `{ uniqueKey: "order-17" }`, or undefined. */
  async find(filter: TaskFilter, call: CallOptions = {}): Promise<Task | undefined> {
    requireSelectors(filter);
    for await (const task of this.#list(filter, 1, call)) return task;
    return undefined;
  }

  /**
   * Waits for a task to finish with any outcome. Without `timeoutMs`, waits indefinitely.
   *
   * @throws RefusedError "not_found"; UnavailableError "timed_out"
   */
  async wait(id: string, call: CallOptions = {}): Promise<Task> {
    return taskFrom(await this.#waitForFinish(id, call));
  }

  /**
   * Cancels a task. A waiting task never runs; a running task is signalled to abort. A workflow with undos
   * stays unfinished until they have run: see `rollback` in the returned task.
   *
   * @throws RefusedError "already_ended"
   */
  async cancel(id: string, { descendants, ...call }: CancelOptions = {}): Promise<Task> {
    validateOptions({ descendants: FLAG, ...CALL_RULES }, { descendants, ...call });
    requireString("id", id);
    const { task } = await this.#request("cancelTask", { id, descendants }, call);
    return taskFrom(requirePresent(task));
  }

  /**
   * Runs a dead or cancelled task again.
   *
   * @throws RefusedError "not_retryable"
   */
  async retry(
    id: string,
    { dependents, failed, fromStep, ...call }: RetryOptions = {},
  ): Promise<Task> {
    validateOptions(
      { dependents: FLAG, failed: FLAG, fromStep: STRING, ...CALL_RULES },
      { dependents, failed, fromStep, ...call },
    );
    requireString("id", id);
    const { task } = await this.#request("retryTask", { id, dependents, failed, fromStep }, call);
    return taskFrom(requirePresent(task));
  }

  /**
   * Changes the data, priority or start time of a task that is neither running nor finished.
   *
   * @throws RefusedError "not_found", "not_editable", "already_ended"
   */
  async edit(id: string, changes: TaskEdit, call: CallOptions = {}): Promise<Task> {
    requireString("id", id);
    const edit = withoutNulls(changes);
    validateOptions(EDIT_RULES, edit);
    const { priority, delayMs, runAt } = edit;
    const request = {
      id,
      data: changes.data === undefined ? undefined : jsonOf(changes.data, "data"),
      jobData: changes.jobData === undefined ? undefined : jsonOf(changes.jobData, "jobData"),
      priority: typeof priority === "string" ? PRIORITY_BY_WORD[priority] : priority,
      delayMs,
      runAtMs: runAt?.getTime(),
    };
    const { task } = await this.#request("editTask", request, call);
    return taskFrom(requirePresent(task));
  }

  /**
   * Permanently deletes a finished task with its result, steps and logs.
   *
   * @throws RefusedError "not_found", "not_deletable"
   */
  async delete(id: string, call: CallOptions = {}): Promise<void> {
    requireString("id", id);
    await this.#request("deleteTask", { id }, call);
  }

  /** Cancels the unfinished tasks that match, and returns their number. */
  cancelMany(selection: TaskSelection, options: BulkCancelOptions = {}): Promise<number> {
    return changeTasks(this.#request, TaskAction.CANCEL, selection, options);
  }

  /** Retries the dead tasks that match, and cancelled ones if `ids` or `status` selects them. Returns their number. */
  retryMany(selection: TaskSelection, options: BulkRetryOptions = {}): Promise<number> {
    return changeTasks(this.#request, TaskAction.RETRY, selection, options);
  }

  /** Deletes the finished tasks that match, except those that another task still needs. Returns their number. */
  deleteMany(selection: TaskSelection, options: BulkOptions = {}): Promise<number> {
    return changeTasks(this.#request, TaskAction.DELETE, selection, options);
  }

  /** Lists the tasks that a bulk action would change or skip, and its other effects. It changes nothing. */
  previewMany(
    action: BulkPreview["action"],
    selection: TaskSelection,
    options: PreviewOptions = {},
  ): Promise<BulkPreview> {
    return previewTasks(this.#request, action, selection, options);
  }

  /** Changes only the previewed tasks, and skips those that no longer match or have finished since. */
  applyPreview(preview: BulkPreview, call: CallOptions = {}): Promise<BulkResult> {
    return changePreviewed(this.#request, preview, call);
  }

  /**
   * Delivers an event to `ctx.waitForEvent`, whether or not the task is waiting yet. `created` is false
   * for a resend.
   *
   * @throws RefusedError "not_found", "already_ended"; "key_reused" if an event with the same name and `eventId`
   *   has another value
   */
  async sendEvent(
    id: string,
    name: string,
    value: unknown = null,
    { eventId, ...call }: SendEventOptions = {},
  ): Promise<{ readonly created: boolean }> {
    requireString("id", id);
    requireString("name", name);
    validateOptions({ name: KEY }, { name });
    validateOptions({ eventId: KEY, ...CALL_RULES }, { eventId, ...call });
    const request = { id, name, eventId, value: jsonOf(value, "value") };
    const { created } = await this.#request("sendEvent", request, call);
    return { created };
  }

  /**
   * Returns a task's steps, sleeps and events, oldest first.
   *
   * @throws RefusedError "not_found"
   */
  async steps(id: string, call: CallOptions = {}): Promise<Step[]> {
    return this.#readSteps(id, call, (page) => page.steps.map(STEP.value));
  }

  /** Returns the failed tries of a task's steps, oldest first. */
  async stepFailures(id: string, call: CallOptions = {}): Promise<StepFailure[]> {
    return this.#readSteps(id, call, (page) => page.failures.map(STEP_FAILURE.value));
  }

  async #readSteps<T>(id: string, call: CallOptions, pick: (page: StepPage) => T[]): Promise<T[]> {
    requireString("id", id);
    const items: T[] = [];
    const stored = itemsOf(async (cursor) => {
      const page = await this.#request("listTaskSteps", { id, fence: 0, cursor }, call);
      return { items: pick(page), next: page.nextCursor };
    });
    for await (const item of stored) items.push(item);
    return items;
  }

  /** Iterates over matching tasks, newest first by default. Pages are fetched on demand. */
  list(filter: TaskFilter = {}, call: CallOptions = {}): AsyncIterable<Task> {
    return this.#list(filter, PAGE_ITEMS, call);
  }

  #list(filter: TaskFilter, limit: number, call: CallOptions): AsyncIterable<Task> {
    const request = {
      ...selectionOf(filter),
      ...{ status: WireStatus.UNSPECIFIED, type: "", queue: "", limit },
    };
    return itemsOf(async (cursor) => {
      if (selectsNothing(filter)) return { items: [], next: "" };
      const page = await this.#request("listTasks", { ...request, cursor }, call);
      return { items: page.tasks.map((task) => taskFrom(task)), next: page.nextCursor };
    });
  }

  /** Streams task changes, once each and in order, until the loop exits or the signal aborts. */
  watch(filter: WatchFilter = {}, { signal }: Pick<CallOptions, "signal"> = {}): TaskChanges {
    const { closing } = this.#calls;
    return new TaskChanges(
      this.#mesh,
      filter,
      signal === undefined ? [closing] : [signal, closing],
    );
  }

  /**
   * Rejects new calls, waits for calls in flight and closes the connections. Pending waits and
   * watches fail with "closed".
   */
  async close(): Promise<void> {
    await this.#calls.close();
    this.#stop();
  }

  #handleOf(request: SubmitTaskRequest, { task, created }: SubmitTaskResponse): TaskHandle {
    const { type } = request;
    const id = task?.id ?? "";
    const result = (call: CallOptions): Promise<unknown> => this.#resultOf(type, id, call);
    if (created || task === undefined) return new TaskHandle(id, created, result);
    return new TaskHandle(id, false, result, differences(task, request));
  }

  #reserveKeyOrder(type: string, options: SubmitOptions): KeyTicket | undefined {
    const mayReorder = this.#types !== undefined || this.#middleware.length > 0;
    if (!mayReorder || !isObject(options)) return undefined;
    const key = this.#keyOf(type, options) ?? options.debounce?.key;
    return typeof key === "string" ? this.#keyOrder.reserve(key) : undefined;
  }

  #keyOf(type: string, options: SubmitOptions): string | undefined {
    return options.concurrencyKey ?? this.#types?.[type]?.defaults?.concurrencyKey;
  }

  #send(
    type: string,
    data: unknown,
    rawInput: SubmitOptions,
    delivery: Delivery,
    ticket: KeyTicket | undefined,
  ): Promise<TaskHandle> {
    return this.#throughMiddleware(type, data, rawInput, async (task) => {
      const text = await serializeTaskData(task.data, this.#types?.[task.type]);
      const request = this.#submissionOf(task, text);
      if (ticket !== undefined) await ticket.ready;
      const response = delivery.call.write((writer) =>
        this.#mesh.submit(Object.assign(request, { writer }), delivery),
      );
      ticket?.release();
      return this.#handleOf(request, await response);
    });
  }

  #throughMiddleware(
    type: string,
    data: unknown,
    rawInput: SubmitOptions,
    transmit: Transmit,
  ): Promise<TaskHandle> {
    const task = { type, data, options: withDefaults(this.#types?.[type], rawInput) };
    return this.#middleware.length === 0 ? transmit(task) : this.#intercept(0, task, transmit);
  }

  async #intercept(index: number, task: OutgoingTask, transmit: Transmit): Promise<TaskHandle> {
    const middleware = this.#middleware[index];
    if (middleware === undefined) {
      return transmit(task).catch((error: unknown) => {
        throw toClientError(error);
      });
    }
    const handle = await middleware(task, (changed = task) =>
      this.#intercept(index + 1, changed, transmit),
    );
    if (!isObject(handle)) throw invalidField("middleware", "must return the result of next()");
    return handle;
  }

  #submissionOf({ type, options }: OutgoingTask, data: string): SubmitTaskRequest {
    return submissionOf(type, data, options, this.#types);
  }

  /** The batch is sent once every task has passed the middleware. */
  #submitAtomic(
    tasks: readonly AtomicSubmission<Types>[],
    openCall: OpenCall,
  ): Promise<SubmissionOutcome[]> {
    const ids = Array.from(tasks, () => this.#mesh.newId());
    const batch = new GatheredBatch(tasks.length, (items) =>
      openCall.write((writer) =>
        this.#mesh.submitAtomic(
          items.map((item, at) => (at === 0 ? { ...item, writer } : item)),
          openCall.limits,
        ),
      ),
    );
    const reject = (position: number, thrown: unknown): never => {
      if (!batch.isOpen(position)) throw thrown;
      const error = atomicItemError(position, interceptedOutcome(thrown).error);
      batch.fail(error);
      throw error;
    };
    const submitOne = async (id: string, position: number): Promise<SubmissionOutcome> => {
      const task = tasks[position];
      if (task === undefined || !isObject(task))
        throw invalidField("task", "must be an object with type and data");
      const { type, data, after, ...rest } = task;
      const resolved =
        after && isArray(after) ? resolvePositions<string>(after, position, ids) : after;
      if (resolved === undefined && after !== undefined) throw invalidField("after", POSITION_RULE);
      const options = resolved === undefined ? rest : { ...rest, after: resolved };
      let failure: { readonly error: unknown } | undefined;
      const handle = await this.#throughMiddleware(type, data, options, async (one) => {
        let request: SubmitTaskRequest;
        try {
          const text = await serializeTaskData(one.data, this.#types?.[one.type]);
          request = { ...this.#submissionOf(one, text), id };
        } catch (error) {
          failure = { error };
          throw error;
        }
        return this.#handleOf(request, await batch.add(position, request));
      });
      // Middleware may return a handle without submitting the task, but it cannot hide an invalid one.
      if (failure !== undefined && batch.isOpen(position)) throw failure.error;
      batch.skip(position);
      return { handle };
    };
    return Promise.all(
      ids.map((id, position) =>
        submitOne(id, position).catch((error: unknown) => reject(position, error)),
      ),
    );
  }

  /** The tasks share one timer. Those acknowledged before it expires keep their handles. */
  async #submitBatch(
    tasks: readonly Submission<Types>[],
    call: CallOptions,
    failedKeys: ReadonlySet<string | undefined>,
  ): Promise<SubmissionOutcome[]> {
    const deliveries: Delivery[] = [];
    const listNeedsRedis = tasks.some((task) => isObject(task) && needsRedis(task));
    const settled = tasks.map((): SubmissionOutcome | undefined => undefined);
    const tickets = tasks.map((task) =>
      isObject(task) ? this.#reserveKeyOrder(task.type, task) : undefined,
    );
    const submitOne = async (
      task: Submission<Types>,
      index: number,
      openCall: OpenCall,
    ): Promise<SubmissionOutcome> => {
      try {
        if (!isObject(task)) throw invalidField("task", "must be an object with type and data");
        const { type, data, ...options } = task;
        if (failedKeys.has(this.#keyOf(type, options)))
          return (settled[index] = skippedAfterKeyFailure());
        const delivery = (deliveries[index] = new Delivery(openCall, listNeedsRedis));
        const handle = await this.#send(type, data, options, delivery, tickets[index]);
        return (settled[index] = { handle });
      } catch (error) {
        const isIntercepted = this.#middleware.length > 0 && !openCall.aborted;
        return (settled[index] = isIntercepted ? interceptedOutcome(error) : failedOutcome(error));
      } finally {
        tickets[index]?.release();
      }
    };
    try {
      return await this.#calls.run(
        call,
        (openCall) => Promise.all(tasks.map((task, index) => submitOne(task, index, openCall))),
        SUBMISSION_TIMEOUT_DETAIL,
      );
    } catch (error) {
      for (const ticket of tickets) ticket?.release();
      const failed = failedOutcome(error);
      return settled.map((outcome, index) => {
        const unsent = outcome === undefined ? deliveries[index]?.unsentError(error) : undefined;
        return outcome ?? (unsent === undefined ? failed : { error: unsent });
      });
    }
  }

  async #waitForFinish(id: string, call: CallOptions): Promise<WireTask> {
    requireString("id", id);
    const timeoutDetail = `task ${id} has not finished and is unaffected`;
    return this.#calls.wait(
      call,
      ({ limits }) => waitForFinish(this.#mesh, id, limits),
      timeoutDetail,
    );
  }

  async #resultOf<Name extends NameOf<Types>>(
    type: Name,
    id: string,
    call: CallOptions,
  ): Promise<ResultOf<Types[Name]>> {
    const task = await this.#waitForFinish(id, call);
    if (task.status !== WireStatus.COMPLETED) throw new TaskFailedError(taskFrom(task));
    if (task.unopened !== undefined) {
      const message = `task ${id} completed, but its result cannot be read: ${task.unopened}`;
      throw new RefusedError("unopened", message);
    }
    if (task.payloadHidden === true) {
      const message = `task ${id} completed, but reading its result requires the operate role`;
      throw new RefusedError("forbidden", message);
    }
    const result = payload.value(task.result ?? "");
    const schema = this.#types?.[type]?.result;
    if (schema === undefined) return result;
    const checked = await checkValue(schema, result);
    if (checked.kind === "value") return checked.value;
    const field = checked.path === "" ? "result" : `result.${checked.path}`;
    throw invalidField(field, `of task ${id} does not match its schema: ${checked.message}`);
  }
}

/** Rethrows anything that is not the outcome of a task, such as the caller's abort reason. */
function failedOutcome(thrown: unknown): SubmissionOutcome {
  const error = toClientError(thrown);
  if (error instanceof TaskmeshError) return { error };
  throw error;
}

function skippedAfterKeyFailure(): SubmissionOutcome {
  const message = "not accepted: an earlier task with the same concurrencyKey failed temporarily";
  return { error: new UnavailableError("overloaded", message) };
}

/** Middleware that rejects one task must not hide the outcomes of the others. */
function interceptedOutcome(error: unknown): SubmissionOutcome {
  if (error instanceof TaskmeshError) return { error };
  return { error: invalidField("task", `was rejected by middleware: ${String(error)}`, error) };
}
