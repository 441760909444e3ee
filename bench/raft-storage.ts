// Append, open, read and checksum times of the Raft log.
// npm run bench -- raft-storage
import { open, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { crc32c } from "node:zlib";
import {
  type Entry,
  logIndex,
  openRaftStorage,
  type RaftStorage,
  term,
} from "../src/raft/index.js";
import { benchmarkWithoutOptions, run } from "./measuring/command.js";

const ENTRY_BYTES = 200;
const BATCH_ENTRIES = 32;
const APPENDS = 1_000;
const LOG_ENTRIES = 200_000;
const NO_MEMBERS = { voters: [], outgoing: [], learners: [], learnersNext: [] };

function printLine(text: string): void {
  process.stdout.write(`${text}\n`);
}

function createEntries(from: number, count: number): Entry[] {
  return Array.from({ length: count }, (_, at) => ({
    index: logIndex(from + at),
    term: term(1),
    kind: "command",
    data: Buffer.alloc(ENTRY_BYTES, from + at),
  }));
}

async function append(storage: RaftStorage, entries: readonly Entry[]): Promise<void> {
  const parts = { hardState: undefined, snapshotChunk: undefined, messagesAfter: [] };
  await storage.write([{ sequence: 1, entries, ...parts }]);
}

function formatQuantiles(samples: number[]): string {
  samples.sort((a, b) => a - b);
  const at = (quantile: number) => (samples[Math.floor(samples.length * quantile)] ?? 0).toFixed(3);
  return `median ${at(0.5)} ms, p99 ${at(0.99)} ms`;
}

async function measureMs(work: () => unknown): Promise<number> {
  const start = performance.now();
  await work();
  return performance.now() - start;
}

/** The baseline: one write and one fdatasync of the same bytes. */
async function benchBareFile(file: string): Promise<void> {
  const handle = await open(file, "w");
  const bytes = Buffer.alloc(BATCH_ENTRIES * (ENTRY_BYTES + 32), 1);
  const samples: number[] = [];
  for (let iteration = 0; iteration < APPENDS; iteration += 1) {
    samples.push(
      await measureMs(async () => {
        await handle.write(bytes, 0, bytes.byteLength, iteration * bytes.byteLength);
        await handle.datasync();
      }),
    );
  }
  await handle.close();
  printLine(`bare write and fdatasync of ${bytes.byteLength} B: ${formatQuantiles(samples)}`);
}

async function benchAppend(dir: string): Promise<void> {
  const storage = await openRaftStorage({ dir });
  await storage.initialise({ serverId: "a", meshId: "bench" }, NO_MEMBERS);
  const samples: number[] = [];
  for (let iteration = 0; iteration < APPENDS; iteration += 1) {
    const entries = createEntries(iteration * BATCH_ENTRIES + 1, BATCH_ENTRIES);
    samples.push(await measureMs(() => append(storage, entries)));
  }
  await storage.close();
  printLine(`append of ${BATCH_ENTRIES} × ${ENTRY_BYTES} B, synced: ${formatQuantiles(samples)}`);
}

async function benchOpenAndRead(dir: string): Promise<void> {
  let storage = await openRaftStorage({ dir });
  await storage.initialise({ serverId: "a", meshId: "bench" }, NO_MEMBERS);
  for (let from = 1; from <= LOG_ENTRIES; from += 2_000)
    await append(storage, createEntries(from, 2_000));
  const readAll = () => {
    for (let from = 1; from <= LOG_ENTRIES;) {
      from += storage.entries(logIndex(from), logIndex(LOG_ENTRIES + 1), 256 * 1024).length;
    }
  };
  printLine(`${LOG_ENTRIES} entries read from memory: ${(await measureMs(readAll)).toFixed(0)} ms`);
  await storage.close();
  const openMs = await measureMs(async () => {
    storage = await openRaftStorage({ dir });
  });
  printLine(`open with ${LOG_ENTRIES} entries of ${ENTRY_BYTES} B: ${openMs.toFixed(0)} ms`);
  printLine(
    `${LOG_ENTRIES} entries read from the files: ${(await measureMs(readAll)).toFixed(0)} ms`,
  );
  await storage.close();
}

async function benchChecksum(): Promise<void> {
  const bytes = Buffer.alloc(64 * 1024 * 1024, 7);
  const ms = await measureMs(() => crc32c(bytes));
  printLine(`CRC-32C: ${(bytes.byteLength / ms / 1_000).toFixed(0)} MB/s`);
}

const METHOD = `
  Times the Raft log in this process, without servers. It appends ${BATCH_ENTRIES} entries of
  ${ENTRY_BYTES} bytes and syncs them, ${APPENDS.toLocaleString("en")} times. The comparison is a
  bare write and fdatasync of the same size.

  It also reads a log of ${LOG_ENTRIES.toLocaleString("en")} entries from memory, reopens it, reads
  it from its files, and computes the CRC-32C of 64 MiB. Each is timed once, without a warm-up, and
  the files may still be in the page cache. TASKMESH_DATA overrides TMPDIR.`;

await run(benchmarkWithoutOptions("raft-storage", METHOD).action(measure));

async function measure(): Promise<void> {
  const folder = await mkdtemp(path.join(process.env["TASKMESH_DATA"] ?? tmpdir(), "bench-raft-"));
  try {
    await benchChecksum();
    await benchBareFile(path.join(folder, "bare"));
    await benchAppend(path.join(folder, "append"));
    await benchOpenAndRead(path.join(folder, "open"));
  } finally {
    await rm(folder, { recursive: true, force: true });
  }
}
