// Fuzzes snapshot chunks that are interleaved, duplicated, reordered or mislabelled while the disk lags. The
// follower must install a complete snapshot from the leader, or nothing.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { crc32c } from "node:zlib";
import {
  validateMessage,
  logIndex,
  type Message,
  type SnapshotMeta,
  term,
} from "../../../../src/raft/index.js";
import type { Write } from "../../../../src/raft/core/index.js";
import { nodeFileSystem } from "../../../../src/raft/storage/file-system.js";
import { SnapshotStore } from "../../../../src/raft/storage/snapshot-store.js";
import type { Prng } from "../../../simulation/raft/prng.js";
import { membershipOf } from "../../../support/raft-scenario-cluster.js";
import { A, B, C, type Server, start } from "../../../support/raft-lone-server.js";
import { edgeCaseNumber } from "../edge-case-values.js";
import { type FuzzTarget, MishandledInput, type OpenTarget } from "../target.js";

const TERM = 5;
const LOG = [1, 1];
const CONTENTS = ["", "a", "state of one", "what another state machine has written"];
const MAX_STEPS = 24;

interface Chunk {
  /** An index into `CONTENTS`. It also sets how far the snapshot is past the end of the log. */
  readonly of: number;
  readonly from: number;
  readonly to: number;
  /** False values that override the chunk's real ones. */
  readonly lie: Partial<{ offset: number; done: boolean; sizeBytes: number; checksum: number }>;
}

/** A chunk arrives, or the disk completes one write. */
type Step = Chunk | "write";

export const snapshotChunks: FuzzTarget = {
  name: "chunks",
  about: "snapshots that a leader sends in chunks",
  open: (): OpenTarget<readonly Step[]> => {
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-fuzz-"));
    let inputs = 0;
    return {
      generate: stepsOf,
      attempt: async (steps) => {
        const dir = path.join(folder, String((inputs += 1)));
        await nodeFileSystem.createDirectory(dir);
        const store = await SnapshotStore.open(nodeFileSystem, dir);
        let index: number | undefined;
        try {
          await receive(steps, store);
          assertComplete(store);
          index = store.meta?.index;
        } finally {
          await store.close();
        }
        const reopened = await SnapshotStore.open(nodeFileSystem, dir);
        const { meta } = reopened;
        await reopened.close();
        if (meta?.index !== index)
          throw new MishandledInput("a different snapshot is installed after a restart");
        rmSync(dir, { recursive: true });
      },
      close: () => {
        rmSync(folder, { recursive: true, force: true });
        return Promise.resolve();
      },
    };
  },
};

/** Returns a leader's chunks, with some duplicated, reordered, dropped or falsified. */
function stepsOf(prng: Prng): readonly Step[] {
  const steps: Step[] = [];
  let [of, from] = [prng.below(CONTENTS.length), 0];
  while (steps.length < MAX_STEPS && !prng.chance(0.03)) {
    const length = CONTENTS[of]?.length ?? 0;
    const to = Math.min(length, from + prng.below(16));
    steps.push({ of, from, to, lie: prng.chance(0.1) ? falsifiedFields(prng) : {} });
    if (prng.chance(0.7)) steps.push("write");
    from = to;
    if (prng.chance(0.15)) from = prng.below(length + 1);
    if (to === length || prng.chance(0.1)) [of, from] = [prng.below(CONTENTS.length), 0];
  }
  return steps;
}

function falsifiedFields(prng: Prng): Chunk["lie"] {
  const number = prng.chance(0.5) ? prng.below(20) : edgeCaseNumber(prng);
  return (
    prng.pick([
      { offset: number },
      { done: true },
      { done: false },
      { sizeBytes: number },
      { checksum: number },
    ]) ?? {}
  );
}

function messageOf({ of, from, to, lie }: Chunk): Message {
  const content = Buffer.from(CONTENTS[of] ?? "");
  const { sizeBytes = content.length, checksum = crc32c(content) } = lie;
  const position = { index: logIndex(LOG.length + 1 + of), term: term(2) };
  const meta = { ...position, membership: membershipOf([A, B, C]), sizeBytes, checksum };
  const { offset = from, done = to === content.length } = lie;
  const envelope = { from: B, to: A, term: term(TERM), kind: "snapshot-chunk" } as const;
  return { ...envelope, meta, offset, data: content.subarray(from, to), done };
}

async function receive(steps: readonly Step[], store: SnapshotStore): Promise<void> {
  const server = start(LOG, TERM);
  const pendingWrites: Write[] = [];
  const processReady = (): void => {
    while (server.core.hasReady()) {
      const { write, restore } = server.core.ready();
      if (write !== undefined) pendingWrites.push(write);
      if (restore !== undefined) server.core.applied(restore.index);
    }
  };
  const writeNext = async (): Promise<void> => {
    const write = pendingWrites.shift();
    if (write !== undefined) await persistWrite(write, server, store);
    processReady();
  };
  for (const step of steps) {
    if (step === "write") {
      await writeNext();
      continue;
    }
    const message = messageOf(step);
    // Such a message is rejected before it reaches the core.
    if (validateMessage(message) !== undefined) continue;
    server.core.step(message);
    processReady();
  }
  while (pendingWrites.length > 0) await writeNext();
  if (server.disk.snapshot()?.index !== store.meta?.index)
    throw new MishandledInput("the simulated disk and the store hold different snapshots");
}

async function persistWrite(
  write: Write,
  { core, disk }: Server,
  store: SnapshotStore,
): Promise<void> {
  const { snapshotChunk: chunk, sequence } = write;
  if (chunk !== undefined) await store.putChunk(chunk);
  if (chunk?.done === true) disk.corruptNextSnapshot = !(await store.install(chunk.meta));
  if (disk.write(write)) core.persisted(sequence);
  else core.persistedButSnapshotCorrupt(sequence);
}

function assertComplete(store: SnapshotStore): void {
  const { meta } = store;
  if (meta === undefined) return;
  const text = Buffer.from(readSnapshot(store, meta)).toString();
  if (text !== CONTENTS[meta.index - LOG.length - 1])
    throw new MishandledInput(`it holds "${text}"`);
}

function readSnapshot(store: SnapshotStore, meta: SnapshotMeta): Uint8Array {
  return store.read(meta, 0, 1_000) ?? new Uint8Array();
}
