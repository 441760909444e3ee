// BullMQ's calls that fetch jobs, keep their locks and end their attempts.
import { setTimeout as sleep } from "node:timers/promises";
import type {
  MinimalJob,
  MoveToDelayedOpts,
  MoveToWaitingChildrenOpts,
  RetryJobOpts,
} from "bullmq";
import { writerTracker } from "../../../rpc/calls/writer-tracker.js";
import { monotonicMs } from "../../../worker/attempts/real-time.js";
import { AUTOMATIC_TOKEN, Consumer, type Fetched } from "../consumer.js";
import { windowTtlMs } from "../limiter.js";
import { openingOf } from "../opening.js";
import { numberOf } from "../options.js";
import { type FailureFields, type KeepOption, Transitions } from "../transitions.js";
import { endRunIfRejected, recordWorker } from "../worker-loop.js";
import type { Result } from "./connection.js";
import { EventCalls } from "./events.js";

export abstract class WorkerCalls extends EventCalls {
  readonly minimumBlockTimeout = 0.001;
  #consumer: Consumer | undefined;
  /** Set if the worker may not use its queue. */
  #rejected: Promise<void> | undefined;

  override waitUntilReady(): Promise<void> {
    if (this.role !== "worker") return super.waitUntilReady();
    return this.closing === undefined ? this.#worker.ready : (this.#rejected ?? Promise.resolve());
  }

  async moveToActive(token: string): Promise<Fetched> {
    // The processor runs in the context of this call.
    if (this.closing === undefined) writerTracker.enter(this.#worker.scope);
    // An earlier call of the application may put a job back or wake a parent.
    if (!AUTOMATIC_TOKEN.test(token)) await this.calls.drain();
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
        await attempt.held.retry(() => windowTtlMs(this.meshQueue, undefined)),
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
    const held = this.meshQueue.held.get(jobId);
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

  protected override async finishCalls(): Promise<void> {
    this.#consumer?.interrupt();
    // The calls of a job would wait out an outage of any length.
    const stop = new AbortController();
    const timeout =
      this.#consumer && sleep(this.meshQueue.session.timeoutMs, undefined, { signal: stop.signal });
    await Promise.race([super.finishCalls(), ...(timeout ? [timeout.catch(() => undefined)] : [])]);
    stop.abort();
    await this.#consumer?.close();
  }

  /** A worker validates its options after it has created its backend, so nothing starts before it is needed. */
  get #worker(): Consumer {
    if (this.#consumer !== undefined) return this.#consumer;
    const claim = async (): Promise<void> => openingOf(this.meshQueue, this.calls.redis).claim();
    const admitted = this.patiently(claim, this.emitError);
    admitted.catch(() => {
      if (this.closing === undefined) this.#rejected = admitted;
    });
    endRunIfRejected(this.options, admitted, (error) => {
      if (this.closing === undefined) this.emitError(error);
    });
    this.#consumer = new Consumer(this.meshQueue, this.options, admitted, this.emitError);
    this.#consumer.ready
      .then(() => this.closing === undefined && this.open())
      .catch(() => undefined);
    return this.#consumer;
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
    return this.calls.run({ mode: "send", jobId }, async (queue) => {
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
    recordWorker(this.options, worker);
    if (consumer !== undefined && typeof concurrency === "number")
      consumer.concurrency = concurrency;
    const finishedOn = Date.now();
    const outcome = failure === undefined ? "completed" : "failed";
    const end = async (attempt: Transitions): Promise<Transitions["held"]> => {
      // The worker is pausing or closing, or has too many jobs, so the mesh must not fill this slot.
      if (!fetchNext && attempt.held.isAutomatic) attempt.held.consumer.pauseIntake();
      await finish(attempt);
      await attempt.held.consumer.recordMetric(outcome, finishedOn)?.catch(this.emitError);
      return attempt.held;
    };
    const held = await this.#end(job.id ?? "", token, "moveToFinished", end, failure);
    const next =
      fetchNext && this.closing === undefined ? await consumer?.fetchNext(held) : undefined;
    return { finishedOn, result: next ?? (held.isAutomatic ? undefined : []) };
  }
}
