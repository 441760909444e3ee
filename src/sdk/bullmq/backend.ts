// BullMQ's backend interface. Each method adapts BullMQ's arguments and results to one module of this folder.
import { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import type {
  DependenciesOpts,
  IQueueBackend,
  JobJson,
  JobProgress,
  JobsOptions,
  JobState,
  JobType,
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
import pRetry from "p-retry";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { TaskRef } from "../../gen/mesh/v1/transaction.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import { writerTracker } from "../../rpc/calls/writer-tracker.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import { Additions, type Entry, type FlowEntry } from "./additions.js";
import { AUTOMATIC_TOKEN, Consumer, type Fetched } from "./consumer.js";
import { ownerIdOf, releaseId } from "./deduplication.js";
import { childrenOf, countChildren, dependenciesOf, type Outcome } from "./dependencies.js";
import { unsupported } from "./errors.js";
import { EventReader } from "./event-reader.js";
import { EXTRA_LANE_LABEL } from "./intake.js";
import {
  attemptsOf,
  checkProgressSize,
  decodeResult,
  type Job,
  jobJsonOf,
  stateOf,
  UNNAMED_WORKER,
  jsonOf,
} from "./job-format.js";
import { appendBatch, appendLog, partsOf, readLog } from "./job-logs.js";
import { obliterate, removeInState, removeJob, removeUnprocessedChildren } from "./job-removal.js";
import * as updates from "./job-updates.js";
import { fillWindow, limitTtlMs, removeWindow, windowTtlMs } from "./limiter.js";
import { countByPriority, countJobs, listJobs } from "./listing.js";
import type { MeshQueue } from "./mesh-queue.js";
import { FLOW_PRODUCER } from "./names.js";
import { forgetOpenings, openingOf } from "./opening.js";
import { numberOf } from "./options.js";
import { redisOf } from "./owner.js";
import { readMetrics } from "./metrics.js";
import type { OnJobAdded } from "./producer.js";
import { QueueCalls, type Work } from "./queue-calls.js";
import { isShared, readMeta, setPaused, writeMeta } from "./queue-settings.js";
import { upsertScheduler } from "./scheduler-upserts.js";
import * as schedulers from "./schedulers.js";
import { RETRY } from "./session.js";
import { type FailureFields, type KeepOption, Transitions } from "./transitions.js";
import { endRunIfRejected, recordWorker } from "./worker-loop.js";

/** A "sibling" backend serves one queue of a flow. It shares the connection of the backend that created it. */
export type Role = "queue" | "worker" | "events" | "sibling";

type Result<Name extends keyof IQueueBackend> = IQueueBackend[Name] extends (
  ...args: never[]
) => infer Returned
  ? Returned
  : never;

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
  readonly #calls: QueueCalls;
  readonly #additions: Additions;
  readonly #release: (() => Promise<void>) | undefined;
  #consumer: Consumer | undefined;
  #events: EventReader | undefined;
  /** Set if the worker may not use its queue. */
  #rejected: Promise<void> | undefined;

  constructor(queue: MeshQueue, options: QueueBaseOptions, role: Role) {
    super();
    this.qualifiedName = queue.qualifiedName;
    this.#queue = queue;
    this.#options = options;
    this.#role = role;
    this.#calls = new QueueCalls(queue, role === "worker", redisOf(options.connection));
    this.#additions = new Additions(queue, this.#calls);
    this.#release = role === "sibling" ? undefined : queue.session.acquire();
    if (role === "queue" && queue.name !== FLOW_PRODUCER) this.#open();
  }

  /** For the layer for BullMQ 5. */
  get meshQueue(): MeshQueue {
    return this.#queue;
  }

  // Connection and names

  waitUntilReady(): Promise<void> {
    if (this.closing !== undefined) return this.#rejected ?? Promise.resolve();
    if (this.#role === "worker") return this.#worker.ready;
    const { session } = this.#queue;
    if (this.#role !== "events") return session.ready();
    return this.#events?.ready ?? this.#patiently(() => session.ready()).catch(this.#emitError);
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
    const { lastEventId } = this.#options as QueueEventsOptions;
    const check = async (): Promise<void> => openingOf(this.#queue, this.#calls.redis).confirm();
    const confirm = (): Promise<void> => this.#patiently(check, this.#emitError);
    this.#events ??= new EventReader(this.#queue, lastEventId, confirm, this.#emitError);
    this.#queue.listeners.set(this.#events, name);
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
    return this.#calls.read(undefined, async (queue) => {
      const lines = (await queue.workers())
        .filter(({ labels }) => !labels.includes(EXTRA_LANE_LABEL))
        .map(({ id, host }) => {
          const [name] = id.split("~");
          return `id=${id} addr=${host} name=${this.clientName(name === UNNAMED_WORKER ? "" : `:w:${name}`)}`;
        });
      return [
        [...lines, ...Array.from(queue.listeners.values(), (name) => `name=${name}`)].join("\n"),
      ];
    });
  }

  // Adding

  addJob(job: JobJson, jobId: string, parentKeyOpts?: ParentKeyOpts): Promise<string> {
    return this.#additions.addJob({ job, jobId, parentKeyOpts });
  }

  addJobs(entries: Entry[], onJobAdded?: OnJobAdded): Promise<string[]> {
    return this.#additions.addBulk(entries, onJobAdded);
  }

  addFlow(entries: FlowEntry[]): Result<"addFlow"> {
    return this.#additions.addFlow(entries);
  }

  // Working

  async moveToActive(token: string): Promise<Fetched> {
    // The processor runs in the context of this call.
    if (this.closing === undefined) writerTracker.enter(this.#worker.scope);
    // An earlier call of the application may put a job back or wake a parent.
    if (!AUTOMATIC_TOKEN.test(token)) await this.#calls.drain();
    return this.closing === undefined ? this.#worker.fetch(token) : [null, "", 0, 0];
  }

  async waitForJob(blockTimeout: number): Result<"waitForJob"> {
    if (this.closing !== undefined) return null;
    writerTracker.enter(this.#worker.scope);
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
    return this.#finish(job, undefined, token, fetchNext, (attempt) =>
      attempt.complete(value, keep, fetchNext),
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
    const failure = { ...fields, failedReason };
    return this.#finish(job, failure, token, fetchNext, (attempt) =>
      attempt.fail(failure, keep, fetchNext),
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
    const postpone = async (attempt: Transitions): Promise<Transitions> => {
      await attempt.delay(timestamp, delay, fields);
      return attempt;
    };
    const { held } = await this.#end(jobId, token, "moveToDelayed", postpone, fields);
    const next = options.fetchNext === true ? await this.#consumer?.fetchNext(held) : undefined;
    return next?.[0] ? next : [];
  }

  retryJob(
    jobId: string,
    lifo: boolean,
    token?: string,
    options: RetryJobOpts = {},
  ): Promise<void> {
    const fields = options.fieldsToUpdate ?? {};
    return this.#end(jobId, token, "retryJob", (attempt) => attempt.retry(lifo, fields), fields);
  }

  /** Returns how long the limiter blocks. */
  moveJobFromActiveToWait(jobId: string, token?: string): Promise<number> {
    return this.#end(jobId, token, "moveJobFromActiveToWait", async (attempt) => {
      const waitMs = Math.max(
        0,
        await attempt.held.retry(() => windowTtlMs(this.#queue, undefined)),
      );
      if (waitMs > 0) attempt.held.consumer.pauseIntake(waitMs);
      await attempt.retry(true, undefined);
      return waitMs;
    });
  }

  moveToWaitingChildren(
    jobId: string,
    token: string,
    options: MoveToWaitingChildrenOpts = {},
  ): Promise<boolean> {
    return this.#end(jobId, token, "moveToWaitingChildren", (attempt) =>
      attempt.waitForChildren(options),
    );
  }

  /** The mesh detects stalled jobs itself, so this only reports them. */
  moveStalledJobsToWait(): Promise<string[]> {
    return this.closing === undefined ? this.#worker.takeStalledIds() : Promise.resolve([]);
  }

  /** The mesh's lease is renewed automatically. The lock only shows whether the application still wants the job. */
  extendLock(jobId: string, token: string, duration: number): Promise<number> {
    const held = this.#queue.held.get(jobId);
    const ownsLock = held?.token === token && held.isHeld();
    if (ownsLock) held.lockedUntilMs = monotonicMs() + (numberOf(duration) ?? 0);
    return Promise.resolve(Number(ownsLock));
  }

  async extendLocks(jobIds: string[], tokens: string[], duration: number): Promise<string[]> {
    const extended = await Promise.all(
      jobIds.map((id, index) => this.extendLock(id, tokens[index] ?? "", duration)),
    );
    return jobIds.filter((_, index) => extended[index] === 0);
  }

  // Changing jobs

  updateData({ id = "" }: MinimalJob, data: unknown): Promise<void> {
    const mode = this.#queue.held.has(id) ? "send" : "plan";
    return this.#calls.run({ mode, jobId: id, kind: "updateData" }, (queue) =>
      updates.updateData(queue, id, data),
    );
  }

  async updateProgress(id: string | number, progress: JobProgress): Promise<void> {
    const jobId = String(id);
    const json = jsonOf(progress) ?? "";
    checkProgressSize(jobId, json);
    await this.#calls.progress.add(jobId, json, (queue, values) =>
      updates.updateProgress(queue, jobId, values),
    );
  }

  async addLog(id: string | number, logRow: unknown, keepLogs?: number): Promise<number> {
    const jobId = String(id);
    const keep = Number(keepLogs) || undefined;
    const write = (queue: MeshQueue, lines: readonly string[]): Promise<number[]> =>
      appendBatch(queue, jobId, lines, keep);
    const lengths = partsOf(String(logRow)).map(async (part) => {
      const [counts, position] = await this.#calls.logs.add(jobId, part, write, keep);
      return counts[position] ?? 0;
    });
    return Math.max(...(await Promise.all(lengths)));
  }

  async clearLogs(id: string | number, keepLogs = 0): Promise<void> {
    const jobId = String(id);
    await this.#calls.plan(jobId, "clearLogs", (queue) =>
      appendLog(queue, jobId, [], keepLogs || 0),
    );
  }

  changeDelay(jobId: string, delay: number): Promise<void> {
    const nowMs = Date.now();
    return this.#calls.plan(jobId, "change", (queue) =>
      updates.changeDelay(queue, jobId, nowMs, delay),
    );
  }

  promote(jobId: string): Promise<void> {
    return this.#calls.plan(jobId, "change", (queue) => updates.promote(queue, jobId));
  }

  async promoteJobs(): Promise<number> {
    await this.#calls.planAll((queue) => updates.moveAllToWait(queue, TaskState.DELAYED));
    return 0;
  }

  changePriority(jobId: string, priority = 0, lifo = false): Promise<void> {
    return this.#calls.plan(jobId, "change", (queue) =>
      updates.changePriority(queue, jobId, priority, lifo),
    );
  }

  retryFinishedJob(
    { id = "" }: MinimalJob,
    state: "failed" | "completed",
    options: RetryOptions = {},
  ): Promise<void> {
    return this.#calls.plan(id, "change", (queue) => updates.retryJob(queue, id, state, options));
  }

  async retryFinishedJobs(
    state = "failed",
    _count?: number,
    timestamp = Date.now(),
  ): Promise<number> {
    const finished = state === "failed" ? TaskState.DEAD : TaskState.COMPLETED;
    await this.#calls.planAll((queue) =>
      updates.moveAllToWait(queue, finished, queue.session.clock.meshTimeOf(timestamp) + 1),
    );
    return 0;
  }

  removeChildDependency(jobId: string, parentKey: string | undefined): Promise<boolean> {
    return this.#calls.plan(jobId, "detach", (queue) =>
      updates.removeFromParent(queue, jobId, String(parentKey)),
    );
  }

  // Removing

  remove(id: string | number, removeChildren: boolean): Promise<number> {
    const jobId = String(id);
    return this.#calls.plan(jobId, "remove", async (queue) => {
      // BullMQ removes an active job if its lock has expired.
      if ((queue.held.get(jobId)?.lockedUntilMs ?? Infinity) < monotonicMs())
        await (await Transitions.of(queue, jobId, undefined, "removeJob")).remove();
      return Number(await removeJob(queue, jobId, removeChildren));
    });
  }

  removeUnprocessedChildren(jobId: string): Promise<void> {
    return this.#calls.plan(jobId, "removeChildren", (queue) =>
      removeUnprocessedChildren(queue, jobId),
    );
  }

  drain(delayed: boolean): Promise<void> {
    return this.#calls.planAll(async (queue) => {
      for (const type of ["wait", ...(delayed ? ["delayed"] : []), "prioritized"])
        await removeInState(queue, type);
    });
  }

  cleanJobsByState(state: string, timestamp: number, limit = 0): Promise<string[]> {
    return this.#calls.planAll(async (queue) => {
      const ids = await removeInState(queue, state, timestamp, limit || Infinity);
      await queue.transact([queue.publish({ event: "cleaned", count: ids.length })]);
      return ids;
    });
  }

  async obliterate({ force }: { force: boolean }): Promise<number> {
    await this.#calls.planAll((queue) => obliterate(queue, force));
    forgetOpenings(this.#queue);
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
    return this.#calls.read(undefined, (queue) => ownerIdOf(queue, id));
  }

  removeDeduplicationKey(id: string, jobId?: string): Promise<number> {
    const release: Work<boolean> = (queue) => releaseId(queue, id, jobId);
    return this.#calls.run({ mode: "send" }, release).then(Number);
  }

  deleteDeduplicationKey(id: string): Promise<number> {
    return this.removeDeduplicationKey(id);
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
    return this.#calls.plan(`repeat:${id}`, "upsert", (queue) =>
      upsertScheduler(queue, {
        definition: { id, data, template, repeat },
        patternAtMs: nextMillis,
        jobOptions,
      }),
    );
  }

  updateJobSchedulerNextMillis(
    id: string,
    nextMillis: number,
    _data: string,
    jobOptions: JobsOptions,
    producerId = "",
  ): Promise<string | null> {
    const call = { jobId: `repeat:${id}`, kind: "advance", activeJobId: producerId };
    return this.#calls.run({ mode: "plan", ...call }, (queue) => {
      const advance = (): Promise<string | null> =>
        schedulers.advanceScheduler(queue, id, nextMillis, jobOptions, producerId);
      return queue.held.get(producerId)?.retry(advance) ?? advance();
    });
  }

  /** Returns 0 if the scheduler existed. */
  async removeJobScheduler(id: string): Promise<number> {
    const remove: Work<boolean> = (queue) => schedulers.removeScheduler(queue, id);
    return Number(!(await this.#calls.plan(`repeat:${id}`, "unschedule", remove)));
  }

  async getJobScheduler(id: string): Promise<[string[] | null, string | null]> {
    const scheduler = await this.#scheduler(id);
    if (scheduler === undefined) return [null, null];
    return [Object.entries(schedulers.fieldsOf(scheduler)).flat(), String(scheduler.nextAtMs)];
  }

  async isJobScheduler(id: string): Promise<boolean> {
    return (await this.#scheduler(id)) !== undefined;
  }

  async getJobSchedulerData(id: string): Promise<Record<string, string>> {
    const scheduler = await this.#scheduler(id);
    return scheduler === undefined ? {} : schedulers.fieldsOf(scheduler);
  }

  async getJobSchedulersRange(start: number, end: number, asc: boolean): Promise<string[]> {
    const all = await this.#calls.read(undefined, schedulers.listSchedulers);
    return sliceRange(asc ? all : all.reverse(), start, end).flatMap(({ id, nextAtMs }) => [
      id,
      String(nextAtMs),
    ]);
  }

  getJobSchedulersCount(): Promise<number> {
    return this.#calls.read(undefined, schedulers.countSchedulers);
  }

  // Reading jobs

  async getJobData(id: string | number): Promise<JobJson | undefined> {
    const job = this.#calls.listedJobs.get(String(id)) ?? (await this.#job(id));
    return job && jobJsonOf(job);
  }

  async getState(jobId: string): Promise<JobState | "unknown"> {
    const job = await this.#job(jobId);
    return job === undefined ? "unknown" : stateOf(job);
  }

  async isJobInState(state: string, jobId: string): Promise<boolean> {
    return (await this.getState(jobId)) === (state === "wait" ? "waiting" : state);
  }

  /**
   * 1 if completed, 2 if failed, -1 if it does not exist, and otherwise 0.
   * @param withValue set by `waitUntilFinished`, in which a rejection would end the process. It throws a -1 instead.
   */
  async isFinished(jobId: string, withValue = false): Result<"isFinished"> {
    if (!withValue) return (await this.#outcome(jobId))[0];
    return this.#patiently(async () => {
      const outcome = await this.#outcome(jobId);
      // The job may have been removed as it finished. `waitUntilFinished` must get that event before this response.
      if (outcome[0] === -1)
        await Promise.all(Array.from(this.#queue.listeners.keys(), (reader) => reader.catchUp()));
      return outcome;
    }).catch((error: unknown): [number, string] => [-1, (error as Error).message]);
  }

  async getJobLogs(
    id: string | number,
    start: number,
    end: number,
    asc: boolean,
  ): Result<"getJobLogs"> {
    const jobId = String(id);
    const lines = await this.#calls.read(jobId, (queue) => readLog(queue, jobId));
    return { count: lines.length, logs: sliceRange(asc ? lines : lines.reverse(), start, end) };
  }

  getCounts(types: JobType[], delayedBefore?: number): Promise<number[]> {
    return this.#calls.read(undefined, (queue) => countJobs(queue, types, delayedBefore));
  }

  getCountsPerPriority(priorities: number[]): Promise<number[]> {
    return this.#calls.read(undefined, (queue) => countByPriority(queue, priorities));
  }

  async getRanges(types: JobType[], start = 0, end = -1, asc = false): Result<"getRanges"> {
    const lists = await this.#calls.read(undefined, (queue) =>
      listJobs(queue, types, start, end, asc),
    );
    for (const job of lists.flat()) this.#calls.listedJobs.set(job.id, job);
    setImmediate(() => this.#calls.listedJobs.clear());
    return lists.map((jobs) => jobs.map(({ id }) => id) as [string]);
  }

  getDependencyCounts(jobId: string, types: string[]): Promise<number[]> {
    return this.#readChildren(jobId, (queue, job) =>
      Promise.all(types.map((type) => countChildren(queue, job, type as Outcome))),
    );
  }

  getDependencies(jobId: string, options: DependenciesOpts): Result<"getDependencies"> {
    return this.#readChildren(jobId, (queue, job) => dependenciesOf(queue, job, options));
  }

  async getProcessedChildrenValues(jobId: string): Promise<Record<string, string>> {
    const children = await this.#readChildren(jobId, (queue, job) =>
      childrenOf(queue, job, "processed"),
    );
    return Object.fromEntries(children.map(([key, value]) => [key, JSON.stringify(value)]));
  }

  async getIgnoredChildrenFailures(jobId: string): Promise<Record<string, string>> {
    const children = await this.#readChildren(jobId, (queue, job) =>
      childrenOf(queue, job, "ignored"),
    );
    return Object.fromEntries(children) as Record<string, string>;
  }

  /** BullMQ uses it for the children of a job. */
  paginate(key: string, { start, end }: { start: number; end: number }): Result<"paginate"> {
    const [, jobId = "", kind] =
      /^(.*):(processed|dependencies)$/s.exec(key.slice(this.qualifiedName.length + 1)) ?? [];
    if (kind === undefined)
      return Promise.reject(unsupported(`paginating ${key}`, "use getJobs or getDependencies"));
    return this.#readChildren(jobId, async (queue, parent) => {
      const children = await childrenOf(queue, parent, kind === "processed" ? kind : "unprocessed");
      const page = sliceRange(children, start, end);
      const jobs = page.map(([child]) => {
        const { prefix, queueName, id } = queue.parseJobKey(child);
        return queue.sibling(queueName, prefix).findJob(id);
      });
      return {
        cursor: "0",
        total: children.length,
        items: page.map(([id, v]) => (kind === "processed" ? { id, v } : { id })),
        // As on Redis, these jobs have no IDs.
        jobs: (await Promise.all(jobs)).flatMap((job) =>
          job === undefined ? [] : { ...jobJsonOf(job), id: undefined as never },
        ),
      };
    });
  }

  getMetrics(type: "completed" | "failed", start = 0, end = -1): Result<"getMetrics"> {
    return this.#calls.read(undefined, (queue) => readMetrics(queue, type, start, end));
  }

  // The queue

  pause(isPaused: boolean): Promise<void> {
    return this.#calls.planAll((queue) => setPaused(queue, isPaused));
  }

  async isMaxed(): Promise<boolean> {
    return (await this.#calls.read(undefined, (queue) => queue.status())).isMaxed;
  }

  /** Returns how many of the fields are new. */
  async setQueueMeta(values: Record<string, string | number | undefined>): Promise<number> {
    const fields = Object.keys(values);
    const write: Work<number> = (queue) => writeMeta(queue, values);
    return (
      fields.length - (await (isShared(fields) ? this.#calls.planAll(write) : write(this.#queue)))
    );
  }

  removeQueueMetaFields(fields: string[]): Promise<number> {
    const values = Object.fromEntries(fields.map((field) => [field, undefined]));
    return this.#calls.planAll((queue) => writeMeta(queue, values));
  }

  getQueueMeta(): Promise<Record<string, string>> {
    return this.#calls.read(undefined, readMeta);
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
    return this.#calls.run({ mode: "send" }, (queue) => fillWindow(queue, expireTimeMs));
  }

  getRateLimitTtl(maxJobs?: number): Promise<number> {
    return this.#calls.read(undefined, (queue) => limitTtlMs(queue, maxJobs));
  }

  async removeRateLimitKey(): Promise<number> {
    return Number(await this.#calls.run({ mode: "send" }, removeWindow));
  }

  // Events

  /**
   * Returns an empty ID. The mesh assigns the real one when it commits the event, and BullMQ does not use the
   * return value.
   */
  async publishEvent(fields: Record<string, string | number>): Promise<string> {
    const event = Object.fromEntries(
      Object.entries(fields).map(([name, value]) => [name, String(value)]),
    );
    await this.#calls.run({ mode: "send" }, (queue) => queue.transact([queue.publish(event)]));
    return "";
  }

  async readEvents(): Result<"readEvents"> {
    const entries = (await this.#events?.read()) ?? [];
    return entries.length === 0 ? null : [["events", entries]];
  }

  /** All queues share one stream, which the mesh trims itself. */
  trimEvents(): Promise<number> {
    return Promise.resolve(0);
  }

  /** A worker validates its options after it has created its backend, so nothing starts before it is needed. */
  get #worker(): Consumer {
    if (this.#consumer !== undefined) return this.#consumer;
    const claim = async (): Promise<void> => openingOf(this.#queue, this.#calls.redis).claim();
    const admitted = this.#patiently(claim, this.#emitError);
    admitted.catch(() => {
      if (this.closing === undefined) this.#rejected = admitted;
    });
    endRunIfRejected(this.#options, admitted, (error) => {
      if (this.closing === undefined) this.#emitError(error);
    });
    this.#consumer = new Consumer(this.#queue, this.#options, admitted, this.#emitError);
    this.#consumer.ready
      .then(() => this.closing === undefined && this.#open())
      .catch(() => undefined);
    return this.#consumer;
  }

  /** The first call that needs the queue tries again, and reports the error. */
  #open(): void {
    const opening = openingOf(this.#queue, this.#calls.redis).open("read");
    opening?.catch(() => undefined);
  }

  /** Waits out an outage of any length, until this backend closes. */
  #patiently<T>(call: () => Promise<T>, onOutage?: (error: Error) => void): Promise<T> {
    const shouldRetry = ({ error }: { error: Error }): boolean => {
      const waits = error instanceof UnavailableError && this.closing === undefined;
      if (waits) onOutage?.(error);
      return waits;
    };
    return pRetry(call, { ...RETRY, shouldRetry });
  }

  readonly #emitError = (error: Error): void => {
    if (this.listenerCount("error") > 0) this.emit("error", error);
  };

  #job(id: string | number): Promise<Job | undefined> {
    return this.#calls.read(String(id), (queue) => queue.findJob(String(id)));
  }

  async #outcome(jobId: string): Promise<[number, string]> {
    const job = await this.#job(jobId);
    if (job === undefined) return [-1, `Missing key for job ${this.toKey(jobId)}. isFinished`];
    if (job.state === TaskState.COMPLETED) return [1, decodeResult(job.task.result)];
    return job.state === TaskState.DEAD ? [2, attemptsOf(job).failedReason ?? ""] : [0, ""];
  }

  async #scheduler(id: string): Promise<schedulers.Scheduler | undefined> {
    return (await this.#calls.read(`repeat:${id}`, (queue) => schedulers.findScheduler(queue, id)))
      ?.value;
  }

  #readChildren<T>(
    id: string | number,
    read: (queue: MeshQueue, job: TaskRef) => Promise<T>,
  ): Promise<T> {
    const jobId = String(id);
    return this.#calls.read(jobId, async (queue) => {
      const job = queue.held.get(jobId)?.job ?? (await queue.findJob(jobId));
      return read(queue, job === undefined ? queue.jobRef(jobId) : queue.taskRef(job.task.id));
    });
  }

  /**
   * @param command BullMQ's name for the call
   * @param failure set if the attempt has failed
   */
  #end<T>(
    jobId: string,
    token: string | undefined,
    command: string,
    end: (attempt: Transitions) => Promise<T>,
    failure?: FailureFields,
  ): Promise<T> {
    return this.#calls.run({ mode: "send", jobId }, async (queue) => {
      const attempt = await Transitions.of(queue, jobId, token, command);
      try {
        return await end(attempt);
      } catch (error) {
        if (failure !== undefined) await attempt.failIfRejected(error, failure);
        throw error;
      }
    });
  }

  async #finish(
    job: MinimalJob,
    failure: FailureFields | undefined,
    token: string,
    fetchNext: boolean,
    finish: (attempt: Transitions) => Promise<void>,
  ): Result<"moveToCompleted"> {
    const consumer = this.#consumer;
    const { queue: worker } = job as { queue?: { concurrency?: unknown } };
    const { concurrency } = worker ?? {};
    // An application's own factory may have hidden the worker.
    recordWorker(this.#options, worker);
    if (consumer !== undefined && typeof concurrency === "number")
      consumer.concurrency = concurrency;
    const finishedOn = Date.now();
    const active = this.#queue.held.get(job.id ?? "");
    const needsOwnFetch = active !== undefined && consumer?.scope.needsOwnFetch(active) === true;
    const outcome = failure === undefined ? "completed" : "failed";
    const end = async (attempt: Transitions): Promise<Transitions["held"]> => {
      // The worker is pausing or closing, or has too many jobs, so the mesh must not fill this slot.
      if (!fetchNext && attempt.held.isAutomatic) attempt.held.consumer.pauseIntake();
      await finish(attempt);
      await attempt.held.consumer.recordMetric(outcome, finishedOn)?.catch(this.#emitError);
      return attempt.held;
    };
    const held = await this.#end(job.id ?? "", token, "moveToFinished", end, failure);
    const next =
      fetchNext && !needsOwnFetch && this.closing === undefined
        ? await consumer?.fetchNext(held)
        : undefined;
    return { finishedOn, result: next ?? (held.isAutomatic ? undefined : []) };
  }

  async #close(): Promise<void> {
    this.#calls.close();
    if (this.#events !== undefined) this.#queue.listeners.delete(this.#events);
    this.#events?.close();
    this.#consumer?.interrupt();
    // The calls of a job would wait out an outage of any length.
    const stop = new AbortController();
    const timeout =
      this.#consumer && sleep(this.#queue.session.timeoutMs, undefined, { signal: stop.signal });
    await Promise.race([this.#calls.drain(), ...(timeout ? [timeout.catch(() => undefined)] : [])]);
    stop.abort();
    await this.#consumer?.close();
    await this.#release?.();
    this.emit("close");
  }
}
