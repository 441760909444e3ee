// One BullMQ queue, and the state that all of its BullMQ objects in this process share.
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import type { Task } from "../../gen/mesh/v1/task.js";
import type { Queue } from "../../gen/mesh/v1/queue_service.js";
import { TaskFilter, TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import { ListTasksRequest } from "../../gen/mesh/v1/task_service.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import type { HeldJob } from "./held-job.js";
import { JobNumbers } from "./job-numbers.js";
import { DEFAULT_PREFIX, meshQueueName, NumberedTaskIds, taskTypeOf } from "./names.js";
import { QueueSettings } from "./queue-settings.js";
import { hasCode, type Session } from "./session.js";
import { Variables } from "./variables.js";

const EMPTY_FILTER = TaskFilter.decode(new Uint8Array());
const EMPTY_LIST_REQUEST = ListTasksRequest.decode(new Uint8Array());
/** A read stops waiting for this process's writes after this long. The mesh is then unavailable anyway. */
const PENDING_WRITES_TIMEOUT_MS = 10_000;
/** The mesh removes a task at least 2 s after it finishes, and normally within this time. */
const REMOVAL_WINDOW_MS = 10_000;
const MAX_REMOVED = 1_000;

const QUEUES = new WeakMap<Session, Map<string, MeshQueue>>();

export class MeshQueue {
  readonly qualifiedName: string;
  readonly meshName: string;
  readonly taskType: string;
  readonly taskIds: NumberedTaskIds;
  readonly variables: Variables;
  readonly numbers: JobNumbers;
  readonly settings: QueueSettings;
  /** The jobs that workers of this process are running, by job ID. */
  readonly held = new Map<string, HeldJob>();
  /** The connection names of this process's `QueueEvents`. */
  readonly listeners = new Set<{ readonly name: string }>();
  /** Resolves once the jobs that were added so far have been sent, which keeps them in order. */
  lastSent: Promise<unknown> = Promise.resolve();
  /** Resolves once the latest call that adds jobs has finished. */
  lastAdded: Promise<unknown> = Promise.resolve();
  /**
   * For each task that is being submitted, by ID: a promise that resolves once the caller has received the
   * response.
   */
  readonly submitting = new Map<string, Promise<unknown>>();
  /** Resolves once the watches of this process are established. */
  watchesReady: Promise<void> = Promise.resolve();
  /** The latest call of `runInOrder` that is in flight, by its key. */
  readonly #lastCallByKey = new Map<string, Promise<unknown>>();
  #nextTurn: Promise<unknown> | undefined;
  readonly #pendingWrites = new Set<Promise<unknown>>();
  /** Finish times, by task ID, of the jobs that BullMQ considers removed but the mesh may still retain. */
  readonly #removed = new Map<string, number>();

  static of(session: Session, name: string, prefix: string = DEFAULT_PREFIX): MeshQueue {
    const key = `${prefix}:${name}`;
    const queues = QUEUES.get(session) ?? new Map<string, MeshQueue>();
    const queue = queues.get(key) ?? new MeshQueue(session, name, prefix);
    QUEUES.set(session, queues.set(key, queue));
    return queue;
  }

  private constructor(
    readonly session: Session,
    readonly name: string,
    readonly prefix: string,
  ) {
    this.qualifiedName = `${prefix}:${name}`;
    this.meshName = meshQueueName(name, prefix);
    this.taskType = taskTypeOf(this.meshName);
    this.taskIds = new NumberedTaskIds(this.meshName);
    this.variables = new Variables(session, this.meshName);
    this.numbers = new JobNumbers(this.variables);
    this.settings = new QueueSettings(session, this.meshName);
  }

  /** Another queue on the same connection. */
  sibling(name: string, prefix?: string): MeshQueue {
    return MeshQueue.of(this.session, name, prefix);
  }

  /** @param qualifiedName the prefix and the name, which has no colon */
  qualifiedSibling(qualifiedName: string): MeshQueue {
    const colon = qualifiedName.lastIndexOf(":");
    const prefix = colon < 0 ? undefined : qualifiedName.slice(0, colon);
    return this.sibling(qualifiedName.slice(colon + 1), prefix);
  }

  jobKey(jobId: string): string {
    return `${this.qualifiedName}:${jobId}`;
  }

  /** The inverse of `jobKey`, for a job of any queue. Prefixes and job IDs can contain colons. */
  parseJobKey(key: string): { prefix: string; queueName: string; id: string } {
    const end = key.startsWith(`${this.prefix}:`) ? this.prefix.length : key.indexOf(":");
    const [queueName = "", ...id] = key.slice(end + 1).split(":");
    return { prefix: key.slice(0, end), queueName, id: id.join(":") };
  }

  /**
   * Tracks a submission until its caller has the response. The response passes through several promises, so
   * this waits for the next event loop turn.
   */
  trackSubmission(taskId: string, submission: Promise<unknown>): void {
    const afterTurn = async (): Promise<void> => {
      await (this.#nextTurn ??= nextTurn().then(() => (this.#nextTurn = undefined)));
      this.submitting.delete(taskId);
    };
    this.submitting.set(taskId, submission.then(afterTurn, afterTurn));
  }

  /** Runs the changes of one variable in the order of the calls, as one connection to Redis would. */
  runInOrder<T>(key: string, change: () => Promise<T>): Promise<T> {
    const result = (this.#lastCallByKey.get(key) ?? Promise.resolve()).then(change, change);
    const forget = (): boolean =>
      this.#lastCallByKey.get(key) === result && this.#lastCallByKey.delete(key);
    this.#lastCallByKey.set(key, result);
    result.then(forget, forget);
    return result;
  }

  /** Makes later reads in this process wait for a write that its caller does not wait for. */
  trackWrite(write: Promise<unknown>): void {
    const done = (): boolean => this.#pendingWrites.delete(write);
    this.#pendingWrites.add(write);
    write.then(done, done);
  }

  /** Makes later additions wait for a watch, so that a new `QueueEvents` misses none of their events. */
  trackWatch(watch: Promise<void>): void {
    this.watchesReady = Promise.allSettled([this.watchesReady, watch]).then(() => undefined);
  }

  async waitForPendingWrites(): Promise<void> {
    if (this.#pendingWrites.size === 0) return;
    const stop = new AbortController();
    const timeout = sleep(PENDING_WRITES_TIMEOUT_MS, undefined, { signal: stop.signal }).catch(
      () => undefined,
    );
    await Promise.race([Promise.allSettled(this.#pendingWrites), timeout]);
    stop.abort();
  }

  markRemoved(taskId: string): void {
    this.#removed.set(taskId, monotonicMs());
    for (const [oldest] of this.#removed) {
      if (this.#removed.size <= MAX_REMOVED) break;
      this.#removed.delete(oldest);
    }
  }

  /** @param beforeMs on the monotonic clock */
  isRemoved(taskId: string, beforeMs = Infinity): boolean {
    return (this.#removed.get(taskId) ?? Infinity) < beforeMs;
  }

  recentlyRemoved(): string[] {
    const sinceMs = monotonicMs() - REMOVAL_WINDOW_MS;
    return [...this.#removed].flatMap(([id, atMs]) => (atMs > sinceMs ? id : []));
  }

  /** The controls and the current counts. */
  status(): Promise<Queue> {
    return this.session.getQueue(this.meshName, true);
  }

  /** Converts a local time to log time, after measuring the clock offset again. */
  async meshTimeOf(localMs: number): Promise<number> {
    await this.status();
    return this.session.clock.meshTimeOf(localMs);
  }

  async task(id: string): Promise<Task | undefined> {
    try {
      const request = { id, waitMs: 0, linearizable: true, minIndex: 0 };
      const { task } = await this.session.call("getTask", request);
      return task?.queue === this.meshName ? task : undefined;
    } catch (error) {
      if (hasCode(error, "not_found")) return undefined;
      throw error;
    }
  }

  filter(fields: Partial<TaskFilter>): TaskFilter {
    return { ...EMPTY_FILTER, queues: [this.meshName], types: [this.taskType], ...fields };
  }

  /** Pages of the queue's tasks, in the order of submission. */
  async *pages(
    fields: Partial<TaskFilter>,
    limit: number,
    order: TaskOrder = TaskOrder.OLDEST,
  ): AsyncGenerator<readonly Task[]> {
    const request = {
      ...EMPTY_LIST_REQUEST,
      filter: this.filter(fields),
      limit,
      order,
      linearizable: true,
    };
    let cursor = "";
    do {
      const page = await this.session.call("listTasks", { ...request, cursor });
      if (page.tasks.length > 0) yield page.tasks;
      cursor = page.nextCursor;
    } while (cursor !== "");
  }

  /** Returns the tasks that exist, for up to 1,000 IDs. */
  async tasks(ids: readonly string[]): Promise<Task[]> {
    const tasks: Task[] = [];
    if (ids.length === 0) return tasks;
    for await (const page of this.pages({ ids: [...ids] }, ids.length)) tasks.push(...page);
    return tasks;
  }
}
