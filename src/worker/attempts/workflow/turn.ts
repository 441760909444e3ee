// A turn is the code that runs from one event until the microtasks have drained.
import { afterMicrotasks } from "../builtins.js";

export interface Turn {
  readonly isOver: boolean;
}

let shared: Turn | undefined;

/** Attempts that start together share a turn, so that a handler without steps pays almost nothing for it. */
export function currentTurn(): Turn {
  if (shared !== undefined) return shared;
  const turn = { isOver: false };
  shared = turn;
  afterMicrotasks(
    () => (turn.isOver = true),
    // Once its end is queued, the turn could end before the microtasks of a further caller.
    () => (shared = undefined),
  );
  return turn;
}

export function endOfTurn(): Promise<void> {
  return new Promise((resolve) => afterMicrotasks(resolve));
}
