// A protobuf reader that limits the memory of a decoded message. A two-byte record on the wire can become an
// object of hundreds of bytes, so a 64 MiB message could exhaust the heap.
import { WireReader } from "../../wire/reader.js";

const MIB = 1_048_576;

/** Maximum decoded size of one message, in addition to its wire bytes. */
const MAX_DECODED_BYTES = 256 * MIB;

/** Approximate memory cost of each item, measured on the mesh's messages. */
const RECORD_BYTES = 256;
const BYTES_FIELD_BYTES = 192;
const STRING_BYTES = 32;

export class TooManyRecords extends Error {
  override readonly name = "TooManyRecords";
}

/**
 * The generated decoders accept a reader in place of bytes.
 * @throws TooManyRecords during decoding
 */
export class MeteredReader extends WireReader {
  #depth = 0;
  #bytes = 0;

  /** Mimics a byte array, for callers that check the length first. */
  get length(): number {
    return this.len;
  }

  override bytes(): Uint8Array {
    this.#count(BYTES_FIELD_BYTES);
    return super.bytes();
  }

  override string(strict?: boolean): string {
    this.#count(STRING_BYTES);
    return super.string(strict);
  }

  /** The generated code tracks its nesting depth here, and increments it for each record. */
  get __tsProtoDecodeDepth(): number {
    return this.#depth;
  }

  set __tsProtoDecodeDepth(depth: number) {
    if (depth > this.#depth) this.#count(RECORD_BYTES);
    this.#depth = depth;
  }

  #count(bytes: number): void {
    this.#bytes += bytes;
    if (this.#bytes <= MAX_DECODED_BYTES) return;
    const limit = `${MAX_DECODED_BYTES / MIB} MiB`;
    throw new TooManyRecords(`decoding it would use more than ${limit} of memory`);
  }
}
