// Tests a data folder under crashes, corruption, disk failures and a second process.
import { appendFile, readdir, readFile, rm, truncate, writeFile } from "node:fs/promises";
import path from "node:path";
import { expect, test } from "vitest";
import {
  DataFolderLocked,
  LogCorrupt,
  logIndex,
  openRaftStorage,
  type RaftStorage,
  StateLost,
  StorageClosed,
  StorageFailure,
} from "../../../../src/raft/index.js";
import {
  allEntries,
  chunksOf,
  contents,
  crashCopy,
  entries,
  entry,
  hardState,
  IDENTITY,
  MEMBERSHIP,
  newFolder,
  openNew,
  snapshotMeta,
  watchedFileSystem,
  withStorage,
  write,
} from "../../../support/raft/storage/support.js";

async function segmentsOf(dir: string): Promise<string[]> {
  const names = (await readdir(dir)).filter((name) => name.startsWith("log-"));
  return names.sort().map((name) => path.join(dir, name));
}

/** Returns the last item. Throws if the list is empty. */
function lastOf<Item>(items: readonly Item[]): Item {
  const last = items.at(-1);
  if (last === undefined) throw new Error("the list is empty");
  return last;
}

async function flipBit(file: string, offset: number): Promise<void> {
  const bytes = await readFile(file);
  bytes.writeUInt8(bytes.readUInt8(offset) ^ 1, offset);
  await writeFile(file, bytes);
}

test("a final write that is torn at any byte is truncated, and the log stays writable", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir);
  await storage.write([write({ hardState: hardState(1, "a"), entries: entries(1, 3) })]);
  const intact = contents(storage);
  const file = lastOf(await segmentsOf(dir));
  const before = (await readFile(file)).byteLength;
  await storage.write([write({ hardState: hardState(2), entries: entries(3, 4, 2) })]);
  await storage.close();
  const bytes = await readFile(file);

  for (let length = before; length < bytes.byteLength; length += 1) {
    await writeFile(file, bytes.subarray(0, length));
    await withStorage(dir, async (torn) => {
      expect(contents(torn)).toEqual(intact);
      if (length % 10 === 0) await torn.write([write({ entries: entries(4, 4, 3) })]);
    });
    const last = await withStorage(dir, (reopened) => reopened.lastIndex());
    expect(last).toBe(length % 10 === 0 ? 4 : 3);
    await writeFile(file, bytes.subarray(0, before));
  }
});

test("a torn write whose later pages reached the disk first is also truncated", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir);
  await storage.write([write({ entries: entries(1, 3) })]);
  const file = lastOf(await segmentsOf(dir));
  const before = (await readFile(file)).byteLength;
  await storage.write([write({ entries: entries(4, 9) })]);
  await storage.close();
  const bytes = await readFile(file);
  await writeFile(file, bytes.fill(0, before, before + 60));

  expect(await withStorage(dir, (torn) => torn.lastIndex())).toBe(3);
});

test("a flipped bit before the last write is reported with its file and offset", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir);
  await storage.write([write({ entries: entries(1, 1) })]);
  const file = lastOf(await segmentsOf(dir));
  const second = (await readFile(file)).byteLength;
  for (let index = 2; index <= 4; index += 1) {
    await storage.write([write({ entries: entries(index, index) })]);
  }
  await storage.close();
  await flipBit(file, second + 40);

  const error = await openRaftStorage({ dir }).catch((reason: unknown) => reason);

  expect(error).toBeInstanceOf(LogCorrupt);
  expect(error).toMatchObject({ file, offset: second });
});

test("a flipped bit anywhere in an earlier segment is rejected", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir, { segmentBytes: 300 });
  for (let index = 1; index <= 12; index += 1) {
    await storage.write([write({ entries: [entry(index, 1)] })]);
  }
  await storage.close();
  const [first, second] = await segmentsOf(dir);
  for (const file of [first, second]) {
    if (file === undefined) throw new Error("expected at least two segments");
    const bytes = await readFile(file);
    for (let offset = 0; offset < bytes.byteLength; offset += 7) {
      await flipBit(file, offset);
      await expect(openRaftStorage({ dir })).rejects.toMatchObject({ name: "LogCorrupt", file });
      await writeFile(file, bytes);
    }
  }
  expect(await withStorage(dir, (intact) => intact.lastIndex())).toBe(12);
});

