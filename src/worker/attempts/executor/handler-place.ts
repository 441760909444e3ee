// The interface of the places where handlers run outside the executor's thread: a handler host, the thread pool
// or the application's thread.
import { EventEmitter } from "node:events";
import type { Fact } from "../../../gen/mesh/v1/workflow.js";
import type { AttemptListener, TaskAssignment } from "./attempt.js";
import type { AttemptResult } from "../outcome.js";
import type { StopOrder } from "../stop-order.js";

/** An attempt as the executor passes it to a place. */
export interface PlacedAttempt {
  readonly assignment: TaskAssignment;
  /** After a stop order, only a result is reported, and only if the reason was a lost lease. */
  readonly stopOrder: StopOrder;
  readonly listener: AttemptListener;
}

export class PlaceEvents extends EventEmitter<{
  /** `hasFreeSlot` or `rejection` may have changed. */
  changed: [];
  /** The event loop is blocked for this reason, or has recovered. No attempt has been handed back yet. */
  stuck: [string | undefined];
  lateFact: [LateFact];
}> {}

export interface HandlerPlace {
  readonly events: PlaceEvents;
  /** Whether another attempt may start now. Otherwise it waits, and others overtake it. */
  readonly hasFreeSlot: boolean;
  /** Set while nothing can start here for some time. Waiting tasks are handed back with this reason. */
  readonly rejection: string | undefined;
  /** Sets `StopOrder.isDraining` for its handlers, in whichever thread they run. */
  drain(): void;
  /** Never rejects. */
  run(attempt: PlacedAttempt): Promise<AttemptResult>;
  /** Waits a limited time for its handlers, which must all have been aborted, and then shuts down. */
  close(): Promise<void>;
}

/** Stops a task whose handler has continued after its attempt was suspended. */
export interface LateFact {
  readonly taskId: string;
  readonly fence: number;
  readonly fact: Fact;
  readonly value: string;
}
