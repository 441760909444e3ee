// Counts the attempts that each worker has finished. The counts come from the log, so they are the same on
// every node.
import { isExternalWorker } from "../../contract/input/identifiers.js";
import type { QueueChange } from "../../contract/worker-protocol.js";
import type { NodeStatistics } from "../../gen/mesh/v1/snapshot.js";

/** Limits the external workers that are tracked, because each process has its own ID. */
const MAX_EXTERNAL_WORKERS = 1_000;

export interface WorkerStats {
  completed: number;
  failed: number;
}

export class WorkerStatistics {
  readonly #byNode = new Map<string, WorkerStats>();
  /** IDs of external workers, in the order of their first finished attempt. */
  readonly #externalIds = new Set<string>();

  of(nodeId: string): Readonly<WorkerStats> {
    return this.#byNode.get(nodeId) ?? { completed: 0, failed: 0 };
  }

  toSnapshot(): NodeStatistics[] {
    return Array.from(this.#byNode, ([nodeId, stats]) => ({ nodeId, ...stats }));
  }

  /** Replaces the counts with the contents of a snapshot. */
  restore(records: readonly NodeStatistics[]): void {
    this.#byNode.clear();
    this.#externalIds.clear();
    for (const { nodeId, ...stats } of records) this.#add(nodeId, stats);
  }

  /** Counts the attempts that an entry finished. */
  count(changes: readonly QueueChange[]): void {
    for (const change of changes) {
      if (change.kind !== "finished") continue;
      const { nodeId } = change.running;
      let stats = this.#byNode.get(nodeId);
      if (stats === undefined) {
        stats = { completed: 0, failed: 0 };
        this.#add(nodeId, stats);
      }
      if (change.finish.outcome?.$case === "completed") stats.completed += 1;
      else stats.failed += 1;
    }
  }

  #add(nodeId: string, stats: WorkerStats): void {
    this.#byNode.set(nodeId, stats);
    if (!isExternalWorker(nodeId)) return;
    this.#externalIds.add(nodeId);
    if (this.#externalIds.size <= MAX_EXTERNAL_WORKERS) return;
    const [oldest = ""] = this.#externalIds;
    this.#externalIds.delete(oldest);
    this.#byNode.delete(oldest);
  }
}
