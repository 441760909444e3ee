// The application client's public methods. Each checks its arguments and makes a request, or delegates.
import { type ValueOf } from "../../contract/resources/fields.js";
import { STEP, STEP_FAILURE } from "../../contract/resources/step.js";
import { PRIORITY_BY_WORD } from "../../contract/input/request-limits.js";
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
import type { MeshClient } from "../../rpc/calls/mesh-client.js";
import { TaskStatus as WireStatus } from "../../gen/mesh/v1/task.js";
import type {
  DataOf,
  ResultOf,
  SubmitOptions,
  TaskTypes,
} from "../../contract/task-types/index.js";
import { selectsNothing } from "../../contract/input/bulk-actions.js";
import { TaskHandle } from "./task-handle.js";
import { CALL_RULES, type CallOptions, type OpenCalls } from "./open-calls.js";
import { PAGE_ITEMS } from "./fixed-limits.js";
import {
  ANY,
  FLAG,
  validateOptions,
  KEY,
  NAME,
  requireOptions,
  requireString,
  type Rules,
  STRING,
  withoutNulls,
} from "../../rpc/calls/option-rules.js";
import { itemsOf, requestSender, type SendRequest } from "./requests.js";
import { Keys, Limits } from "./limits.js";
import { Queues } from "./queues.js";
import { Schedules } from "./schedules.js";
import { jsonOf, SUBMIT_RULES } from "../../rpc/calls/submission.js";
import { type Task, taskFrom } from "../../contract/task-types/task.js";
import { TaskChanges, type WatchFilter } from "./task-changes.js";
import { requireSelectors, selectionOf, type TaskFilter } from "./task-filter.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import type { ListTaskStepsResponse as StepPage } from "../../gen/mesh/v1/steps.js";
import {
  type AtomicSubmission,
  type NameOf,
  type Submission,
  type SubmissionOutcome,
  submitMany,
  type SubmitManyOptions,
} from "./submit-many.js";
import { TaskResults } from "./task-results.js";
import { streamOf, type StreamOptions } from "./task-stream.js";
import type { StreamItem } from "../../contract/resources/stream-item.js";
import { StreamReader } from "../../rpc/calls/stream-reader.js";
import { type ClientMiddleware, TaskSubmitter } from "./task-submitter.js";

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
  /** Also retries the task's dead children. */
  readonly failed?: boolean | undefined;
  /** Discards this step and all later ones. Children and events are kept. */
  readonly fromStep?: string | undefined;
  /** Also retry the dependents and descendants that were cancelled with it. */
  readonly dependents?: boolean | undefined;
}

/** Your verdict on a step of a stopped task. */
export interface Resolution {
  /** A step's name, or `undo:` and its name. Default: the step at which the task has stopped. */
  readonly step?: string | undefined;
  /** Whether the step's effect holds. */
  readonly done: boolean;
  /** With `done`: the step's result. If it is omitted, a recorded result is kept. */
  readonly value?: unknown;
}

const RESOLUTION_RULES: Rules<Resolution> = { step: NAME, done: FLAG, value: ANY };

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
  /** The settings of single concurrency keys, such as tenants. */
  readonly keys: Keys;
  /** The named limits that tasks share through `uses`. */
  readonly limits: Limits;
  readonly #mesh: MeshClient;
  readonly #calls: OpenCalls;
  readonly #request: SendRequest;
  readonly #results: TaskResults;
  readonly #streams: StreamReader;
  readonly #submitter: TaskSubmitter;
  readonly #stop: () => void;

  /** @internal */
  constructor(
    { mesh, calls, stop }: Connection,
    types: Types | undefined,
    middleware: readonly ClientMiddleware[] = [],
  ) {
    this.#mesh = mesh;
    this.#calls = calls;
    this.#stop = stop;
    this.#results = new TaskResults(mesh, calls, types);
    this.#streams = new StreamReader(mesh);
    this.#submitter = new TaskSubmitter({ mesh, calls, results: this.#results, types, middleware });
    this.#request = requestSender(mesh, calls);
    this.schedules = new Schedules(this.#request, types, (...task) =>
      this.#results.resultOf(...task),
    );
    this.queues = new Queues(this.#request);
    this.keys = new Keys(this.#request);
    this.limits = new Limits(this.#request);
  }

  /**
   * Submits a task and resolves once a majority of the voters have stored it. Concurrent
   * submissions are batched, and automatic retries never create duplicates.
   *
   * @throws RefusedError "invalid_field", "unknown_type" and others
   * @throws UnavailableError; after "timed_out" or "outcome_unknown" the task may have been
   *   accepted
   */
  submit<Name extends NameOf<Types>>(
    type: Name,
    data: DataOf<Types[Name]>,
    options: SubmitOptions = {},
    call: CallOptions = {},
  ): Promise<TaskHandle<ResultOf<Types[Name]>>> {
    return this.#submitter.submit(type, data, options, call);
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
  submitMany(
    tasks: readonly AtomicSubmission<Types>[],
    options: SubmitManyOptions = {},
  ): Promise<SubmissionOutcome[]> {
    return submitMany(this.#submitter, tasks, options);
  }

  /** Returns a handle for an existing task without contacting the mesh. */
  handle<Name extends NameOf<Types>>(type: Name, id: string): TaskHandle<ResultOf<Types[Name]>> {
    requireString("id", id);
    return new TaskHandle(id, false, (call) => this.#results.resultOf(type, id, call));
  }

  /**
   * Returns the current state of a task.
   *
   * @throws RefusedError "not_found"
   */
  async get(id: string, call: CallOptions = {}): Promise<Task> {
    requireString("id", id);
    const request = { id, waitMs: 0, linearizable: false, minIndex: 0 };
    return taskFrom(await this.#calls.run(call, ({ limits }) => this.#mesh.get(request, limits)));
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
    return taskFrom(await this.#results.finished(id, call));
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
   * Records whether a step of a stopped task has taken effect, and retries the task and the ancestors that stopped
   * with it.
   *
   * @throws RefusedError "not_retryable" if the task is not stopped; "invalid_field"
   */
  async resolve(id: string, resolution: Resolution, call: CallOptions = {}): Promise<Task> {
    requireString("id", id);
    validateOptions(RESOLUTION_RULES, resolution);
    requireOptions(RESOLUTION_RULES, resolution, "done");
    const { step = "", done } = resolution;
    const value = resolution.value === undefined ? "" : jsonOf(resolution.value, "value");
    const request = { id, resolution: { step, done, value } };
    const { task } = await this.#request("retryTask", request, call);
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
   * Permanently deletes a finished task with its result, steps, logs and live output.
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
   * Iterates over a task's chunks, progress and statuses, once each and in order, until the task finishes. It resumes
   * automatically if a node fails.
   *
   * @throws RefusedError "not_found", "invalid_cursor"
   */
  stream(id: string, options: StreamOptions = {}): AsyncIterable<StreamItem> {
    return streamOf(this.#streams, id, options, this.#calls.closing);
  }

  /**
   * Rejects new calls, waits for calls in flight and closes the connections. Pending waits and
   * watches fail with "closed".
   */
  async close(): Promise<void> {
    await this.#calls.close();
    this.#stop();
  }
}
