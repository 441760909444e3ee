// Checks that option values can be encoded and sent. The nodes check their limits.
import { invalidField } from "./client-errors.js";

/** A predicate, and the error text that follows the option's name if it fails. */
export type Rule = readonly [holds: (value: unknown) => boolean, words: string];

/** One rule per option. */
export type Rules<Options> = Readonly<Record<keyof Options, Rule>>;

const HIGHEST_WHOLE = 4_294_967_295;

export function isWhole(value: unknown): boolean {
  return Number.isInteger(value) && Number(value) >= 0 && Number(value) <= HIGHEST_WHOLE;
}

export function isText(value: unknown): value is string {
  return typeof value === "string";
}

/** Like `Array.isArray`, but does not narrow the items of a readonly array to `any`. */
export function isArray(value: unknown): boolean {
  return Array.isArray(value);
}

export function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}

/** Returns a predicate for objects that have a non-null value for each name. */
export function hasEach(...names: readonly string[]): (value: unknown) => boolean {
  return (value) =>
    isObject(value) && names.every((name) => (Reflect.get(value, name) ?? null) !== null);
}

/** Returns a predicate for strings that are keys of the given object. */
export function isOneOf(words: object): (value: unknown) => boolean {
  return (value) => isText(value) && Object.hasOwn(words, value);
}

export const WHOLE: Rule = [isWhole, "must be a non-negative whole number"];
export const DURATION: Rule = [
  (value) => Number.isSafeInteger(value) && Number(value) >= 0,
  "must be a non-negative whole number of milliseconds",
];
export const TEXT: Rule = [isText, "must be a string"];
/** Encoding replaces unpaired surrogates, which would merge distinct keys before a node sees them. */
export const KEY: Rule = [
  (value) => isText(value) && value.isWellFormed(),
  "must be a string of well-formed Unicode",
];
export const TEXTS: Rule = [
  (value) => Array.isArray(value) && value.every(isText),
  "must be an array of strings",
];
export const FUNCTIONS: Rule = [
  (value) => Array.isArray(value) && value.every((item) => typeof item === "function"),
  "must be an array of functions",
];
export const FLAG: Rule = [(value) => typeof value === "boolean", "must be true or false"];

/**
 * @param path path of the options object, with a trailing dot, or empty at the top level
 * @throws RefusedError "invalid_field" for an invalid value or an unknown option
 */
export function holdTo(rules: Readonly<Record<string, Rule>>, given: unknown, path = ""): void {
  if (!isObject(given)) throw invalidField(path.slice(0, -1) || "options", "must be an object");
  for (const [name, value] of Object.entries(given)) {
    const rule = Object.hasOwn(rules, name) ? rules[name] : undefined;
    if (rule === undefined) {
      throw invalidField(
        path + name,
        `is not a valid option; valid options: ${Object.keys(rules).join(", ")}`,
      );
    }
    const [holds, words] = rule;
    if (value !== undefined && !holds(value)) throw invalidField(path + name, words);
  }
}

/** @throws RefusedError "invalid_field" if a required option is missing */
export function requireEach<Options extends object>(
  rules: Rules<Options>,
  given: Options,
  ...names: readonly (keyof Options & string)[]
): void {
  const missing = names.find((name) => given[name] === undefined);
  if (missing !== undefined) throw invalidField(missing, rules[missing][1]);
}

/** @throws RefusedError "invalid_field" */
export function requireText(field: string, value: unknown): void {
  if (!isText(value)) throw invalidField(field, "must be a string");
}

type WithoutNulls<Options> = { [Name in keyof Options]: Exclude<Options[Name], null> };

/** Treats null options as omitted. Anything but an object is returned for `holdTo` to reject. */
export function withoutNulls<Options>(given: Options): WithoutNulls<Options> {
  if (!isObject(given) || !Object.values(given).includes(null))
    return given as WithoutNulls<Options>;
  const entries = Object.entries(given as Record<string, unknown>).map(([name, value]) => [
    name,
    value ?? undefined,
  ]);
  return Object.fromEntries(entries) as WithoutNulls<Options>;
}
