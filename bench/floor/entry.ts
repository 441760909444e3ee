// The entry format of the floor's log. Each part is a slice of the received bytes, so nothing is copied or
// decoded unless it is needed.
import { numbers } from "./link.js";

/** The size of a task's location in the log: the entry index and the offset within its submissions. */
const PLACE_BYTES = 8;
const ASSIGNED_BYTES = 4 + PLACE_BYTES;
export const ID_LENGTH = 36;

export interface Entry {
  /** Tasks as the gateway encoded them: length, id, and `{type, data}` as JSON. */
  readonly submitted: Buffer;
  /** Assignments: the worker's number and the task's location. */
  readonly assigned: Buffer;
  /** Results: the length, the task's location, and the result as JSON. */
  readonly ended: Buffer;
}

export interface Place {
  readonly entry: number;
  readonly offset: number;
}

export function entryBytes(
  submitted: readonly Buffer[],
  assigned: readonly Buffer[],
  ended: readonly Buffer[],
): Buffer {
  const parts = [submitted, assigned, ended].map((some) => Buffer.concat(some));
  return Buffer.concat([numbers(parts[0]?.length ?? 0, parts[1]?.length ?? 0), ...parts]);
}

export function entryOf(bytes: Buffer): Entry {
  const assignedAt = 8 + bytes.readUInt32LE(0);
  const endedAt = assignedAt + bytes.readUInt32LE(4);
  return {
    submitted: bytes.subarray(8, assignedAt),
    assigned: bytes.subarray(assignedAt, endedAt),
    ended: bytes.subarray(endedAt),
  };
}

/** Encodes a length-prefixed record. */
export function record(...parts: readonly Buffer[]): Buffer {
  const length = parts.reduce((sum, part) => sum + part.length, 0);
  return Buffer.concat([numbers(length), ...parts]);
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

export function* assignments(bytes: Buffer): Generator<{ worker: number; place: Place }> {
  for (let at = 0; at < bytes.length; at += ASSIGNED_BYTES) {
    yield { worker: bytes.readUInt32LE(at), place: placeOf(bytes.subarray(at + 4)) };
  }
}

export function placeOf(bytes: Buffer): Place {
  return { entry: bytes.readUInt32LE(0), offset: bytes.readUInt32LE(4) };
}

/** @param content the content of a record in `ended` */
export function resultOf(content: Buffer): Buffer {
  return content.subarray(PLACE_BYTES);
}
