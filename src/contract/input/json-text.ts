// Parses all external JSON by the same rules: request bodies, task data and handler results. It rejects text
// that would not survive a round trip.
import { type Payload, payloadText } from "../../wire/payload.js";
import { isPlainJson } from "./json-scan.js";
import { tokenFault } from "./json-tokens.js";
import { findIllFormedPath, WELL_FORMED_RULE } from "./text-rule.js";

/** Maximum nesting of task data and results, because their readers may be recursive. */
export const MAX_JSON_DEPTH = 100;

/** Captured at load, because this also runs alongside handlers, which may replace `JSON.parse`. */
const { parse } = JSON;

/** A shorter text is parsed as quickly as it is converted to bytes. */
const MIN_SCANNED_LENGTH = 512;

/** Maximum number of path segments in an error. */
const MAX_PATH_SEGMENTS = 10;

/** A problem in a JSON text. */
export interface JsonFault {
  /** Keys and indexes that lead to the value. Empty for the whole text. */
  readonly path: readonly string[];
  /** Worded to follow the value's name. */
  readonly problem: string;
  /** The duplicate key in the object at `path`, if that is the fault. */
  readonly key?: string;
  /** Whether the text is not valid JSON at all. */
  readonly isSyntax: boolean;
}

export type JsonParseResult =
  | { readonly kind: "value"; readonly value: unknown }
  | { readonly kind: "fault"; readonly fault: JsonFault };

/**
 * Parses JSON, rejecting rounded integers and duplicate keys. Keys such as `__proto__` are ordinary keys.
 * `findIllFormedPath` separately checks that strings are well formed.
 */
export function readJson(text: string, maxDepth: number): JsonParseResult {
  let value: unknown;
  try {
    // JSON.parse makes `__proto__` an own property; nothing assigns from parsed keys.
    value = parse(text);
  } catch (error) {
    const problem = error instanceof SyntaxError ? error.message : "not JSON";
    return { kind: "fault", fault: { path: [], problem, isSyntax: true } };
  }
  const stats: WalkStats = { maxDepth, keys: 0, hasLargeInteger: false };
  const fault =
    valueFault(value, 0, stats) ?? (needsTokenScan(text, stats) ? tokenFault(text) : undefined);
  return fault === undefined
    ? { kind: "value", value }
    : { kind: "fault", fault: { ...fault, isSyntax: false } };
}

/** Validates task data or a result. Returns undefined if it is valid. */
export function jsonFaultOf(json: Payload): JsonFault | undefined {
  if (json.length >= MIN_SCANNED_LENGTH && passesScan(json)) return undefined;
  const text = payloadText(json);
  const result = readJson(text, MAX_JSON_DEPTH);
  if (result.kind === "fault") return result.fault;
  // In well-formed text, only an escape can produce an unpaired surrogate.
  if (!text.includes("\\u") && text.isWellFormed()) return undefined;
  const path = findIllFormedPath(result.value);
  return path === undefined ? undefined : { path, problem: WELL_FORMED_RULE, isSyntax: false };
}

function passesScan(json: Payload): boolean {
  if (typeof json !== "string") return isPlainJson(json, MAX_JSON_DEPTH);
  return json.isWellFormed() && isPlainJson(Buffer.from(json), MAX_JSON_DEPTH);
}

/** Statistics collected while walking a value. */
interface WalkStats {
  readonly maxDepth: number;
  keys: number;
  hasLargeInteger: boolean;
}

type ValueFault = Pick<JsonFault, "path" | "problem">;

function valueFault(value: unknown, depth: number, stats: WalkStats): ValueFault | undefined {
  if (typeof value === "number") return numberFault(value, stats);
  if (typeof value !== "object" || value === null) return undefined;
  const { maxDepth } = stats;
  if (depth === maxDepth) {
    return { path: [], problem: `is nested more than ${maxDepth} levels deep` };
  }
  if (Array.isArray(value)) {
    for (let at = 0; at < value.length; at += 1) {
      const fault = valueFault(value[at], depth + 1, stats);
      if (fault !== undefined) return prependSegment(String(at), fault, depth);
    }
    return undefined;
  }
  const keys = Object.keys(value);
  stats.keys += keys.length;
  for (const key of keys) {
    const fault = valueFault((value as Record<string, unknown>)[key], depth + 1, stats);
    if (fault !== undefined) return prependSegment(key, fault, depth);
  }
  return undefined;
}

/** Prepends a segment to the fault's path, up to `MAX_PATH_SEGMENTS` segments. */
function prependSegment(segment: string, fault: ValueFault, depth: number): ValueFault {
  return depth >= MAX_PATH_SEGMENTS ? fault : { ...fault, path: [segment, ...fault.path] };
}

function numberFault(value: number, stats: WalkStats): ValueFault | undefined {
  if (Number.isSafeInteger(value)) return undefined;
  // It would be serialized as null.
  if (!Number.isFinite(value)) {
    const problem = "is outside the supported number range (±1.8e308): send it as a string";
    return { path: [], problem };
  }
  if (Number.isInteger(value)) stats.hasLargeInteger = true;
  return undefined;
}

const KEY_END = /"[ \t\r\n]*:/g;

/** Whether the text may have a rounded integer or a duplicate key. Few texts need the token scan. */
function needsTokenScan(text: string, { keys, hasLargeInteger }: WalkStats): boolean {
  if (hasLargeInteger) return true;
  // This count is at least the number of keys, and higher if a key is duplicated.
  let keyEndCount = 0;
  KEY_END.lastIndex = 0;
  while (KEY_END.test(text)) keyEndCount += 1;
  return keyEndCount !== keys;
}

/** Captured at load, because handlers may replace it. */
const { stringify } = JSON;

/** Like JSON.stringify, but the error for a BigInt gives its path below `field`. */
export function stringifyField(field: string, value: unknown): string | undefined {
  try {
    return stringify(value);
  } catch (error) {
    if (typeof value !== "object") throw error;
    // Any other error is thrown again by this second pass.
    const paths = new Map<unknown, string>();
    return stringify(value, function (this: unknown, key, member: unknown) {
      const path = paths.has(this) ? `${paths.get(this)}.${key}` : field;
      if (typeof member === "bigint")
        throw new TypeError(`${path} is a BigInt; convert it to a string`);
      paths.set(member, path);
      return member;
    });
  }
}
