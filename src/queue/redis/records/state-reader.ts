// Reads the fields of a stored run state in place. state-layout.ts declares them.
import { type Field, FIELDS } from "./state-layout.js";

/** The fields up to and including the first string have constant offsets. */
const FIRST_STRING = FIELDS.findIndex(({ isString }) => isString);
const OFFSETS = FIELDS.slice(0, FIRST_STRING + 1).map(({ index }) =>
  FIELDS.slice(0, index).reduce((offset, { width }) => offset + width, 0),
);

/** Fields can be read in any order. Stored order is fastest, because it passes each string only once. */
export class StateReader {
  readonly #bytes: Buffer;
  /** The cursor: the index and byte offset of the last field that was located. */
  #index = FIRST_STRING;
  #offset = OFFSETS[FIRST_STRING] as number;

  /** @param bytes a state as the scripts wrote it */
  constructor(bytes: Buffer) {
    this.#bytes = bytes;
  }

  number({ index, width }: Field<false>): number {
    const offset = this.#seek(index);
    if (width === 8) return this.#bytes.readDoubleBE(offset);
    return width === 4 ? this.#bytes.readUInt32BE(offset) : this.#bytes.readUInt8(offset);
  }

  text({ index, width }: Field<true>): string {
    return this.#bytes.toString("utf8", this.#seek(index) + width, this.#seek(index + 1));
  }

  bytes({ index, width }: Field<true>): Buffer {
    return this.#bytes.subarray(this.#seek(index) + width, this.#seek(index + 1));
  }

  /** The bytes after the last field, if there are any. */
  trailer(): Buffer | undefined {
    const offset = this.#seek(FIELDS.length);
    return offset < this.#bytes.length ? this.#bytes.subarray(offset) : undefined;
  }

  /** Returns the byte offset of the field at `index`. */
  #seek(index: number): number {
    if (index <= FIRST_STRING) return OFFSETS[index] as number;
    if (index < this.#index) {
      this.#index = FIRST_STRING;
      this.#offset = OFFSETS[FIRST_STRING] as number;
    }
    const bytes = this.#bytes;
    let offset = this.#offset;
    for (let fieldIndex = this.#index; fieldIndex < index; fieldIndex += 1) {
      const { width, isString } = FIELDS[fieldIndex] as Field;
      if (isString) offset += width === 2 ? bytes.readUInt16BE(offset) : bytes.readUInt32BE(offset);
      offset += width;
    }
    this.#index = index;
    this.#offset = offset;
    return offset;
  }
}
