// Deep-copies and compares server and checker states of any class. The explorer's build exposes private fields
// (see compile.mjs), so that none is missed.
import { decodeMembership, type Entry } from "../../../src/raft/core/index.js";

/** Preserves prototypes and aliasing. Functions, byte arrays and frozen objects are shared. */
export function copyOf<Value>(value: Value): Value {
  return copy(value, new Map()) as Value;
}

function copy(value: unknown, copies: Map<object, object>): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (value instanceof Uint8Array || Object.isFrozen(value)) return value;
  const known = copies.get(value);
  if (known !== undefined) return known;
  if (Array.isArray(value)) {
    const list: unknown[] = [];
    copies.set(value, list);
    for (const item of value) list.push(copy(item, copies));
    return list;
  }
  if (value instanceof Map) {
    const map = new Map<unknown, unknown>();
    copies.set(value, map);
    for (const [key, item] of value) map.set(key, copy(item, copies));
    return map;
  }
  const clone = Object.create(Object.getPrototypeOf(value) as object) as Record<string, unknown>;
  copies.set(value, clone);
  for (const key of Object.keys(value)) clone[key] = copy(Reflect.get(value, key), copies);
  return clone;
}

/** Maps server IDs to new IDs. Other strings are unchanged. */
export type Renaming = ReadonlyMap<string, string>;

/**
 * Fields excluded from comparison because they do not affect the response to any input:
 * - `events`: only for observers;
 * - `config`, `settings`, `isSlow`, `bootstrap`: constant within a scope;
 * - `sequence`, `nextSequence`: writes are identified by their order and numbered without gaps;
 * - `reader`: the server's own disk, which is already part of its state;
 * - `address`: determined by the ID;
 * - `head`: unused slots in the log's tail, which are already marked by index 0.
 */
const IGNORED_FIELDS = new Set([
  "events",
  "config",
  "settings",
  "isSlow",
  "bootstrap",
  "sequence",
  "nextSequence",
  "$reader",
  "$head",
  "address",
  "$bootstrap",
]);

/** Lists of members or IDs. Their order affects only the order of sending. */
const UNORDERED_FIELDS = new Set(["voters", "outgoing", "learners", "learnersNext", "incoming"]);

/** The values above which counters no longer affect behaviour. */
export type Caps = ReadonlyMap<string, number>;

/**
 * Returns a canonical text that is equal for equivalent states, after renaming the servers. Maps and member
 * lists are sorted, because they determine the recipients of messages but not the delivery order.
 */
export function canonicalText(value: unknown, renaming: Renaming, caps: Caps): string {
  const write = (item: unknown): string => {
    if (typeof item === "string") return renaming.get(item) ?? item;
    if (typeof item !== "object" || item === null) return String(item);
    if (item instanceof Uint8Array) return Buffer.from(item).toString("base64");
    if (Array.isArray(item)) return `[${item.filter(isLiveSlot).map(write).join()}]`;
    if (item instanceof Map) {
      const lines = [...item].map(([key, entryValue]) => `${write(key)}:${write(entryValue)}`);
      return `(${lines.sort().join()})`;
    }
    return isMembershipEntry(item)
      ? `<${item.index},${item.term},${write(decodeMembership(item.data))}>`
      : `{${fields(item)}}`;
  };
  const fields = (item: object): string => {
    let text = "";
    for (const key of Object.keys(item)) {
      const field: unknown = Reflect.get(item, key);
      if (field === undefined || typeof field === "function" || IGNORED_FIELDS.has(key)) continue;
      const cap = caps.get(key);
      if (cap !== undefined && typeof field === "number") text += `${key}=${Math.min(field, cap)};`;
      else if (UNORDERED_FIELDS.has(key) && Array.isArray(field))
        text += `${key}=${field.map(write).sort().join()};`;
      else text += `${key}=${write(field)};`;
    }
    return text;
  };
  return write(value);
}

function isLiveSlot(item: unknown): boolean {
  return typeof item !== "object" || item === null || Reflect.get(item, "index") !== 0;
}

function isMembershipEntry(item: object): item is Entry {
  return "kind" in item && item.kind === "membership" && "data" in item;
}
