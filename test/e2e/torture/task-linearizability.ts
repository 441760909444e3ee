// Models a task's life cycle as clients see it, and checks whether a history is linearizable: each call took
// effect at one instant between its start and its end (Wing and Gong 1993, with Lowe's cache of searched
// configurations). A task can finish at any time without a call, so a configuration holds every state that it
// may be in.

export type TaskState = "absent" | "live" | "completed" | "dead" | "cancelled" | "removed";

export type TaskCall = "submit" | "read" | "cancel" | "retry" | "retry-dead" | "drop-dead";

/** A client's call and its outcome. */
export interface TaskOperation {
  readonly call: TaskCall;
  readonly startMs: number;
  /** Infinity if the outcome is unknown. The call may then take effect at any later time, or never. */
  readonly endMs: number;
  readonly outcome: CallOutcome;
}

export type CallOutcome =
  /** The possible states that a read or a duplicate submission reported. */
  | { readonly kind: "seen"; readonly states: readonly TaskState[] }
  /** It took effect. */
  | { readonly kind: "done" }
  /** The call had no effect in the task's state, such as cancelling a finished task. */
  | { readonly kind: "refused" }
  | { readonly kind: "unknown" };

/**
 * Returns undefined if the history is linearizable. Otherwise returns the operation that blocked the longest
 * attempt.
 */
export function findViolation(
  operations: readonly TaskOperation[],
  finalStatus: "completed" | "dead",
): TaskOperation | undefined {
  const search = new Search(operations, finalStatus);
  return search.run() ? undefined : search.stuckAt;
}

const STATES: readonly TaskState[] = [
  "absent",
  "live",
  "completed",
  "dead",
  "cancelled",
  "removed",
];
const bit = (state: TaskState): number => 1 << STATES.indexOf(state);

/** Returns the state after the call, or undefined if its outcome is impossible in this state. */
function stateAfter(state: TaskState, { call, outcome }: TaskOperation): TaskState | undefined {
  const changed = transitionOf(call, state);
  switch (outcome.kind) {
    case "seen":
      return outcome.states.includes(state) ? state : undefined;
    case "done":
      return changed;
    case "refused":
      return changed === undefined ? state : undefined;
    case "unknown":
      return changed ?? state;
  }
}

/** Returns the state that the call produces, or undefined if it changes nothing. */
function transitionOf(call: TaskCall, state: TaskState): TaskState | undefined {
  switch (call) {
    case "read":
      return undefined;
    case "submit":
      return state === "absent" ? "live" : undefined;
    case "cancel":
      return state === "live" ? "cancelled" : undefined;
    case "retry":
      return state === "dead" || state === "cancelled" ? "live" : undefined;
    case "retry-dead":
      return state === "dead" ? "live" : undefined;
    case "drop-dead":
      return state === "dead" ? "removed" : undefined;
  }
}

class Search {
  readonly #operations: readonly TaskOperation[];
  readonly #finalBit: number;
  readonly #visited = new Set<string>();
  #furthest = -1;
  stuckAt: TaskOperation | undefined;

  constructor(operations: readonly TaskOperation[], finalStatus: "completed" | "dead") {
    this.#operations = [...operations].sort((a, b) => a.startMs - b.startMs);
    this.#finalBit = bit(finalStatus);
  }

  run(): boolean {
    return this.#searchFrom(new Set(), this.#withFinalState(bit("absent")));
  }

  /** @param done the operations that are already linearized */
  #searchFrom(done: ReadonlySet<number>, states: number): boolean {
    const remaining = this.#operations.flatMap((_, index) => (done.has(index) ? [] : index));
    const required = remaining.filter((index) => this.#operations[index]?.endMs !== Infinity);
    if (required.length === 0) return true;
    const key = `${states} ${remaining.join()}`;
    if (this.#visited.has(key)) return false;
    this.#visited.add(key);
    const firstEndMs = Math.min(...required.map((index) => this.#operations[index]?.endMs ?? 0));
    for (const index of remaining) {
      const operation = this.#operations[index];
      if (operation === undefined || operation.startMs > firstEndMs) break;
      const next = this.#apply(states, operation);
      if (next !== 0 && this.#searchFrom(new Set(done).add(index), next)) return true;
    }
    if (done.size > this.#furthest) {
      this.#furthest = done.size;
      this.stuckAt = required
        .map((index) => this.#operations[index])
        .find((one) => one?.endMs === firstEndMs);
    }
    return false;
  }

  #apply(states: number, operation: TaskOperation): number {
    let next = 0;
    for (const state of STATES) {
      if ((states & bit(state)) === 0) continue;
      const after = stateAfter(state, operation);
      if (after !== undefined) next |= bit(after);
    }
    return this.#withFinalState(next);
  }

  #withFinalState(states: number): number {
    return (states & bit("live")) === 0 ? states : states | this.#finalBit;
  }
}
