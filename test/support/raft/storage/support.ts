// Shared fixtures for storage tests: temporary folders, entries, writes, and a file system that can fail at a
// chosen step.
import { cp, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { crc32c } from "node:zlib";
import { onTestFinished } from "vitest";
import type { RaftStorage } from "../../../../src/raft/index.js";
import {
  type Entry,
  type FileSystem,
  type HardState,
  logIndex,
  type Membership,
  nodeId,
  openRaftStorage,
  type RaftStorageOptions,
  type SnapshotMeta,
  term,
} from "../../../../src/raft/index.js";
import type { Write } from "../../../../src/raft/core/index.js";
import { nodeFileSystem, type OpenFile } from "../../../../src/raft/storage/index.js";

export const MEMBERSHIP: Membership = {
  voters: [{ id: nodeId("a"), address: "host-a:1" }],
  outgoing: [],
  learners: [],
  learnersNext: [],
};
export const IDENTITY = { serverId: "a", meshId: "mesh" } as const;

export async function newFolder(): Promise<string> {
  const dir = await mkdtemp(path.join(tmpdir(), "raft-storage-"));
  onTestFinished(() => rm(dir, { recursive: true, force: true }));
  return path.join(dir, "node-a", "raft");
}

type Settings = Omit<RaftStorageOptions, "dir">;

export async function openNew(dir: string, settings: Settings = {}): Promise<RaftStorage> {
  const storage = await openRaftStorage({ dir, ...settings });
  await storage.initialise(IDENTITY, MEMBERSHIP);
  return storage;
}

/** Opens the storage, calls `use` and closes the storage. */
export async function withStorage<Result>(
  dir: string,
  use: (storage: RaftStorage) => Promise<Result> | Result,
  settings: Settings = {},
): Promise<Result> {
  const storage = await openRaftStorage({ dir, ...settings });
  try {
    return await use(storage);
  } finally {
    await storage.close();
  }
}

/** Copies the folder as a crash would leave it. */
export async function crashCopy(dir: string): Promise<string> {
  const copy = await newFolder();
  await cp(dir, copy, { recursive: true });
  return copy;
}

export function entry(index: number, entryTerm: number, text = `command ${index}`): Entry {
  return {
    index: logIndex(index),
    term: term(entryTerm),
    kind: "command",
    data: new TextEncoder().encode(text),
  };
}

/** Returns the entries from `from` to `to` inclusive, all in one term. */
export function entries(from: number, to: number, entryTerm = 1, text?: string): Entry[] {
  return Array.from({ length: to - from + 1 }, (_, at) => entry(from + at, entryTerm, text));
}

export function hardState(stateTerm: number, vote?: string, commit = 0): HardState {
  return {
    term: term(stateTerm),
    vote: vote === undefined ? undefined : nodeId(vote),
    commit: logIndex(commit),
  };
}

export function write(parts: Partial<Write>): Write {
  return {
    sequence: 1,
    hardState: undefined,
    entries: [],
    snapshotChunk: undefined,
    messagesAfter: [],
    ...parts,
  };
}

export function allEntries(storage: RaftStorage): readonly Entry[] {
  const last = logIndex(storage.lastIndex() + 1);
  return storage.entries(storage.firstIndex(), last, Number.MAX_SAFE_INTEGER);
}

/** Returns all readable state in a comparable form. */
export function contents(storage: RaftStorage) {
  return {
    identity: storage.identity,
    hardState: storage.hardState,
    membership: storage.membership,
    firstIndex: storage.firstIndex(),
    lastIndex: storage.lastIndex(),
    termBefore: storage.term(logIndex(storage.firstIndex() - 1)),
    snapshot: storage.snapshot(),
    entries: allEntries(storage).map(describeEntry),
  };
}

export function describeEntry({ index, term: entryTerm, kind, data }: Entry): string {
  return `${index} t${entryTerm} ${kind} ${Buffer.from(data).toString("latin1")}`;
}

export function snapshotMeta(index: number, metaTerm: number, content: Uint8Array): SnapshotMeta {
  return {
    index: logIndex(index),
    term: term(metaTerm),
    membership: MEMBERSHIP,
    sizeBytes: content.byteLength,
    checksum: crc32c(content),
  };
}

/** Returns the writes that deliver a snapshot in chunks. */
export function chunkWrites(meta: SnapshotMeta, content: Uint8Array, chunkBytes: number): Write[] {
  const writes: Write[] = [];
  for (let offset = 0; offset < content.byteLength; offset += chunkBytes) {
    const data = content.subarray(offset, offset + chunkBytes);
    const done = offset + chunkBytes >= content.byteLength;
    writes.push(write({ snapshotChunk: { meta, offset, data, done } }));
  }
  return writes;
}

export async function* chunksOf(...parts: readonly (Uint8Array | string)[]) {
  for (const part of parts) {
    await Promise.resolve();
    yield typeof part === "string" ? new TextEncoder().encode(part) : part;
  }
}

export type Step = "write" | "sync" | "truncate" | "create" | "rename" | "remove" | "sync-folder";

/** Wraps the real file system and calls `beforeStep` ahead of every step that changes the disk. */
export function watchedFileSystem(beforeStep: (step: Step, file: string) => void): FileSystem {
  const intercept = async <Result>(step: Step, file: string, run: () => Promise<Result>) => {
    beforeStep(step, file);
    return run();
  };
  const watch = (file: OpenFile, name: string): OpenFile => ({
    sizeBytes: file.sizeBytes,
    write: (bytes, position) => intercept("write", name, () => file.write(bytes, position)),
    sync: () => intercept("sync", name, () => file.sync()),
    truncate: (size) => intercept("truncate", name, () => file.truncate(size)),
    read: (into, position) => file.read(into, position),
    readSync: (into, position) => file.readSync(into, position),
    close: () => file.close(),
  });
  return {
    ...nodeFileSystem,
    open: async (file, mode) => {
      if (mode === "create") beforeStep("create", file);
      return watch(await nodeFileSystem.open(file, mode), file);
    },
    rename: (from, to) => intercept("rename", to, () => nodeFileSystem.rename(from, to)),
    remove: (file) => intercept("remove", file, () => nodeFileSystem.remove(file)),
    createDirectory: (dir) => nodeFileSystem.createDirectory(dir),
    syncDirectory: (dir) => intercept("sync-folder", dir, () => nodeFileSystem.syncDirectory(dir)),
  };
}
