// The building blocks of field tables. See docs/internals/contract.md.

/** The JSON form of a value, from which schemas.ts builds its schema. */
export type Shape =
  | { readonly kind: "string" | "count" | "integer" | "number" | "boolean" | "time" | "any" }
  | { readonly kind: "literal"; readonly values: readonly (string | boolean)[] }
  | { readonly kind: "list" | "map" | "nullable" | "optional"; readonly of: Shape }
  | { readonly kind: "described"; readonly of: Shape; readonly description: string }
  | { readonly kind: "object"; readonly fields: Readonly<Record<string, Shape>> };

/** Converts a protobuf value to its public forms. Undefined and "" mean that it is omitted. */
export class Codec<in Wire, out Value> {
  constructor(
    readonly shape: Shape,
    readonly sample: unknown,
    /** The value as the SDK returns it: times are Dates, and payloads are parsed. */
    readonly value: (wire: Wire) => Value,
    /** The value as JSON text. Payloads are copied without being parsed. */
    readonly json: (wire: Wire) => string = (wire) => JSON.stringify(value(wire)),
  ) {}

  describe(description: string): Codec<Wire, Value> {
    const shape: Shape = { kind: "described", of: this.shape, description };
    return new Codec(shape, this.sample, this.value, this.json);
  }

  example(sample: unknown): Codec<Wire, Value> {
    return new Codec(this.shape, sample, this.value, this.json);
  }

  /** Null if the value is undefined or equals `unset`. */
  nullable(unset?: Wire): Codec<Wire | undefined, Value | null> {
    const { value, json } = this;
    return new Codec(
      { kind: "nullable", of: this.shape },
      this.shape.kind === "object" ? this.sample : null,
      (wire) => (wire === undefined || wire === unset ? null : value(wire)),
      (wire) => (wire === undefined || wire === unset ? "null" : json(wire)),
    );
  }

  /** Omitted if the value is undefined, equals `unset` or is an empty list. */
  optional(unset?: Wire): Codec<Wire | undefined, Value | undefined> {
    const isSet = (wire: Wire | undefined): wire is Wire =>
      wire !== undefined && wire !== unset && !(Array.isArray(wire) && wire.length === 0);
    return new Codec(
      { kind: "optional", of: this.shape },
      undefined,
      (wire) => (isSet(wire) ? this.value(wire) : undefined),
      (wire) => (isSet(wire) ? this.json(wire) : ""),
    );
  }

  /** Accepts another type of input by converting it first. */
  via<Source>(convert: (source: Source) => Wire): Codec<Source, Value> {
    return new Codec(
      this.shape,
      this.sample,
      (source) => this.value(convert(source)),
      (source) => this.json(convert(source)),
    );
  }

  /** Declares a row that is computed from the message instead of read from the field of the same name. */
  from<Message>(read: (message: Message) => Wire): Computed<Message, Value> {
    return { codec: this, read };
  }
}

export interface Computed<Message, Value> {
  readonly codec: Codec<never, Value>;
  readonly read: (message: Message) => unknown;
}

/** The type that the SDK returns for a table or row. */
export type ValueOf<Row> =
  Row extends Codec<never, infer Value>
    ? Value
    : Row extends Computed<never, infer Value>
      ? Value
      : never;

/** The type of a table's parsed HTTP response. */
export type JsonOf<Row> = Serialized<ValueOf<Row>>;

export type Serialized<Value> = Value extends Date
  ? string
  : Value extends object
    ? { [Name in keyof Value]: Serialized<Value[Name]> }
    : Value;

/** Requires an object literal to name every field of a message, including the optional ones. */
export type Complete<Message> = Message & Record<keyof Message, unknown>;

type Rows<Message> = Readonly<Record<string, Codec<never, unknown> | Computed<Message, unknown>>>;

/** Each row must fit its field, and each field needs a row. The row `runAt` covers `runAtMs`. */
type Checked<Message, Names, Unlisted> = {
  [Name in Names & string]:
    | Computed<Message, unknown>
    | (Name extends keyof Message ? Codec<Message[Name], unknown> : never);
} & Record<Exclude<keyof Message, Names | `${Names & string}Ms` | Unlisted>, "needs a row">;

type OptionalNames<Table> = {
  [Name in keyof Table]: unknown extends ValueOf<Table[Name]>
    ? never
    : undefined extends ValueOf<Table[Name]>
      ? Name
      : never;
}[keyof Table];

type Values<Table> = {
  [Name in Exclude<keyof Table, OptionalNames<Table>>]: ValueOf<Table[Name]>;
} & { [Name in OptionalNames<Table>]?: Exclude<ValueOf<Table[Name]>, undefined> };

type TableOf<Message, Unlisted extends keyof Message> = <Table extends Rows<Message>>(
  rows: Table & NoInfer<Checked<Message, keyof Table, Unlisted>>,
) => Codec<Message, { readonly [Name in keyof Values<Table>]: Values<Table>[Name] }>;

/**
 * Declares the public fields of a message, in JSON order.
 * `Unlisted` names the protobuf fields that are private or appear under another name.
 */
export function table<Message, Unlisted extends keyof Message = never>(): TableOf<
  Message,
  Unlisted
> {
  return (rows) => objectCodec<Message>(rows) as Codec<Message, never>;
}

const MAX_CACHED_LENGTH = 64;
const NO_ITEMS: readonly never[] = [];

