// A test state machine that keeps every command as text. Tests can block its operations or make them fail.
import type {
  Entry,
  LogIndex,
  SnapshotMeta,
  StateMachine,
  StateSnapshot,
} from "../../../src/raft/index.js";

const COMMANDS_PER_CHUNK = 100;

export class Journal implements StateMachine {
  readonly applied: string[] = [];
  /** Indexes of the snapshots that it was restored from. */
  readonly restored: LogIndex[] = [];
  /** Number of restores started. */
  restoresStarted = 0;
  /** Number of snapshot chunks requested. */
  chunksRequested = 0;
  /** Each chunk of a restore or a snapshot waits for the corresponding gate. */
  restoreGate: Promise<void> = Promise.resolve();
  snapshotGate: Promise<void> = Promise.resolve();
  snapshotFailure: Error | undefined;
  /** Number of entries by which a snapshot lags the applied index. */
  snapshotLag = 0;
  compactThrough: LogIndex | undefined;
  /** Index of each command in `applied`. */
  #indexes: number[] = [];

  apply(entries: readonly Entry[]): void {
    for (const { index, kind, data } of entries) {
      if (kind !== "command") continue;
      this.applied.push(Buffer.from(data).toString());
      this.#indexes.push(index);
    }
  }

  async restore(meta: SnapshotMeta, content: AsyncIterable<Uint8Array>): Promise<void> {
    this.restoresStarted += 1;
    const chunks: Uint8Array[] = [];
    for await (const chunk of content) {
      chunks.push(chunk);
      await this.restoreGate;
    }
    const commands = Buffer.concat(chunks)
      .toString()
      .split("\n")
      .filter((text) => text !== "");
    this.applied.splice(0, this.applied.length, ...commands);
    this.#indexes = commands.map(() => 0);
    this.restored.push(meta.index);
  }

  snapshot(applied: LogIndex): StateSnapshot | undefined {
    if (this.snapshotFailure !== undefined) throw this.snapshotFailure;
    const index = (applied - this.snapshotLag) as LogIndex;
    const commands = this.applied.filter((_, position) => (this.#indexes[position] ?? 0) <= index);
    return { index, content: this.#chunks(commands) };
  }

  mayCompactThrough(): LogIndex {
    return this.compactThrough ?? (Infinity as LogIndex);
  }

  async *#chunks(commands: readonly string[]): AsyncGenerator<Uint8Array, void, void> {
    for (let offset = 0; offset < commands.length; offset += COMMANDS_PER_CHUNK) {
      this.chunksRequested += 1;
      yield Buffer.from(`${commands.slice(offset, offset + COMMANDS_PER_CHUNK).join("\n")}\n`);
      await this.snapshotGate;
    }
  }
}

/** Returns a promise and the function that resolves it. */
export function gate(): { readonly closed: Promise<void>; readonly open: () => void } {
  const { promise: closed, resolve: open } = Promise.withResolvers<void>();
  return { closed, open };
}

/** Returns a rejected promise. */
export function rejectedWith(error: Error): Promise<void> {
  const rejected = Promise.reject(error);
  // Avoids an unhandled rejection before the promise is awaited.
  rejected.catch(() => undefined);
  return rejected;
}
