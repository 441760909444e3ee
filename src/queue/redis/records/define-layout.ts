// Numbers the fields of the arrays in layouts.ts.

type Words<Text extends string> = Text extends `${infer First} ${infer Rest}`
  ? First | Words<Rest>
  : Text;

/** Each field's position from 0, and the number of fields. */
export type Layout<Names extends string> = Readonly<Record<Words<Names> | "LENGTH", number>>;

const records = new WeakMap<object, readonly string[]>();

/**
 * Values that repeat in a flat list. Both languages add a field to the group's start: `items[i + ITEM.ID]`.
 * @param names one or more field names each, separated by spaces
 */
export function group<Names extends string>(...names: Names[]): Layout<Names> {
  const fields = names.join(" ").split(" ");
  return Object.fromEntries([...fields, "LENGTH"].map((name, at) => [name, at])) as Layout<Names>;
}

/** An array of its own. Both languages index it by field, `entry[ENTRY.AT_MS]`, so Lua gets positions from 1. */
export function record<Names extends string>(...names: Names[]): Layout<Names> {
  const layout = group(...names);
  records.set(layout, Object.keys(layout).slice(0, -1));
  return layout;
}

/** Undefined unless `record` has made the table. */
export function recordFields(table: object): readonly string[] | undefined {
  return records.get(table);
}
