// The binary layout of a task's run state in Redis. The Lua scripts (../script.ts) and the TypeScript
// decoders both take their positions from the list below. Snapshots contain states verbatim, so a change must
// increment STATE_LAYOUT in state/snapshot-format.ts, and states in the older layout must stay readable.
import { AttemptOutcome, TaskStatus } from "../../../gen/mesh/v1/task.js";

/**
 * `format` is the option for Lua's `struct.pack`. All numbers are big-endian. A string is prefixed with its
 * length, and `width` is then the size of that prefix in bytes.
 */
const TYPES = {
  uint8: { format: "B", width: 1, isString: false },
  uint32: { format: "I4", width: 4, isString: false },
  double: { format: "d", width: 8, isString: false },
  string16: { format: "Hc0", width: 2, isString: true },
  string32: { format: "I4c0", width: 4, isString: true },
} as const;

type FieldType = keyof typeof TYPES;

/**
 * The fields in stored order, named as in the scripts. A suspended task's suspension follows them, in
 * MessagePack.
 */
export const FIELD = defineFields({
  /** mesh.v1.TaskStatus */
  STATUS: "uint8",
  ATTEMPTS: "uint32",
  /** Lost attempts, which the task may have caused. */
  LOSSES: "uint32",
  RUN_AT: "double",
  STARTED_AT: "double",
  FINISHED_AT: "double",
  FENCE: "double",
  /**
   * Decimal text for ZADD. Formatting a number would cost 1 microsecond each time the task moves between sets.
   */
  SEQUENCE: "string16",
  /** "<priority>:<queue>" */
  LANE: "string32",
  WORKER: "string16",
  /** TaskDefinition in protobuf. Large data is stored in a separate key. */
  DEFINITION: "string32",
  /** TaskError in protobuf, or "". Its stack is the marker `STORED_SEPARATELY` if the history has it. */
  ERROR: "string16",
  /** JSON text, "" for none, or the marker `STORED_SEPARATELY` if it is stored in a separate key. */
  RESULT: "string32",
  /** Ended attempts except a completed one, oldest first, in MessagePack; "" for none. */
  HISTORY: "string32",
  /** Index of the entry that last changed the task. No entry at or before it changes the state again. */
  CHANGED: "double",
  /** MessagePack, or "" for none. See options.lua. */
  OPTIONS: "string32",
  /** Leases that expired while the node stayed alive. */
  LAPSES: "uint32",
});

export interface Field<IsString extends boolean = boolean> {
  readonly name: string;
  /** The position in the list, from 0. */
  readonly index: number;
  readonly format: string;
  readonly width: number;
  readonly isString: IsString;
}

export const FIELDS: readonly Field[] = Object.values(FIELD);

function defineFields<Types extends Record<string, FieldType>>(
  types: Types,
): { readonly [Name in keyof Types]: Field<(typeof TYPES)[Types[Name]]["isString"]> } {
  const fields = Object.entries(types).map(([name, type], index) => [
    name,
    { name, index, ...TYPES[type] },
  ]);
  return Object.fromEntries(fields) as ReturnType<typeof defineFields<Types>>;
}

// Reads the fields of a stored run state in place.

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

// Converts numbers stored in Redis to the generated enums. Unknown values become UNRECOGNIZED.

export function storedStatus(value: number): TaskStatus {
  return value in TaskStatus ? value : TaskStatus.UNRECOGNIZED;
}

export function storedOutcome(value: number): AttemptOutcome {
  return value in AttemptOutcome ? value : AttemptOutcome.UNRECOGNIZED;
}
