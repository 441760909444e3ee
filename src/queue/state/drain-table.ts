// Tracks the nodes that are being drained. Every node holds the table in memory and changes it only by applying
// the log, so a drain survives a leader change.
import { isExternalWorker } from "../../contract/input/identifiers.js";
import type { CommandBatch } from "../../gen/mesh/v1/command.js";

/** Only the newest drains are kept. Draining a name again replaces its record. */
export const MAX_DRAINS = 1_024;

export interface DrainRecord {
  readonly nodeId: string;
  /** Start time of the drained process. 0 means any process started by `atMs`. */
  readonly startedAtMs: number;
  /** When the drain was proposed. */
  readonly atMs: number;
}

export class DrainTable {
  /** In the order of the log. */
  readonly #byNode = new Map<string, DrainRecord>();

  /** Applies the commands of an entry. Deterministic: it reads no clock. */
  apply(batch: CommandBatch): void {
    for (const { kind } of batch.commands) {
      if (kind?.$case === "drainNode") this.#insert({ ...kind.value, atMs: batch.atMs });
    }
  }

  /**
   * Whether the node's process with this start time is drained. A later process with the same name is not,
   * because restarting a node returns it to service.
   *
   * @param startedAtMs as the process reports it, or undefined if none has reported since
   */
  isDrained(nodeId: string, startedAtMs: number | undefined): boolean {
    const record = this.#byNode.get(nodeId);
    if (record === undefined) return false;
    if (startedAtMs === undefined) return true;
    return record.startedAtMs === 0
      ? startedAtMs <= record.atMs
      : startedAtMs === record.startedAtMs;
  }

  /** The node's latest drain. */
  get(nodeId: string): DrainRecord | undefined {
    return this.#byNode.get(nodeId);
  }

  toSnapshot(): readonly DrainRecord[] {
    return [...this.#byNode.values()];
  }

  /** Replaces the table with the contents of a snapshot. */
  restore(records: readonly DrainRecord[]): void {
    this.#byNode.clear();
    for (const record of records) this.#insert(record);
  }

  #insert(record: DrainRecord): void {
    this.#byNode.delete(record.nodeId);
    this.#byNode.set(record.nodeId, record);
    if (this.#byNode.size <= MAX_DRAINS) return;
    // Evict external workers first. They shut down far more often than nodes are drained, and must not push out
    // a node's drain.
    const ids = [...this.#byNode.keys()];
    const oldest = ids.find(isExternalWorker) ?? ids[0];
    if (oldest !== undefined) this.#byNode.delete(oldest);
  }
}
