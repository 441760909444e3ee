// The protobuf reader of the generated code: the library's, plus reads that avoid BigInts and copies.
import { isUtf8 } from "node:buffer";
import { BinaryReader } from "@bufbuild/protobuf/wire";
import { MAX_TEXT_PAYLOAD_BYTES, type Payload, pinsLargerBuffer, unpooledCopy } from "./payload.js";

/** Seven bytes of a varint hold 49 bits, which a number represents exactly. */
const MAX_EXACT_VARINT_BYTES = 7;

export class WireReader extends BinaryReader {
  readonly #bytes: Uint8Array;
  #sharesPayloads = false;

  constructor(bytes: Uint8Array, decodeUtf8?: (bytes: Uint8Array) => string) {
    super(bytes, decodeUtf8);
    this.#bytes = bytes;
  }

  /** Returns large payloads as views of the input, which must not change afterwards. */
  sharingPayloads(): this {
    this.#sharesPayloads = true;
    return this;
  }

  payload(): Payload {
    if (!this.#sharesPayloads) return this.string();
    const start = this.pos;
    const length = this.uint32();
    this.pos = start;
    if (length <= MAX_TEXT_PAYLOAD_BYTES) return this.string();
    const view = this.bytes();
    if (isUtf8(view)) return asBuffer(view);
    // The text decoder decides whether invalid UTF-8 is replaced or rejected.
    this.pos = start;
    return this.string();
  }

  /** A bytes field that is safe to keep: a view if it fills most of the input, otherwise a copy. */
  buffer(): Buffer {
    const view = this.bytes();
    return pinsLargerBuffer(view) ? unpooledCopy(view) : asBuffer(view);
  }

  /** Reads a varint below 2^49. For any other, returns undefined and consumes nothing. */
  smallVarint(): number | undefined {
    const bytes = this.#bytes;
    const end = Math.min(this.len, this.pos + MAX_EXACT_VARINT_BYTES);
    let value = 0;
    for (let position = this.pos, scale = 1; position < end; position += 1, scale *= 0x80) {
      const byte = bytes[position] ?? 0;
      value += (byte & 0x7f) * scale;
      if (byte < 0x80) {
        this.pos = position + 1;
        return value;
      }
    }
    return undefined;
  }
}

function asBuffer(view: Uint8Array): Buffer {
  return Buffer.isBuffer(view) ? view : Buffer.from(view.buffer, view.byteOffset, view.byteLength);
}
