// The parts that the floor's leader and followers share: a synced log and a worker.
import { closeSync, fdatasync, openSync, writev } from "node:fs";
import {
  assignments,
  type Entry,
  ID_LENGTH,
  type TaskLocation,
  encodeRecord,
  recordAt,
} from "./entry.js";
import { encodeUint32s } from "./link.js";

/**
 * The number of recent entries whose tasks are retained. It far exceeds the number of entries whose tasks have
 * yet to run.
 */
const MAX_ENTRIES = 100_000;

interface Task {
  readonly type: string;
  readonly data: unknown;
}

/** The same as taskmesh's built-in handler. */
const HANDLERS: Readonly<Record<string, (data: unknown) => Promise<unknown>>> = {
  process: (data) => Promise.resolve({ output: `Processed: ${String(data)}` }),
};

/** Group commit: one write and one sync cover all pending entries. */
export class SyncedLog {
  readonly #file: number;
  #waiting: { readonly bytes: Buffer; readonly onStored: () => void }[] = [];
  #isWriting = false;

  constructor(path: string) {
    this.#file = openSync(path, "w");
    process.once("exit", () => closeSync(this.#file));
  }

  append(bytes: Buffer, onStored: () => void): void {
    this.#waiting.push({ bytes, onStored });
    if (!this.#isWriting) this.#write();
  }

  #write(): void {
    const written = this.#waiting;
    this.#waiting = [];
    this.#isWriting = true;
    const buffers = written.map(({ bytes }) => bytes);
    writev(this.#file, buffers, (error) => {
      if (error !== null) throw error;
      fdatasync(this.#file, (syncError) => {
        if (syncError !== null) throw syncError;
        for (const { onStored } of written) onStored();
        this.#isWriting = false;
        if (this.#waiting.length > 0) this.#write();
      });
    });
  }
}

/** Runs the tasks that the log assigns to it, and reports the results of each event loop turn together. */
export class Worker {
  readonly #number: number;
  readonly #report: (results: Buffer) => void;
  readonly #submitted = new Map<number, Buffer>();
  #pendingResults: Buffer[] = [];

  /** @param report receives result records in the entry format */
  constructor(number: number, report: (results: Buffer) => void) {
    this.#number = number;
    this.#report = report;
  }

  /** Applies a committed entry. */
  apply(index: number, { submitted, assigned }: Entry): void {
    if (submitted.length > 0) this.#submitted.set(index, submitted);
    this.#submitted.delete(index - MAX_ENTRIES);
    for (const { worker, location } of assignments(assigned)) {
      if (worker === this.#number) void this.#run(location);
    }
  }

  /** Returns the task's id, followed by `{type, data}` as JSON. */
  task({ entry, offset }: TaskLocation): Buffer {
    const submitted = this.#submitted.get(entry);
    if (submitted === undefined) throw new Error(`entry ${entry} was evicted too early`);
    return recordAt(submitted, offset);
  }

  async #run(location: TaskLocation): Promise<void> {
    const { type, data } = JSON.parse(this.task(location).toString("utf8", ID_LENGTH)) as Task;
    const result = await HANDLERS[type]?.(data);
    const content = [
      encodeUint32s(location.entry, location.offset),
      Buffer.from(JSON.stringify(result)),
    ];
    this.#pendingResults.push(encodeRecord(...content));
    if (this.#pendingResults.length > 1) return;
    setImmediate(() => {
      const results = this.#pendingResults;
      this.#pendingResults = [];
      this.#report(Buffer.concat(results));
    });
  }
}
