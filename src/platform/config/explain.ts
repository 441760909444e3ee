// Converts schema errors to faults that name the source, the value and the remedy.
import type { z } from "zod";
import type { ConfigFault } from "./errors.js";
import { keysOf, leafAt } from "./leaves.js";
import { nearest } from "../../contract/input/nearest.js";

/** Returns the origin of the value at `path`: a file position or an environment variable. */
export type SourceOf = (path: readonly string[]) => string;

/** Converts one schema issue to faults. Each unknown key gets its own. */
export function explainIssue(
  issue: z.core.$ZodIssue,
  input: unknown,
  sourceOf: SourceOf,
): ConfigFault[] {
  const path = issue.path.map(String);
  if (issue.code === "unrecognized_keys") {
    return issue.keys.map((key) => unknownKey([...path, key], keysOf(path), sourceOf));
  }
  if (issue.code === "invalid_key") {
    const [fault] = issue.issues;
    const problem = `its name ${fault?.message ?? "is invalid"}`;
    return [{ source: sourceOf(path), problem, remedy: "rename it" }];
  }
  return [
    {
      source: sourceOf(path),
      value: formatValue(path, valueAt(input, path)),
      problem: problemOf(issue),
      remedy: remedyOf(path),
    },
  ];
}

function unknownKey(
  path: readonly string[],
  known: readonly string[],
  sourceOf: SourceOf,
): ConfigFault {
  const suggestion = nearest(path.at(-1) ?? "", known);
  return {
    source: sourceOf(path),
    problem: "unknown key",
    remedy:
      suggestion === undefined
        ? `valid keys: ${known.join(", ")}`
        : `did you mean "${suggestion}"?`,
  };
}

function problemOf(issue: z.core.$ZodIssue): string {
  switch (issue.code) {
    case "invalid_type":
      return issue.expected === "int" ? "is not an integer" : `is not a valid ${issue.expected}`;
    case "too_small":
      return issue.origin === "string" ? "is empty" : `is less than ${String(issue.minimum)}`;
    case "too_big":
      return `is greater than ${String(issue.maximum)}`;
    case "invalid_value":
      return "is not an allowed value";
    default:
      return issue.message;
  }
}

function remedyOf(path: readonly string[]): string {
  // A list item uses the description of its list.
  const leaf = leafAt(path) ?? leafAt(path.filter((part) => !/^\d+$/.test(part)));
  if (leaf === undefined) return `expected an object with the keys ${keysOf(path).join(", ")}`;
  const descriptionSuffix =
    leaf.description === undefined ? "" : ` (${leaf.description.replace(/\.$/, "")})`;
  return `expected ${leaf.accepts}${descriptionSuffix}`;
}

export function valueAt(input: unknown, path: readonly string[]): unknown {
  let value = input;
  for (const key of path) {
    value = typeof value === "object" && value !== null ? Reflect.get(value, key) : undefined;
  }
  return value;
}

const MAX_SHOWN_LENGTH = 60;

/** The name of a file that holds a secret is not itself secret. */
const SECRET = /(password|secret|token)(?!.*File$)/i;

function isSecret(path: readonly string[]): boolean {
  return path.some((key) => SECRET.test(key));
}

/** Masks secrets and URL passwords, so that the value is safe to print or log. */
export function maskedValue(path: readonly string[], value: unknown): unknown {
  if (value === undefined) return undefined;
  if (isSecret(path) && typeof value !== "boolean") {
    return Array.isArray(value) ? value.map(() => "***") : "***";
  }
  return path.at(-1) === "url" && typeof value === "string" ? maskPassword(value) : value;
}

function formatValue(path: readonly string[], value: unknown): string {
  if (isSecret(path)) return "***";
  const masked = value === undefined ? "nothing" : JSON.stringify(maskedValue(path, value));
  return masked.length > MAX_SHOWN_LENGTH ? `${masked.slice(0, MAX_SHOWN_LENGTH)}…` : masked;
}

/** Hides the password of a URL: `redis://user:***@host`. */
export function maskPassword(url: string): string {
  return url.replace(/(\/\/[^:@/]*):[^@]*@/, "$1:***@");
}
