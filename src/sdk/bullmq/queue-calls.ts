// Admits the calls of one BullMQ object: what each waits for, and which open batches it ends.
import { CallBatches } from "./call-batches.js";
import { type Call, CallOrder } from "./call-order.js";
import { connectionClosed } from "./errors.js";
import type { Job } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { FLOW_PRODUCER } from "./names.js";
import { type Opening, openingOf } from "./opening.js";

export type Work<T> = (queue: MeshQueue) => Promise<T>;

interface QueueCall extends Call {
  /** The active job that would fail with this call. Default: `jobId`. */
  readonly activeJobId?: string;
  /** The size of the jobs that it adds. */
  readonly bytes?: number;
}

/** A log line may overtake these kinds of call. Otherwise, a job that alternates them could not batch its lines. */
const KEEPS_LOG_BATCH = new Set(["log", "updateProgress", "updateData"]);
/** The events of a batch share one notice, whose size is limited. */
const MAX_PROGRESS_BATCH = 100;

export class QueueCalls {
  /** The jobs of the latest listing. BullMQ reads each of them by ID immediately after the listing. */
  readonly listedJobs = new Map<string, Job>();
  readonly logs = new CallBatches<number[]>((jobId, write) => this.plan(jobId, "log", write));
  /** A worker's updates wait for each other, so that they can merge. */
  readonly progress = new CallBatches<void>(
    (jobId, write) =>
      this.run({ mode: this.#isWorker ? "plan" : "send", jobId, kind: "updateProgress" }, write),
    MAX_PROGRESS_BATCH,
  );
  readonly #queue: MeshQueue;
  readonly #isWorker: boolean;
  readonly #order: CallOrder;
  #isClosed = false;

  constructor(
    queue: MeshQueue,
    isWorker: boolean,
    /** That of the object's `connection` option. */
    readonly redis: string,
  ) {
    this.#queue = queue;
    this.#isWorker = isWorker;
    this.#order = new CallOrder(!isWorker);
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** A `QueueEvents` that was created before the call misses none of its events. */
  run<T>(call: QueueCall, work: Work<T>, ready?: Promise<unknown>): Promise<T> {
    if (this.#isClosed) return Promise.reject(connectionClosed());
    const queue = this.#queue;
    const isWorker = this.#isWorker;
    const orderedJob = isWorker ? call.jobId : undefined;
    if (!KEEPS_LOG_BATCH.has(call.kind ?? "")) this.logs.close(orderedJob);
    if (call.kind !== "updateProgress" || !isWorker) this.progress.close(orderedJob);
    let waits = ready;
    const prepared = this.#prepare(call);
    if (prepared !== undefined) waits = Promise.all([waits, prepared]);
    if (call.mode !== "read") {
      this.listedJobs.clear();
      for (const { starting } of queue.listeners.keys())
        if (starting !== undefined) waits = Promise.all([waits, starting]);
    }
    const perform = async (): Promise<T> => {
      const result = await work(queue);
      if (call.mode === "read" && !isWorker) await this.#opening?.confirm();
      return result;
    };
    const start = (): Promise<T> => this.#order.run(call, perform, waits);
    // A worker's concurrency limits its calls.
    if (isWorker) return start();
    // A call that is not admitted never waits for it.
    waits?.catch(() => undefined);
    return queue.session.admit(call.bytes ?? 0, start);
  }

  /** A job's own worker waits out an outage. */
  read<T>(jobId: string | undefined, work: Work<T>): Promise<T> {
    return this.run(
      { mode: "read", jobId },
      (queue) => queue.held.get(jobId ?? "")?.retry(() => work(queue)) ?? work(queue),
    );
  }

  plan<T>(jobId: string, kind: string, work: Work<T>): Promise<T> {
    return this.run({ mode: "plan", jobId, kind }, work);
  }

  planAll<T>(work: Work<T>): Promise<T> {
    return this.run({ mode: "plan" }, work);
  }

  /** Waits for the calls made so far. */
  drain(): Promise<void> {
    return this.#order.drain();
  }

  /** Ends the open batches, and rejects further calls. */
  close(): void {
    this.logs.close();
    this.progress.close();
    this.#isClosed = true;
  }

  /** A worker that starts during an outage can get a job before it is prepared. */
  #prepare({ mode, jobId = "", activeJobId = jobId }: QueueCall): Promise<unknown> | undefined {
    const purpose = mode === "read" ? "read" : "write";
    return this.#open(purpose)?.catch((error: unknown) => {
      const job = this.#queue.held.get(activeJobId);
      if (job === undefined) throw error;
      return job.retry(async () => this.#open(purpose));
    });
  }

  /** A worker's calls concern jobs that are already in the mesh, so they need only its time, and wait for no import. */
  #open(purpose: "read" | "write"): Promise<unknown> | undefined {
    const queue = this.#queue;
    if (this.#isWorker)
      return purpose === "read" ? undefined : queue.session.clockReady(queue.meshName);
    return this.#opening?.open(purpose);
  }

  /** A flow producer opens the queues of each flow instead. */
  get #opening(): Opening | undefined {
    return this.#queue.name === FLOW_PRODUCER ? undefined : openingOf(this.#queue, this.redis);
  }
}
