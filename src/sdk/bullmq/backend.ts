// BullMQ's backend interface. Each method adapts BullMQ's arguments and results to one module of this folder.
import { EventEmitter } from "node:events";
import type {
  DependenciesOpts,
  IQueueBackend,
  JobJson,
  JobProgress,
  JobsOptions,
  JobState,
  JobType,
  KeepJobs,
  MinimalJob,
  MoveToDelayedOpts,
  MoveToWaitingChildrenOpts,
  ParentKeyOpts,
  QueueBaseOptions,
  QueueEventsOptions,
  RepeatableOptions,
  RetryJobOpts,
  RetryOptions,
} from "bullmq";
import { WorkerState } from "../../gen/mesh/v1/cluster_service.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import { Consumer, type Fetched } from "./consumer.js";
import { ownerJobIdOf, releaseId } from "./deduplication.js";
import { childrenOf, countChildren, dependenciesOf, type Outcome } from "./dependencies.js";
import { connectionClosed, unsupported } from "./errors.js";
import { EventReader } from "./event-reader.js";
import {
  attemptsOf,
  jobJsonOf,
  mustWaitForChildren,
  resultOf,
  stateOf,
  type StoredJob,
  UNNAMED_WORKER,
} from "./job-format.js";
import { obliterate, removeInState, removeJob, removeUnprocessedChildren } from "./job-removal.js";
import * as updates from "./job-updates.js";
import { findJob, findOutcome, findTask, jobsOf } from "./jobs.js";
import { fillWindow, removeWindow, windowTtlMs } from "./limiter.js";
import { countByPriority, countDueBefore, countJobs, rangeOf } from "./listing.js";
import type { MeshQueue } from "./mesh-queue.js";
import { readMetrics } from "./metrics.js";
import { addFlows, addJobs, type NewJob } from "./producer.js";
import * as schedulers from "./schedulers.js";
import { type FailureFields, Transitions } from "./transitions.js";

/** A "sibling" backend serves one queue of a flow. It shares the connection of the backend that created it. */
export type Role = "queue" | "worker" | "events" | "sibling";

type Result<Name extends keyof IQueueBackend> = IQueueBackend[Name] extends (
  ...args: never[]
) => infer Returned
  ? Returned
  : never;
type KeepOption = boolean | number | KeepJobs;

function sliceRange<Item>(items: readonly Item[], start: number, end: number): Item[] {
  return items.slice(start, end === -1 ? undefined : end + 1);
}

export class TaskmeshBackend extends EventEmitter implements IQueueBackend {
  readonly minimumBlockTimeout = 0.001;
  readonly keys = {};
  readonly qualifiedName: string;
  closing: Promise<void> | undefined;
  readonly #queue: MeshQueue;
  readonly #options: QueueBaseOptions;
  readonly #role: Role;
  readonly #listener = { name: "" };
  /** The jobs of the latest listing. BullMQ reads each of them by ID immediately after the listing. */
  readonly #listedJobs = new Map<string, StoredJob>();
  readonly #calls = new Set<Promise<unknown>>();
  readonly #release: (() => Promise<void>) | undefined;
  #consumer: Consumer | undefined;
  #events: EventReader | undefined;

  constructor(queue: MeshQueue, options: QueueBaseOptions, role: Role) {
    super();
    this.qualifiedName = queue.qualifiedName;
    this.#queue = queue;
    this.#options = options;
    this.#role = role;
    this.#release = role === "sibling" ? undefined : queue.session.acquire();
  }

  // Connection and names

