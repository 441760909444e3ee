// Applies committed entries and snapshots to the state machine, in order. Entries are queued while a snapshot
// is being restored. The core limits that queue with maxApplyingBytes.
import { setImmediate } from "node:timers/promises";
import {
  type Entry,
  logIndex,
  type LogIndex,
  type SnapshotMeta,
  invariant,
  type LogReader,
} from "./core/index.js";
import { NodeStopped, SnapshotReplaced } from "./errors.js";
import type { StateMachine } from "./state-machine.js";
import type { DurableLog } from "./storage/durable-log.js";

export interface ApplierParts {
  readonly log: Pick<DurableLog, "snapshot" | "snapshotChunk">;
  readonly stateMachine: Pick<StateMachine, "apply" | "restore">;
  /** Aborted when the node stops. Nothing is applied after that. */
  readonly signal: AbortSignal;
  /** Stops readers of the state that a snapshot is about to replace. */
  readonly beforeRestore: () => Promise<void>;
  /** Called when the state machine reaches `index`. `entries` is empty if a snapshot was restored. */
  readonly onApplied: (index: LogIndex, entries: readonly Entry[]) => void;
  /** Called if the state machine fails outside a call to `apply`. */
  readonly onFatal: (error: unknown) => void;
}

export class Applier {
  readonly #parts: ApplierParts;
  #appliedIndex = logIndex(0);
  /** A snapshot that must be restored before any entry is applied. */
  #pendingSnapshot: SnapshotMeta | undefined;
  /** Entries queued until the pending snapshot is restored, oldest first. */
  #queuedBatches: (readonly Entry[])[] = [];
  #restoring: Promise<void> | undefined;
  /** The content of the pending snapshot, once the state machine reads it. */
  #content: SnapshotContent | undefined;

  /** If there is a snapshot on disk, entries are queued until `start` has restored it. */
  constructor(parts: ApplierParts) {
    this.#parts = parts;
    this.#pendingSnapshot = parts.log.snapshot();
  }

  /** The last applied index. 0 until the first restore finishes. */
  get appliedIndex(): LogIndex {
    return this.#appliedIndex;
  }

  get isRestoring(): boolean {
    return this.#pendingSnapshot !== undefined;
  }

  /**
   * How much of the snapshot being restored has been read, from 0 to 1. Undefined if none is being restored. A
   * state machine that needs only the start of its snapshot finishes well before 1.
   */
  get restoredFraction(): number | undefined {
    return this.isRestoring ? (this.#content?.readFraction ?? 0) : undefined;
  }

  /** Restores the snapshot that was found on disk. */
  start(): void {
    if (this.#pendingSnapshot !== undefined) this.#restoring ??= this.#restoreNewest();
  }

  /** Restores a received snapshot. It covers all queued entries, so they are dropped. */
  restore(meta: SnapshotMeta): void {
    this.#pendingSnapshot = meta;
    this.#content = undefined;
    this.#queuedBatches = [];
    this.#restoring ??= this.#restoreNewest();
  }

  /** Applies the entries immediately, or after the restore in progress. */
  apply(entries: readonly Entry[]): void {
    const last = entries.at(-1);
    if (last === undefined) return;
    if (this.#pendingSnapshot !== undefined) {
      this.#queuedBatches.push(entries);
      return;
    }
    this.#parts.stateMachine.apply(entries);
    this.#appliedIndex = last.index;
    this.#parts.onApplied(last.index, entries);
  }

  /** Resolves when no restore is in progress. */
  async settled(): Promise<void> {
    await this.#restoring;
  }

  async #restoreNewest(): Promise<void> {
    try {
      while (
        this.#pendingSnapshot !== undefined &&
        (await this.#tryRestore(this.#pendingSnapshot))
      );
    } catch (error) {
      this.#parts.onFatal(error);
    } finally {
      this.#restoring = undefined;
    }
  }

  /** Returns false if the restore loop should stop for now. */
  async #tryRestore(meta: SnapshotMeta): Promise<boolean> {
    const { log, stateMachine, signal, beforeRestore, onApplied } = this.#parts;
    await beforeRestore();
    const content = new SnapshotContent(log, meta, signal);
    if (this.#pendingSnapshot === meta) this.#content = content;
    let failure: { readonly error: unknown } | undefined;
    try {
      await stateMachine.restore(meta, content);
    } catch (error) {
      failure = { error };
    }
    if (signal.aborted) return false;
    if (this.#pendingSnapshot !== meta) return true;
    // A newer snapshot is already on disk, and the core is about to report it.
    if (content.isReplaced) return false;
    if (failure !== undefined) throw failure.error;
    this.#pendingSnapshot = undefined;
    this.#appliedIndex = meta.index;
    onApplied(meta.index, []);
    const queuedBatches = this.#queuedBatches;
    this.#queuedBatches = [];
    for (const entries of queuedBatches) this.apply(entries);
    return true;
  }
}

// Streams a snapshot from disk to the state machine. It yields to the event loop between chunks so that ticks
// and messages are not delayed.

/** Maximum size of one disk read. */
const CHUNK_BYTES = 256 * 1024;

export class SnapshotContent implements AsyncIterable<Uint8Array> {
  readonly #log: Pick<LogReader, "snapshotChunk">;
  readonly #meta: SnapshotMeta;
  readonly #signal: AbortSignal;
  #isReplaced = false;
  #readBytes = 0;

  constructor(log: Pick<LogReader, "snapshotChunk">, meta: SnapshotMeta, signal: AbortSignal) {
    this.#log = log;
    this.#meta = meta;
    this.#signal = signal;
  }

  /** Whether a newer snapshot replaced this one before it was fully read. */
  get isReplaced(): boolean {
    return this.#isReplaced;
  }

  /** From 0 to 1. */
  get readFraction(): number {
    return this.#readBytes / Math.max(1, this.#meta.sizeBytes);
  }

  /** @throws SnapshotReplaced, NodeStopped */
  async *[Symbol.asyncIterator](): AsyncGenerator<Uint8Array, void, void> {
    const log = this.#log;
    const meta = this.#meta;
    for (let offset = 0; offset < meta.sizeBytes;) {
      if (this.#signal.aborted) throw new NodeStopped();
      const chunk = log.snapshotChunk(meta, offset, CHUNK_BYTES);
      if (chunk === undefined) {
        this.#isReplaced = true;
        throw new SnapshotReplaced(meta.index);
      }
      invariant(chunk.byteLength > 0, `snapshot ${meta.index} is shorter than its recorded size`);
      offset += chunk.byteLength;
      this.#readBytes = offset;
      yield chunk;
      await setImmediate();
    }
  }
}