function objectCodec<Message>(rows: Rows<Message>): Codec<Message, unknown> {
  const fields = Object.entries(rows).map(([name, row], at) => {
    const { codec, read } = row instanceof Codec ? { codec: row, read: undefined } : row;
    const cache: { wire: unknown; member: string } = { wire: Number.NaN, member: "" };
    return {
      name,
      read,
      codec: codec as Codec<unknown, unknown>,
      key: `${at === 0 ? "" : ","}"${name}":`,
      last: cache,
    };
  });
  const shapes = Object.fromEntries(fields.map(({ name, codec }) => [name, codec.shape]));
  const required = fields.filter(({ codec }) => codec.shape.kind !== "optional");
  if (fields[0] !== required[0]) throw new Error("the first row of a table cannot be optional");
  // Copies of one object share its hidden class. Adding keys one by one would create a dictionary.
  const template = Object.fromEntries<unknown>(required.map(({ name }) => [name, null]));

  function value(message: Message): unknown {
    const result = { ...template };
    for (const { name, read, codec } of fields) {
      const converted = codec.value(read ? read(message) : message[name as keyof Message]);
      if (converted !== undefined && converted !== null) result[name] = converted;
    }
    return result;
  }

  function json(message: Message): string {
    let result = "{";
    for (const { name, read, codec, key, last: cache } of fields) {
      const fieldValue = read ? read(message) : message[name as keyof Message];
      const wire = Array.isArray(fieldValue) && fieldValue.length === 0 ? NO_ITEMS : fieldValue;
      // Consecutive messages share most values, so each row caches the JSON of its last short, immutable value.
      if (wire === cache.wire) {
        result += cache.member;
        continue;
      }
      const converted = codec.json(wire);
      const member = converted === "" ? "" : key + converted;
      if ((typeof wire !== "object" || wire === NO_ITEMS) && member.length <= MAX_CACHED_LENGTH) {
        cache.wire = wire;
        cache.member = member;
      }
      result += member;
    }
    return `${result}}`;
  }

  const sample = Object.fromEntries(required.map(({ name, codec }) => [name, codec.sample]));
  return new Codec({ kind: "object", fields: shapes }, sample, value, json);
}

export function list<Wire, Value>(
  item: Codec<Wire, Value>,
): Codec<readonly Wire[], readonly Value[]> {
  return new Codec(
    { kind: "list", of: item.shape },
    item.shape.kind === "object" ? [item.sample] : [],
    (items) => items.map(item.value),
    (items) => (items.length === 0 ? "[]" : `[${items.map(item.json).join(",")}]`),
  );
}

/** A protobuf enum, by name. `documented` lists the names that the schema shows. */
export function enumeration<Wire extends number, const Name extends string>(
  names: Readonly<Record<Wire, Name>>,
  documented: readonly string[] = Object.values(names),
): Codec<Wire, Name> {
  const shape: Shape = { kind: "literal", values: [...new Set(documented)] };
  return new Codec(
    shape,
    documented[0],
    (wire) => names[wire],
    (wire) => `"${names[wire]}"`,
  );
}

export function literal<const Value extends string | boolean>(
  ...values: Value[]
): Codec<Value, Value> {
  return new Codec<Value, Value>({ kind: "literal", values }, values[0], identity);
}

/** Returns a part of a response that every node fills in. Throws if it is missing. */
export function requirePresent<T>(value: T | undefined): T {
  if (value === undefined) throw new Error("the node returned an empty response");
  return value;
}

function identity<T>(value: T): T {
  return value;
}

/** Most strings are plain names, which are faster to quote without JSON.stringify. */
const NEEDS_NO_ESCAPING = /^[\w.:-]*$/;

function quote(value: string): string {
  return NEEDS_NO_ESCAPING.test(value) ? `"${value}"` : JSON.stringify(value);
}

/** Formatting a date is slow, and consecutive times usually fall in the same minute. */
let lastMinute = { startMs: Number.NaN, prefix: "" };

function timeJson(ms: number): string {
  const startMs = Math.floor(ms / 60_000) * 60_000;
  if (startMs !== lastMinute.startMs) {
    lastMinute = { startMs, prefix: new Date(startMs).toISOString().slice(0, -"00.000Z".length) };
  }
  const digits = String(Math.floor(ms - startMs)).padStart(5, "0");
  return `"${lastMinute.prefix}${digits.slice(0, 2)}.${digits.slice(2)}Z"`;
}

export const text = new Codec<string, string>({ kind: "string" }, "…", identity, quote);
export const textOrNull = text.nullable("");
export const texts = list(text);
export const count = new Codec<number, number>({ kind: "count" }, 0, identity, String);
export const integer = new Codec<number, number>({ kind: "integer" }, 0, identity, String);
export const number = new Codec<number, number>({ kind: "number" }, 1, identity);
export const flag = new Codec<boolean, boolean>({ kind: "boolean" }, false, identity);
export const taskId = text.example("01JD3V7Z8Q4W2N6T5R9XKBMCFA");
export const nodeId = text.example("n1");

type TextMap = Readonly<Record<string, string>>;
export const textMap = new Codec<TextMap, TextMap>(
  { kind: "map", of: text.shape },
  {},
  identity,
  (map) => (Object.keys(map).length === 0 ? "{}" : JSON.stringify(map)),
);

/** Milliseconds since the epoch in protobuf, ISO 8601 in JSON. */
export const time = new Codec<number, Date>(
  { kind: "time" },
  "2030-01-31T12:00:00.000Z",
  (ms) => new Date(ms),
  timeJson,
);

/** JSON text in protobuf, where empty means null. */
export const payload = new Codec<string | undefined, unknown>(
  { kind: "any" },
  null,
  (json = ""): unknown => (json === "" ? null : JSON.parse(json)),
  (json = "") => json || "null",
);

/** A payload whose type excludes undefined, so that a row can be optional. */
export const definedPayload = payload as Codec<
  string | undefined,
  object | string | number | boolean | null
>;

export const cursor = textOrNull.describe("Cursor for the next page; null on the last page.");
