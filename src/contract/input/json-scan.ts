// Validates JSON in one pass over its bytes, without building its values. Parsing a large text takes several times as
// long, and can need many times its size in memory. The scan gives up on anything unusual, which json-text.ts then
// decides by parsing.

/** Returned instead of a position. No byte is there, so every later test fails too. */
const GAVE_UP = -1;
/** Longer integers may be rounded. */
const MAX_SAFE_DIGITS = 15;
/** Longer exponents may overflow. */
const MAX_EXPONENT_DIGITS = 2;
/** The keys of a larger object are sorted to find a duplicate. */
const MAX_COMPARED_KEYS = 16;

const codeOf = (character: string): number => character.charCodeAt(0);
const QUOTE = codeOf('"');
const BACKSLASH = codeOf("\\");
const SPACE = codeOf(" ");
const COMMA = codeOf(",");
const COLON = codeOf(":");
const MINUS = codeOf("-");
const PLUS = codeOf("+");
const POINT = codeOf(".");
const ZERO = codeOf("0");
const NINE = codeOf("9");
const LOWER_E = codeOf("e");
const UPPER_E = codeOf("E");
const OPEN_OBJECT = codeOf("{");
const CLOSE_OBJECT = codeOf("}");
const OPEN_ARRAY = codeOf("[");
const CLOSE_ARRAY = codeOf("]");
const TRUE_START = codeOf("t");
const FALSE_START = codeOf("f");
const NULL_START = codeOf("n");
const WHITESPACE = Array.from(" \t\r\n", codeOf);
const SHORT_ESCAPES = Array.from('"\\/bfnrt', codeOf);
const UNICODE_ESCAPE = codeOf("u");

/**
 * Whether the text is certain to pass `jsonFaultOf`. False does not mean that it is invalid.
 * @param bytes well-formed UTF-8
 */
export function isPlainJson(bytes: Uint8Array, maxDepth: number): boolean {
  const scan: Scan = { bytes, keyHashes: [], keyCount: 0 };
  return skipSpace(bytes, skipValue(scan, skipSpace(bytes, 0), maxDepth)) === bytes.length;
}

interface Scan {
  readonly bytes: Uint8Array;
  /** The first `keyCount` items belong to the objects that are open. */
  readonly keyHashes: number[];
  keyCount: number;
}

// Each function returns the position after what it skips.

function skipValue(scan: Scan, at: number, depthLeft: number): number {
  const { bytes } = scan;
  switch (bytes[at]) {
    case QUOTE:
      return skipString(bytes, at);
    case OPEN_OBJECT:
      return depthLeft === 0 ? GAVE_UP : skipObject(scan, at, depthLeft - 1);
    case OPEN_ARRAY:
      return depthLeft === 0 ? GAVE_UP : skipArray(scan, at, depthLeft - 1);
    case TRUE_START:
      return skipWord(bytes, at, "true");
    case FALSE_START:
      return skipWord(bytes, at, "false");
    case NULL_START:
      return skipWord(bytes, at, "null");
    default:
      return skipNumber(bytes, at);
  }
}

function skipArray(scan: Scan, start: number, depthLeft: number): number {
  const { bytes } = scan;
  let at = skipSpace(bytes, start + 1);
  if (bytes[at] === CLOSE_ARRAY) return at + 1;
  for (;;) {
    at = skipSpace(bytes, skipValue(scan, at, depthLeft));
    if (bytes[at] !== COMMA) return bytes[at] === CLOSE_ARRAY ? at + 1 : GAVE_UP;
    at = skipSpace(bytes, at + 1);
  }
}

function skipObject(scan: Scan, start: number, depthLeft: number): number {
  const { bytes, keyCount: firstKey } = scan;
  let at = skipSpace(bytes, start + 1);
  if (bytes[at] === CLOSE_OBJECT) return at + 1;
  for (;;) {
    at = skipSpace(bytes, skipKey(scan, at));
    if (bytes[at] !== COLON) return GAVE_UP;
    at = skipSpace(bytes, skipValue(scan, skipSpace(bytes, at + 1), depthLeft));
    if (bytes[at] !== COMMA) break;
    at = skipSpace(bytes, at + 1);
  }
  if (bytes[at] !== CLOSE_OBJECT || hasEqualHashes(scan, firstKey)) return GAVE_UP;
  scan.keyCount = firstKey;
  return at + 1;
}

