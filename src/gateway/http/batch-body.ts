// The body of POST /tasks/batch: a JSON array or NDJSON. Parsed JSON can take over twenty times the
// memory of its text, so the items are counted first and then parsed one at a time.
import type { Config } from "../../platform/config/schema.js";
import { endOfString } from "../../contract/input/json-tokens.js";
import { parseJson } from "./request-body.js";
import { HttpProblem, invalidField } from "./problem.js";
import { maxBodyBytes } from "../../platform/config/scheduling-schema.js";

/** An upper limit on the punctuation characters in all the fields of a task other than `data`. */
const OPTIONS_PUNCTUATION = 1_024;

export interface BatchBody {
  readonly format: "json" | "ndjson";
  readonly text: string;
}

export type BatchItem =
  | { readonly kind: "value"; readonly value: unknown }
  | { readonly kind: "problem"; readonly problem: HttpProblem };

/**
 * Yields the items in order. An invalid NDJSON line fails alone, but an invalid array fails as a
 * whole, so read every item before submitting any.
 * @throws HttpProblem 400 for invalid JSON; 422 if the body is not an array or has too many items
 */
export function* batchItems(
  { format, text }: BatchBody,
  limits: Config["limits"],
): Generator<BatchItem> {
  const [maxItems, bodyBytes] = [limits.batchItems, maxBodyBytes(limits)];
  if (format === "json" && !/^[ \t\r\n]*\[/.test(text)) {
    // A syntax error is the more useful message, if the text is small enough to parse.
    if (!isOversized(text, bodyBytes)) parseJson(text);
    throw invalidField("", "must be a JSON array of tasks, or NDJSON");
  }
  const items: string[] = [];
  for (const item of format === "json" ? arrayElements(text) : nonBlankLines(text)) {
    if (items.push(item) <= maxItems) continue;
    const detail = `too many items, so none were accepted: send at most ${maxItems} at a time`;
    throw new HttpProblem(422, "too_many_items", detail);
  }
  for (const [index, item] of items.entries()) {
    if (isOversized(item, bodyBytes)) {
      const message = `must have at most ${bodyBytes} bytes as JSON`;
      yield { kind: "problem", problem: invalidField("data", message) };
    } else {
      yield format === "json" ? { kind: "value", value: parseJson(item, index) } : lineItem(item);
    }
  }
}

function* nonBlankLines(text: string): Generator<string> {
  for (const [line] of text.matchAll(/\S[^\n]*/g)) yield line;
}

/** Splits an array at its top-level commas. Parsing the elements checks the rest of the syntax. */
function* arrayElements(text: string): Generator<string> {
  if (/^[ \t\r\n]*\[[ \t\r\n]*\][ \t\r\n]*$/.test(text)) return;
  let start = text.indexOf("[") + 1;
  let depth = 1;
  let at = start;
  for (; at < text.length && depth > 0; at += 1) {
    const character = text[at];
    if (character === '"') at = endOfString(text, at) - 1;
    else if (character === "[" || character === "{") depth += 1;
    else if (character === "]" || character === "}") depth -= 1;
    if (depth === 0 || (depth === 1 && character === ",")) {
      yield text.slice(start, at);
      start = at + 1;
    }
  }
  if (depth === 0 && /^\][ \t\r\n]*$/.test(text.slice(at - 1))) return;
  const detail = "the body is not JSON: it must end with the ] that closes the array";
  throw new HttpProblem(400, "malformed_json", detail);
}

/**
 * Whether the punctuation alone exceeds the size of a task. Length would be the wrong measure:
 * indentation and escapes do not count towards the limit, and long strings are cheap to parse.
 */
function isOversized(text: string, maxDataBytes: number): boolean {
  let remaining = maxDataBytes + OPTIONS_PUNCTUATION;
  if (text.length <= remaining) return false;
  for (let at = 0; at < text.length && remaining >= 0; at += 1) {
    const character = text.charAt(at);
    if (character === '"') at = endOfString(text, at) - 1;
    if ('{}[],:"'.includes(character)) remaining -= 1;
  }
  return remaining < 0;
}

function lineItem(line: string): BatchItem {
  try {
    return { kind: "value", value: parseJson(line) };
  } catch (error) {
    if (error instanceof HttpProblem) return { kind: "problem", problem: error };
    throw error;
  }
}
