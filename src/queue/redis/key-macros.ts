// Expands the Lua macros that are derived from the table in key-kinds.ts. A key's stem is its name through the first
// colon, or its whole name if it has none.
import { fixedPartOf, KEY_KINDS, type KeyKind } from "./key-kinds.js";

interface LuaKind extends KeyKind {
  /** The field of `KEY`. */
  readonly field: string;
  readonly stem: string;
}

const fieldOf = (id: string): string => id.replace(/[A-Z]/g, "_$&").toUpperCase();

const KINDS: readonly LuaKind[] = Object.entries(KEY_KINDS).map(([id, kind]) => ({
  ...kind,
  field: fieldOf(id),
  stem: kind.name.replace(/:.*/, ":"),
}));

export const KEY_FIELDS: ReadonlySet<string> = new Set(KINDS.map(({ field }) => field));

const MEASURES: Partial<Record<KeyKind["type"], string>> = {
  string: "STRLEN",
  hash: "HLEN",
  zset: "ZCARD",
};

/** A table constructor with the distinct items that `itemOf` returns. */
function tableOf(itemOf: (kind: LuaKind) => string | false): string {
  return `{ ${[...new Set(KINDS.map(itemOf))].filter((item) => item !== false).join(", ")} }`;
}

function measureOf({ name, type }: KeyKind): string {
  const measure = MEASURES[type];
  if (measure === undefined) throw new Error(`the ledger cannot measure ${name}, a ${type}`);
  return measure;
}

const MACROS: Readonly<Record<string, string>> = {
  /** By stem: the command that returns the size which the ledger records. */
  KEY_MEASURES: tableOf(
    (kind) => kind.guard === "size" && `["${kind.stem}"] = "${measureOf(kind)}"`,
  ),
  /** By stem: the sorted set that lists the keys. */
  KEY_LISTS: tableOf(
    ({ guard, stem }) =>
      guard !== undefined && guard !== "size" && `["${stem}"] = KEY.${fieldOf(guard)}`,
  ),
  /** By stem: when a restore deletes the key. */
  KEY_CLEARING: tableOf(({ stem, cleared }) => `["${stem}"] = "${cleared}"`),
  /** By stem: the type of a key that a restore deletes only if it has another. */
  KEY_TYPES: tableOf(
    ({ stem, cleared, type }) => cleared === "if of the wrong type" && `["${stem}"] = "${type}"`,
  ),
  /** The keys without a variable part that a restore always deletes. */
  CLEARED_KEYS: tableOf(
    (kind) => kind.cleared === "always" && fixedPartOf(kind) === kind.name && `KEY.${kind.field}`,
  ),
  /** What precedes the ID in each key of a task. */
  TASK_KEY_PREFIXES: tableOf(({ cleared, field }) => cleared === "with its task" && `KEY.${field}`),
};

/** `KEY_NAMES` gets only the fields that the source uses, because Redis builds the table in every call. */
export function expandKeyMacros(source: string): string {
  const expanded = source.replace(/(?<== )[A-Z_]+$/gm, (name) => MACROS[name] ?? name);
  const used = new Set(expanded.match(/(?<=\bKEY\.)\w+/g));
  return expanded.replace(/(?<== )KEY_NAMES$/m, () =>
    tableOf((kind) => used.has(kind.field) && `${kind.field} = PREFIX .. "${fixedPartOf(kind)}"`),
  );
}
