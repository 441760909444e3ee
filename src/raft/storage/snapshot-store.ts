// Manages the current snapshot, an incoming one and a local one in progress. A new snapshot is written to a
// temporary file, synced and renamed before it replaces the current one.
import path from "node:path";
import { crc32c } from "node:zlib";
import { invariant } from "../core/errors.js";
import type { SnapshotMeta, Write } from "../core/index.js";
import { type FileSystem, type OpenFile, removeIfPresent } from "./file-system.js";
import {
  openSnapshot,
  type SnapshotFile,
  snapshotPath,
  writeDescription,
  isSnapshotName,
} from "./snapshot-file.js";

export type SnapshotChunk = NonNullable<Write["snapshotChunk"]>;

/** A snapshot being written to a temporary file. */
interface Draft {
  readonly path: string;
  readonly file: OpenFile;
  sizeBytes: number;
  checksum: number;
}

const INCOMING_FILE = "snapshot-incoming.part";
const LOCAL_FILE = "snapshot-own.part";

export class SnapshotStore {
  readonly #files: FileSystem;
  readonly #dir: string;
  #current: SnapshotFile | undefined;
  #incoming: (Draft & { readonly index: number }) | undefined;

  private constructor(files: FileSystem, dir: string) {
    this.#files = files;
    this.#dir = dir;
  }

  /**
   * Opens the newest snapshot, and removes older and unfinished ones.
   * @throws LogCorrupt
   */
  static async open(files: FileSystem, dir: string): Promise<SnapshotStore> {
    const store = new SnapshotStore(files, dir);
    await removeIfPresent(files, path.join(dir, INCOMING_FILE));
    await removeIfPresent(files, path.join(dir, LOCAL_FILE));
    const names = (await files.list(dir)).filter(isSnapshotName);
    const newest = names.at(-1);
    if (newest === undefined) return store;
    store.#current = await openSnapshot(files, path.join(dir, newest));
    for (const name of names.slice(0, -1)) await files.remove(path.join(dir, name));
    return store;
  }

  get meta(): SnapshotMeta | undefined {
    return this.#current?.meta;
  }

  /** Undefined if the snapshot has been replaced. Empty if `offset` is past its end. */
  read(meta: SnapshotMeta, offset: number, maxBytes: number): Uint8Array | undefined {
    const current = this.#current;
    if (current?.meta.index !== meta.index || current.meta.term !== meta.term) return undefined;
    const length = Math.max(0, Math.min(maxBytes, current.meta.sizeBytes - offset));
    const bytes = Buffer.allocUnsafeSlow(length);
    return bytes.subarray(0, current.file.readSync(bytes, offset));
  }

  /**
   * Writes a received chunk without syncing. Nothing depends on a partial snapshot, and the transfer restarts
   * after a crash.
   */
  async putChunk({ meta, offset, data }: SnapshotChunk): Promise<void> {
    if (offset === 0) {
      await this.#discardIncoming();
      this.#incoming = { ...(await this.#createDraft(INCOMING_FILE)), index: meta.index };
    }
    const draft = this.#incoming;
    invariant(
      draft?.sizeBytes === offset,
      `a chunk of snapshot ${meta.index} starts at ${offset}, but ${draft?.sizeBytes ?? 0} bytes are stored`,
    );
    await appendToDraft(draft, data);
  }

  /** Whether a transfer was interrupted and cannot resume, because the current snapshot is at least as new. */
  get hasSupersededDraft(): boolean {
    return this.#incoming !== undefined && this.#incoming.index <= (this.meta?.index ?? 0);
  }

  /** Must not overlap with `putChunk` or `install`. */
  async discardSupersededDraft(): Promise<void> {
    if (this.hasSupersededDraft) await this.#discardIncoming();
  }

  /** Makes the received chunks the current snapshot. Returns false if they do not match `meta`. */
  async install(meta: SnapshotMeta): Promise<boolean> {
    const draft = this.#incoming;
    invariant(draft !== undefined, "there is no incoming snapshot to install");
    if (draft.sizeBytes !== meta.sizeBytes || draft.checksum !== meta.checksum) {
      await this.#discardIncoming();
      return false;
    }
    this.#incoming = undefined;
    await this.publish(draft, meta);
    return true;
  }

  /**
   * Writes a local snapshot to a temporary file. `publish` makes it current. If `content` throws, this rejects
   * and leaves the storage unchanged.
   */
  async writeLocal(content: AsyncIterable<Uint8Array>): Promise<Draft> {
    const draft = await this.#createDraft(LOCAL_FILE);
    try {
      for await (const bytes of content) await appendToDraft(draft, bytes);
    } catch (error) {
      await this.discard(draft);
      throw error;
    }
    return draft;
  }

  async discard(draft: Draft): Promise<void> {
    await draft.file.close();
    await this.#files.remove(draft.path);
  }

  async close(): Promise<void> {
    await this.#incoming?.file.close();
    this.#incoming = undefined;
    await this.#current?.file.close();
    this.#current = undefined;
  }

  async #createDraft(name: string): Promise<Draft> {
    const file = path.join(this.#dir, name);
    return { path: file, file: await this.#files.open(file, "create"), sizeBytes: 0, checksum: 0 };
  }

  async #discardIncoming(): Promise<void> {
    const draft = this.#incoming;
    this.#incoming = undefined;
    if (draft !== undefined) await this.discard(draft);
  }

  async publish(draft: Draft, meta: SnapshotMeta): Promise<void> {
    const files = this.#files;
    const dir = this.#dir;
    const target = snapshotPath(dir, meta);
    try {
      await writeDescription(draft.file, meta);
      await draft.file.sync();
      await files.rename(draft.path, target);
      await files.syncDirectory(dir);
    } catch (error) {
      await draft.file.close();
      throw error;
    }
    const previous = this.#current;
    this.#current = { path: target, file: draft.file, meta };
    if (previous === undefined) return;
    await previous.file.close();
    if (previous.path !== target) await files.remove(previous.path);
  }
}

async function appendToDraft(draft: Draft, bytes: Uint8Array): Promise<void> {
  await draft.file.write(bytes, draft.sizeBytes);
  draft.checksum = crc32c(bytes, draft.checksum);
  draft.sizeBytes += bytes.byteLength;
}
