// Fetches jobs for a BullMQ worker and maintains their locks.
import type { JobJson, WorkerOptions } from "bullmq";
import { LEASE_LIMITS } from "../../contract/input/request-limits.js";
import { UNSTARTED } from "../../contract/worker-protocol.js";
import type { TaskAssignment } from "../../worker/attempts/executor/attempt.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import { assignedJob, hasStoredState, readStoredState } from "./assigned-job.js";
import { HeldJob, type Holder, type StoredState } from "./held-job.js";
import { Intake } from "./intake.js";
import { jobJsonOf, UNNAMED_WORKER } from "./job-format.js";
import type { Attempt } from "./lane.js";
import { Limiter } from "./limiter.js";
import type { MeshQueue } from "./mesh-queue.js";
import { MetricsRecorder } from "./metrics.js";
import { readableName } from "./names.js";
import { numberOf, textOf } from "./options.js";
import { attemptScope, WorkerScope } from "./writer-scopes.js";

/**
 * Matches the tokens of BullMQ's worker loop. That loop fetches again as soon as a slot is free, so its slots
 * can stay open.
 */
export const AUTOMATIC_TOKEN = /^[\da-f-]{36}:\d+$/;
const MIN_LEASE_MS = 5_000;
/** How long BullMQ's loop waits for a pending task to arrive, and how often it checks that the queue still has one. */
const FETCH_TIMEOUT_MS = 2_000;
const RECHECK_MS = 50;
/** How long a job that has finished waits for the task that takes its slot, before it checks that one is coming. */
const SUCCESSOR_WAIT_MS = 20;
const MAX_STALLED_IDS = 1_000;

/** The job, its ID, how long the limiter blocks, and when the next delayed job is due. */
export type Fetched = [JobJson | null, string, number, number];

const NO_JOB: Fetched = [null, "", 0, 0];

/** A job's stored state, and how long the limiter blocks. */
type Prepared = readonly [stored?: StoredState | undefined, waitMs?: number | undefined];

export class Consumer implements Holder {
  /** Follows the worker's `concurrency`, which BullMQ does not pass to its backend when it changes. */
  concurrency: number;
  readonly options: WorkerOptions;
  readonly ready: Promise<void>;
  readonly scope: WorkerScope;
  readonly #queue: MeshQueue;
  readonly #intake: Intake;
  readonly #limiter: Limiter | undefined;
  readonly #metrics: Partial<Record<"completed" | "failed", MetricsRecorder>> = {};
  readonly #held = new Set<HeldJob>();
  readonly #prepared = new WeakMap<TaskAssignment, Promise<Prepared>>();
  readonly #lockCheck: NodeJS.Timeout;
  #expired = new Set<HeldJob>();
  #stalledIds: string[] = [];
  #onStalled: (() => void) | undefined;
  #isAutomatic = false;
  #hasBacklog = false;
  /** The end of the last job showed that the queue is empty, so the fetch that follows it need not ask. */
  #wasJustEmpty = false;
  /** Counts the interruptions, so that a fetch notices one. */
  #interruptions = 0;
  #shouldSkipFetch = false;
  #lastFetch = Promise.resolve(NO_JOB);