test("missing or truncated files are reported, not skipped", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir, { segmentBytes: 200 });
  for (let index = 1; index <= 12; index += 1) {
    await storage.write([write({ entries: [entry(index, 1)] })]);
  }
  await storage.write([write({ hardState: hardState(1, "a", 12) })]);
  const files = await segmentsOf(dir);
  const openAfterDamage = async (
    corrupt: (copy: readonly string[], dir: string) => Promise<void>,
  ) => {
    const copy = await crashCopy(dir);
    await corrupt(await segmentsOf(copy), copy);
    return openRaftStorage({ dir: copy }).catch((reason: unknown) => reason);
  };
  await storage.close();
  expect(files.length).toBeGreaterThan(4);

  const first = await openAfterDamage(([file = ""]) => rm(file));
  const middle = await openAfterDamage(([, , file = ""]) => rm(file));
  const truncated = await openAfterDamage(([, file = ""]) => truncate(file, 100));
  const all = await openAfterDamage(async (copies) => {
    for (const file of copies) await rm(file);
  });
  const identity = await openAfterDamage((_, copy) => rm(path.join(copy, "identity")));

  expect(first).toBeInstanceOf(LogCorrupt);
  expect(middle).toBeInstanceOf(LogCorrupt);
  expect(truncated).toBeInstanceOf(LogCorrupt);
  expect(all).toBeInstanceOf(StateLost);
  expect(identity).toBeInstanceOf(StateLost);
});

test("a log that ends before the commit index is rejected", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir);
  await storage.write([write({ entries: entries(1, 5) })]);
  await storage.write([write({ hardState: hardState(1, "a", 9) })]);
  await storage.close();

  await expect(openRaftStorage({ dir })).rejects.toThrow("9 was committed");
});

test("reading an entry that was corrupted after opening throws", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir, { cacheBytes: 1 });
  await storage.write([write({ entries: entries(1, 3) })]);
  const file = lastOf(await segmentsOf(dir));
  await flipBit(file, (await readFile(file)).byteLength - 1);

  expect(() => storage.entries(logIndex(1), logIndex(4), 10_000)).toThrow(LogCorrupt);
  await storage.close();
});

test("a crash at any step of initialisation, a roll or a truncation loses no acknowledged write", async () => {
  for (let crashAt = 0, isDone = false; !isDone; crashAt += 1) {
    const dir = await newFolder();
    let steps = 0;
    let storage: RaftStorage | undefined;
    const files = watchedFileSystem(() => {
      if (steps === crashAt) throw new Error("crash");
      steps += 1;
    });
    let acknowledged = 0;
    let isInitialised = false;
    try {
      storage = await openRaftStorage({ dir, files, segmentBytes: 250 });
      await storage.initialise(IDENTITY, MEMBERSHIP);
      isInitialised = true;
      for (let index = 1; index <= 6; index += 1) {
        await storage.write([write({ entries: [entry(index, 1)] })]);
        acknowledged = index;
      }
      // Truncates back into an earlier segment.
      acknowledged = 1;
      await storage.write([write({ hardState: hardState(2), entries: entries(2, 9, 2) })]);
      acknowledged = 9;
      isDone = true;
    } catch (error) {
      expect(error).toMatchObject({ message: expect.stringContaining("crash") as string });
    }
    const copy = await crashCopy(dir);
    await storage?.close().catch(() => undefined);
    await withStorage(copy, async (reopened) => {
      if (isInitialised) expect(reopened.identity).toMatchObject(IDENTITY);
      if (reopened.identity === undefined) await reopened.initialise(IDENTITY, MEMBERSHIP);
      expect(reopened.lastIndex()).toBeGreaterThanOrEqual(acknowledged);
      const next = reopened.lastIndex() + 1;
      await reopened.write([write({ entries: [entry(next, 3)] })]);
      expect(reopened.lastIndex()).toBe(next);
    });
  }
});

