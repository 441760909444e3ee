// Splits what is derived from a journal into pages. The cursor names a prefix of the journal, so later facts move no item.
import { InvalidCursor } from "../errors.js";

/** A page may exceed this by one value. */
const PAGE_BYTES = 1_048_576;

export interface PagePosition {
  /** The number of records; undefined on the first page. */
  readonly length: number | undefined;
  readonly offset: number;
}

/** @throws InvalidCursor */
export function decodePosition(cursor: string): PagePosition {
  if (cursor === "") return { length: undefined, offset: 0 };
  const [, length, offset] = /^(\d{1,9})-(\d{1,9})$/.exec(cursor) ?? [];
  if (offset === undefined) throw new InvalidCursor();
  return { length: Number(length), offset: Number(offset) };
}

/** Empty if no item is left. */
export function cursorAt(length: number, offset: number, itemCount: number): string {
  return offset < itemCount ? `${length}-${offset}` : "";
}

/** The leading items that fit in a page. */
export function firstPage<Item>(
  items: readonly Item[],
  maxItems: number,
  bytesOf: (item: Item) => number,
): Item[] {
  let bytes = 0;
  const last = items.slice(0, maxItems).findIndex((item) => (bytes += bytesOf(item)) >= PAGE_BYTES);
  return items.slice(0, last < 0 ? maxItems : last + 1);
}
