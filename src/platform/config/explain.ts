// Converts schema errors to faults that name the source, the value and the remedy.
import type { z } from "zod";
import { hideSecrets } from "../../contract/input/secret-text.js";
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

/** Masks secrets and URL passwords, also in a setting that is not meant for them, so that the value is safe to print. */
export function maskedValue(path: readonly string[], value: unknown): unknown {
  if (value === undefined) return undefined;
  if (Array.isArray(value)) return value.map((item) => maskedValue(path, item));
  if (isSecret(path) && typeof value !== "boolean") return "***";
  if (typeof value === "string") {
    const isUrl = /url$/i.test(path.at(-1) ?? "") && !/^taskmesh/.test(value);
    return isUrl ? maskPassword(value) : hideSecrets(value);
  }
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value).map(([key, inner]) => [key, maskedValue([...path, key], inner)]),
  );
}

function formatValue(path: readonly string[], value: unknown): string {
  if (isSecret(path)) return "***";
  const masked = value === undefined ? "nothing" : JSON.stringify(maskedValue(path, value));
  return masked.length > MAX_SHOWN_LENGTH ? `${masked.slice(0, MAX_SHOWN_LENGTH)}…` : masked;
}

/** Hides the password of a URL: `redis://user:***@host`. The URL may be malformed, or the password not encoded. */
export function maskPassword(url: string): string {
  const hasScheme = /^\w+:\/\//.test(url);
  // Without a colon, the text before the @ is more likely a password than a user.
  const masked = url
    .replace(/^(\w+:\/\/)?([^:@/]*:)?.*@/s, "$1$2***@")
    .replaceAll(/(?<=[?&]\w*(?:password|token)=)[^&]*/gi, "***");
  return hasScheme ? masked : hideSecrets(masked);
}
