// Reads and writes the MessagePack that the Lua scripts use.
//
// Lua has one string type for text and bytes, and Redis's cmsgpack stores both as `str`. The decoder therefore
// returns every string as bytes, and the caller interprets them. The writer is our own, because @msgpack/msgpack
// and msgpackr encode bytes as `bin`, which cmsgpack rejects with "Bad data format in input".
import { Decoder } from "@msgpack/msgpack";
import { WireWriter } from "../../../wire/writer.js";

export type Packed = number | boolean | null | Buffer | readonly Packed[];

/** Thrown for input that is not in the scripts' format. */
export class MalformedPacked extends Error {
  override readonly name = "MalformedPacked";
}

/**
 * Decodes the single value in `bytes`. Strings are views into it.
 * @throws MalformedPacked
 */
export function readPacked(bytes: Buffer): Packed {
  try {
    return decoderFor(bytes).decode(bytes) as Packed;
  } catch (cause) {
    throw malformed(cause);
  }
}

/**
 * Decodes consecutive values in `bytes`.
 * @throws MalformedPacked
 */
export function readPackedSequence(bytes: Buffer): readonly Packed[] {
  try {
    return [...decoderFor(bytes).decodeMulti(bytes)] as Packed[];
  } catch (cause) {
    throw malformed(cause);
  }
}

/** The decoder allocates an array at its declared length, so that length is limited to what the input can hold. */
function decoderFor({ length }: Buffer): Decoder {
  // The scripts write no maps or extension types.
  return new Decoder({
    rawStrings: true,
    maxArrayLength: length,
    maxMapLength: 0,
    maxExtLength: 0,
  });
}

function malformed(cause: unknown): MalformedPacked {
  return new MalformedPacked(cause instanceof Error ? cause.message : String(cause), { cause });
}

/** @throws MalformedPacked unless the value is an array */
export function asArray(value: Packed | undefined): readonly Packed[] {
  if (Array.isArray(value)) return value as readonly Packed[];
  throw new MalformedPacked("expected an array");
}

/** @throws MalformedPacked unless the value is a number */
export function asNumber(value: Packed | undefined): number {
  if (typeof value === "number") return value;
  throw new MalformedPacked("expected a number");
}

/** @throws MalformedPacked unless the value is a string */
export function asBytes(value: Packed | undefined): Buffer {
  if (Buffer.isBuffer(value)) return value;
  throw new MalformedPacked("expected a string");
}

/**
 * Decodes a string as UTF-8.
 * @throws MalformedPacked unless the value is a string
 */
export function asText(value: Packed | undefined): string {
  return asBytes(value).toString("utf8");
}

const INITIAL_BYTES = 16 * 1024;
/** The longest value header: a tag and 8 bytes. */
const MAX_HEADER_BYTES = 9;
const MAX_UINT32 = 0xffff_ffff;
/** Strings shorter than this have a one-byte header. */
const SHORT_STRING_LIMIT = 32;

/** A generated protobuf message type. */
interface MessageType<T> {
  encode(message: T, writer?: WireWriter): WireWriter;
}

/** Appends values to a buffer that grows. An array's length is written before its values. */
export class PackedWriter {
  #bytes: Buffer;
  #offset = 0;
  readonly #messageWriter = new WireWriter();

  constructor(initialBytes = INITIAL_BYTES) {
    this.#bytes = Buffer.allocUnsafe(initialBytes);
  }

  /** Returns the written bytes. Do not use the writer afterwards. */
  finish(): Buffer {
    return this.#bytes.subarray(0, this.#offset);
  }

  array(length: number): this {
    this.#reserve(MAX_HEADER_BYTES);
    if (length < 16) this.#bytes[this.#offset++] = 0x90 + length;
    else this.#writeTagged32(0xdd, length);
    return this;
  }

  number(value: number): this {
    this.#reserve(MAX_HEADER_BYTES);
    if (Number.isInteger(value) && value >= 0 && value <= MAX_UINT32) {
      if (value < 0x80) this.#bytes[this.#offset++] = value;
      else this.#writeTagged32(0xce, value);
    } else {
      this.#bytes[this.#offset++] = 0xcb;
      this.#offset = this.#bytes.writeDoubleBE(value, this.#offset);
    }
    return this;
  }

  boolean(value: boolean): this {
    this.#reserve(MAX_HEADER_BYTES);
    this.#bytes[this.#offset++] = value ? 0xc3 : 0xc2;
    return this;
  }

  text(value: string): this {
    if (value.length < SHORT_STRING_LIMIT && this.#tryWriteShortAscii(value)) return this;
    this.#writeStringHeader(Buffer.byteLength(value));
    this.#offset += this.#bytes.write(value, this.#offset);
    return this;
  }

  texts(values: readonly string[]): this {
    this.array(values.length);
    for (const value of values) this.text(value);
    return this;
  }

  /** An absent value is written as false, because nil would end a Lua array. */
  optional(value: string | number | undefined): this {
    if (value === undefined) return this.boolean(false);
    return typeof value === "string" ? this.text(value) : this.number(value);
  }

  string(value: Uint8Array): this {
    this.#writeStringHeader(value.length);
    this.#bytes.set(value, this.#offset);
    this.#offset += value.length;
    return this;
  }

  /** Writes a protobuf message as a string. */
  message<T>(type: MessageType<T>, message: T): this {
    const { length } = type.encode(message, this.#messageWriter);
    this.#writeStringHeader(length);
    this.#messageWriter.finishInto(this.#bytes, this.#offset);
    this.#offset += length;
    return this;
  }

  /** A fast path for IDs and names. Copying them here is cheaper than calling the buffer's encoder. */
  #tryWriteShortAscii(value: string): boolean {
    this.#reserve(SHORT_STRING_LIMIT);
    const bytes = this.#bytes;
    let offset = this.#offset;
    bytes[offset++] = 0xa0 + value.length;
    for (let i = 0; i < value.length; i++) {
      const code = value.charCodeAt(i);
      if (code > 0x7f) return false;
      bytes[offset++] = code;
    }
    this.#offset = offset;
    return true;
  }

  #writeStringHeader(length: number): void {
    this.#reserve(MAX_HEADER_BYTES + length);
    if (length < SHORT_STRING_LIMIT) this.#bytes[this.#offset++] = 0xa0 + length;
    else this.#writeTagged32(0xdb, length);
  }

  #writeTagged32(tag: number, length: number): void {
    this.#bytes[this.#offset] = tag;
    this.#offset = this.#bytes.writeUInt32BE(length, this.#offset + 1);
  }

  #reserve(length: number): void {
    if (this.#offset + length <= this.#bytes.length) return;
    const larger = Buffer.allocUnsafe(Math.max(this.#bytes.length * 2, this.#offset + length));
    this.#bytes.copy(larger, 0, 0, this.#offset);
    this.#bytes = larger;
  }
}
