// How long the JSON of a value is at least, known before it is written. Writing needs all of it in one piece:
// where that is far larger than the heap, V8 ends the whole process, and with a handler's thread its node.
import { MAX_JSON_DEPTH } from "../../contract/input/json-text.js";

/** Handlers may change it for themselves. */
const { keys } = Object;

/** `[1]` for each element of a buffer or a list: a digit and a comma. */
const ELEMENT_LENGTH = 2;

/** Whether the JSON of the value surely has more characters. What has a `toJSON` of its own is not looked into. */
export function isLongerThan(value: unknown, maxLength: number): boolean {
  return rest(value, maxLength, 0) < 0;
}

/** What is left of `left` characters behind the value; negative: it does not fit. */
function rest(value: unknown, left: number, depth: number): number {
  if (typeof value === "string") return left - value.length;
  if (typeof value !== "object" || value === null || depth > MAX_JSON_DEPTH) return left;
  if (ArrayBuffer.isView(value)) return left - elementsOf(value) * ELEMENT_LENGTH;
  if (Array.isArray(value)) return restOfList(value, left - value.length * ELEMENT_LENGTH, depth);
  if (typeof Reflect.get(value, "toJSON") === "function") return left;
  const names = keys(value);
  let now = left;
  for (let at = 0; at < names.length && now >= 0; at += 1) {
    now = rest(Reflect.get(value, names[at] ?? ""), now, depth + 1);
  }
  return now;
}

function restOfList(list: readonly unknown[], left: number, depth: number): number {
  let now = left;
  for (let at = 0; at < list.length && now >= 0; at += 1) now = rest(list[at], now, depth + 1);
  return now;
}

function elementsOf(view: ArrayBufferView): number {
  return "length" in view && typeof view.length === "number" ? view.length : 0;
}