  waitUntilReady(): Promise<void> {
    if (this.closing !== undefined) return Promise.resolve();
    if (this.#role === "worker") return this.#worker.ready;
    return this.#events?.ready() ?? this.#queue.session.ready();
  }

  close(): Promise<void> {
    return (this.closing ??= this.#close());
  }

  disconnect(): Promise<void> {
    return this.close();
  }

  /** `QueueEvents` calls this when it starts to run, so its events start at this point. */
  setName(name: string): Promise<void> {
    if (this.#role !== "events" || this.closing !== undefined) return Promise.resolve();
    this.#listener.name = name;
    this.#queue.listeners.add(this.#listener);
    const { lastEventId } = this.#options as QueueEventsOptions;
    this.#events ??= new EventReader(this.#queue, lastEventId, this.#emitError);
    this.#queue.trackWatch(this.#events.ready());
    return Promise.resolve();
  }

  forQueue(queueName: string, prefix: string = this.#queue.prefix): IQueueBackend {
    return new TaskmeshBackend(this.#queue.sibling(queueName, prefix), this.#options, "sibling");
  }

  toKey(type: string): string {
    return this.#queue.jobKey(type);
  }

  parseNodeKey(key: string): Result<"parseNodeKey"> {
    return this.#queue.parseJobKey(key);
  }

  clientName(suffix = ""): string {
    return `${this.#queue.prefix}:${Buffer.from(this.#queue.name).toString("base64")}${suffix}`;
  }

  getClientList(): Promise<string[]> {
    return this.#run(async ({ session, taskType, listeners }) => {
      const { workers } = await session.call("listWorkers", {});
      const lines = workers
        .filter(({ types, state }) => types.includes(taskType) && state !== WorkerState.LOST)
        .map(({ id, host }) => {
          const [name] = id.split("~");
          return `id=${id} addr=${host} name=${this.clientName(name === UNNAMED_WORKER ? "" : `:w:${name}`)}`;
        });
      return [[...lines, ...Array.from(listeners, ({ name }) => `name=${name}`)].join("\n")];
    });
  }

  // Adding

  async addJob(job: JobJson, jobId: string, parentKeyOpts?: ParentKeyOpts): Promise<string> {
    const [id = ""] = await this.addJobs([{ job, jobId, parentKeyOpts }]);
    return id;
  }

  addJobs(entries: NewJob[]): Promise<string[]> {
    return this.#run((queue) => addJobs(queue, entries));
  }

  addFlow(entries: Parameters<IQueueBackend["addFlow"]>[0]): Result<"addFlow"> {
    return this.#run((flowQueue) =>
      addFlows(
        entries.map(({ jobData: job, prefix, queueName, ...node }) => ({
          ...node,
          job,
          queue: flowQueue.sibling(queueName, prefix),
        })),
      ),
    );
  }

  // Working

  async moveToActive(token: string): Promise<Fetched> {
    while (this.closing === undefined) {
      const fetched = await this.#worker.fetch(token);
      const job = this.#queue.held.get(fetched[1])?.job;
      // An operator can make the task of a waiting parent due.
      if (job === undefined || !mustWaitForChildren(job)) return fetched;
      const attempt = await this.#attempt(fetched[1], token, "moveToActive");
      if (!(await attempt.waitForChildren({}))) return fetched;
    }
    return [null, "", 0, 0];
  }

  async waitForJob(blockTimeout: number): Result<"waitForJob"> {
    if (this.closing !== undefined) return null;
    return (await this.#worker.waitForJob(blockTimeout * 1_000)) ? { member: "0", score: 0 } : null;
  }

  disconnectBlocking(): Promise<void> {
    this.#consumer?.interrupt();
    return Promise.resolve();
  }

  /** Does nothing, because the next fetch reopens the slots. */
  reconnectBlocking(): Promise<void> {
    return Promise.resolve();
  }

  moveToCompleted(
    job: MinimalJob,
    value: unknown,
    keep: KeepOption,
    token: string,
    fetchNext: boolean,
  ): Result<"moveToCompleted"> {
    return this.#finish(job, token, fetchNext, (attempt) =>
      attempt.complete(value, keep, this.#consumer),
    );
  }

  moveToFailed(
    job: MinimalJob,
    failedReason: string,
    keep: KeepOption,
    token: string,
    fetchNext: boolean,
    fields?: FailureFields,
  ): Result<"moveToFailed"> {
    return this.#finish(job, token, fetchNext, (attempt) =>
      attempt.fail({ ...fields, failedReason }, keep, this.#consumer),
    );
  }

  async moveToDelayed(
    jobId: string,
    timestamp: number,
    delay: number,
    token?: string,
    options: MoveToDelayedOpts = {},
  ): Promise<Fetched | []> {
    const fields = options.skipAttempt === true ? undefined : (options.fieldsToUpdate ?? {});
    const attempt = await this.#attempt(jobId, token, "moveToDelayed");
    await this.#run(() => attempt.requeue(timestamp + delay - Date.now(), fields));
    return (await this.#fetchNextAfter(attempt, token ?? "", options.fetchNext === true)) ?? [];
  }

  async retryJob(
    jobId: string,
    _lifo: boolean,
    token?: string,
    options: RetryJobOpts = {},
  ): Promise<void> {
    const attempt = await this.#attempt(jobId, token, "retryJob");
    await this.#run(() => attempt.requeue(0, options.fieldsToUpdate ?? {}));
  }

  /** Returns how long the limiter blocks. */
  async moveJobFromActiveToWait(jobId: string, token?: string): Promise<number> {
    const attempt = await this.#attempt(jobId, token, "moveJobFromActiveToWait");
    return this.#run(async ({ variables }) => {
      const waitMs = Math.max(0, await windowTtlMs(variables, undefined));
      if (waitMs > 0) this.#consumer?.pauseIntake();
      await attempt.requeue(0, undefined);
      return waitMs;
    });
  }

  async moveToWaitingChildren(
    jobId: string,
    token: string,
    options: MoveToWaitingChildrenOpts = {},
  ): Promise<boolean> {
    const attempt = await this.#attempt(jobId, token, "moveToWaitingChildren");
    return this.#run(() => attempt.waitForChildren(options));
  }

  moveStalledJobsToWait(): Promise<string[]> {
    return this.closing === undefined
      ? this.#run(() => this.#worker.maintain())
      : Promise.resolve([]);
  }

  /**
   * The mesh's lease is renewed automatically. The lock only shows whether the application still wants the job.
   */
  extendLock(jobId: string, token: string, duration: number): Promise<number> {
    const held = this.#queue.held.get(jobId);
    const ownsLock = held?.token === token && held.isHeld();
    if (ownsLock) held.lockedUntilMs = monotonicMs() + duration;
    return Promise.resolve(Number(ownsLock));
  }

  async extendLocks(jobIds: string[], tokens: string[], duration: number): Promise<string[]> {
    const extended = await Promise.all(
      jobIds.map((id, index) => this.extendLock(id, tokens[index] ?? "", duration)),
    );
    return jobIds.filter((_, index) => extended[index] === 0);
  }

  // Changing jobs

  updateData(job: MinimalJob, data: unknown): Promise<void> {
    return this.#run((queue) => updates.updateData(queue, job.id ?? "", data));
  }

  updateProgress(jobId: string, progress: JobProgress): Promise<void> {
    return this.#run((queue) => updates.updateProgress(queue, jobId, progress));
  }

  addLog(jobId: string, logRow: unknown, keepLogs?: number): Promise<number> {
    return this.#run((queue) =>
      updates.appendLog(queue, jobId, [String(logRow)], keepLogs || undefined),
    );
  }

