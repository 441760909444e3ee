// Fetches jobs for a BullMQ worker and maintains their locks.
import type { JobJson, WorkerOptions } from "bullmq";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { LEASE_LIMITS } from "../../contract/input/request-limits.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import { sweepParents } from "./dependencies.js";
import type { HeldJob } from "./held-job.js";
import { type Attempt, Intake } from "./intake.js";
import {
  type AnyJob,
  attemptsOf,
  decodeEnvelope,
  jobJsonOf,
  countStalls,
  UNNAMED_WORKER,
} from "./job-format.js";
import { jobsOf } from "./jobs.js";
import { Limiter } from "./limiter.js";
import type { MeshQueue } from "./mesh-queue.js";
import { MetricsRecorder } from "./metrics.js";
import { readableName } from "./names.js";

/**
 * Matches the tokens of BullMQ's worker loop. That loop fetches again as soon as a slot is free, so its slots
 * can stay open.
 */
const AUTOMATIC_TOKEN = /^[\da-f-]{36}:\d+$/;
const MIN_LEASE_MS = 5_000;
/**
 * How long a fetch waits for a pending task to arrive, and how often it checks that the queue still has one.
 */
const FETCH_TIMEOUT_MS = 2_000;
const RECHECK_MS = 50;
/** How long a fetch waits for a task that may have been assigned to this worker already. */
const IN_FLIGHT_WAIT_MS = { automatic: 50, manual: 250 };
const MAX_DASHBOARD_PROGRESS = 2_048;
const MAX_STALLED_IDS = 1_000;

/** The job, its ID, how long the limiter blocks, and when the next delayed job is due. */
export type Fetched = [JobJson | null, string, number, number];

const NO_JOB: Fetched = [null, "", 0, 0];

export class Consumer {
  /** Follows the worker's `concurrency`, which BullMQ does not pass to its backend when it changes. */
  concurrency: number;
  readonly metrics: Readonly<Record<"completed" | "failed", MetricsRecorder>> | undefined;
  readonly ready: Promise<void>;
  readonly #queue: MeshQueue;
  readonly #intake: Intake;
  readonly #limiter: Limiter | undefined;
  readonly #held = new Set<HeldJob>();
  readonly #lockCheck: NodeJS.Timeout;
  #expired = new Set<HeldJob>();
  #stalledIds: string[] = [];
  #isAutomatic = false;
  #hasBacklog = false;
  /** Counts the interruptions, so that a fetch notices one. */
  #interruptions = 0;
  #shouldSkipFetch = false;
  #sweepCursor: string | undefined;

