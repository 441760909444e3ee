// How many attempts each worker has ended, counted from the log: the same on every node, whoever leads.
import { isExternalWorker } from "../../contract/input/identifiers.js";
import type { QueueChange } from "../../contract/worker-protocol.js";

/** External workers that are remembered: each process of theirs has an id of its own. */
const MAX_EXTERNAL = 1_000;

export interface WorkerStats {
  completed: number;
  failed: number;
}

export class WorkerStatistics {
  readonly #byNode = new Map<string, WorkerStats>();
  /** Of the external ones, in the order of their first ended attempt. */
  readonly #external = new Set<string>();

  /** Attempts that the node has ended. */
  of(nodeId: string): Readonly<WorkerStats> {
    return this.#byNode.get(nodeId) ?? { completed: 0, failed: 0 };
  }

  /** All there is, for a snapshot. */
  all(): Iterable<readonly [nodeId: string, stats: Readonly<WorkerStats>]> {
    return this.#byNode;
  }

  /** Puts the content of a snapshot in the place of everything. */
  restore(all: Iterable<readonly [nodeId: string, stats: Readonly<WorkerStats>]>): void {
    this.#byNode.clear();
    this.#external.clear();
    for (const [nodeId, stats] of all) this.#add(nodeId, { ...stats });
  }

  /** Counts the attempts that an entry has ended. */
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
    this.#external.add(nodeId);
    if (this.#external.size <= MAX_EXTERNAL) return;
    const [oldest = ""] = this.#external;
    this.#external.delete(oldest);
    this.#byNode.delete(oldest);
  }
}
