// Where handlers run that do not run in the node's own thread: threads of theirs, or a handler host.
import type { AttemptListener, TaskAssignment } from "./attempt.js";
import type { AttemptResult } from "./outcome.js";
import type { StopOrder } from "./stop-order.js";
import type { WakeListener } from "./wake-listener.js";

export interface HandlerPlace {
  /** Whether another attempt may start now; otherwise it waits, and others overtake it. */
  readonly hasFree: boolean;
  /** Whether the task must wait for the thread that holds its suspended run. Default: no. */
  mustWait?(taskId: string): boolean;
  /** Why nothing can start here for a while, so that what waits is handed back; undefined: it can. */
  readonly refusal: string | undefined;
  /** Calls `listener` whenever one of the two above may have changed. */
  onChange(listener: () => void): void;
  /** Sets the one listener for its suspended runs. */
  onWake(listener: WakeListener): void;
  /** Sets `StopOrder.isDraining` for its handlers, in whichever thread they run. */
  drain(): void;
  /**
   * Runs an attempt; never rejects.
   *
   * @param order to stop; after that, only a result counts, and only if the lease was lost
   */
  run(
    assignment: TaskAssignment,
    maxResultBytes: number,
    order: StopOrder,
    listener: AttemptListener,
  ): Promise<AttemptResult>;
  /** Waits, within bounds, for handlers that were all told to stop, and ends what they run in. */
  close(): Promise<void>;
}

/** No handler runs here. */
export const NOWHERE: HandlerPlace = {
  hasFree: false,
  refusal: "the node has no capacity for the task",
  onChange: () => undefined,
  onWake: () => undefined,
  drain: () => undefined,
  run: () =>
    Promise.resolve({
      kind: "given-back",
      reason: "the node has no capacity for the task",
      lost: false,
    }),
  close: () => Promise.resolve(),
};
