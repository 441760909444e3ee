// The external workers that are attached or have left. Replicated, so that a new leader can tell which workers
// disappeared with the previous one.
import { Departure, type WorkerRecord } from "../../gen/mesh/v1/attention.js";
import type { CommandBatch } from "../../gen/mesh/v1/command.js";

/** Eviction is part of applying the log, so changing this limit needs a new mesh version. */
export const MAX_DEPARTURES = 1_000;

export class WorkerTable {
  /** Bounded by the workers that the nodes accept. */
  readonly attached = new Map<string, WorkerRecord>();
  /** Oldest first. */
  readonly departed = new Map<string, WorkerRecord>();

  apply({ commands }: CommandBatch): void {
    for (const { kind } of commands) {
      if (kind?.$case === "recordWorkers") for (const one of kind.value.workers) this.#put(one);
    }
  }

  toSnapshot(): WorkerRecord[] {
    return [...this.attached.values(), ...this.departed.values()];
  }

  restore(records: readonly WorkerRecord[]): void {
    this.attached.clear();
    this.departed.clear();
    for (const record of records) this.#put(record);
  }

  #put(record: WorkerRecord): void {
    const { attached, departed } = this;
    attached.delete(record.id);
    departed.delete(record.id);
    (record.departure === Departure.UNSPECIFIED ? attached : departed).set(record.id, record);
    if (departed.size <= MAX_DEPARTURES) return;
    // Clean shutdowns in the older half go first, so that a large deploy does not push out the crashes.
    const older = [...departed.values()].slice(0, MAX_DEPARTURES / 2);
    const evicted = older.find(({ departure }) => departure === Departure.STOPPED) ?? older[0];
    if (evicted !== undefined) departed.delete(evicted.id);
  }
}
