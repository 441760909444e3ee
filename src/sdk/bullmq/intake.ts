// The source from which BullMQ pulls jobs. The mesh pushes tasks into free slots, but BullMQ requests one job at a
// time, so this class opens and closes the slots to match.
import { COUNTS_STALLS_LABEL } from "../../contract/jobs.js";
import { MAX_WORKER_SLOTS } from "../../contract/worker-protocol.js";
import type { TaskAssignment } from "../../worker/attempts/executor/attempt.js";
import { monotonicMs, startTimer } from "../../worker/attempts/real-time.js";
import { type Attempt, Lane, type LaneOptions } from "./lane.js";
import type { NextTask } from "./outlook.js";
import type { Session } from "./session.js";

/** Marks every lane but the first, so that BullMQ lists a worker once. */
export const EXTRA_LANE_LABEL = "bullmq-extra-slots";
/** A task that BullMQ does not pull within this time returns to its queue. */
const UNCLAIMED_TIMEOUT_MS = 100;
/** Longer waits for a task end at a multiple of this time, so that a process with many idle workers wakes once. */
const WAIT_GRID_MS = 5_000;

export class Intake {
  /** Resolves once the worker has attached to the leader or has been closed. */
  readonly attached: Promise<void>;
  readonly #lanes: [Lane, ...Lane[]];
  readonly #createLane: (...labels: string[]) => Lane;
  readonly #waiters = new Set<() => void>();
  #isClosed = false;
  #activePulls = 0;
  #startCount = 0;
  #stopUnclaimedTimer: (() => void) | undefined;

  constructor(session: Session, options: Omit<LaneOptions, "labels" | "onChange">) {
    const onChange = (): void => {
      if (this.hasTask) this.interrupt();
      this.#watchUnclaimed();
    };
    this.#createLane = (...labels) =>
      new Lane(session, { ...options, labels: [COUNTS_STALLS_LABEL, ...labels], onChange });
    this.#lanes = [this.#createLane()];
    this.attached = this.#lanes[0].attached;
  }

  /** The mesh's IDs of the lanes that have attached. */
  get workerIds(): string[] {
    return this.#lanes.flatMap(({ workerId }) => workerId ?? []);
  }

  get isPaused(): boolean {
    return this.#lanes[0].isPaused;
  }

  get hasTask(): boolean {
    return this.#lanes.some(({ nextFence }) => nextFence < Infinity);
  }

  /** The task that `start` would start. */
  get nextAssignment(): TaskAssignment | undefined {
    return this.#nextLane.nextAssignment;
  }

  get next(): NextTask {
    return this.#lanes.length === 1 ? this.#lanes[0].outlook.next : "unknown";
  }

  /** The tasks that have not started, in order. */
  get assignments(): TaskAssignment[] {
    return this.#lanes.flatMap((lane) => lane.assignments).sort((a, b) => a.fence - b.fence);
  }

  /**
   * Starts accepting tasks, with up to this many slots.
   * @param active how many jobs are running. A lane is added only when they fill all others.
   */
  open(slots: number, active: number): void {
    if (active >= this.#lanes.length * MAX_WORKER_SLOTS && !this.#isClosed)
      this.#lanes.push(this.#createLane(EXTRA_LANE_LABEL));
    for (const [index, lane] of this.#lanes.entries()) {
      const share = Math.min(Math.floor(slots) - index * MAX_WORKER_SLOTS, MAX_WORKER_SLOTS);
      if (share > 0) lane.open(share);
      else lane.pause();
    }
  }

  /** See `Lane.pause`. */
  pause(waitMs?: number): void {
    for (const lane of this.#lanes) lane.pause(waitMs);
  }

  /** See `MeshWorker.confirmCapacity`. */
  async confirmCapacity(): Promise<void> {
    await Promise.all(this.#lanes.flatMap((lane) => lane.confirmCapacity() ?? []));
  }

  /** Pauses if BullMQ does not ask for a job right away, as it does unless the worker was paused. */
  pauseUnlessPulled(): void {
    const startCount = this.#startCount;
    setImmediate(() => {
      if (this.#activePulls === 0 && startCount === this.#startCount) this.pause();
    });
  }

  /** Keeps arriving tasks from being returned as unclaimed while `pull` runs. */
  async whilePulling<T>(pull: () => Promise<T>): Promise<T> {
    this.#activePulls += 1;
    try {
      return await pull();
    } finally {
      this.#activePulls -= 1;
    }
  }

  /** Resolves when a task can start, after `timeoutMs`, when `until` settles, or on `interrupt`. */
  waitForTask(timeoutMs: number, until?: Promise<unknown>): Promise<void> {
    if (this.#isClosed || this.hasTask) return Promise.resolve();
    return new Promise((resolve) => {
      const done = (): void => {
        stopTimer();
        this.#waiters.delete(done);
        resolve();
      };
      const stopTimer = startTimer(onGrid(timeoutMs), done);
      this.#waiters.add(done);
      until?.then(done, done);
    });
  }

  interrupt(): void {
    for (const done of this.#waiters) done();
  }

  /** Starts the oldest task, if one may start. */
  start(): Attempt | undefined {
    const attempt = this.#nextLane.start();
    if (attempt !== undefined) this.#startCount += 1;
    return attempt;
  }

  /** Resolves once the reports are durable or the wait for them has timed out. */
  async close(abandoned: readonly Attempt[]): Promise<void> {
    this.#isClosed = true;
    this.interrupt();
    this.#stopUnclaimedTimer?.();
    const closings = this.#lanes.map((lane) =>
      lane.close(abandoned.some((one) => one.lane === lane)),
    );
    await Promise.all(closings);
  }

  get #nextLane(): Lane {
    return this.#lanes.reduce((a, b) => (b.nextFence < a.nextFence ? b : a));
  }

  get #hasUnstarted(): boolean {
    return this.#lanes.some((lane) => lane.hasUnstarted);
  }

  /**
   * Pauses if an assigned task is not pulled in time. BullMQ does not notify its backend when a worker is
   * paused or its concurrency is lowered.
   */
  #watchUnclaimed(): void {
    if (this.#stopUnclaimedTimer !== undefined || !this.#hasUnstarted) return;
    const startCount = this.#startCount;
    this.#stopUnclaimedTimer = startTimer(UNCLAIMED_TIMEOUT_MS, () => {
      this.#stopUnclaimedTimer = undefined;
      if (this.#hasUnstarted && startCount === this.#startCount && this.#activePulls === 0)
        this.pause();
      else this.#watchUnclaimed();
    });
  }
}

function onGrid(timeoutMs: number): number {
  if (timeoutMs < WAIT_GRID_MS) return timeoutMs;
  const nowMs = monotonicMs();
  return Math.round((nowMs + timeoutMs) / WAIT_GRID_MS) * WAIT_GRID_MS - nowMs;
}
