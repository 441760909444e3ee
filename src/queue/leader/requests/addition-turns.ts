// Makes large additions take turns with the attempts of their queue while CPU time is short. A producer sends many
// calls at a time, whereas a worker needs several round trips for each task. Otherwise, the producer would get most of
// the CPU time, and the backlog would grow.
import type { PendingSet } from "../../pending/pending-set.js";

/**
 * After its commit, a turn lasts at most the slack, and this multiple of the time that the commit took. Workers that
 * are slower than that are limited by their handlers.
 */
const WAIT_PER_COMMIT = 8;
/** A queue is forgotten after this long without a large addition. */
const MEMORY_MS = 30_000;

export interface AdditionTurnsParts {
  readonly pending: Pick<PendingSet, "isDrained">;
  readonly now: () => number;
  readonly monotonicMs: () => number;
  /** Zero unless a node is short of CPU time. Default: zero. */
  readonly slackMs?: (() => number) | undefined;
}

interface QueueTurns {
  /** When an attempt last ended, on the monotonic clock. */
  endedAtMs: number;
  /** Set while an addition has the turn. */
  turn:
    { awaitedAttempts: number; readonly over: Promise<void>; readonly end: () => void } | undefined;
  expiry?: NodeJS.Timeout;
}

export class AdditionTurns {
  readonly #parts: AdditionTurnsParts;
  readonly #queues = new Map<string, QueueTurns>();

  constructor(parts: AdditionTurnsParts) {
    this.#parts = parts;
  }

  /**
   * Waits until as many attempts have ended as the previous addition had tasks, or until its turn has timed out.
   * @returns a function to call once this addition is committed or has failed
   */
  async take(queue: string, tasks: number): Promise<() => void> {
    const { pending, now, monotonicMs, slackMs } = this.#parts;
    const turns = this.#turnsOf(queue);
    while (turns.turn !== undefined) await turns.turn.over;
    const maxWaitMs = slackMs?.() ?? 0;
    const startedAtMs = monotonicMs();
    const areAttemptsEnding = startedAtMs - turns.endedAtMs < maxWaitMs;
    if (!areAttemptsEnding || pending.isDrained(queue, now())) return () => undefined;

    const { promise: over, resolve } = Promise.withResolvers<void>();
    const end = (): void => {
      if (turns.turn?.over === over) turns.turn = undefined;
      resolve();
    };
    turns.turn = { awaitedAttempts: tasks, over, end };
    return () => {
      const waitMs = WAIT_PER_COMMIT * (monotonicMs() - startedAtMs);
      setTimeout(end, Math.min(maxWaitMs, waitMs)).unref();
    };
  }

  recordEndedAttempt(queue: string): void {
    const turns = this.#queues.get(queue);
    if (turns === undefined) return;
    turns.endedAtMs = this.#parts.monotonicMs();
    if (turns.turn === undefined) return;
    turns.turn.awaitedAttempts -= 1;
    if (turns.turn.awaitedAttempts === 0) turns.turn.end();
  }

  #turnsOf(queue: string): QueueTurns {
    const turns = this.#queues.get(queue) ?? { endedAtMs: -Infinity, turn: undefined };
    this.#queues.set(queue, turns);
    clearTimeout(turns.expiry);
    turns.expiry = setTimeout(() => this.#queues.delete(queue), MEMORY_MS).unref();
    return turns;
  }
}
