// The simulation's replicated state machine: a few registers, with snapshots. A running hash of all applied
// entries detects divergence immediately.
import type { Entry } from "../../../src/raft/core/index.js";
import { NEVER_WRITTEN } from "./history.js";
import { Violation } from "./violation.js";

const COMMAND_BYTES = 5;
const SNAPSHOT_HEADER_BYTES = 9;
const REGISTER_BYTES = 5;

/** Encodes a write of a unique value, padded so that batches reach the core's size limits. */
export const encodeWrite = (key: number, value: number, paddingBytes: number): Uint8Array => {
  const data = new Uint8Array(COMMAND_BYTES + paddingBytes);
  data[0] = key;
  writeUint32(data, 1, value);
  return data;
};

export const decodeWrite = (data: Uint8Array): { key: number; value: number } => ({
  key: data[0] ?? 0,
  value: readUint32(data, 1),
});

export class StateMachine {
  #registers = new Map<number, number>();
  #appliedIndex = 0;
  #hash = 0x811c9dc5;

  get appliedIndex(): number {
    return this.#appliedIndex;
  }

  /** Almost certainly differs if the applied entries differ. */
  get hash(): number {
    return this.#hash;
  }

  read(key: number): number {
    return this.#registers.get(key) ?? NEVER_WRITTEN;
  }

  apply(entry: Entry): void {
    if (entry.index !== this.#appliedIndex + 1) {
      throw new Violation(
        "driver contract",
        `entry ${entry.index} was delivered for applying after ${this.#appliedIndex}`,
      );
    }
    this.#appliedIndex = entry.index;
    let mixed = Math.imul(this.#hash ^ entry.index, 0x01000193) ^ entry.term;
    if (entry.kind === "command") {
      const { key, value } = decodeWrite(entry.data);
      this.#registers.set(key, value);
      mixed = Math.imul(mixed ^ value, 0x85ebca6b) ^ key;
    }
    this.#hash = (Math.imul(mixed, 0xc2b2ae35) ^ (mixed >>> 15)) >>> 0;
  }

  /** Serializes the state, padded so that it takes more chunks to send. */
  serialize(paddingBytes: number): Uint8Array {
    const size = SNAPSHOT_HEADER_BYTES + this.#registers.size * REGISTER_BYTES;
    const data = new Uint8Array(size + paddingBytes);
    writeUint32(data, 0, this.#appliedIndex);
    writeUint32(data, 4, this.#hash);
    data[8] = this.#registers.size;
    let offset = SNAPSHOT_HEADER_BYTES;
    for (const [key, value] of this.#registers) {
      data[offset] = key;
      writeUint32(data, offset + 1, value);
      offset += REGISTER_BYTES;
    }
    return data;
  }

  static restore(data: Uint8Array): StateMachine {
    const machine = new StateMachine();
    machine.#appliedIndex = readUint32(data, 0);
    machine.#hash = readUint32(data, 4);
    const end = SNAPSHOT_HEADER_BYTES + (data[8] ?? 0) * REGISTER_BYTES;
    for (let offset = SNAPSHOT_HEADER_BYTES; offset < end; offset += REGISTER_BYTES) {
      machine.#registers.set(data[offset] ?? 0, readUint32(data, offset + 1));
    }
    return machine;
  }
}

/** FNV-1a: stands in for CRC-32C, which the core never computes. */
export const checksum = (data: Uint8Array): number => {
  let hash = 0x811c9dc5;
  for (const byte of data) hash = Math.imul(hash ^ byte, 0x01000193);
  return hash >>> 0;
};

const writeUint32 = (data: Uint8Array, offset: number, value: number): void => {
  data[offset] = value & 0xff;
  data[offset + 1] = (value >>> 8) & 0xff;
  data[offset + 2] = (value >>> 16) & 0xff;
  data[offset + 3] = (value >>> 24) & 0xff;
};

const readUint32 = (data: Uint8Array, offset: number): number =>
  ((data[offset] ?? 0) |
    ((data[offset + 1] ?? 0) << 8) |
    ((data[offset + 2] ?? 0) << 16) |
    ((data[offset + 3] ?? 0) << 24)) >>>
  0;
