// Reads the fields of a form. Errors are sentences that the form can show.
import { DURATION_RULE, parseDurationMs } from "../../contract/input/duration.js";
import { scanJson } from "../../contract/input/json-scan.js";

const MAX_CONFLICT_CHARS = 500;

/** @param conflicts the current values that the form would overwrite */
export function conflictError(subject: string, conflicts: readonly string[]): Error {
  const values = conflicts.map((one) => one.slice(0, MAX_CONFLICT_CHARS)).join(", and ");
  return new Error(
    `The ${subject} was changed after you opened this form. Now ${values}. Save again to overwrite that.`,
  );
}

/** The trimmed text of a field; empty if the form has no such field. */
export function fieldText(fields: FormData, name: string): string {
  const value = fields.get(name);
  return typeof value === "string" ? value.trim() : "";
}

/**
 * Parses a duration into milliseconds.
 * @throws Error if the text is not a duration. Only 0 needs no unit.
 */
export function parseDurationField(title: string, text: string): number {
  const ms = parseDurationMs(text);
  if (ms === undefined) throw new Error(`${title} ${DURATION_RULE}.`);
  return ms;
}

/**
 * Parses JSON. Empty text means null.
 * @throws Error if the text is not valid JSON
 */
export function parseJsonField(field: string, text: string): unknown {
  if (text === "") return null;
  try {
    return parseFormJson(field, text);
  } catch (error) {
    if (error instanceof RangeError) throw error;
    const reason = error instanceof Error ? error.message : String(error);
    throw new Error(
      `The ${field} is not valid JSON: ${reason}. Put strings in quotes: "Hello World".`,
      { cause: error },
    );
  }
}

// Parses JSON typed into a form. The page serializes it again, so the gateway cannot detect what
// JSON.parse has silently changed.

/** @throws SyntaxError for invalid JSON; RangeError for a duplicate key or a number that would change */
export function parseFormJson(field: string, text: string): unknown {
  const parsed: unknown = JSON.parse(text);
  const fault = scanJson(new TextEncoder().encode(text));
  if (fault === undefined) return parsed;
  throw new RangeError(`${[field, ...fault.path].join(".")} ${fault.problem}`);
}
