// Waits for a worker's next task for as long as one can be expected. A fetch that returns nothing makes BullMQ emit
// "drained", so it must be known that no job is waiting or on its way to this worker. The mesh usually reports that
// (outlook.ts), and otherwise the queue is read.
import { monotonicMs } from "../../worker/attempts/real-time.js";
import type { Intake } from "./intake.js";
import type { Attempt } from "./lane.js";
import type { MeshQueue } from "./mesh-queue.js";

/** How long BullMQ's loop waits for a pending task to arrive, before it attends to its other jobs. */
const FETCH_TIMEOUT_MS = 2_000;
/** The first wait for an expected task before the queue is read. It doubles after each read. */
const RECHECK_MS = 20;
/** An assigned task almost always arrives, so the queue is read only after this long. */
const ARRIVAL_MS = 1_000;

interface Wait {
  /** Whether to stop waiting, although no task has arrived. */
  readonly isOver: () => boolean;
  /** Whether to stop waiting, and leave the task that has arrived to others. Default: no. */
  readonly yields?: () => boolean;
  /** A fetch by the application reflects its earlier calls, so it always reads. */
  readonly isManual?: boolean;
}

export type Next =
  | { readonly kind: "task"; readonly attempt: Attempt }
  /** `waitMs` is how long a rate limit stays reached. */
  | { readonly kind: "none"; readonly waitMs: number }
  | { readonly kind: "yielded" }
  /** The wait has timed out, although a job may be waiting. */
  | { readonly kind: "unknown" };

const NONE: Next = { kind: "none", waitMs: 0 };

interface Finding {
  /** Whether a job is waiting and may start, or is on its way to this worker. */
  readonly hasJob: boolean;
  readonly limitedForMs: number;
}

export class Backlog {
  /** Whether the last read or verdict found a job for this worker. */
  #isExpected = false;
  /** Whether the last wait has timed out. The next one then reads the queue less often. */
  #hasTimedOut = false;
  readonly #queue: MeshQueue;
  readonly #intake: Intake;
  readonly #countActive: () => number;
  /** All slots of BullMQ's loop share one read, unless a job has ended since it began. That job may have added another. */
  #reading: Promise<Finding> | undefined;

  /** @param countActive counts the worker's jobs whose end has not been sent */
  constructor(queue: MeshQueue, intake: Intake, countActive: () => number) {
    this.#queue = queue;
    this.#intake = intake;
    this.#countActive = countActive;
  }

  /** Call when the worker stops holding a job, which outdates what is known. */
  invalidate({ lane }: Attempt): void {
    this.#reading = undefined;
    lane.outlook.invalidate();
  }

  /** Records what the verdict on an attempt's end has reported, and returns whether a successor is expected. */
  recordEnd({ lane, outlook, leftBacklog }: Attempt): boolean {
    if (outlook !== undefined)
      lane.outlook.recordVerdict({ ...outlook, drained: outlook.drained || leftBacklog === false });
    this.#isExpected =
      leftBacklog ?? (outlook ? lane.outlook.next !== "drained" : this.#isExpected);
    return this.#isExpected;
  }

  /** Starts the next task, if one comes. */
  async startNext({ isOver, yields, isManual = false }: Wait): Promise<Next> {
    const intake = this.#intake;
    // Several slots wake for one task, so checking for it must also take it.
    const take = (): Next | undefined => {
      if (intake.hasTask && yields?.() === true) return { kind: "yielded" };
      const attempt = intake.start();
      return attempt && { kind: "task", attempt };
    };
    let taken: Next | undefined;
    const isDone = (): boolean =>
      (taken ??= take()) !== undefined || isOver() || (!isManual && intake.next === "drained");
    const waited = isDone() ? NONE : await intake.whilePulling(() => this.#wait(isDone, isManual));
    this.#hasTimedOut = waited.kind === "unknown";
    return taken ?? waited;
  }

  async #wait(isDone: () => boolean, isManual: boolean): Promise<Next> {
    const intake = this.#intake;
    while (intake.workerIds.length === 0 && !isDone())
      await intake.waitForTask(FETCH_TIMEOUT_MS, intake.attached);
    const timeoutMs = isManual ? this.#queue.session.timeoutMs : FETCH_TIMEOUT_MS;
    const startMs = monotonicMs();
    const waitedMs = (): number => monotonicMs() - startMs;
    const isArriving = (): boolean => intake.next === "arriving" && waitedMs() < ARRIVAL_MS;
    // A job that is known to be assigned is worth the wait. A read ends this if it is not assigned after all.
    const isLate = (): boolean =>
      !isManual && intake.next === "arriving" && waitedMs() < this.#queue.session.timeoutMs;
    for (let pauseMs = this.#hasTimedOut ? ARRIVAL_MS : RECHECK_MS; !isDone(); pauseMs *= 2) {
      if (waitedMs() >= timeoutMs && !isLate()) return { kind: "unknown" };
      const readAtMs = waitedMs() + (this.#isExpected ? Math.min(pauseMs, ARRIVAL_MS) : 0);
      while (!isDone() && (isArriving() || waitedMs() < readAtMs))
        await intake.waitForTask(RECHECK_MS);
      if (isDone()) break;
      if (isManual) this.#reading = undefined;
      let found: Finding | undefined;
      const read = (this.#reading ??= this.#startRead()).then((finding) => (found = finding));
      await intake.waitForTask(timeoutMs, read);
      if (isManual && !isDone()) await read;
      if (!isDone() && found?.hasJob === false) return { kind: "none", waitMs: found.limitedForMs };
    }
    return NONE;
  }

  #startRead(): Promise<Finding> {
    const settle = (hasJob: boolean): void => {
      if (this.#reading === reading) [this.#reading, this.#isExpected] = [undefined, hasJob];
    };
    const reading = this.#read();
    // After a failure, the next read waits as it would for an expected task.
    reading.then(
      ({ hasJob }) => settle(hasJob),
      () => settle(true),
    );
    return reading;
  }

  async #read(): Promise<Finding> {
    const [firstId, ...otherIds] = this.#intake.workerIds;
    const statuses = await Promise.all([
      this.#queue.status(firstId),
      ...otherIds.map((id) => this.#queue.status(id)),
    ]);
    const [{ pending, paused, isMaxed, limitedForMs }] = statuses;
    const workerTasks = statuses.reduce((sum, status) => sum + status.workerTasks, 0);
    const hasJob =
      workerTasks > this.#countActive() ||
      (pending !== 0 && !paused && !isMaxed && limitedForMs === 0);
    return { hasJob, limitedForMs };
  }
}
