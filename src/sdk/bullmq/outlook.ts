// What the mesh has last reported about a lane's next task, with an assignment or with the end of an attempt. It saves
// the read that BullMQ's "drained" event would otherwise need.
import type { TaskAssignments } from "../../gen/mesh/v1/external_worker_service.js";
import type { WorkerOutlook } from "../../gen/mesh/v1/transaction.js";

/** "arriving": a task is assigned and has not started. "drained": none is, and the queue has none that may start. */
export type NextTask = "arriving" | "drained" | "unknown";

export class Outlook {
  /** The IDs of the tasks that were received, until they start or are returned. */
  readonly #unstarted = new Set<string>();
  /** Every assignment up to this fence has been received. */
  #receivedFence = 0;
  /** Reports come on two streams. The worker's newest fence at the time of each orders them. */
  #latest: WorkerOutlook = { lastFence: 0, drained: false };
  #isPartial = false;

  get next(): NextTask {
    const { lastFence, drained } = this.#latest;
    if (this.#unstarted.size > 0 || this.#receivedFence < lastFence) return "arriving";
    return drained ? "drained" : "unknown";
  }

  recordAssignments({ tasks, drained = false, hasMore = false }: TaskAssignments): void {
    for (const { taskId } of tasks) this.#unstarted.add(taskId);
    const lastFence = Math.max(...tasks.map(({ fence }) => fence));
    this.#receivedFence = lastFence - Number(hasMore);
    // An entry's tasks can take several messages, and only the last one reports `drained`.
    const isNewer =
      lastFence > this.#latest.lastFence ||
      (lastFence === this.#latest.lastFence && this.#isPartial);
    if (isNewer) [this.#latest, this.#isPartial] = [{ lastFence, drained }, hasMore];
  }

  /** Call when a task starts, and when its attempt ends. */
  settle(taskId: string): void {
    this.#unstarted.delete(taskId);
  }

  recordVerdict(outlook: WorkerOutlook): void {
    if (outlook.lastFence >= this.#latest.lastFence)
      [this.#latest, this.#isPartial] = [outlook, false];
  }

  /** Call when the lane's slots change. The mesh reports nothing to a lane without a free one. */
  invalidate(): void {
    this.#latest = { ...this.#latest, drained: false };
  }

  /** Call after a welcome. Another leader may have dropped an assignment, and another mesh has other fences. */
  reset(): void {
    this.#latest = { lastFence: 0, drained: false };
  }
}
