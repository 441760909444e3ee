// Reads and writes the MessagePack that the Lua scripts use.
import { WireWriter } from "../../../wire/writer.js";

// Only the subset that the scripts write is supported. Lua has one string type for text and bytes, so strings
// are decoded as bytes and the caller interprets them. General decoders would assume text.

export type Packed = number | boolean | null | Buffer | readonly Packed[];

/** Thrown for input that is not in the scripts' format. */
export class MalformedPacked extends Error {
  override readonly name = "MalformedPacked";
}

/** Decodes the one value in `bytes`; strings are views into it. @throws MalformedPacked */
export function readPacked(bytes: Buffer): Packed {
  return inBounds(() => new PackedReader(bytes).value());
}

/**
 * Decodes consecutive values in `bytes`.
 * @throws MalformedPacked
 */
export function readPackedSequence(bytes: Buffer): readonly Packed[] {
  return inBounds(() => {
    const reader = new PackedReader(bytes);
    const values: Packed[] = [];
    while (!reader.ended) values.push(reader.value());
    return values;
  });
}

/** Converts the RangeError from a truncated number or excessive nesting into MalformedPacked. */
function inBounds<T>(read: () => T): T {
  try {
    return read();
  } catch (cause) {
    if (cause instanceof RangeError) throw new MalformedPacked("a value has no end", { cause });
    throw cause;
  }
}

