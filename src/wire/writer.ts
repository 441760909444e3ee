// The protobuf writer of the generated code. It produces the same bytes as the library's, but allocates
// once per message: fields collect in a reused buffer, and large byte fields are copied only at the end.
import { BinaryWriter } from "@bufbuild/protobuf/wire";
import type { Payload } from "./payload.js";

const INITIAL_BYTES = 16 * 1024;
/** A scratch buffer that has grown beyond this is not reused. */
const MAX_SPARE_BYTES = 2 * 1024 * 1024;
const MIN_DEFERRED_BYTES = 512;
/** Up to this length, copying ASCII in JavaScript is faster than a native call. */
const MAX_SHORT_STRING = 48;
const MAX_VARINT_BYTES = 10;
const EMPTY: Buffer = Buffer.alloc(0);

/** The scratch buffer, while no writer is using it. */
let spare = EMPTY;

interface Deferred {
  /** Position in the scratch buffer at which the bytes belong. */
  at: number;
  readonly bytes: Uint8Array;
}

export class WireWriter {
  #scratch = EMPTY;
  #at = 0;
  readonly #deferred: Deferred[] = [];
  #deferredBytes = 0;
  /** For each open nested message, the write position and `#deferredBytes` at its start. */
  readonly #forks: number[] = [];

  /** Bytes written so far. */
  get length(): number {
    return this.#at + this.#deferredBytes;
  }

  /** Returns the message in memory of its own, and resets the writer. */
  finish(): Uint8Array {
    const message = new Uint8Array(Buffer.allocUnsafeSlow(this.length).buffer);
    this.finishInto(message, 0);
    return message;
  }

  /** Like `finish`, for a message that is sent and dropped: a small one shares Node's buffer pool. */
  finishPooled(): Buffer {
    const message = Buffer.allocUnsafe(this.length);
    this.finishInto(message, 0);
    return message;
  }

  /** Copies `length` bytes into `target`, and resets the writer. */
  finishInto(target: Uint8Array, offset: number): void {
    const scratch = this.#scratch;
    let from = 0;
    let to = offset;
    for (const { at, bytes } of this.#deferred) {
      to += scratch.copy(target, to, from, at);
      target.set(bytes, to);
      to += bytes.length;
      from = at;
    }
    scratch.copy(target, to, from, this.#at);
    if (scratch.length > spare.length && scratch.length <= MAX_SPARE_BYTES) spare = scratch;
    if (this.#deferredBytes > 0) this.#deferred.length = 0;
    this.#scratch = EMPTY;
    this.#at = 0;
    this.#deferredBytes = 0;
  }

  /** Starts a nested message, reserving one byte for its length. */
  fork(): this {
    this.#reserve(1);
    this.#forks.push(this.#at, this.#deferredBytes);
    this.#at += 1;
    return this;
  }

  join(): this {
    const deferredBefore = this.#forks.pop();
    const start = this.#forks.pop();
    if (start === undefined || deferredBefore === undefined) throw new Error("join without fork");
    const length = this.length - deferredBefore - start - 1;
    if (length >= 0x80) this.#shift(start + 1, varintBytes(length) - 1);
    putVarint(this.#scratch, start, length);
    return this;
  }

  // Negative and invalid integers are rare. The library encodes the former and rejects the latter.

  uint32(value: number): this {
    if (value >>> 0 !== value) return this.#raw(new BinaryWriter().uint32(value).finish());
    this.#reserve(MAX_VARINT_BYTES);
    this.#at = putVarint(this.#scratch, this.#at, value);
    return this;
  }

  int32(value: number): this {
    if ((value & 0x7fff_ffff) === value) return this.uint32(value);
    return this.#raw(new BinaryWriter().int32(value).finish());
  }

  uint64(value: number): this {
    if (Number.isSafeInteger(value) && value >= 0) return this.#wideVarint(value);
    return this.#raw(new BinaryWriter().uint64(value).finish());
  }

  int64(value: number): this {
    if (Number.isSafeInteger(value) && value >= 0) return this.#wideVarint(value);
    return this.#raw(new BinaryWriter().int64(value).finish());
  }

  bool(value: boolean): this {
    return this.uint32(value ? 1 : 0);
  }

  float(value: number): this {
    this.#reserve(4);
    this.#at = this.#scratch.writeFloatLE(value, this.#at);
    return this;
  }

  double(value: number): this {
    this.#reserve(8);
    this.#at = this.#scratch.writeDoubleLE(value, this.#at);
    return this;
  }

  string(value: string): this {
    if (typeof value !== "string") return this.string(String(value));
    if (value.length <= MAX_SHORT_STRING && this.#shortAscii(value)) return this;
    const length = Buffer.byteLength(value);
    this.uint32(length).#reserve(length);
    const encoding = length === value.length ? "latin1" : "utf8";
    this.#at += this.#scratch.write(value, this.#at, length, encoding);
    return this;
  }

  /** `value` must not change until the message is finished. */
  bytes(value: Uint8Array): this {
    this.uint32(value.length);
    if (value.length < MIN_DEFERRED_BYTES) return this.#raw(value);
    this.#deferred.push({ at: this.#at, bytes: value });
    this.#deferredBytes += value.length;
    return this;
  }

  payload(value: Payload): this {
    return Buffer.isBuffer(value) ? this.bytes(value) : this.string(value);
  }

  #wideVarint(value: number): this {
    this.#reserve(MAX_VARINT_BYTES);
    let rest = value;
    for (; rest > 0x3fff_ffff; rest = Math.floor(rest / 0x80)) {
      this.#scratch[this.#at++] = (rest & 0x7f) | 0x80;
    }
    this.#at = putVarint(this.#scratch, this.#at, rest | 0);
    return this;
  }

  #shortAscii(value: string): boolean {
    const { length } = value;
    this.#reserve(length + 1);
    const scratch = this.#scratch;
    let at = this.#at;
    scratch[at++] = length;
    for (let i = 0; i < length; i += 1) {
      const code = value.charCodeAt(i);
      if (code > 0x7f) return false;
      scratch[at++] = code;
    }
    this.#at = at;
    return true;
  }

  #raw(bytes: Uint8Array): this {
    this.#reserve(bytes.length);
    this.#scratch.set(bytes, this.#at);
    this.#at += bytes.length;
    return this;
  }

  /** Opens a gap of `by` bytes at `from`. */
  #shift(from: number, by: number): void {
    this.#reserve(by);
    this.#scratch.copyWithin(from + by, from, this.#at);
    this.#at += by;
    for (let i = this.#deferred.length - 1; i >= 0; i -= 1) {
      const deferred = this.#deferred[i];
      if (deferred === undefined || deferred.at < from) break;
      deferred.at += by;
    }
  }

  #reserve(bytes: number): void {
    if (this.#at + bytes > this.#scratch.length) this.#grow(this.#at + bytes);
  }

  #grow(needed: number): void {
    let larger = spare;
    if (larger.length >= needed) spare = EMPTY;
    else larger = Buffer.allocUnsafeSlow(Math.max(needed, 2 * this.#scratch.length, INITIAL_BYTES));
    if (this.#at > 0) this.#scratch.copy(larger, 0, 0, this.#at);
    this.#scratch = larger;
  }
}

function varintBytes(value: number): number {
  return Math.ceil((32 - Math.clz32(value)) / 7);
}

/** Writes a 32-bit varint and returns the position after it. */
function putVarint(target: Uint8Array, start: number, value: number): number {
  let at = start;
  let rest = value;
  for (; rest > 0x7f; rest >>>= 7) target[at++] = (rest & 0x7f) | 0x80;
  target[at] = rest;
  return at + 1;
}
