// The entry format of the floor's log. Each part is a slice of the received bytes, so nothing is copied or
// decoded unless it is needed.
import { encodeUint32s } from "./link.js";

/** The size of a task's location in the log: the entry index and the offset within its submissions. */
const LOCATION_BYTES = 8;
const ASSIGNMENT_BYTES = 4 + LOCATION_BYTES;
export const ID_LENGTH = 36;

export interface Entry {
  /** Tasks as the gateway encoded them: length, id, and `{type, data}` as JSON. */
  readonly submitted: Buffer;
  /** Assignments: the worker's number and the task's location. */
  readonly assigned: Buffer;
  /** Results: the length, the task's location, and the result as JSON. */
  readonly ended: Buffer;
}

export interface TaskLocation {
  readonly entry: number;
  readonly offset: number;
}

export function encodeEntry(
  submitted: readonly Buffer[],
  assigned: readonly Buffer[],
  results: readonly Buffer[],
): Buffer {
  const parts = [submitted, assigned, results].map((buffers) => Buffer.concat(buffers));
  return Buffer.concat([encodeUint32s(parts[0]?.length ?? 0, parts[1]?.length ?? 0), ...parts]);
}

export function decodeEntry(bytes: Buffer): Entry {
  const assignedAt = 8 + bytes.readUInt32LE(0);
  const resultsAt = assignedAt + bytes.readUInt32LE(4);
  return {
    submitted: bytes.subarray(8, assignedAt),
    assigned: bytes.subarray(assignedAt, resultsAt),
    ended: bytes.subarray(resultsAt),
  };
}

/** Encodes a length-prefixed record. */
export function encodeRecord(...parts: readonly Buffer[]): Buffer {
  const length = parts.reduce((sum, part) => sum + part.length, 0);
  return Buffer.concat([encodeUint32s(length), ...parts]);
}

/** Yields the offset and content of each record. */
export function* records(bytes: Buffer): Generator<{ offset: number; content: Buffer }> {
  for (let offset = 0; offset < bytes.length;) {
    const content = recordAt(bytes, offset);
    yield { offset, content };
    offset += 4 + content.length;
  }
}

export function recordAt(bytes: Buffer, offset: number): Buffer {
  return bytes.subarray(offset + 4, offset + 4 + bytes.readUInt32LE(offset));
}

export function* assignments(bytes: Buffer): Generator<{ worker: number; location: TaskLocation }> {
  for (let at = 0; at < bytes.length; at += ASSIGNMENT_BYTES) {
    yield { worker: bytes.readUInt32LE(at), location: decodeLocation(bytes.subarray(at + 4)) };
  }
}

export function decodeLocation(bytes: Buffer): TaskLocation {
  return { entry: bytes.readUInt32LE(0), offset: bytes.readUInt32LE(4) };
}

/** @param content the content of a record in `ended` */
export function resultOf(content: Buffer): Buffer {
  return content.subarray(LOCATION_BYTES);
}