  async clearLogs(jobId: string, keepLogs = 0): Promise<void> {
    await this.#run((queue) => updates.appendLog(queue, jobId, [], keepLogs));
  }

  changeDelay(jobId: string, delay: number): Promise<void> {
    return this.#run((queue) => updates.changeDelay(queue, jobId, delay, "changeDelay"));
  }

  promote(jobId: string): Promise<void> {
    return this.#run((queue) => updates.changeDelay(queue, jobId, 0, "promote"));
  }

  async promoteJobs(): Promise<number> {
    await this.#run(updates.promoteAll);
    return 0;
  }

  async changePriority(jobId: string, priority = 0, lifo = false): Promise<void> {
    if (lifo) throw unsupported("the lifo option", "use priorities instead");
    await this.#run((queue) => updates.changePriority(queue, jobId, priority));
  }

  retryFinishedJob(
    job: MinimalJob,
    state: "failed" | "completed",
    options: RetryOptions = {},
  ): Promise<void> {
    return this.#run((queue) => updates.retryJob(queue, job.id ?? "", state, options));
  }

  async retryFinishedJobs(
    state = "failed",
    _count?: number,
    timestamp = Date.now(),
  ): Promise<number> {
    await this.#run((queue) => updates.retryAll(queue, state, timestamp));
    return 0;
  }

