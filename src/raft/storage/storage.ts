// A server's durable state: identity, log and snapshots. It is the data directory's only writer, and the core
// reads the log through it.
import { invariant, InvariantViolation } from "../core/errors.js";
import {
  emptyMembership,
  type Entry,
  type HardState,
  type LogIndex,
  logIndex,
  type Membership,
  type SnapshotMeta,
  type Term,
  term as termOf,
  type Write,
} from "../core/index.js";
import type { DurableLog, WriteOutcome } from "./durable-log.js";
import { DataFolderLost, LogCorrupt, StorageClosed, StorageFailure } from "./errors.js";
import type { DirectoryLock } from "../../lock/directory-lock.js";
import { type StorageIdentity, type StoredIdentity, writeIdentity } from "./identity.js";
import { createLog, NO_HARD_STATE, openLog } from "./log-recovery.js";
import type { LogRecords } from "./record.js";
import type { SegmentedLog, StorageContext } from "./segmented-log.js";
import type { SnapshotStore } from "./snapshot-store.js";

/** A snapshot's metadata, without the size and checksum that are derived from its content. */
export type SnapshotPosition = Omit<SnapshotMeta, "sizeBytes" | "checksum">;

interface Contents {
  readonly stored: StoredIdentity;
  readonly log: SegmentedLog;
}

export class RaftStorage implements DurableLog {
  readonly #context: StorageContext;
  readonly #lock: DirectoryLock;
  readonly #snapshots: SnapshotStore;
  #contents: Contents | undefined;
  /** Set after a disk failure or `close()`. Every later write rejects with it. */
  #terminalError: StorageFailure | StorageClosed | undefined;
  /** Serializes the replacement of snapshots. */
  #publishing: Promise<unknown> = Promise.resolve();
  /** The last pending change to the end of the log. */
  #appending: Promise<unknown> | undefined;
  readonly #inFlight = new Set<Promise<unknown>>();
  #isSaving = false;

  /** Use `openRaftStorage`. */
  constructor(
    context: StorageContext,
    lock: DirectoryLock,
    snapshots: SnapshotStore,
    contents: Contents | undefined,
  ) {
    this.#context = context;
    this.#lock = lock;
    this.#snapshots = snapshots;
    this.#contents = contents;
  }

  /** Aborted with DataFolderLost once the lock file was removed. */
  get lost(): AbortSignal {
    return this.#lock.lost;
  }

  /** Undefined if the directory has no state. Call `initialise` in that case. */
  get identity(): StorageIdentity | undefined {
    return this.#contents?.stored.identity;
  }

  get membership(): Membership {
    return this.#contents?.stored.membership ?? emptyMembership;
  }

  get hardState(): HardState {
    return this.#contents?.log.hardState ?? NO_HARD_STATE;
  }

