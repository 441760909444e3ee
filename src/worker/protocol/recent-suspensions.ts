// Tracks the runs that a host suspended so recently that they may still be waiting for native timers or I/O.
import { wakeEventOf } from "../../contract/input/request-limits.js";
import type { AttemptResult } from "../attempts/outcome.js";
import type { SuspendedRun } from "../attempts/executor/handler-place.js";

const RECENT_MS = 60_000;
/** Beyond this number the oldest runs are forgotten early. */
export const MAX_RECENT_SUSPENSIONS = 50_000;

/** Whether the attempt with this fence left a run that a later attempt can continue. */
export function isResumable(result: AttemptResult, fence: number): boolean {
  return result.kind === "suspended" && result.suspension.events.includes(wakeEventOf(fence));
}

export class RecentSuspensions {
  /** By task ID, oldest first. */
  readonly #runs = new Map<string, SuspendedRun & { readonly atMs: number }>();

  add({ taskId, fence }: SuspendedRun, nowMs: number): void {
    this.#runs.delete(taskId);
    this.#runs.set(taskId, { taskId, fence, atMs: nowMs });
    this.#prune(nowMs);
  }

  delete(taskId: string): void {
    if (this.#runs.size > 0) this.#runs.delete(taskId);
  }

  takeAll(nowMs: number): SuspendedRun[] {
    this.#prune(nowMs);
    const runs = Array.from(this.#runs.values(), ({ taskId, fence }) => ({ taskId, fence }));
    this.#runs.clear();
    return runs;
  }

  #prune(nowMs: number): void {
    for (const { taskId, atMs } of this.#runs.values()) {
      if (this.#runs.size <= MAX_RECENT_SUSPENSIONS && nowMs - atMs <= RECENT_MS) return;
      this.#runs.delete(taskId);
    }
  }
}