test("a crash at any step of compacting truncated segments leaves the same log", async () => {
  let crashes = 0;
  for (;;) {
    const dir = await newFolder();
    let remainingOperations = Infinity;
    const files = watchedFileSystem(() => {
      if (remainingOperations === 0) throw new Error("crash");
      remainingOperations -= 1;
    });
    const storage = await openNew(dir, { files, segmentBytes: 100 });
    // Segments start at entries 1 to 6, and later ones start at 3 and 4 again, truncating the earlier ones.
    for (const from of [1, 2, 3, 4, 5, 6, 3, 4, 5, 4]) {
      await storage.write([write({ hardState: hardState(2), entries: entries(from, from) })]);
    }
    await storage.saveSnapshot(snapshotMeta(4, 1, new Uint8Array()), chunksOf("state"));
    remainingOperations = crashes;
    const isComplete = await storage.compact(logIndex(4), 0).then(
      () => true,
      () => false,
    );
    remainingOperations = Infinity;
    const copy = await crashCopy(dir);
    await storage.close();

    await withStorage(copy, (reopened) => {
      expect(reopened.lastIndex()).toBe(4);
      expect(reopened.hardState).toEqual(hardState(2));
      expect(allEntries(reopened)).toHaveLength(5 - reopened.firstIndex());
    });
    if (isComplete) break;
    crashes += 1;
  }
  expect(crashes).toBeGreaterThan(10);
});

test("nothing is retried after a failed sync", async () => {
  const dir = await newFolder();
  let isBroken = false;
  const steps: string[] = [];
  const files = watchedFileSystem((step) => {
    if (!isBroken) return;
    steps.push(step);
    if (step === "sync") throw Object.assign(new Error("no space"), { code: "ENOSPC" });
  });
  const storage = await openNew(dir, { files });
  await storage.write([write({ entries: entries(1, 2) })]);
  isBroken = true;

  const failure: unknown = await storage
    .write([write({ entries: entries(3, 4) })])
    .catch((error: unknown) => error);

  expect(failure).toBeInstanceOf(StorageFailure);
  expect(failure).toMatchObject({ message: expect.stringContaining("free some space") as string });
  await expect(storage.write([write({ entries: entries(3, 4) })])).rejects.toBe(failure);
  await expect(storage.compact(logIndex(1), 0)).rejects.toBe(failure);
  expect(steps).toEqual(["write", "sync"]);
  expect(storage.lastIndex()).toBe(2);
  isBroken = false;
  await storage.close();
  await expect(storage.write([])).rejects.toBeInstanceOf(StorageClosed);
});

test("a folder is locked until it is closed", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir);

  const second = openRaftStorage({ dir });

  await expect(second).rejects.toBeInstanceOf(DataFolderLocked);
  await expect(second).rejects.toMatchObject({
    dir,
    holder: expect.stringContaining(`process ${process.pid} `) as string,
  });
  await storage.close();
  expect(await withStorage(dir, ({ identity }) => identity?.serverId)).toBe("a");
});

test("at most one of several concurrent opens succeeds", async () => {
  const dir = await newFolder();
  await openNew(dir).then((storage) => storage.close());

  const outcomes = await Promise.allSettled(
    Array.from({ length: 5 }, () => openRaftStorage({ dir })),
  );

  const opened = outcomes.filter((outcome) => outcome.status === "fulfilled");
  expect(opened.length).toBeLessThanOrEqual(1);
  for (const outcome of outcomes) {
    if (outcome.status === "rejected") expect(outcome.reason).toBeInstanceOf(DataFolderLocked);
    else await outcome.value.close();
  }
  await withStorage(dir, () => undefined);
});

test("garbage after the last write is truncated", async () => {
  const dir = await newFolder();
  const storage = await openNew(dir);
  await storage.write([write({ entries: entries(1, 2) })]);
  await storage.close();
  await appendFile(lastOf(await segmentsOf(dir)), Buffer.alloc(5000, 0x52));

  expect(await withStorage(dir, (opened) => opened.lastIndex())).toBe(2);
});