  constructor(
    queue: MeshQueue,
    readonly options: WorkerOptions,
    readonly onError: (error: Error) => void,
  ) {
    this.#queue = queue;
    const {
      name = "",
      concurrency = 1,
      limiter,
      metrics,
      lockDuration = 0,
      stalledInterval = 0,
    } = options;
    this.concurrency = concurrency;
    this.#limiter = limiter && new Limiter(queue.variables, limiter);
    const recorderOf = (outcome: "completed" | "failed"): MetricsRecorder =>
      new MetricsRecorder(queue, outcome, metrics?.maxDataPoints ?? 0);
    this.metrics = metrics?.maxDataPoints
      ? { completed: recorderOf("completed"), failed: recorderOf("failed") }
      : undefined;
    const leaseMs = Math.min(
      Math.max(MIN_LEASE_MS, Math.ceil(lockDuration + stalledInterval) || 0),
      LEASE_LIMITS.maxMs,
    );
    this.#intake = new Intake(queue, {
      name: readableName(name) ?? UNNAMED_WORKER,
      leaseMs,
      onError,
    });
    const configured = queue.session.track(queue.settings.applyWorkerRules(options)).catch(onError);
    this.ready = Promise.all([this.#intake.attached, configured]).then(() => undefined);
    this.#lockCheck = setInterval(
      () => this.#checkLocks(),
      Math.min(lockDuration, stalledInterval) || MIN_LEASE_MS,
    ).unref();
  }

  /** Returns a job if the queue has one that may start now. */
  async fetch(token: string): Promise<Fetched> {
    if (this.#shouldSkipFetch) {
      this.#shouldSkipFetch = false;
      return NO_JOB;
    }
    this.#isAutomatic = AUTOMATIC_TOKEN.test(token);
    this.#intake.prefetches = this.#isAutomatic && this.#limiter === undefined;
    const hasArrived = this.#intake.prefetches && this.#intake.hasTask;
    if (hasArrived) this.#openSlots();
    const attempt = hasArrived
      ? this.#intake.start()
      : await this.#intake.whilePulling(() => this.#pull());
    if (typeof attempt === "number") return [null, "", attempt, 0];
    if (attempt === undefined) return NO_JOB;
    const held = this.#trackJob(attempt, token);
    const { envelope } = held.job;
    const submission = this.#queue.submitting.get(attempt.assignment.taskId);
    // Applications rely on `add` returning before a worker of the same process starts the job.
    if (submission !== undefined) await submission;
    if (
      attempt.assignment.resumed === true ||
      envelope.hasChanges === true ||
      envelope.hasChildren === true
    )
      await this.#loadStoredState(held);
    if (!held.isHeld()) return this.fetch(token);
    const job = jobJsonOf(held.job);
    if (this.options.name !== undefined) job.processedBy = this.options.name;
    return [job, job.id, 0, 0];
  }

  /** Resolves with whether a job has arrived. */
  async waitForJob(timeoutMs: number): Promise<boolean> {
    const interruptions = this.#interruptions;
    this.#openSlots();
    await this.#intake.whilePulling(() => this.#intake.waitForTask(timeoutMs));
    // BullMQ fetches after every wait, even if it interrupted the wait in order to pause or close.
    this.#shouldSkipFetch = interruptions !== this.#interruptions;
    return this.#intake.hasTask;
  }

  /** Stops accepting jobs until the next fetch, because BullMQ is about to wait for the limiter. */
  pauseIntake(): void {
    this.#intake.pause();
  }

  /** Interrupts pending waits, and stops accepting jobs until the next fetch. */
  interrupt(): void {
    this.#interruptions += 1;
    this.#intake.pause();
    this.#intake.interrupt();
  }

  /** Returns the jobs that this worker has found stalled since the last call. BullMQ calls it periodically. */
  async maintain(): Promise<string[]> {
    try {
      this.#sweepCursor = await sweepParents(this.#queue, this.#sweepCursor);
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
    }
    return this.#stalledIds.splice(0);
  }

  /** Jobs that are still active count as stalled, as they would once their locks had expired. */
  async close(): Promise<void> {
    clearInterval(this.#lockCheck);
    this.interrupt();
    for (const held of this.#held)
      this.#markStalled(held, "the worker was closed while the job was active");
    await this.#intake.close();
  }

  #openSlots(): void {
    const needed = this.#held.size + 1;
    this.#intake.open(this.#isAutomatic ? Math.max(this.concurrency, needed) : needed);
  }

  /** Returns a number if the limiter blocks for that many milliseconds. */
  async #pull(): Promise<Attempt | number | undefined> {
    const limiter = this.#limiter;
    const interruptions = this.#interruptions;
    const isInterrupted = (): boolean => interruptions !== this.#interruptions;
    try {
      let waitMs = limiter?.mayBeFull === true ? await limiter.waitMs() : 0;
      if (waitMs > 0) return waitMs;
      if (!isInterrupted()) this.#openSlots();
      await this.#awaitTask(isInterrupted);
      if (limiter !== undefined && this.#intake.hasTask) waitMs = await limiter.tryAcquire();
      return waitMs > 0 ? waitMs : this.#intake.start();
    } finally {
      if (!this.#isAutomatic || limiter?.mayBeFull === true) this.#intake.pause();
    }
  }

  /**
   * A fetch that returns nothing makes BullMQ emit "drained", so this first confirms that no job is waiting.
   */
  async #awaitTask(isInterrupted: () => boolean): Promise<void> {
    const intake = this.#intake;
    const isDone = (): boolean => intake.hasTask || isInterrupted();
    while (!intake.isAttached && !isDone())
      await intake.waitForTask(FETCH_TIMEOUT_MS, intake.attached);
    const deadlineMs = monotonicMs() + FETCH_TIMEOUT_MS;
    while (!isDone() && monotonicMs() < deadlineMs) {
      if (this.#hasBacklog) await intake.waitForTask(RECHECK_MS);
      if (isDone()) return;
      let running = 0;
      const status = this.#queue.lastAdded.then(() => this.#queue.status());
      const check = status.then(({ counts, controls }) => {
        const { concurrency = 0, rate } = controls?.limits ?? {};
        running = counts?.running ?? 0;
        const canStartJobs =
          controls?.paused !== true &&
          rate === undefined &&
          (concurrency === 0 || running < concurrency);
        this.#hasBacklog = canStartJobs && (counts?.pending ?? 0) > 0;
      });
      await intake.waitForTask(FETCH_TIMEOUT_MS, check);
      if (isDone() || this.#hasBacklog) continue;
      // BullMQ starts the jobs that it has fetched only after this returns.
      if (running > this.#held.size && !(this.#isAutomatic && this.#held.size > 0))
        await intake.waitForTask(IN_FLIGHT_WAIT_MS[this.#isAutomatic ? "automatic" : "manual"]);
      return;
    }
  }

  #trackJob(attempt: Attempt, token: string): HeldJob {
    const { assignment } = attempt;
    const { taskId: id, fence, dataJson, createdAtMs = Date.now() } = assignment;
    const task = {
      id,
      fence,
      status: TaskStatus.RUNNING,
      history: [],
      workerId: UNNAMED_WORKER,
      startedAtMs: Date.now(),
    };
    const job: AnyJob = { task, ...decodeEnvelope(id, dataJson, createdAtMs), changes: {} };
    const held: HeldJob = {
      assignment,
      token,
      job,
      isAutomatic: this.#isAutomatic,
      hasChildren: false,
      lastWrite: Promise.resolve(),
      lockedUntilMs: monotonicMs() + (this.options.lockDuration ?? 0),
      isHeld: attempt.isHeld,
      finish: (result, isAwaited) => {
        this.#untrackJob(held);
        return attempt.finish(result, isAwaited);
      },
      showProgress: (value) => {
        const text = JSON.stringify(value);
        if (typeof value === "number" && value >= 0 && value <= 100)
          attempt.progress(value, undefined);
        else if (text.length <= MAX_DASHBOARD_PROGRESS && jsonFaultOf(text) === undefined)
          attempt.progress(undefined, text);
      },
    };
    for (const other of this.#held) if (!other.isHeld()) this.#untrackJob(other);
    this.#held.add(held);
    this.#queue.held.set(job.envelope.id, held);
    return held;
  }

  #untrackJob(held: HeldJob): void {
    const { id } = held.job.envelope;
    this.#held.delete(held);
    if (this.#queue.held.get(id) === held) this.#queue.held.delete(id);
  }

  /** Reads what earlier attempts and other clients have stored with the job. */
  async #loadStoredState(held: HeldJob): Promise<void> {
    const { taskId, fence } = held.assignment;
    try {
      const task = await this.#queue.task(taskId);
      const [stored] = task?.fence === fence ? await jobsOf(this.#queue, [task]) : [];
      if (stored === undefined)
        throw new Error(`task ${taskId} is no longer assigned to this worker`);
      held.job = { ...stored, task: { ...stored.task, startedAtMs: Date.now() } };
      held.hasChildren = true;
    } catch (error) {
      const reason = `the job could not be read: ${String(error)}`;
      void held.finish({ kind: "handed-back", reason, lost: false }, true);
      return;
    }
    const { task, changes, envelope } = held.job;
    if (countStalls(task, attemptsOf(held.job).fence) === 0) return;
    if (this.#stalledIds.length < MAX_STALLED_IDS) this.#stalledIds.push(envelope.id);
    if (countStalls(task) > (this.options.maxStalledCount ?? 1) && envelope.scheduler === undefined)
      changes.failure ??= "job stalled more than allowable limit";
  }

  /** A lock must be found expired twice, because after a blocked event loop its renewal is due as well. */
  #checkLocks(): void {
    const expired = [...this.#held].filter(({ lockedUntilMs }) => lockedUntilMs < monotonicMs());
    for (const held of expired)
      if (this.#expired.has(held)) this.#markStalled(held, "the job's lock expired");
    this.#expired = new Set(expired);
  }

  #markStalled(held: HeldJob, reason: string): void {
    this.#queue.trackWrite(held.finish({ kind: "handed-back", reason, lost: true }, true));
  }
}
