// The snapshot file format: the content, a description, and a fixed-size trailer with the description's length,
// its CRC-32C and a magic number. The content comes first so that chunk offsets equal file offsets, and so that
// its size and checksum need not be known in advance.
import path from "node:path";
import { crc32c } from "node:zlib";
import {
  decodeMembership,
  encodeMembership,
  InvariantViolation,
  logIndex,
  type SnapshotMeta,
  term,
} from "../core/index.js";
import { isValidCounter } from "../core/message-validation.js";
import { LogCorrupt } from "./errors.js";
import type { FileSystem, OpenFile } from "./file-system.js";

const TRAILER_BYTES = 16;
const MAGIC = Buffer.from("RAFTSNP\n", "latin1");
const NAME_PATTERN = /^snapshot-\d{16}-\d+$/;
/** Maximum size of one disk read. */
export const READ_BYTES = 1024 * 1024;
/** The description lists the members, at a few hundred bytes each. */
const MAX_DESCRIPTION_BYTES = READ_BYTES;

export interface SnapshotFile {
  readonly path: string;
  readonly file: OpenFile;
  readonly meta: SnapshotMeta;
}

export function snapshotPath(dir: string, meta: Pick<SnapshotMeta, "index" | "term">): string {
  return path.join(dir, `snapshot-${String(meta.index).padStart(16, "0")}-${meta.term}`);
}

export function isSnapshotName(name: string): boolean {
  return NAME_PATTERN.test(name);
}

/** Writes the description and trailer after the content. */
export async function writeDescription(file: OpenFile, meta: SnapshotMeta): Promise<void> {
  const { index, term: snapshotTerm, sizeBytes, checksum } = meta;
  const membership = Buffer.from(encodeMembership(meta.membership)).toString("utf8");
  const json = JSON.stringify({ index, term: snapshotTerm, sizeBytes, checksum, membership });
  const description = Buffer.from(json);
  const trailer = Buffer.alloc(TRAILER_BYTES);
  trailer.writeUInt32LE(description.byteLength, 0);
  trailer.writeUInt32LE(crc32c(description), 4);
  MAGIC.copy(trailer, 8);
  await file.write(Buffer.concat([description, trailer]), sizeBytes);
}

/**
 * Opens a snapshot and verifies all of it.
 * @throws LogCorrupt
 */
export async function openSnapshot(files: FileSystem, filePath: string): Promise<SnapshotFile> {
  const file = await files.open(filePath, "read");
  try {
    const meta = await readDescription(file, filePath);
    const checksum = await checksumOf(file, meta.sizeBytes);
    if (checksum !== meta.checksum) {
      throw new LogCorrupt(filePath, 0, "the snapshot does not match its checksum");
    }
    return { path: filePath, file, meta };
  } catch (error) {
    await file.close();
    throw error;
  }
}

async function readDescription(file: OpenFile, filePath: string): Promise<SnapshotMeta> {
  const trailerOffset = file.sizeBytes - TRAILER_BYTES;
  const corruptionError = (reason: string) =>
    new LogCorrupt(filePath, Math.max(trailerOffset, 0), reason);
  if (trailerOffset < 0) throw corruptionError("the snapshot is truncated");
  const trailer = Buffer.alloc(TRAILER_BYTES);
  await file.read(trailer, trailerOffset);
  const descriptionBytes = trailer.readUInt32LE(0);
  const descriptionOffset = trailerOffset - descriptionBytes;
  if (!trailer.subarray(8).equals(MAGIC) || descriptionOffset < 0) {
    throw corruptionError("the snapshot has no trailer");
  }
  if (descriptionBytes > MAX_DESCRIPTION_BYTES) {
    throw corruptionError(`the snapshot has a description of ${descriptionBytes} bytes`);
  }
  const description = Buffer.alloc(descriptionBytes);
  await file.read(description, descriptionOffset);
  if (crc32c(description) !== trailer.readUInt32LE(4)) {
    throw corruptionError("the snapshot's description does not match its checksum");
  }
  const meta = metaOf(description);
  if (meta?.sizeBytes !== descriptionOffset) {
    throw corruptionError("the snapshot's description is inconsistent with the file");
  }
  return meta;
}

/** Undefined if the description is invalid. */
function metaOf(description: Buffer): SnapshotMeta | undefined {
  try {
    const fields = JSON.parse(description.toString("utf8")) as Record<string, unknown> | null;
    const { index, term: snapshotTerm, sizeBytes, checksum, membership } = fields ?? {};
    if (
      !isNumber(index) ||
      !isNumber(snapshotTerm) ||
      !isNumber(sizeBytes) ||
      !isNumber(checksum)
    ) {
      return undefined;
    }
    if (typeof membership !== "string") return undefined;
    const members = decodeMembership(Buffer.from(membership));
    const position = { index: logIndex(index), term: term(snapshotTerm) };
    return { ...position, membership: members, sizeBytes, checksum };
  } catch (error) {
    if (error instanceof SyntaxError || error instanceof InvariantViolation) return undefined;
    throw error;
  }
}

/** Applies the limit for terms and indexes, which is large enough for sizes too. */
function isNumber(value: unknown): value is number {
  return typeof value === "number" && isValidCounter(value);
}

async function checksumOf(file: OpenFile, sizeBytes: number): Promise<number> {
  const buffer = Buffer.allocUnsafe(Math.min(READ_BYTES, sizeBytes));
  let checksum = 0;
  for (let offset = 0; offset < sizeBytes;) {
    const bytesRead = await file.read(
      buffer.subarray(0, Math.min(READ_BYTES, sizeBytes - offset)),
      offset,
    );
    if (bytesRead === 0) break;
    checksum = crc32c(buffer.subarray(0, bytesRead), checksum);
    offset += bytesRead;
  }
  return checksum;
}
