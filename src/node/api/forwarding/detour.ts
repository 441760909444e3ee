// Keeps calls away from a node or a leader that is unfit. Clients see only forwarded calls, and errors that they
// retry.
import { QueueError } from "../../../contract/errors.js";
import type { LeadershipView, NodeFitness } from "../handlers.js";

/** A leader that can commit nothing counts as none, so that its callers get "no_leader" instead of a timeout. */
export function workingLeadership(view: LeadershipView, fitness: NodeFitness): LeadershipView {
  return {
    leadership: () => (fitness.isCommitStalled ? { kind: "unknown" } : view.leadership()),
    onChange: (listener) => {
      const subscriptions = [view.onChange(listener), fitness.onChange(listener)];
      return () => subscriptions.forEach((unsubscribe) => unsubscribe());
    },
  };
}

/**
 * Runs a repeatable call on this node, or on the leader if this node is sidelined before the call finishes.
 * @param forwarded receives the time that the call has already taken
 */
export function withDetour<Response>(
  fitness: NodeFitness,
  local: () => Promise<Response>,
  forwarded: (elapsedMs: number) => Promise<Response>,
): Promise<Response> {
  if (fitness.sidelinedBy !== undefined) return forwarded(0);
  const startedAtMs = performance.now();
  return new Promise((resolve, reject) => {
    let isForwarded = false;
    const unsubscribe = fitness.onChange(() => {
      if (fitness.sidelinedBy === undefined) return;
      isForwarded = true;
      unsubscribe();
      resolve(forwarded(performance.now() - startedAtMs));
    });
    const settle =
      <Value>(finish: (value: Value) => void) =>
      (value: Value): void => {
        unsubscribe();
        if (!isForwarded) finish(value);
      };
    local().then(settle(resolve), settle(reject));
  });
}

/** Ends a stream that reads Redis if only this node cannot reach it. The client resumes at another node. */
export async function* whileRedisIsReachable<Message>(
  fitness: NodeFitness,
  open: (signal: AbortSignal) => AsyncIterable<Message>,
  signal: AbortSignal,
): AsyncIterable<Message> {
  const cutOff = new AbortController();
  const check = (): void => {
    if (fitness.sidelinedBy === "no-redis" || fitness.sidelinedBy === "lossy") cutOff.abort();
  };
  const unsubscribe = fitness.onChange(check);
  check();
  try {
    if (!cutOff.signal.aborted) yield* open(AbortSignal.any([signal, cutOff.signal]));
  } finally {
    unsubscribe();
  }
  if (cutOff.signal.aborted) throw sidelinedError();
}

export function sidelinedError(): QueueError {
  return new QueueError("no_leader", "this node is unfit: connect to another one", {
    retryAfterMs: 0,
  });
}