class PackedReader {
  readonly #bytes: Buffer;
  #at = 0;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
  }

  get ended(): boolean {
    return this.#at >= this.#bytes.length;
  }

  value(): Packed {
    const tag = this.#bytes.readUInt8(this.#at++);
    if (tag < 0x80) return tag;
    if (tag >= 0xe0) return tag - 0x100;
    if (tag >= 0xa0 && tag < 0xc0) return this.#string(tag & 0x1f);
    if (tag >= 0x90 && tag < 0xa0) return this.#array(tag & 0x0f);
    return this.#sized(tag);
  }

  #sized(tag: number): Packed {
    const bytes = this.#bytes;
    switch (tag) {
      case 0xc0:
        return null;
      case 0xc2:
        return false;
      case 0xc3:
        return true;
      case 0xc4:
      case 0xd9:
        return this.#string(bytes.readUInt8(this.#skip(1)));
      case 0xc5:
      case 0xda:
        return this.#string(bytes.readUInt16BE(this.#skip(2)));
      case 0xc6:
      case 0xdb:
        return this.#string(bytes.readUInt32BE(this.#skip(4)));
      case 0xca:
        return bytes.readFloatBE(this.#skip(4));
      case 0xcb:
        return bytes.readDoubleBE(this.#skip(8));
      case 0xcc:
        return bytes.readUInt8(this.#skip(1));
      case 0xcd:
        return bytes.readUInt16BE(this.#skip(2));
      case 0xce:
        return bytes.readUInt32BE(this.#skip(4));
      case 0xcf:
        return this.#wide(bytes.readUInt32BE(this.#skip(4)));
      case 0xd0:
        return bytes.readInt8(this.#skip(1));
      case 0xd1:
        return bytes.readInt16BE(this.#skip(2));
      case 0xd2:
        return bytes.readInt32BE(this.#skip(4));
      case 0xd3:
        return this.#wide(bytes.readInt32BE(this.#skip(4)));
      case 0xdc:
        return this.#array(bytes.readUInt16BE(this.#skip(2)));
      case 0xdd:
        return this.#array(bytes.readUInt32BE(this.#skip(4)));
      default:
        throw new MalformedPacked(`unexpected tag 0x${tag.toString(16)}`);
    }
  }

  /** Reads a 64-bit integer. Lua's integers always fit a double exactly. */
  #wide(high: number): number {
    return high * 0x1_0000_0000 + this.#bytes.readUInt32BE(this.#skip(4));
  }

  #string(length: number): Buffer {
    const start = this.#skip(length);
    if (this.#at > this.#bytes.length) throw new MalformedPacked("string past the end");
    return this.#bytes.subarray(start, this.#at);
  }

  #array(length: number): Packed[] {
    if (length > this.#bytes.length - this.#at) throw new MalformedPacked("array past the end");
    const values: Packed[] = [];
    for (let i = 0; i < length; i++) values.push(this.value());
    return values;
  }

  #skip(length: number): number {
    const start = this.#at;
    this.#at += length;
    return start;
  }
}

/** The value as an array, else throws MalformedPacked. */
export function asArray(value: Packed | undefined): readonly Packed[] {
  if (Array.isArray(value)) return value as readonly Packed[];
  throw new MalformedPacked("expected an array");
}

/** The value as a number, else throws MalformedPacked. */
export function asNumber(value: Packed | undefined): number {
  if (typeof value === "number") return value;
  throw new MalformedPacked("expected a number");
}

/** The value as bytes, else throws MalformedPacked. */
export function asBytes(value: Packed | undefined): Buffer {
  if (Buffer.isBuffer(value)) return value;
  throw new MalformedPacked("expected a string");
}

/** The value as text, else throws MalformedPacked. */
export function asText(value: Packed | undefined): string {
  return asBytes(value).toString("utf8");
}

// The writer emits only the subset that the scripts read. Redis's Lua does not support the binary type that
// general encoders use for bytes.

const INITIAL_BYTES = 16 * 1024;
/** The longest value header: a tag and 8 bytes. */
const MAX_HEAD_BYTES = 9;
const MAX_UINT32 = 0xffff_ffff;
/** Strings shorter than this have a one-byte header. */
const SHORT_STRING = 32;

/** A generated protobuf message type. */
interface MessageType<T> {
  encode(message: T, writer?: WireWriter): WireWriter;
}

/** Appends values to a buffer that grows. An array's length is written before its values. */
export class PackedWriter {
  #bytes: Buffer;
  #at = 0;
  readonly #messages = new WireWriter();

  constructor(initialBytes = INITIAL_BYTES) {
    this.#bytes = Buffer.allocUnsafe(initialBytes);
  }

  /** Returns the written bytes. Do not use the writer afterwards. */
  finish(): Buffer {
    return this.#bytes.subarray(0, this.#at);
  }

  array(length: number): this {
    this.#reserve(MAX_HEAD_BYTES);
    if (length < 16) this.#bytes[this.#at++] = 0x90 + length;
    else this.#sized(0xdd, length);
    return this;
  }

  number(value: number): this {
    this.#reserve(MAX_HEAD_BYTES);
    if (Number.isInteger(value) && value >= 0 && value <= MAX_UINT32) {
      if (value < 0x80) this.#bytes[this.#at++] = value;
      else this.#sized(0xce, value);
    } else {
      this.#bytes[this.#at++] = 0xcb;
      this.#at = this.#bytes.writeDoubleBE(value, this.#at);
    }
    return this;
  }

  boolean(value: boolean): this {
    this.#reserve(MAX_HEAD_BYTES);
    this.#bytes[this.#at++] = value ? 0xc3 : 0xc2;
    return this;
  }

  text(value: string): this {
    if (value.length < SHORT_STRING && this.#shortAscii(value)) return this;
    this.#stringHead(Buffer.byteLength(value));
    this.#at += this.#bytes.write(value, this.#at);
    return this;
  }

  string(value: Uint8Array): this {
    this.#stringHead(value.length);
    this.#bytes.set(value, this.#at);
    this.#at += value.length;
    return this;
  }

  /** Writes a protobuf message as a string. */
  message<T>(type: MessageType<T>, message: T): this {
    const { length } = type.encode(message, this.#messages);
    this.#stringHead(length);
    this.#messages.finishInto(this.#bytes, this.#at);
    this.#at += length;
    return this;
  }

  /** A fast path for IDs and names. Copying them here is cheaper than calling the buffer's encoder. */
  #shortAscii(value: string): boolean {
    this.#reserve(SHORT_STRING);
    const bytes = this.#bytes;
    let at = this.#at;
    bytes[at++] = 0xa0 + value.length;
    for (let i = 0; i < value.length; i++) {
      const code = value.charCodeAt(i);
      if (code > 0x7f) return false;
      bytes[at++] = code;
    }
    this.#at = at;
    return true;
  }

  #stringHead(length: number): void {
    this.#reserve(MAX_HEAD_BYTES + length);
    if (length < SHORT_STRING) this.#bytes[this.#at++] = 0xa0 + length;
    else this.#sized(0xdb, length);
  }

  #sized(tag: number, length: number): void {
    this.#bytes[this.#at] = tag;
    this.#at = this.#bytes.writeUInt32BE(length, this.#at + 1);
  }

  #reserve(length: number): void {
    if (this.#at + length <= this.#bytes.length) return;
    const larger = Buffer.allocUnsafe(Math.max(this.#bytes.length * 2, this.#at + length));
    this.#bytes.copy(larger, 0, 0, this.#at);
    this.#bytes = larger;
  }
}
