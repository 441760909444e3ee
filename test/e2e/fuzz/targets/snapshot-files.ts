// Fuzzes snapshot files, sometimes with valid checksums. Each must be rejected as corrupt or match what was
// written. No size field may cause a read larger than one buffer.
import { crc32c } from "node:zlib";
import {
  encodeMembership,
  emptyMembership,
  logIndex,
  term,
} from "../../../../src/raft/core/index.js";
import { LogCorrupt } from "../../../../src/raft/storage/errors.js";
import { nodeFileSystem, type OpenFile } from "../../../../src/raft/storage/file-system.js";
import { openSnapshot, READ_BYTES } from "../../../../src/raft/storage/snapshot-file.js";
import type { Prng } from "../../../simulation/raft/prng.js";
import { base64, corruptValue, corruptBytes, corruptText } from "../edge-case-values.js";
import { type FuzzTarget, MishandledInput, type OpenTarget } from "../target.js";

const CONTENT = Buffer.from("what the state machine has written");
const MAGIC = Buffer.from("RAFTSNP\n", "latin1");
const DESCRIPTION = {
  ...{ index: logIndex(7), term: term(2), sizeBytes: CONTENT.length, checksum: crc32c(CONTENT) },
  membership: Buffer.from(encodeMembership(emptyMembership)).toString("utf8"),
};
/** File sizes too large to read into memory. */
const HUGE_BYTES = [2 ** 31, 2 ** 33, 2 ** 45];

interface Input {
  /** The number of zeros before the bytes, which simulates a large file without writing it. */
  readonly emptyBytes: number;
  readonly bytes: string;
}

export const snapshotFiles: FuzzTarget = {
  name: "snapshot",
  about: "snapshot files",
  open: (): OpenTarget<Input> => ({
    generate: (prng) => {
      const emptyBytes = prng.chance(0.3) ? (prng.pick(HUGE_BYTES) ?? 0) : 0;
      const intact = fileOf(prng, descriptionOf(prng));
      return { emptyBytes, bytes: base64(prng.chance(0.4) ? corruptBytes(prng, intact) : intact) };
    },
    attempt: async ({ emptyBytes, bytes }) => {
      const file = sparseFile(emptyBytes, Buffer.from(bytes, "base64"));
      const files = { ...nodeFileSystem, open: () => Promise.resolve(file) };
      try {
        const { meta } = await openSnapshot(files, "snapshot");
        if (meta.checksum !== DESCRIPTION.checksum)
          throw new MishandledInput("the checksum differs from that of the written content");
        if (!Number.isSafeInteger(meta.index + meta.term))
          throw new MishandledInput("the index or term is not a safe integer");
      } catch (error) {
        if (!(error instanceof LogCorrupt)) throw error;
      }
    },
  }),
};

function descriptionOf(prng: Prng): string {
  if (prng.chance(0.2)) return JSON.stringify(DESCRIPTION);
  if (prng.chance(0.3)) return corruptText(prng, JSON.stringify(DESCRIPTION));
  return JSON.stringify(corruptValue(prng, DESCRIPTION));
}

/** Builds a snapshot file, sometimes with a wrong description length. */
function fileOf(prng: Prng, text: string): Buffer {
  const description = Buffer.from(text);
  const numbers = Buffer.alloc(8);
  const length = prng.chance(0.2) ? prng.below(2 ** 32) : description.length;
  numbers.writeUInt32LE(length, 0);
  numbers.writeUInt32LE(crc32c(description), 4);
  return Buffer.concat([CONTENT, description, numbers, MAGIC]);
}

function sparseFile(emptyBytes: number, bytes: Buffer): OpenFile {
  const sizeBytes = emptyBytes + bytes.length;
  const readSync = (into: Uint8Array, position: number): number => {
    if (into.length > READ_BYTES)
      throw new MishandledInput(`${into.length} bytes were requested in one read`);
    const length = Math.max(0, Math.min(into.length, sizeBytes - position));
    into.fill(0, 0, length);
    const from = Math.max(0, position - emptyBytes);
    const part = bytes.subarray(from, Math.max(from, position + length - emptyBytes));
    into.set(part, length - part.length);
    return length;
  };
  const rejectWrite = (): never => {
    throw new MishandledInput("reading a snapshot modified its file");
  };
  return {
    sizeBytes,
    readSync,
    read: (into, position) => Promise.resolve(readSync(into, position)),
    close: () => Promise.resolve(),
    ...{ write: rejectWrite, sync: rejectWrite, truncate: rejectWrite },
  };
}
