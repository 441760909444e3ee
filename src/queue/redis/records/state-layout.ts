// The binary layout of a task's run state in Redis. The Lua scripts (../script.ts) and the TypeScript
// decoders both take their positions from the list below. Snapshots contain states verbatim, so a change must
// increment STATE_LAYOUT in state/snapshot-format.ts, and states in the older layout must stay readable.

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
