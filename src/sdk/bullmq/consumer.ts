// Fetches jobs for a BullMQ worker and maintains their locks.
import { setImmediate as nextTurn } from "node:timers/promises";
import type { JobJson, WorkerOptions } from "bullmq";
import { LEASE_LIMITS } from "../../contract/input/request-limits.js";
import { UNSTARTED } from "../../contract/worker-protocol.js";
import { repeatTogether, type StopRepeating } from "../../platform/timers/repeat.js";
import type { TaskAssignment } from "../../worker/attempts/executor/attempt.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import { assignedJob, hasStoredState, readStoredState } from "./assigned-job.js";
import { Backlog, type Next } from "./backlog.js";
import { HeldJob, type Holder, type StoredState } from "./held-job.js";
import { Intake } from "./intake.js";
import { jobJsonOf, UNNAMED_WORKER } from "./job-format.js";
import type { Attempt } from "./lane.js";
import { Limiter } from "./limiter.js";
import type { MeshQueue } from "./mesh-queue.js";
import { MetricsRecorder } from "./metrics.js";
import { readableName } from "./names.js";
import { numberOf, textOf } from "./options.js";
import { WorkerLoop } from "./worker-loop.js";
import { attemptScope, WorkerScope } from "./writer-scopes.js";

/**
 * Matches the tokens of BullMQ's worker loop. That loop fetches again as soon as a slot is free, so its slots
 * can stay open.
 */
