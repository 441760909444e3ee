// Tests compaction during a segment roll. The old segment must stay until the new one is on disk.
import { readdir } from "node:fs/promises";
import { expect, test } from "vitest";
import { type FileSystem, logIndex } from "../../../../src/raft/index.js";
import { nodeFileSystem } from "../../../../src/raft/storage/index.js";
import {
  allEntries,
  chunksOf,
  chunkWrites,
  describeEntry,
  entries,
  newFolder,
  openNew,
  snapshotMeta,
  withStorage,
  write,
} from "../../../support/raft/storage/support.js";

async function segments(dir: string): Promise<string[]> {
  return (await readdir(dir)).filter((name) => name.startsWith("log-")).sort();
}

/** Syncs of the second segment wait for `gate`; `reached` resolves when one does. */
function slowSecondSegment(gate: Promise<void>): { files: FileSystem; reached: Promise<void> } {
  let markReached: () => void = () => undefined;
  const reached = new Promise<void>((resolve) => {
    markReached = resolve;
  });
  const open: FileSystem["open"] = async (name, mode) => {
    const file = await nodeFileSystem.open(name, mode);
    if (!name.endsWith("log-000000000002")) return file;
    return {
      sizeBytes: file.sizeBytes,
      write: (bytes, position) => file.write(bytes, position),
      sync: async () => {
        markReached();
        await gate;
        await file.sync();
      },
      truncate: (sizeBytes) => file.truncate(sizeBytes),
      read: (into, position) => file.read(into, position),
      readSync: (into, position) => file.readSync(into, position),
      close: () => file.close(),
    };
  };
  return { files: { ...nodeFileSystem, open }, reached };
}

test("a segment is not deleted until the next one is on disk", async () => {
  // given a log of one segment, all of it covered by a snapshot
  const dir = await newFolder();
  let release: () => void = () => undefined;
  const gate = new Promise<void>((resolve) => {
    release = resolve;
  });
  const { files, reached } = slowSecondSegment(gate);
  const storage = await openNew(dir, { files, segmentBytes: 300 });
  await storage.write([write({ entries: entries(1, 4) })]);
  await storage.saveSnapshot(snapshotMeta(4, 1, new Uint8Array()), chunksOf("state"));

  // when it is compacted while a second segment is being synced
  const writing = storage.write([write({ entries: entries(5, 8) })]);
  await reached;
  await storage.compact(logIndex(4), 0);
  const during = await segments(dir);
  release();
  await writing;
  await storage.compact(logIndex(4), 0);

  // then the first segment is deleted only after the sync, and the log is intact
  expect(during).toEqual(["log-000000000001", "log-000000000002"]);
  expect(await segments(dir)).toEqual(["log-000000000002"]);
  await storage.close();
  const found = await withStorage(dir, (opened) => allEntries(opened).map(describeEntry));
  expect(found).toEqual(entries(5, 8).map(describeEntry));
});

test("a segment that is closed between two writes can be dropped without the second", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir);
  const [, closedAt] = await Promise.all([
    storage.write([write({ entries: entries(1, 4) })]),
    storage.closeSegment(),
    storage.closeSegment(),
    storage.write([write({ entries: entries(5, 8) })]),
  ]);
  await storage.saveSnapshot(snapshotMeta(4, 1, new Uint8Array()), chunksOf("state"));
  await storage.compact(closedAt, 0);
  await storage.close();

  expect([closedAt, await segments(dir)]).toEqual([4, ["log-000000000002"]]);
  const found = await withStorage(dir, (opened) => allEntries(opened).map(describeEntry));
  expect(found).toEqual(entries(5, 8).map(describeEntry));
});

test.each([
  { index: 4, isKept: false },
  { index: 5, isKept: true },
])(
  "compaction keeps a partly received snapshot only if it is newer: %o",
  async ({ index, isKept }) => {
    const dir = await newFolder();
    const storage = await openNew(dir);
    const content = Buffer.alloc(600);
    await storage.write(chunkWrites(snapshotMeta(index, 1, content), content, 300).slice(0, 1));
    await storage.write([write({ entries: entries(1, 4) })]);
    await storage.saveSnapshot(snapshotMeta(4, 1, new Uint8Array()), chunksOf("state"));
    await storage.compact(logIndex(4), 0);
    await storage.close();

    expect((await readdir(dir)).includes("snapshot-incoming.part")).toBe(isKept);
  },
);