  /**
   * Assigns an empty directory to a server. `membership` is the bootstrap configuration, or empty for a joining
   * server.
   * @throws StorageFailure
   */
  async initialise(
    identity: Pick<StorageIdentity, "serverId" | "meshId"> & Partial<StorageIdentity>,
    membership: Membership,
  ): Promise<void> {
    invariant(this.#contents === undefined, "the data directory is already initialized");
    const { dir, files } = this.#context;
    const stored = {
      identity: { createdAtMs: Date.now(), supersedes: [], ...identity },
      membership,
    };
    await this.#guarded(async () => {
      await createLog(files, dir);
      await writeIdentity(files, dir, stored);
      this.#contents = { stored, log: await openLog(this.#context, this.#snapshots.meta) };
    });
  }

  /**
   * Assigns the directory to a new mesh that replaces its current one. See force-new-cluster.ts.
   * @param mesh the old name is kept if none is given, and `supersedes` adds to the replaced meshes
   * @param beginsAtTerm the new mesh's first term
   * @throws StorageFailure
   */
  async supersede(
    {
      meshId,
      meshName,
      supersedes: alsoSuperseded = [],
    }: Pick<StorageIdentity, "meshId" | "meshName"> & Partial<Pick<StorageIdentity, "supersedes">>,
    beginsAtTerm: Term,
  ): Promise<void> {
    const contents = this.#contents;
    invariant(contents !== undefined, "the data directory is not initialized");
    const { identity, membership } = contents.stored;
    const supersedes = [...new Set([...identity.supersedes, identity.meshId, ...alsoSuperseded])];
    const mesh = { meshId, meshName: meshName ?? identity.meshName, supersedes, beginsAtTerm };
    const stored = { identity: { ...identity, ...mesh }, membership };
    const { dir, files } = this.#context;
    await this.#guarded(() => writeIdentity(files, dir, stored));
    this.#contents = { ...contents, stored };
  }

  firstIndex(): LogIndex {
    return logIndex(this.#log.index.firstIndex);
  }

  lastIndex(): LogIndex {
    return logIndex(this.#log.index.lastIndex);
  }

  /** Size on disk of the entries in [from, to) that the log holds. */
  sizeBytes(from: number, to: number): number {
    return this.#log.index.sizeBytes(from, to);
  }

  term(index: LogIndex): Term | undefined {
    const found = this.#log.index.term(index);
    return found === undefined ? undefined : termOf(found);
  }

  /** @throws LogCorrupt if the data on disk has changed */
  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[] {
    return this.#log.entries(from, to, maxBytes);
  }

  snapshot(): SnapshotMeta | undefined {
    return this.#snapshots.meta;
  }

  snapshotChunk(meta: SnapshotMeta, offset: number, maxBytes: number): Uint8Array | undefined {
    return this.#snapshots.read(meta, offset, maxBytes);
  }

  /** @throws StorageFailure, StorageClosed */
  write(writes: readonly Write[]): Promise<readonly WriteOutcome[]> {
    return this.#inAppendOrder(async () => {
      const outcomes: WriteOutcome[] = [];
      let batch: LogRecords[] = [];
      for (const { hardState, entries, snapshotChunk } of writes) {
        batch.push({ hardState, entries });
        if (snapshotChunk !== undefined) await this.#snapshots.putChunk(snapshotChunk);
        if (snapshotChunk?.done !== true) {
          outcomes.push("durable");
          continue;
        }
        // Flush the earlier writes first, because the snapshot replaces the log that they belong to.
        await this.#log.append(batch);
        batch = [];
        outcomes.push(await this.#install(snapshotChunk.meta));
      }
      await this.#log.append(batch);
      return outcomes;
    });
  }

  /**
   * Ends the current segment, so that `compact` can drop every entry so far. May be called during a write.
   * @returns the index of the last entry
   * @throws StorageFailure, StorageClosed
   */
  closeSegment(): Promise<LogIndex> {
    return this.#inAppendOrder(async () => {
      await this.#log.closeSegment();
      return this.lastIndex();
    });
  }

  /**
   * Drops whole segments up to `upTo`. Never drops entries after the snapshot or the newest `keepTailEntries`.
   * @throws StorageFailure, StorageClosed
   */
  compact(upTo: LogIndex, keepTailEntries: number): Promise<void> {
    return this.#guarded(async () => {
      const covered = Math.min(upTo, this.#snapshots.meta?.index ?? 0);
      const last = Math.min(covered, this.#log.index.lastIndex - keepTailEntries);
      await this.#log.dropBefore(last + 1);
      if (this.#snapshots.hasSupersededDraft)
        await this.#inAppendOrder(() => this.#snapshots.discardSupersededDraft());
    });
  }

  /**
   * Saves a snapshot of the local state machine. Calls must not overlap. If a newer snapshot arrives in the
   * meantime, that one is kept and returned. If `content` throws, this rejects and nothing changes.
   * @throws StorageFailure, StorageClosed
   */
  async saveSnapshot(
    position: SnapshotPosition,
    content: AsyncIterable<Uint8Array>,
  ): Promise<SnapshotMeta> {
    invariant(!this.#isSaving, "a snapshot is already being saved");
    this.#isSaving = true;
    try {
      // An error from the state machine's content is not a disk failure.
      let isContentError = false;
      const guardedContent = async function* (this: RaftStorage): AsyncIterable<Uint8Array> {
        try {
          for await (const bytes of content) {
            if (this.#terminalError !== undefined) throw this.#terminalError;
            yield bytes;
          }
        } catch (error) {
          isContentError = true;
          throw error;
        }
      };
      const draft = await this.#guarded(
        () => this.#snapshots.writeLocal(guardedContent.call(this)),
        () => isContentError,
      );
      return await this.#guarded(() =>
        this.#serialize(async () => {
          const current = this.#snapshots.meta;
          if (current !== undefined && current.index >= position.index) {
            await this.#snapshots.discard(draft);
            return current;
          }
          const logTerm = this.#log.index.term(position.index);
          invariant(
            logTerm === position.term,
            `the snapshot at ${position.index} does not match the log`,
          );
          const meta = { ...position, sizeBytes: draft.sizeBytes, checksum: draft.checksum };
          await this.#snapshots.publish(draft, meta);
          return meta;
        }),
      );
    } finally {
      this.#isSaving = false;
    }
  }

  /** Waits for operations in flight, closes the files and releases the directory lock. */
  async close(): Promise<void> {
    if (this.#terminalError instanceof StorageClosed) return;
    this.#terminalError = new StorageClosed(this.#context.dir);
    await Promise.allSettled(this.#inFlight);
    try {
      await this.#contents?.log.close();
      await this.#snapshots.close();
    } finally {
      this.#lock.release();
    }
  }

  get #log(): SegmentedLog {
    invariant(this.#contents !== undefined, "the data directory is not initialized");
    return this.#contents.log;
  }

  #install(meta: SnapshotMeta): Promise<WriteOutcome> {
    return this.#serialize(async () => {
      if (!(await this.#snapshots.install(meta))) return "snapshot-corrupt";
      if (this.#log.index.term(meta.index) !== meta.term)
        await this.#log.reset(meta.index, meta.term);
      return "durable";
    });
  }

  /** Starts `work` immediately, or after the pending changes. If one of those fails, so does this. */
  #inAppendOrder<Result>(work: () => Promise<Result>): Promise<Result> {
    return this.#guarded(async () => {
      const result = this.#appending?.then(work) ?? work();
      this.#appending = result;
      try {
        return await result;
      } finally {
        if (this.#appending === result) this.#appending = undefined;
      }
    });
  }

  #serialize<Result>(work: () => Promise<Result>): Promise<Result> {
    const result = this.#publishing.then(work, work);
    this.#publishing = result.catch(() => undefined);
    return result;
  }

  async #guarded<Result>(
    work: () => Promise<Result>,
    isNonFatal: () => boolean = () => false,
  ): Promise<Result> {
    if (this.#terminalError !== undefined) throw this.#terminalError;
    const result = work();
    this.#inFlight.add(result);
    try {
      return await result;
    } catch (error) {
      if (isNonFatal()) throw error;
      if (error instanceof DataFolderLost) throw error;
      // After any other error, the state of the disk is unknown.
      const failure = new StorageFailure(this.#context.dir, error);
      this.#terminalError ??= failure;
      const isBug = error instanceof InvariantViolation || error instanceof RangeError;
      throw isBug || error instanceof LogCorrupt ? error : failure;
    } finally {
      this.#inFlight.delete(result);
    }
  }
}
