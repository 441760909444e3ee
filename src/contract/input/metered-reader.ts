// Reads protobuf messages, and stops where they would take too much memory: a record of two bytes on the wire can be
// an object of some hundred, and so a message of 64 MiB more than a process has.
import { WireReader } from "../../wire/reader.js";

const MIB = 1_048_576;

/** Of what one message is decoded to, besides the bytes that it has on the wire. */
export const MAX_DECODED_BYTES = 256 * MIB;

/** What one of each takes about, measured with those that messages of the mesh have. */
const RECORD_BYTES = 256;
const BYTES_FIELD_BYTES = 192;
const STRING_BYTES = 32;

export class TooManyRecords extends Error {
  override readonly name = "TooManyRecords";
}

/** The generated code decodes a reader as well as bytes. @throws TooManyRecords while it is read */
export class MeteredReader extends WireReader {
  #depth = 0;
  #bytes = 0;

  /** Like the bytes that it reads, for whoever looks at their length first. */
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

  /** The generated code counts here how deep it is: one more with each record that begins. */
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
    const bound = `${MAX_DECODED_BYTES / MIB} MiB`;
    throw new TooManyRecords(`decoding it would use more than ${bound} of memory`);
  }
}
