// Routes a resumed task back to the worker of release 0.6 that suspended it, which can then continue the run instead
// of replaying it. After its wake event or a step's backoff, it waits briefly for a slot on that worker. It waits
// outside the pending set, so it blocks no other task. Queue limits apply afterwards as usual.
import { isEligible } from "../../balancing/policy.js";
import type { PendingSet } from "../../pending/pending-set.js";
import {
  isWoken,
  type ResumableSuspension,
  type ResumableSuspensions,
} from "../../state/resumable-suspensions.js";
import type { PendingTask } from "../../task/pending-task.js";
import type { SpeculativeState } from "./speculative-state.js";
import type { PromotionClock } from "./promotion-clock.js";
import type { AttachedWorker, WorkerDirectory } from "./worker-directory.js";

/** How long a woken task waits for a slot on its worker. */
export const AFFINITY_WAIT_MS = 1_500;
/** Maximum waiting tasks. Further tasks prefer their worker but do not wait for it. */
const MAX_WAITING = 10_000;

export interface AffinityParts {
  readonly suspensions: Pick<ResumableSuspensions, "get">;
  readonly workers: WorkerDirectory;
  readonly pending: Pick<PendingSet, "add">;
  readonly speculativeState: Pick<SpeculativeState, "isTaken">;
  readonly promotions: Pick<PromotionClock, "schedule">;
  readonly now: () => number;
}

interface WaitingTask {
  readonly task: PendingTask;
  readonly suspension: ResumableSuspension;
  readonly untilMs: number;
}

export class Affinity {
  readonly #parts: AffinityParts;
  /** Waiting tasks by worker ID, oldest first. */
  readonly #waitingByWorker = new Map<string, Set<WaitingTask>>();
  #waitingCount = 0;

  constructor(parts: AffinityParts) {
    this.#parts = parts;
  }

  /** The worker that suspended the task, if the same process is still available and can run it. */
  workerOf(task: PendingTask): AttachedWorker | undefined {
    const { id, resumed } = task;
    const { suspensions, workers } = this.#parts;
    const process = resumed && suspensions.get(id)?.process;
    const worker = process && workers.get(process.workerId);
    if (worker === undefined || worker.hello.startedAtMs !== process?.startedAtMs) return undefined;
    return isEligible(worker, task) && workers.acceptsWork(worker) ? worker : undefined;
  }

  /** Holds a newly pending task if it should wait for its worker. Returns whether the task is held. */
  tryHold(task: PendingTask): boolean {
    const suspension = this.#parts.suspensions.get(task.id);
    if (suspension === undefined || !(isWoken(suspension) || suspension.hasBackoff)) return false;
    const worker = this.workerOf(task);
    if (worker === undefined || this.#waitingCount >= MAX_WAITING) return false;
    const waitingTask = { task, suspension, untilMs: this.#parts.now() + AFFINITY_WAIT_MS };
    this.#waitingByWorker.set(
      worker.id,
      (this.#waitingByWorker.get(worker.id) ?? new Set<WaitingTask>()).add(waitingTask),
    );
    this.#waitingCount += 1;
    return true;
  }

  /** Drops the tasks that a client operation has changed. Redis reports those that are still pending. */
  dropTaken(): void {
    this.drop(({ id }) => this.#parts.speculativeState.isTaken(id));
  }

  /** Stops holding the tasks that match. */
  drop(matches: (task: PendingTask) => boolean): void {
    for (const waitingTasks of this.#waitingByWorker.values()) {
      for (const waitingTask of waitingTasks) {
        if (matches(waitingTask.task) && waitingTasks.delete(waitingTask)) this.#waitingCount -= 1;
      }
    }
  }

  /**
   * Moves the tasks that have finished waiting to the pending set, before the entry at `index` assigns tasks.
   */
  release(index: number, atMs: number): void {
    const { suspensions, speculativeState, pending, promotions } = this.#parts;
    for (const [workerId, waitingTasks] of this.#waitingByWorker) {
      let releasedCount = 0;
      for (const waitingTask of waitingTasks) {
        const { task, suspension, untilMs } = waitingTask;
        // The task may have been cancelled, or a backlog read may already have loaded it.
        if (suspensions.get(task.id) === suspension && !speculativeState.isTaken(task.id)) {
          const worker = this.workerOf(task);
          const isBusy =
            worker !== undefined && worker.running + releasedCount >= worker.hello.concurrency;
          if (isBusy && atMs < untilMs) break;
          releasedCount += 1;
          pending.add(task, index);
          // The pending set may wait for Redis to reach `index`. Requesting a promotion ensures that this entry
          // is proposed.
          promotions.schedule(atMs);
        }
        waitingTasks.delete(waitingTask);
        this.#waitingCount -= 1;
      }
      if (waitingTasks.size === 0) this.#waitingByWorker.delete(workerId);
    }
  }
}