  constructor(
    queue: MeshQueue,
    options: WorkerOptions,
    readonly onError: (error: Error) => void,
  ) {
    this.#queue = queue;
    this.scope = new WorkerScope(onError);
    const { name, concurrency = 1, limiter, stalledInterval = 0 } = options;
    const lockDuration = numberOf(options.lockDuration) ?? 0;
    this.options = { ...options, lockDuration };
    this.concurrency = concurrency;
    this.#limiter =
      limiter && numberOf(limiter.max) !== undefined ? new Limiter(queue, limiter) : undefined;
    const lockMs = Math.ceil(lockDuration + stalledInterval) || 0;
    this.#intake = new Intake(queue.session, {
      queue: queue.meshName,
      type: queue.taskType,
      name: readableName(textOf(name || "")) ?? UNNAMED_WORKER,
      leaseMs: Math.min(Math.max(MIN_LEASE_MS, lockMs), LEASE_LIMITS.maxMs),
      onError,
    });
    this.ready = this.#intake.attached;
    // Jobs that an earlier release stored are ordered and counted only once they are adopted.
    this.ready
      .then(() => queue.adoption.withAllJobs(() => Promise.resolve()))
      .catch(() => undefined);
    const everyMs = options.skipStalledCheck ? lockMs : Math.min(lockDuration, stalledInterval);
    this.#lockCheck = setInterval(() => this.#checkLocks(), everyMs || MIN_LEASE_MS).unref();
  }

  runsOtherJob(job: HeldJob): boolean {
    for (const held of this.#held) if (held !== job && !held.isEnding) return true;
    return false;
  }

  /** Returns a job if the queue has one that may start now. Concurrent calls take turns, as they share a slot. */
  fetch(token: string): Promise<Fetched> {
    const count = this.#interruptions;
    const run = (): Promise<Fetched> => this.#fetch(token, () => count !== this.#interruptions);
    return (this.#lastFetch = this.#lastFetch.then(run, run));
  }

  async #fetch(token: string, isInterrupted: () => boolean): Promise<Fetched> {
    // The intake pauses unless BullMQ fetches immediately.
    const isEmpty = this.#wasJustEmpty && !this.#intake.isPaused && AUTOMATIC_TOKEN.test(token);
    this.#wasJustEmpty = false;
    if (this.#shouldSkipFetch) {
      this.#shouldSkipFetch = false;
      return NO_JOB;
    }
    this.#isAutomatic = AUTOMATIC_TOKEN.test(token);
    const limiter = this.#limiter;
    const mayBeLimited = (): boolean => limiter?.mayBeFull === true && !this.#intake.hasTask;
    let attempt: Attempt | undefined;
    let waitMs = 0;
    try {
      waitMs = mayBeLimited() ? await (limiter?.waitMs() ?? 0) : 0;
      if (waitMs > 0) return [null, "", waitMs, 0];
      if (!isInterrupted()) this.#openSlots();
      if (!this.#intake.hasTask && !isEmpty)
        waitMs = await this.#intake.whilePulling(() => this.#awaitTask(isInterrupted));
      attempt = this.#intake.start();
    } finally {
      if (!this.#isAutomatic || mayBeLimited()) this.#intake.pause(waitMs);
    }
    return attempt === undefined
      ? [null, "", waitMs, 0]
      : ((await this.#begin(attempt, token)) ?? this.#fetch(token, isInterrupted));
  }

  /** Returns the job that takes the slot of one that has just ended. Otherwise BullMQ makes its own fetch. */
  async fetchNext({ token, isAutomatic, attempt: ended }: HeldJob): Promise<Fetched | undefined> {
    if (!isAutomatic)
      return this.fetch(token).then((fetched) =>
        fetched[0] === null && fetched[2] === 0 ? undefined : fetched,
      );
    const intake = this.#intake;
    let attempt = intake.start();
    // With more slots, a job could be on its way to another one.
    this.#wasJustEmpty = !attempt && ended.leftBacklog === false && this.concurrency === 1;
    if (this.#wasJustEmpty) this.#hasBacklog = false;
    if (attempt === undefined && (ended.leftBacklog === true || this.#hasBacklog))
      attempt = await intake.whilePulling(() => this.#startSuccessor());
    if (attempt === undefined) intake.pauseUnlessPulled();
    return attempt && this.#begin(attempt, token);
  }

  /** Resolves with whether a job has arrived. */
  async waitForJob(timeoutMs: number): Promise<boolean> {
    const interruptions = this.#interruptions;
    this.#openSlots();
    await this.#intake.whilePulling(() => this.#intake.waitForTask(timeoutMs));
    // BullMQ fetches after every wait, even if no job came or if it interrupted the wait in order to pause or close.
    this.#shouldSkipFetch =
      interruptions !== this.#interruptions || (this.#isAutomatic && !this.#intake.hasTask);
    return this.#intake.hasTask;
  }

  /** Stops accepting jobs until the next fetch, because BullMQ is about to pause or to wait for the limiter. */
  pauseIntake(waitMs?: number): void {
    this.#intake.pause(waitMs);
    this.#intake.interrupt();
  }

  /** Interrupts pending waits, and stops accepting jobs until the next fetch. */
  interrupt(): void {
    this.#interruptions += 1;
    this.#onStalled?.();
    this.pauseIntake();
  }

  /** Waits until this worker finds stalled jobs, or is interrupted. BullMQ calls it in a loop. */
  async takeStalledIds(): Promise<string[]> {
    this.#onStalled?.();
    if (this.#stalledIds.length === 0)
      await new Promise<void>((resolve) => (this.#onStalled = resolve));
    return this.#stalledIds.splice(0);
  }

  recordMetric(outcome: "completed" | "failed", atMs: number): Promise<unknown> | undefined {
    const maxMinutes = numberOf(this.options.metrics?.maxDataPoints);
    if (!maxMinutes) return undefined;
    this.#metrics[outcome] ??= new MetricsRecorder(
      this.#queue,
      outcome,
      maxMinutes,
      () => this.scope.writer,
    );
    return this.#metrics[outcome].record(atMs);
  }

  forget(held: HeldJob): void {
    this.#held.delete(held);
    this.scope.delete(held);
    if (this.#queue.held.get(held.job.id) === held) this.#queue.held.delete(held.job.id);
  }

  /** Active jobs stay locked until the lease expires, because their processors may still be running. */
  async close(): Promise<void> {
    clearInterval(this.#lockCheck);
    this.interrupt();
    const active = [...this.#held];
    for (const held of active) this.forget(held);
    await this.#intake.close(active.map(({ attempt }) => attempt));
  }

  #openSlots(): void {
    const needed = this.#held.size + 1;
    this.#intake.open(
      this.#isAutomatic ? Math.max(this.concurrency, needed) : needed,
      this.#held.size,
    );
  }

  /**
   * A fetch that returns nothing makes BullMQ emit "drained", so this first confirms that no job is waiting
   * or on its way to this worker.
   * @returns how long the global rate limit stays reached
   */
  async #awaitTask(isInterrupted: () => boolean): Promise<number> {
    const intake = this.#intake;
    const isDone = (): boolean => intake.hasTask || isInterrupted();
    while (intake.workerIds.length === 0 && !isDone())
      await intake.waitForTask(FETCH_TIMEOUT_MS, intake.attached);
    const timeoutMs = this.#isAutomatic ? FETCH_TIMEOUT_MS : this.#queue.session.timeoutMs;
    const deadlineMs = monotonicMs() + timeoutMs;
    while (!isDone() && monotonicMs() < deadlineMs) {
      if (this.#hasBacklog) await intake.waitForTask(RECHECK_MS);
      if (isDone()) break;
      let limitedForMs = 0;
      // BullMQ's loop starts the jobs that it has fetched only after this returns.
      const mayWait = (): boolean => !this.#isAutomatic || this.#held.size === 0;
      const check = this.#checkBacklog(mayWait).then((ms) => (limitedForMs = ms));
      await intake.waitForTask(timeoutMs, check);
      if (!this.#isAutomatic && !isDone()) await check;
      if (!isDone() && !this.#hasBacklog) return limitedForMs;
    }
    return 0;
  }

  /** On Redis, a job's successor is active before the worker emits "completed", whose listeners may change the worker. */
  async #startSuccessor(): Promise<Attempt | undefined> {
    const intake = this.#intake;
    const deadlineMs = monotonicMs() + FETCH_TIMEOUT_MS;
    const isWaiting = (): boolean =>
      this.#hasBacklog && !intake.hasTask && !intake.isPaused && monotonicMs() < deadlineMs;
    this.#hasBacklog = true;
    while (isWaiting()) {
      await intake.waitForTask(SUCCESSOR_WAIT_MS);
      if (!isWaiting()) break;
      const check = this.#checkBacklog(() => true);
      await intake.waitForTask(FETCH_TIMEOUT_MS, check);
    }
    return intake.start();
  }

  /**
   * Reads whether the queue has a job that may start.
   * @param countsAssigned whether a task that is on its way to this worker counts
   * @returns how long the global rate limit stays reached
   */
  async #checkBacklog(countsAssigned: () => boolean): Promise<number> {
    const [firstId, ...otherIds] = this.#intake.workerIds;
    const statuses = await Promise.all([
      this.#queue.status(firstId),
      ...otherIds.map((id) => this.#queue.status(id)),
    ]);
    const [{ pending, paused, isMaxed, limitedForMs }] = statuses;
    const workerTasks = statuses.reduce((sum, status) => sum + status.workerTasks, 0);
    const active = [...this.#held].filter((held) => held.isHeld() && !held.isEnding);
    this.#hasBacklog =
      (countsAssigned() && workerTasks > active.length) ||
      (pending !== 0 && !paused && !isMaxed && limitedForMs === 0);
    return limitedForMs;
  }

  /** Makes an assigned task an active job. Returns undefined if it had to be handed back. */
  async #begin(attempt: Attempt, token: string): Promise<Fetched | undefined> {
    const [queue, intake] = [this.#queue, this.#intake];
    const assigned = assignedJob(queue, attempt.assignment);
    const held = new HeldJob(this, attempt, token, this.#isAutomatic, assigned);
    this.#held.add(held);
    this.scope.add(held);
    try {
      const preparation = this.#prepare(attempt.assignment);
      const [stored, waitMs = 0] = preparation ? await intake.whilePulling(() => preparation) : [];
      if (waitMs > 0 || (this.#limiter?.mayBeFull === true && !intake.hasTask))
        intake.pause(waitMs);
      if (waitMs > 0)
        return await this.#handBack(held, UNSTARTED, false).then(() => [null, "", waitMs, 0]);
      if (stored !== undefined) held.restore(stored);
    } catch (error) {
      await this.#handBack(held, `the job could not be started: ${String(error)}`, false);
    }
    if (!held.isHeld()) {
      this.forget(held);
      return undefined;
    }
    const job = jobJsonOf(held.job);
    queue.held.set(job.id, held);
    const active = queue.publish({ event: "active", jobId: job.id, prev: "waiting" });
    queue
      .transact([active], { mayWait: held.isAutomatic }, { isPatient: true })
      .catch(() => undefined);
    if (this.options.name) job.processedBy = textOf(this.options.name);
    return [job, job.id, 0, 0];
  }

  /**
   * Reads a job's stored state and passes the limiter. Undefined if neither is needed. BullMQ fetches one job at a
   * time, so this also prepares the tasks that are waiting behind it. The limiter sees them in order.
   */
  #prepare(assignment: TaskAssignment): Promise<Prepared> | undefined {
    const limiter = this.#limiter;
    const isUnprepared = (one: TaskAssignment): boolean =>
      (limiter !== undefined || hasStoredState(one)) && !this.#prepared.has(one);
    if (!isUnprepared(assignment)) return this.#prepared.get(assignment);
    const batch = [assignment, ...this.#intake.assignments.filter(isUnprepared)];
    const reads = batch.map(async (one) =>
      hasStoredState(one) ? readStoredState(this.#queue, one, this) : undefined,
    );
    const allRead = Promise.allSettled(reads);
    for (const [position, one] of batch.entries()) {
      const prepared = allRead.then(async (): Promise<Prepared> => {
        const stored = await reads[position];
        const waitMs = await limiter?.tryAcquire(
          stored?.job.changes.failure === undefined,
          attemptScope(one, this.scope),
        );
        if (stored?.hasStalled && !waitMs && this.#stalledIds.length < MAX_STALLED_IDS)
          this.#stalledIds.push(stored.job.id);
        if (this.#stalledIds.length > 0) this.#onStalled?.();
        return [stored, waitMs];
      });
      // The task may be handed back before it is fetched.
      prepared.catch(() => undefined);
      this.#prepared.set(one, prepared);
    }
    return this.#prepared.get(assignment);
  }

  /** A lock must be found expired twice, because after a blocked event loop its renewal is due as well. */
  #checkLocks(): void {
    for (const held of this.#held) if (!held.isHeld() && !held.isEnding) this.forget(held);
    const expired = [...this.#held].filter(
      ({ lockedUntilMs, isEnding }) => !isEnding && lockedUntilMs < monotonicMs(),
    );
    for (const held of expired)
      if (this.#expired.has(held)) void this.#handBack(held, "the job's lock expired", true);
    this.#expired = new Set(expired);
  }

  /** @param isStalled the attempt counts as lost */
  #handBack(held: HeldJob, reason: string, isStalled: boolean): Promise<void> {
    this.forget(held);
    return held.attempt.handBack(reason, isStalled);
  }
}