/** Records a 52-bit hash of the key. With an escape, equal keys could have different bytes. */
function skipKey(scan: Scan, start: number): number {
  const { bytes } = scan;
  if (bytes[start] !== QUOTE) return GAVE_UP;
  let at = start + 1;
  let high = 0;
  let low = 0;
  for (let byte = bytes[at] ?? 0; byte !== QUOTE; byte = bytes[(at += 1)] ?? 0) {
    if (byte < SPACE || byte === BACKSLASH) return GAVE_UP;
    high = Math.imul(high ^ byte, 0x01_00_01_93);
    low = Math.imul(low + byte, 0x5b_d1_e9_95);
  }
  scan.keyHashes[scan.keyCount++] = high * 2 ** 20 + (low >>> 12);
  return at + 1;
}

function hasEqualHashes({ keyHashes, keyCount }: Scan, first: number): boolean {
  if (keyCount - first > MAX_COMPARED_KEYS) {
    const sorted = new Float64Array(keyHashes.slice(first, keyCount)).toSorted();
    return sorted.some((hash, position) => position > 0 && hash === sorted[position - 1]);
  }
  for (let one = first; one < keyCount; one += 1)
    for (let other = first; other < one; other += 1)
      if (keyHashes[one] === keyHashes[other]) return true;
  return false;
}

function skipString(bytes: Uint8Array, start: number): number {
  for (let at = start + 1; ;) {
    const byte = bytes[at] ?? 0;
    if (byte === QUOTE) return at + 1;
    if (byte < SPACE) return GAVE_UP;
    at = byte === BACKSLASH ? skipEscape(bytes, at) : at + 1;
  }
}

/** A high surrogate is skipped together with its low one. */
function skipEscape(bytes: Uint8Array, at: number): number {
  if (SHORT_ESCAPES.includes(bytes[at + 1] ?? 0)) return at + 2;
  const unit = escapedUnit(bytes, at);
  if (unit < 0xd8_00 || unit > 0xdf_ff) return at + 6;
  const next = escapedUnit(bytes, at + 6);
  return unit < 0xdc_00 && next >= 0xdc_00 && next <= 0xdf_ff ? at + 12 : GAVE_UP;
}

/** The code unit of a `\uXXXX` escape, or NaN if there is none. */
function escapedUnit(bytes: Uint8Array, at: number): number {
  let unit = bytes[at] === BACKSLASH && bytes[at + 1] === UNICODE_ESCAPE ? 0 : Number.NaN;
  for (let digit = 2; digit < 6; digit += 1)
    unit = 16 * unit + Number.parseInt(String.fromCharCode(bytes[at + digit] ?? 0), 16);
  return unit;
}

function skipNumber(bytes: Uint8Array, start: number): number {
  const first = bytes[start] === MINUS ? start + 1 : start;
  let at = bytes[first] === ZERO ? first + 1 : skipDigits(bytes, first, MAX_SAFE_DIGITS);
  if (bytes[at] === POINT) at = skipDigits(bytes, at + 1, bytes.length);
  if (bytes[at] !== LOWER_E && bytes[at] !== UPPER_E) return at;
  const hasSign = bytes[at + 1] === MINUS || bytes[at + 1] === PLUS;
  return skipDigits(bytes, at + (hasSign ? 2 : 1), MAX_EXPONENT_DIGITS);
}

function skipDigits(bytes: Uint8Array, start: number, maxCount: number): number {
  let at = start;
  for (let byte = bytes[at] ?? 0; byte >= ZERO && byte <= NINE; byte = bytes[at] ?? 0) at += 1;
  return at === start || at - start > maxCount ? GAVE_UP : at;
}

function skipWord(bytes: Uint8Array, at: number, word: string): number {
  for (let offset = 1; offset < word.length; offset += 1)
    if (bytes[at + offset] !== word.charCodeAt(offset)) return GAVE_UP;
  return at + word.length;
}

function skipSpace(bytes: Uint8Array, start: number): number {
  let at = start;
  for (let byte = bytes[at] ?? 0; byte <= SPACE && WHITESPACE.includes(byte); byte = bytes[at] ?? 0)
    at += 1;
  return at;
}
