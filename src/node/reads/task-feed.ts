// Notifies callers that wait for a task as soon as the log shows that it finished. It is event-driven, and
// works while Redis is unavailable.
import type { QueueChange } from "../../contract/worker-protocol.js";
import { QueueError } from "../../contract/errors.js";
import type { AppliedEntry } from "../../queue/state/queue-machine.js";
import { MAX_WAITERS } from "../../rpc/transport/fixed-limits.js";

type Waiter = (index: number) => void;

export interface TaskWatch {
  /**
   * The index of an entry that may have finished the task, which should then be read again. Undefined on
   * timeout or abort.
   */
  readonly finishIndex: Promise<number | undefined>;
  /** Declares that the task has no dependencies, so Settle commands cannot affect it. */
  markIndependent(): void;
  /** Cancels the watch. */
  stop(): void;
}

export class TaskFeed {
  readonly #waiters = new Map<string, Set<Waiter>>();
  /** Waiters whose task may have dependencies. The log does not record which such tasks a Settle finishes. */
  readonly #dependentWaiters = new Set<Waiter>();
  #waiterCount = 0;

  /** Notifies the waiters of the tasks that an applied entry finished. */
  onApplied({ index, changes }: AppliedEntry): void {
    if (this.#waiterCount === 0) return;
    for (const change of changes) {
      if (change.kind === "settled") notify(this.#dependentWaiters, index);
      const id = finishedTaskId(change);
      if (id !== undefined) notify(this.#waiters.get(id), index);
    }
  }

  /**
   * A snapshot replaced the entries up to `index`. Any task may have finished in them, so all waiters are
   * notified.
   */
  onRestored(index: number): void {
    for (const waiters of [...this.#waiters.values()]) notify(waiters, index);
  }

  /**
   * Watches for the entry that finishes the task, until the timeout or until `signal` is aborted. Register
   * before reading the task, so that the entry is not missed.
   */
  watch(id: string, timeoutMs: number, signal: AbortSignal): TaskWatch {
    if (this.#waiterCount >= MAX_WAITERS) {
      throw new QueueError("overloaded", `${MAX_WAITERS} calls are already waiting`, {
        retryAfterMs: 1_000,
      });
    }
    const { promise: finishIndex, resolve } = Promise.withResolvers<number | undefined>();
    const settle = (index: number | undefined): void => {
      clearTimeout(timer);
      signal.removeEventListener("abort", stop);
      this.#remove(id, settle);
      resolve(index);
    };
    const stop = (): void => settle(undefined);
    const timer = setTimeout(stop, timeoutMs);
    signal.addEventListener("abort", stop, { once: true });
    this.#add(id, settle);
    if (signal.aborted) stop();
    const markIndependent = (): void => void this.#dependentWaiters.delete(settle);
    return { finishIndex, markIndependent, stop };
  }

  #add(id: string, waiter: Waiter): void {
    const waiters = this.#waiters.get(id);
    if (waiters === undefined) this.#waiters.set(id, new Set([waiter]));
    else waiters.add(waiter);
    this.#dependentWaiters.add(waiter);
    this.#waiterCount += 1;
  }

  #remove(id: string, waiter: Waiter): void {
    const waiters = this.#waiters.get(id);
    if (waiters?.delete(waiter) !== true) return;
    this.#dependentWaiters.delete(waiter);
    this.#waiterCount -= 1;
    if (waiters.size === 0) this.#waiters.delete(id);
  }
}

/** The ID of the task that a change finishes, if any. Only Redis knows whether a rollback starts instead. */
function finishedTaskId(change: QueueChange): string | undefined {
  switch (change.kind) {
    case "finished":
      return change.finish.outcome?.$case === "retry" ? undefined : change.finish.taskId;
    case "cancelled":
    case "overdue":
      return change.taskId;
    case "released":
      return change.release.suspension?.rolledBack === true ? change.release.taskId : undefined;
    case "submitted":
    case "assigned":
    case "retried":
    case "settled":
      return undefined;
  }
}

function notify(waiters: ReadonlySet<Waiter> | undefined, index: number): void {
  for (const waiter of [...(waiters ?? [])]) waiter(index);
}
