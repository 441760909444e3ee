// The protobuf writer of the generated code. It produces the same bytes as the library's, but allocates
// once per message: fields collect in a reused buffer, and large byte fields are copied only at the end.
import { BinaryWriter } from "@bufbuild/protobuf/wire";
import { allocateMessage } from "./frame.js";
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
let spareBuffer = EMPTY;

interface Deferred {
  /** Position in the scratch buffer at which the bytes belong. */
  position: number;
  readonly bytes: Uint8Array;
}

export class WireWriter {
  #scratch = EMPTY;
  #position = 0;
  readonly #deferred: Deferred[] = [];
  #deferredBytes = 0;
  /** For each open nested message, the write position and `#deferredBytes` at its start. */
  readonly #forks: number[] = [];

  /** Bytes written so far. */
  get length(): number {
    return this.#position + this.#deferredBytes;
  }

  /** Returns the message in memory of its own, and resets the writer. */
  finish(): Uint8Array {
    const message = new Uint8Array(Buffer.allocUnsafeSlow(this.length).buffer);
    this.finishInto(message, 0);
    return message;
  }

  /** Like `finish`, for a message that is sent and dropped: a small one shares Node's buffer pool. */
  finishPooled(): Buffer {
    const message = allocateMessage(this.length);
    this.finishInto(message, 0);
    return message;
  }

  /** Copies `length` bytes into `target`, and resets the writer. */
  finishInto(target: Uint8Array, offset: number): void {
    const scratch = this.#scratch;
    let from = 0;
    let to = offset;
    for (const { position, bytes } of this.#deferred) {
      to += scratch.copy(target, to, from, position);
      target.set(bytes, to);
      to += bytes.length;
      from = position;
    }
    scratch.copy(target, to, from, this.#position);
    if (scratch.length > spareBuffer.length && scratch.length <= MAX_SPARE_BYTES)
      spareBuffer = scratch;
    if (this.#deferredBytes > 0) this.#deferred.length = 0;
    this.#scratch = EMPTY;
    this.#position = 0;
    this.#deferredBytes = 0;
  }

  /** Starts a nested message, reserving one byte for its length. */
  fork(): this {
    this.#reserve(1);
    this.#forks.push(this.#position, this.#deferredBytes);
    this.#position += 1;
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
    if (value >>> 0 !== value) return this.#writeRaw(new BinaryWriter().uint32(value).finish());
    this.#reserve(MAX_VARINT_BYTES);
    this.#position = putVarint(this.#scratch, this.#position, value);
    return this;
  }

  int32(value: number): this {
    if ((value & 0x7fff_ffff) === value) return this.uint32(value);
    return this.#writeRaw(new BinaryWriter().int32(value).finish());
  }

  uint64(value: number): this {
    if (Number.isSafeInteger(value) && value >= 0) return this.#writeWideVarint(value);
    return this.#writeRaw(new BinaryWriter().uint64(value).finish());
  }

  int64(value: number): this {
    if (Number.isSafeInteger(value) && value >= 0) return this.#writeWideVarint(value);
    return this.#writeRaw(new BinaryWriter().int64(value).finish());
  }

  bool(value: boolean): this {
    return this.uint32(value ? 1 : 0);
  }

  float(value: number): this {
    this.#reserve(4);
    this.#position = this.#scratch.writeFloatLE(value, this.#position);
    return this;
  }

  double(value: number): this {
    this.#reserve(8);
    this.#position = this.#scratch.writeDoubleLE(value, this.#position);
    return this;
  }

  string(value: string): this {
    if (typeof value !== "string") return this.string(String(value));
    if (value.length <= MAX_SHORT_STRING && this.#tryWriteShortAscii(value)) return this;
    const length = Buffer.byteLength(value);
    this.uint32(length).#reserve(length);
    const encoding = length === value.length ? "latin1" : "utf8";
    this.#position += this.#scratch.write(value, this.#position, length, encoding);
    return this;
  }

  /** `value` must not change until the message is finished. */
  bytes(value: Uint8Array): this {
    this.uint32(value.length);
    if (value.length < MIN_DEFERRED_BYTES) return this.#writeRaw(value);
    this.#deferred.push({ position: this.#position, bytes: value });
    this.#deferredBytes += value.length;
    return this;
  }

  payload(value: Payload): this {
    return Buffer.isBuffer(value) ? this.bytes(value) : this.string(value);
  }

  #writeWideVarint(value: number): this {
    this.#reserve(MAX_VARINT_BYTES);
    let rest = value;
    for (; rest > 0x3fff_ffff; rest = Math.floor(rest / 0x80)) {
      this.#scratch[this.#position++] = (rest & 0x7f) | 0x80;
    }
    this.#position = putVarint(this.#scratch, this.#position, rest | 0);
    return this;
  }

  #tryWriteShortAscii(value: string): boolean {
    const { length } = value;
    this.#reserve(length + 1);
    const scratch = this.#scratch;
    let position = this.#position;
    scratch[position++] = length;
    for (let i = 0; i < length; i += 1) {
      const code = value.charCodeAt(i);
      if (code > 0x7f) return false;
      scratch[position++] = code;
    }
    this.#position = position;
    return true;
  }

  #writeRaw(bytes: Uint8Array): this {
    this.#reserve(bytes.length);
    this.#scratch.set(bytes, this.#position);
    this.#position += bytes.length;
    return this;
  }

  /** Opens a gap of `gapBytes` bytes at `from`. */
  #shift(from: number, gapBytes: number): void {
    this.#reserve(gapBytes);
    this.#scratch.copyWithin(from + gapBytes, from, this.#position);
    this.#position += gapBytes;
    for (let i = this.#deferred.length - 1; i >= 0; i -= 1) {
      const deferred = this.#deferred[i];
      if (deferred === undefined || deferred.position < from) break;
      deferred.position += gapBytes;
    }
  }

  #reserve(bytes: number): void {
    if (this.#position + bytes > this.#scratch.length) this.#grow(this.#position + bytes);
  }

  #grow(needed: number): void {
    let larger = spareBuffer;
    if (larger.length >= needed) spareBuffer = EMPTY;
    else larger = Buffer.allocUnsafeSlow(Math.max(needed, 2 * this.#scratch.length, INITIAL_BYTES));
    if (this.#position > 0) this.#scratch.copy(larger, 0, 0, this.#position);
    this.#scratch = larger;
  }
}

function varintBytes(value: number): number {
  return Math.ceil((32 - Math.clz32(value)) / 7);
}

/** Writes a 32-bit varint and returns the position after it. */
function putVarint(target: Uint8Array, start: number, value: number): number {
  let position = start;
  let rest = value;
  for (; rest > 0x7f; rest >>>= 7) target[position++] = (rest & 0x7f) | 0x80;
  target[position] = rest;
  return position + 1;
}
