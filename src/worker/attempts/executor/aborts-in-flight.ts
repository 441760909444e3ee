// Tracks aborts that were sent to another thread or process and have not reached their handlers. Until an abort
// arrives, the worker must not report the attempt as finished, or the task could have two owners.
import { startTimeout } from "../builtins.js";
import { Waiters } from "./waiters.js";

/**
 * A handler that blocks its event loop never receives the abort. Its task is released after this long
 * regardless.
 */
export const ABORT_DELIVERY_MS = 1_000;

interface AttemptId {
  readonly taskId: string;
  readonly fence: number;
}

export class AbortsInFlight {
  /** The function that cancels each abort's timeout. */
  readonly #aborts = new Map<string, () => void>();
  readonly #onEmpty = new Waiters();
  #onRemoved: (() => void) | undefined;

  has(attempt: AttemptId): boolean {
    return this.#aborts.size > 0 && this.#aborts.has(keyOf(attempt));
  }

  add(attempt: AttemptId): void {
    if (this.has(attempt)) return;
    const stopTimer = startTimeout(ABORT_DELIVERY_MS, () => this.remove(attempt));
    this.#aborts.set(keyOf(attempt), stopTimer);
  }

  remove(attempt: AttemptId): void {
    if (!this.has(attempt)) return;
    const key = keyOf(attempt);
    this.#aborts.get(key)?.();
    this.#aborts.delete(key);
    this.#onRemoved?.();
    if (this.#aborts.size === 0) this.#onEmpty.wake();
  }

  /** Sets the one listener, which is called after each removal. */
  onRemoved(listener: () => void): void {
    this.#onRemoved = listener;
  }

  /** Resolves with true when no abort is in flight, or with false after `timeoutMs`. */
  deliveredWithin(timeoutMs: number): Promise<boolean> {
    return this.#aborts.size === 0 ? Promise.resolve(true) : this.#onEmpty.wait(timeoutMs);
  }
}

function keyOf({ taskId, fence }: AttemptId): string {
  return `${fence}:${taskId}`;
}
