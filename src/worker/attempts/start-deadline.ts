// A prefetched task must start by a fixed time or go back to its queue, wherever it is waiting.
import { UNSTARTED } from "../../contract/worker-protocol.js";
import { machineMs } from "./builtins.js";
import { handedBack } from "./outcome.js";

export interface HasStartDeadline {
  /** Set for prefetched tasks, on the machine's monotonic clock. */
  readonly startByMs?: number | undefined;
}

export const UNSTARTED_RESULT = handedBack(UNSTARTED);

export function isLate({ startByMs }: HasStartDeadline): boolean {
  return startByMs !== undefined && machineMs() >= startByMs;
}

/** One timer for all the tasks that wait in one place. */
export class StartDeadlineTimer {
  readonly #waiting: () => Iterable<HasStartDeadline>;
  readonly #onLate: () => void;
  #timer: NodeJS.Timeout | undefined;

  /**
   * @param waiting the waiting tasks, oldest first
   * @param onLate must hand back all waiting prefetched tasks, or newer ones would overtake the late one
   */
  constructor(waiting: () => Iterable<HasStartDeadline>, onLate: () => void) {
    this.#waiting = waiting;
    this.#onLate = onLate;
  }

  /** Call it when a task begins to wait. */
  watch({ startByMs }: HasStartDeadline): void {
    if (startByMs === undefined || this.#timer !== undefined) return;
    this.#timer = setTimeout(
      () => this.#check(),
      Math.max(1, Math.ceil(startByMs - machineMs())),
    ).unref();
  }

  #check(): void {
    this.#timer = undefined;
    for (const task of this.#waiting()) {
      if (task.startByMs === undefined) continue;
      if (isLate(task)) this.#onLate();
      else this.watch(task);
      return;
    }
  }
}
