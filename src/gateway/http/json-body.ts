// A JSON body, which stays text while its request is handled. Only the request's own fields become objects, and only
// for validation. A user's value is forwarded as text.
import { z } from "zod";
import {
  forEachMember,
  isArrayText,
  isObjectText,
  itemsOf,
} from "../../contract/input/json-parts.js";
import { MAX_JSON_DEPTH, scanJson } from "../../contract/input/json-scan.js";
import { compactText } from "../../contract/input/json-strings.js";
import { MAX_BODY_FIELDS, MAX_VALIDATED_ENTRIES } from "./fixed-limits.js";
import { HttpProblem, invalidField } from "./problem.js";

/** Nesting levels around a task's data in a body: a batch, its item, a schedule's task. */
const LEVELS_AROUND_DATA = 4;
/** No schema reads a field below this level. */
const MAX_FIELD_DEPTH = 6;

/** The schema of a field that `JsonBody.fields` leaves as JSON text. */
export const userValue = z.unknown() as z.ZodType<string>;

export class JsonBody {
  /** Without whitespace and unnecessary escapes. */
  readonly text: string;

  /**
   * @param index the position of the text in the body, if the body is an array
   * @throws HttpProblem 400 "malformed_json", or 422 for an unpaired surrogate
   */
  constructor(text: string, index?: number) {
    const prefix = index === undefined ? [] : [index];
    const bytes = Buffer.from(text);
    const fault = scanJson(bytes, MAX_JSON_DEPTH + LEVELS_AROUND_DATA - prefix.length);
    if (fault?.kind === "surrogate") throw invalidField(fault.path.join("."), fault.problem);
    if (fault !== undefined) {
      const isItem = index !== undefined && fault.kind === "syntax";
      const location = isItem ? `item ${index}` : [...prefix, ...fault.path].join(".");
      throw new HttpProblem(400, "malformed_json", `${location || "the body"} ${fault.problem}`);
    }
    this.text = compactText(bytes);
  }

  /**
   * The body's value, in which a task's `data` or `jobData` and a resolution's `value` are JSON text.
   * @throws HttpProblem 422 if there are more fields than any request has
   */
  fields(): unknown {
    let total = 0;
    const read = (json: string, path: readonly string[]): unknown => {
      if (!isObjectText(json) && !isArrayText(json)) return JSON.parse(json);
      if (path.length === MAX_FIELD_DEPTH) return null;
      const entries: [string, unknown][] = [];
      const add = (key: string, part: string): void => {
        if (entries.length === MAX_VALIDATED_ENTRIES || (total += 1) > MAX_BODY_FIELDS)
          throw invalidField(path.join("."), "has too many entries; /docs lists its limit");
        entries.push([key, isUserValue(path, key) ? part : read(part, [...path, key])]);
      };
      forEachMember(json, add);
      for (const item of itemsOf(json)) add(String(entries.length), item);
      return isObjectText(json) ? Object.fromEntries(entries) : entries.map(([, item]) => item);
    };
    return read(this.text, []);
  }
}

function isUserValue(path: readonly string[], key: string): boolean {
  if (path.at(-1) === "resolution") return key === "value";
  return (path.length === 0 || path.at(-1) === "task") && (key === "data" || key === "jobData");
}

/** Returns `null` as such, because many libraries send it for a call that has no body. */
export function readBody(text: string): JsonBody | null | undefined {
  if (text === "") return undefined;
  const body = new JsonBody(text);
  return body.text === "null" ? null : body;
}

/** The JSON text of a request's body. Undefined if it has none. */
export function textOfBody(body: unknown): string | undefined {
  return body instanceof JsonBody ? body.text : undefined;
}
