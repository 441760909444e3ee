// Steers a resumed task back to the worker that suspended it, which can then continue the run instead
// of replaying it. A task that its wake event resumed briefly waits for a slot there. It waits outside
// the pending set, so it blocks no other task, and queue limits apply to it afterwards as usual.
import { fits, takesQueue } from "../balancing/policy.js";
import type { PendingSet } from "../pending/pending-set.js";
import {
  isWoken,
  type ResumableSuspension,
  type ResumableSuspensions,
} from "../state/resumable-suspensions.js";
import type { PendingTask } from "../task/pending-task.js";
import type { SpeculativeState } from "./speculative-state.js";
import type { PromotionClock } from "./promotion-clock.js";
import type { AttachedWorker, WorkerDirectory } from "./worker-directory.js";

/** How long a woken task waits for a slot on its worker. */
export const AFFINITY_WAIT_MS = 1_500;
/** Beyond this many waiting tasks, the worker is only preferred. */
const MAX_WAITING = 10_000;

export interface AffinityParts {
  readonly suspensions: Pick<ResumableSuspensions, "get">;
  readonly workers: WorkerDirectory;
  readonly pending: Pick<PendingSet, "add">;
  readonly speculativeState: Pick<SpeculativeState, "isTaken">;
  readonly promotions: Pick<PromotionClock, "expect">;
  readonly now: () => number;
}

interface HeldTask {
  readonly task: PendingTask;
  readonly suspension: ResumableSuspension;
  readonly untilMs: number;
}

export class Affinity {
  readonly #parts: AffinityParts;
  /** By worker ID, oldest first. */
  readonly #waiting = new Map<string, Set<HeldTask>>();
  #waitingCount = 0;

  constructor(parts: AffinityParts) {
    this.#parts = parts;
  }

  /** The worker that suspended the task, if that process can still be given it. */
  workerOf({ id, resumed, queue, type, requires }: PendingTask): AttachedWorker | undefined {
    const { suspensions, workers } = this.#parts;
    const process = resumed && suspensions.get(id)?.process;
    const worker = process && workers.get(process.workerId);
    if (worker === undefined || worker.hello.startedAtMs !== process?.startedAtMs) return undefined;
    const canRun = takesQueue(worker, queue) && fits(worker, type, requires);
    return canRun && workers.takesWork(worker) ? worker : undefined;
  }

  /** Takes a task that has just become pending, if it should wait for its worker. Returns whether it did. */
  tryHold(task: PendingTask): boolean {
    const suspension = this.#parts.suspensions.get(task.id);
    if (suspension === undefined || !isWoken(suspension)) return false;
    const worker = this.workerOf(task);
    if (worker === undefined || this.#waitingCount >= MAX_WAITING) return false;
    const waiting = { task, suspension, untilMs: this.#parts.now() + AFFINITY_WAIT_MS };
    this.#waiting.set(
      worker.id,
      (this.#waiting.get(worker.id) ?? new Set<HeldTask>()).add(waiting),
    );
    this.#waitingCount += 1;
    return true;
  }

  /** Forgets the tasks that a client has changed. Redis reports those that are still pending. */
  dropTaken(): void {
    for (const all of this.#waiting.values()) {
      for (const waiting of all) {
        if (this.#parts.speculativeState.isTaken(waiting.task.id) && all.delete(waiting))
          this.#waitingCount -= 1;
      }
    }
  }

  /** Moves the tasks whose wait is over to the pending set, before the entry at `index` assigns tasks. */
  release(index: number, atMs: number): void {
    const { suspensions, speculativeState, pending, promotions } = this.#parts;
    for (const [workerId, all] of this.#waiting) {
      let released = 0;
      for (const waiting of all) {
        const { task, suspension, untilMs } = waiting;
        // It may have been cancelled, or a read of the backlog may have found it.
        if (suspensions.get(task.id) === suspension && !speculativeState.isTaken(task.id)) {
          const worker = this.workerOf(task);
          const isBusy =
            worker !== undefined && worker.running + released >= worker.hello.concurrency;
          if (isBusy && atMs < untilMs) break;
          released += 1;
          pending.add(task, index);
          // The pending set may wait for Redis to reach `index`. A promotion ensures that the entry exists.
          promotions.expect(atMs);
        }
        all.delete(waiting);
        this.#waitingCount -= 1;
      }
      if (all.size === 0) this.#waiting.delete(workerId);
    }
  }
}