export const AUTOMATIC_TOKEN = /^[\da-f-]{36}:\d+$/;
const MIN_LEASE_MS = 5_000;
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
  readonly #backlog: Backlog;
  readonly #loop: WorkerLoop;
  readonly #limiter: Limiter | undefined;
  readonly #metrics: Partial<Record<"completed" | "failed", MetricsRecorder>> = {};
  readonly #held = new Set<HeldJob>();
  readonly #prepared = new WeakMap<TaskAssignment, Promise<Prepared>>();
  readonly #stopLockChecks: StopRepeating;
  #expired = new Set<HeldJob>();
  #stalledIds: string[] = [];
  #onStalled: (() => void) | undefined;
  #isAutomatic = false;
  /** The calls of `fetchNext` that are waiting for a task. */
  #awaitedSuccessors = 0;
  /** Resolves once the jobs that `fetchNext` has just returned have reached BullMQ's loop. */
  #successorsDelivered: Promise<void> | undefined;
  /** Counts the interruptions, so that a fetch notices one. */
  #interruptions = 0;
  #shouldSkipFetch = false;
  #lastFetch = Promise.resolve(NO_JOB);

  /** @param admitted resolves once the worker may take the queue's jobs */
  constructor(
    queue: MeshQueue,
    options: WorkerOptions,
    admitted: Promise<void>,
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
      admitted,
      onError,
    });
    const countActive = (): number =>
      [...this.#held].filter((held) => held.isHeld() && !held.isEnding).length;
    this.#backlog = new Backlog(queue, this.#intake, countActive);
    this.#loop = new WorkerLoop(options);
    const { attached } = this.#intake;
    this.ready = Promise.race([attached, admitted.then(() => attached)]);
    const everyMs = options.skipStalledCheck ? lockMs : Math.min(lockDuration, stalledInterval);
    this.#stopLockChecks = repeatTogether(() => this.#checkLocks(), everyMs || MIN_LEASE_MS);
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
    if (this.#shouldSkipFetch) {
      this.#shouldSkipFetch = false;
      // Another slot may have started a job during the wait, which makes BullMQ expect "drained" again.
      if (!this.#intake.isPaused && this.#intake.next !== "drained") this.#loop.moveToBackground();
      return NO_JOB;
    }
    this.#isAutomatic = AUTOMATIC_TOKEN.test(token);
    let fetched: Fetched | undefined;
    while (fetched === undefined) fetched = await this.#tryFetch(token, isInterrupted);
    // Until the leader knows of the pause, the application's next call could make it fill the slot.
    if (!this.#isAutomatic) await this.#intake.confirmCapacity();
    return fetched;
  }

  /** Returns undefined if the fetch must be repeated. */
  async #tryFetch(token: string, isInterrupted: () => boolean): Promise<Fetched | undefined> {
    if (this.#isAutomatic && this.#wouldDelayJobs() && this.#loop.moveToBackground()) return NO_JOB;
    const next = await this.#pull(isInterrupted);
    switch (next.kind) {
      case "task":
        return this.#begin(next.attempt, token);
      case "none":
        return [null, "", next.waitMs, 0];
      case "yielded":
        await this.#intake.whilePulling(() => this.#awaitDelivery());
        return undefined;
      case "unknown":
        // If "drained" cannot be withheld, keep waiting, unless that keeps fetched jobs from starting.
        return !this.#isAutomatic || this.#loop.moveToBackground() || this.#held.size > 0
          ? NO_JOB
          : undefined;
    }
  }

  /** Opens the slots unless the limiter blocks, and waits for a task. */
  async #pull(isInterrupted: () => boolean): Promise<Next> {
    const limiter = this.#limiter;
    const mayBeLimited = (): boolean => limiter?.mayBeFull === true && !this.#intake.hasTask;
    const isManual = !this.#isAutomatic;
    // Another slot has taken the task that ended the wait.
    const isSpurious = !isManual && this.#loop.isInBackground && !this.#loop.owesDrained;
    this.#loop.restoreDrained();
    let next: Next | undefined;
    try {
      const waitMs = mayBeLimited() ? await (limiter?.waitMs() ?? 0) : 0;
      if (waitMs > 0) return (next = { kind: "none", waitMs });
      if (!isInterrupted()) this.#openSlots();
      return (next = await this.#backlog.startNext({
        // A fetched job takes a shorter path through BullMQ than a successor, and would start first.
        yields: () =>
          !isManual && (this.#awaitedSuccessors > 0 || this.#successorsDelivered !== undefined),
        isOver: () => isSpurious || isInterrupted(),
        isManual,
      }));
    } finally {
      if (isManual || mayBeLimited()) this.#intake.pause(next?.kind === "none" ? next.waitMs : 0);
    }
  }

  /** Returns the job that takes the slot of one that has just ended. Otherwise BullMQ makes its own fetch. */
  async fetchNext({ token, isAutomatic, attempt: ended }: HeldJob): Promise<Fetched | undefined> {
    if (!isAutomatic)
      return this.fetch(token).then((fetched) =>
        fetched[0] === null && fetched[2] === 0 ? undefined : fetched,
      );
    const intake = this.#intake;
    const hasSuccessor = this.#backlog.recordEnd(ended);
    const attempt = hasSuccessor || intake.hasTask ? await this.#startSuccessor() : undefined;
    if (attempt === undefined) intake.pauseUnlessPulled();
    return attempt && this.#begin(attempt, token);
  }

  /** Resolves with whether a job has arrived. */
  async waitForJob(timeoutMs: number): Promise<boolean> {
    // The fetch that has moved to the background continues there.
    if (this.#loop.owesDrained) return true;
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
    this.#backlog.invalidate(held.attempt);
    this.scope.delete(held);
    if (this.#queue.held.get(held.job.id) === held) this.#queue.held.delete(held.job.id);
  }

  /** Active jobs stay locked until the lease expires, because their processors may still be running. */
  async close(): Promise<void> {
    this.#stopLockChecks();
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

  /** Whether a fetch would wait for the mesh while BullMQ's loop may have jobs to start. */
  #wouldDelayJobs(): boolean {
    if (this.#held.size + this.#awaitedSuccessors === 0) return false;
    const intake = this.#intake;
    const next = intake.nextAssignment;
    return next === undefined ? intake.next !== "drained" : this.#isUnprepared(next);
  }

  /** On Redis, a job's successor is active before the worker emits "completed", whose listeners may change the worker. */
  async #startSuccessor(): Promise<Attempt | undefined> {
    this.#awaitedSuccessors += 1;
    const next = await this.#backlog.startNext({ isOver: () => this.#intake.isPaused });
    this.#awaitedSuccessors -= 1;
    if (next.kind !== "task") return undefined;
    if (this.concurrency > 1) void this.#awaitDelivery();
    return next.attempt;
  }

  #awaitDelivery(): Promise<void> {
    return (this.#successorsDelivered ??= nextTurn().then(
      () => (this.#successorsDelivered = undefined),
    ));
  }

  readonly #isUnprepared = (assignment: TaskAssignment): boolean =>
    (this.#limiter !== undefined || hasStoredState(assignment)) && !this.#prepared.has(assignment);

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
    if (!this.#isUnprepared(assignment)) return this.#prepared.get(assignment);
    const batch = [assignment, ...this.#intake.assignments.filter(this.#isUnprepared)];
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