  removeChildDependency(jobId: string, parentKey: string): Promise<boolean> {
    return this.#run((queue) => updates.removeFromParent(queue, jobId, parentKey));
  }

  // Removing

  async remove(jobId: string, removeChildren: boolean): Promise<number> {
    return Number(await this.#run((queue) => removeJob(queue, jobId, removeChildren)));
  }

  removeUnprocessedChildren(jobId: string): Promise<void> {
    return this.#run((queue) => removeUnprocessedChildren(queue, jobId));
  }

  drain(delayed: boolean): Promise<void> {
    return this.#run(async (queue) => {
      for (const state of [...(delayed ? ["delayed"] : []), "waiting", "prioritized"])
        await removeInState(queue, state);
    });
  }

  cleanJobsByState(state: string, timestamp: number, limit = 0): Promise<string[]> {
    return this.#run(async (queue) => {
      const ids = await removeInState(queue, state, timestamp, limit || Infinity);
      await queue.variables.publish({ event: "cleaned", count: ids.length });
      return ids;
    });
  }

  async obliterate({ force }: { force: boolean }): Promise<number> {
    await this.#run((queue) => obliterate(queue, force));
    return 0;
  }

  /** Every task is in exactly one state, so there are no orphans. */
  removeOrphanedJobs(): Promise<number> {
    return Promise.resolve(0);
  }

  /** Does nothing, because only old versions of BullMQ wrote that key. */
  removeDeprecatedPriorityKey(): Promise<number> {
    return Promise.resolve(0);
  }

  // Deduplication

  getDeduplicationJobId(id: string): Promise<string | null> {
    return this.#run((queue) => ownerJobIdOf(queue, id));
  }

  async removeDeduplicationKey(id: string, jobId: string): Promise<number> {
    return Number(await this.#run((queue) => releaseId(queue, id, (ownerId) => ownerId === jobId)));
  }

  async deleteDeduplicationKey(id: string): Promise<number> {
    return Number(await this.#run((queue) => releaseId(queue, id)));
  }

  // Schedulers

  addJobScheduler(
    id: string,
    nextMillis: number,
    data: string,
    template: JobsOptions,
    repeat: RepeatableOptions,
    jobOptions: JobsOptions,
  ): Promise<[string, number]> {
    return this.#run((queue) =>
      queue.runInOrder(schedulers.schedulerKey(id), () =>
        schedulers.upsertScheduler(queue, { id, data, template, repeat }, nextMillis, jobOptions),
      ),
    );
  }

  updateJobSchedulerNextMillis(
    id: string,
    nextMillis: number,
    _data: string,
    jobOptions: JobsOptions,
    producerId?: string,
  ): Promise<string | null> {
    return this.#run((queue) =>
      schedulers.advanceScheduler(queue, id, nextMillis, jobOptions, producerId),
    );
  }

  /** Returns 0 if the scheduler existed. */
  async removeJobScheduler(id: string): Promise<number> {
    const existed = await this.#run((queue) =>
      queue.runInOrder(schedulers.schedulerKey(id), () => schedulers.removeScheduler(queue, id)),
    );
    return Number(!existed);
  }

  async getJobScheduler(id: string): Promise<[string[] | null, string | null]> {
    const scheduler = (await this.#run((queue) => schedulers.findScheduler(queue, id)))?.value;
    if (scheduler === undefined) return [null, null];
    return [Object.entries(schedulers.fieldsOf(scheduler)).flat(), String(scheduler.nextAtMs)];
  }

  async isJobScheduler(id: string): Promise<boolean> {
    return (await this.#run((queue) => schedulers.findScheduler(queue, id))) !== undefined;
  }

  async getJobSchedulerData(id: string): Promise<Record<string, string>> {
    const scheduler = (await this.#run((queue) => schedulers.findScheduler(queue, id)))?.value;
    return scheduler === undefined ? {} : schedulers.fieldsOf(scheduler);
  }

  async getJobSchedulersRange(start: number, end: number, asc: boolean): Promise<string[]> {
    const all = await this.#run(schedulers.listSchedulers);
    return sliceRange(asc ? all : all.reverse(), start, end).flatMap(({ id, nextAtMs }) => [
      id,
      String(nextAtMs),
    ]);
  }

  getJobSchedulersCount(): Promise<number> {
    return this.#run(schedulers.countSchedulers);
  }

  // Reading jobs

  async getJobData(id: string | number): Promise<JobJson | undefined> {
    const jobId = String(id);
    const job = this.#listedJobs.get(jobId) ?? (await this.#run((queue) => findJob(queue, jobId)));
    return job && jobJsonOf(job);
  }

  async getState(jobId: string): Promise<JobState | "unknown"> {
    const task = await this.#run((queue) => findTask(queue, jobId));
    return task === undefined ? "unknown" : stateOf(task);
  }

  async isJobInState(state: string, jobId: string): Promise<boolean> {
    return (await this.getState(jobId)) === (state === "wait" ? "waiting" : state);
  }

  /** 1 if completed, 2 if failed, -1 if it does not exist, and otherwise 0. */
  async isFinished(jobId: string, withValue = false): Result<"isFinished"> {
    const job = await this.#run((queue) => findOutcome(queue, jobId));
    const state = job && stateOf(job.task);
    let outcome: [number, string] = [0, ""];
    if (job === undefined) outcome = [-1, `Missing key for job ${this.toKey(jobId)}. isFinished`];
    else if (state === "completed") outcome = [1, resultOf(job.task)];
    else if (state === "failed") outcome = [2, attemptsOf(job).failedReason ?? ""];
    return withValue ? outcome : outcome[0];
  }

  async getJobLogs(jobId: string, start: number, end: number, asc: boolean): Result<"getJobLogs"> {
    const lines = await this.#run((queue) => updates.readLog(queue, jobId));
    return { count: lines.length, logs: sliceRange(asc ? lines : lines.reverse(), start, end) };
  }

  getCounts(types: JobType[], delayedBefore?: number): Promise<number[]> {
    return this.#run(async (queue) => {
      const counts = await countJobs(queue, types);
      const index = types.indexOf("delayed");
      if (delayedBefore !== undefined && index >= 0)
        counts[index] = await countDueBefore(queue, delayedBefore);
      return counts;
    });
  }

  getCountsPerPriority(priorities: number[]): Promise<number[]> {
    return this.#run((queue) => countByPriority(queue, priorities));
  }

  getRanges(types: JobType[], start = 0, end = -1, asc = false): Result<"getRanges"> {
    return this.#run(async (queue) => {
      const read = async (type: JobType): Promise<StoredJob[]> => {
        const jobs = await jobsOf(queue, await rangeOf(queue, type, [start, end], asc));
        // BullMQ reverses these, because Redis keeps them as lists.
        return asc && ["wait", "waiting", "active"].includes(type) ? jobs.reverse() : jobs;
      };
      const ranges = await Promise.all(types.map(read));
      for (const job of ranges.flat()) this.#listedJobs.set(job.envelope.id, job);
      setImmediate(() => this.#listedJobs.clear());
      return ranges.map((jobs) => jobs.map(({ envelope }) => envelope.id) as [string]);
    });
  }

  getDependencyCounts(jobId: string, types: string[]): Promise<number[]> {
    return this.#withParentTask(jobId, (queue, taskId) =>
      countChildren(queue, taskId, types as Outcome[]),
    );
  }

  getDependencies(jobId: string, options: DependenciesOpts): Result<"getDependencies"> {
    return this.#withParentTask(jobId, (queue, taskId) => dependenciesOf(queue, taskId, options));
  }

  async getProcessedChildrenValues(jobId: string): Promise<Record<string, string>> {
    const children = await this.#withParentTask(jobId, (queue, taskId) =>
      childrenOf(queue, taskId, "processed"),
    );
    return Object.fromEntries(children.map(([key, value]) => [key, JSON.stringify(value)]));
  }

  async getIgnoredChildrenFailures(jobId: string): Promise<Record<string, string>> {
    const children = await this.#withParentTask(jobId, (queue, taskId) =>
      childrenOf(queue, taskId, "ignored"),
    );
    return Object.fromEntries(children) as Record<string, string>;
  }

  /** BullMQ uses it for the children of a job. */
  paginate(key: string, { start, end }: { start: number; end: number }): Result<"paginate"> {
    const [, jobId = "", kind] =
      /^(.*):(processed|dependencies)$/s.exec(key.slice(this.qualifiedName.length + 1)) ?? [];
    return this.#withParentTask(jobId, async (queue, taskId) => {
      if (kind === undefined)
        throw unsupported(`paginating ${key}`, "use getJobs or getDependencies");
      const children = await childrenOf(queue, taskId, kind === "processed" ? kind : "unprocessed");
      const page = sliceRange(children, start, end);
      const jobs = page.map(([child]) => {
        const { prefix, queueName, id } = queue.parseJobKey(child);
        return findJob(queue.sibling(queueName, prefix), id);
      });
      return {
        cursor: "0",
        total: children.length,
        items: page.map(([id, v]) => (kind === "processed" ? { id, v } : { id })),
        jobs: (await Promise.all(jobs)).flatMap((job) => (job === undefined ? [] : jobJsonOf(job))),
      };
    });
  }

  getMetrics(type: "completed" | "failed", start = 0, end = -1): Result<"getMetrics"> {
    return this.#run((queue) => readMetrics(queue, type, start, end));
  }

  // The queue

  pause(isPaused: boolean): Promise<void> {
    return this.#run(async ({ settings, variables }) => {
      await settings.setPaused(isPaused);
      await variables.publish({ event: isPaused ? "paused" : "resumed" });
    });
  }

  async isMaxed(): Promise<boolean> {
    const { controls, counts } = await this.#run((queue) => queue.status());
    const concurrency = controls?.limits?.concurrency ?? 0;
    return concurrency > 0 && (counts?.running ?? 0) >= concurrency;
  }

  async setQueueMeta(values: Record<string, string | number>): Promise<number> {
    await this.#run(({ settings }) => settings.setMeta(values));
    return Object.keys(values).length;
  }

  async removeQueueMetaFields(fields: string[]): Promise<number> {
    await this.#run(({ settings }) =>
      settings.setMeta(Object.fromEntries(fields.map((field) => [field, undefined]))),
    );
    return fields.length;
  }

  getQueueMeta(): Promise<Record<string, string>> {
    return this.#run(({ settings }) => settings.meta());
  }

  async getQueueMetaFields(fields: string[]): Promise<(string | null)[]> {
    const meta = await this.getQueueMeta();
    return fields.map((field) => meta[field] ?? null);
  }

  async getQueueMetaField(field: string): Promise<string | null> {
    return (await this.getQueueMeta())[field] ?? null;
  }

  async hasQueueMetaField(field: string): Promise<boolean> {
    return field in (await this.getQueueMeta());
  }

  setRateLimit(expireTimeMs: number): Promise<void> {
    return this.#run(({ variables }) => fillWindow(variables, expireTimeMs));
  }

  getRateLimitTtl(maxJobs?: number): Promise<number> {
    return this.#run(({ variables }) => windowTtlMs(variables, maxJobs));
  }

  async removeRateLimitKey(): Promise<number> {
    return Number(await this.#run(({ variables }) => removeWindow(variables)));
  }

  // Events

  /**
   * Returns an empty ID. The mesh assigns the real one when it commits the event, and BullMQ does not use the
   * return value.
   */
  async publishEvent(fields: Record<string, string | number>): Promise<string> {
    await this.#run(({ variables }) => variables.publish(fields));
    return "";
  }

  async readEvents(): Result<"readEvents"> {
    const entries = (await this.#events?.read()) ?? [];
    return entries.length === 0 ? null : [["events", entries]];
  }

  trimEvents(): Promise<number> {
    return Promise.reject(
      unsupported("trimEvents", "set events.maxEntries in the mesh's configuration"),
    );
  }

  /** A worker validates its options after it has created its backend, so nothing starts before it is needed. */
  get #worker(): Consumer {
    return (this.#consumer ??= new Consumer(this.#queue, this.#options, this.#emitError));
  }

  readonly #emitError = (error: Error): void => {
    if (this.listenerCount("error") > 0) this.emit("error", error);
  };

  /** Closing waits for the calls that have started. */
  async #run<T>(call: (queue: MeshQueue) => Promise<T>): Promise<T> {
    if (this.closing !== undefined) throw connectionClosed();
    const result = this.#queue.session.track(call(this.#queue));
    this.#calls.add(result);
    try {
      return await result;
    } finally {
      this.#calls.delete(result);
    }
  }

  #withParentTask<T>(
    jobId: string,
    read: (queue: MeshQueue, taskId: string | undefined) => Promise<T>,
  ): Promise<T> {
    return this.#run(async (queue) =>
      read(queue, queue.held.get(jobId)?.job.task.id ?? (await findTask(queue, jobId))?.id),
    );
  }

  #attempt(jobId: string, token: string | undefined, command: string): Promise<Transitions> {
    return Transitions.of(this.#queue, jobId, token, command);
  }

  async #finish(
    job: MinimalJob,
    token: string,
    fetchNext: boolean,
    finish: (attempt: Transitions) => Promise<void>,
  ): Result<"moveToCompleted"> {
    const { concurrency } = (job as { queue?: { concurrency?: unknown } }).queue ?? {};
    if (this.#consumer !== undefined && typeof concurrency === "number")
      this.#consumer.concurrency = concurrency;
    const attempt = await this.#attempt(job.id ?? "", token, "moveToFinished");
    const finishedOn = Date.now();
    await this.#run(() => finish(attempt));
    return { finishedOn, result: await this.#fetchNextAfter(attempt, token, fetchNext) };
  }

  /**
   * Fetches the next job if the caller requested one. Skipped for BullMQ's worker loop, which makes its own
   * fetch if this returns nothing.
   */
  async #fetchNextAfter(
    attempt: Transitions,
    token: string,
    fetchNext: boolean,
  ): Promise<Fetched | undefined> {
    if (!fetchNext || attempt.isAutomatic || this.#role !== "worker") return undefined;
    const next = await this.moveToActive(token);
    return next[0] === null ? undefined : next;
  }

  async #close(): Promise<void> {
    this.#events?.close();
    this.#queue.listeners.delete(this.#listener);
    // Close the consumer first, because a call may keep retrying for as long as its job is held.
    await this.#consumer?.close();
    await Promise.allSettled(this.#calls);
    await this.#release?.();
    this.emit("close");
  }
}
