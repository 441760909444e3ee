// Checks that option values can be encoded and sent. The nodes check their limits.
import { unknownOptionRule } from "../../contract/input/nearest.js";
import { invalidField } from "./client-errors.js";

/** A predicate, and the error text that follows the option's name if it fails. */
export type Rule = readonly [isValid: (value: unknown) => boolean, expected: string];

/** One rule per option. */
export type Rules<Options> = Readonly<Record<keyof Options, Rule>>;

const MAX_UINT32 = 4_294_967_295;

export function isUint32(value: unknown): boolean {
  return Number.isInteger(value) && Number(value) >= 0 && Number(value) <= MAX_UINT32;
}

export function isString(value: unknown): value is string {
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
export function hasAll(...names: readonly string[]): (value: unknown) => boolean {
  return (value) =>
    isObject(value) && names.every((name) => (Reflect.get(value, name) ?? null) !== null);
}

/** Returns a predicate for strings that are keys of the given object. */
export function isOneOf(expected: object): (value: unknown) => boolean {
  return (value) => isString(value) && Object.hasOwn(expected, value);
}

export const UINT32: Rule = [isUint32, "must be a non-negative whole number below 2^32"];
export const DURATION: Rule = [
  (value) => Number.isSafeInteger(value) && Number(value) >= 0,
  "must be a non-negative whole number of milliseconds",
];
export const STRING: Rule = [isString, "must be a string"];
/** In a filter, an empty name would select every task. */
export const NAME: Rule = [
  (value) => isString(value) && value !== "",
  "must be a non-empty string",
];
/** Encoding replaces unpaired surrogates, which would merge distinct keys before a node sees them. */
export const KEY: Rule = [
  (value) => isString(value) && value.isWellFormed(),
  "must be a string of well-formed Unicode",
];
export const STRINGS: Rule = [
  (value) => Array.isArray(value) && value.every(isString),
  "must be an array of strings",
];
export const FUNCTIONS: Rule = [
  (value) => Array.isArray(value) && value.every((item) => typeof item === "function"),
  "must be an array of functions",
];
export const FLAG: Rule = [(value) => typeof value === "boolean", "must be true or false"];
export const DATE: Rule = [
  (value) => value instanceof Date && Number.isFinite(value.getTime()),
  "must be a valid Date",
];
/** For an option that is validated by the code that reads it. */
export const ANY: Rule = [() => true, ""];

/**
 * @param path path of the options object, with a trailing dot, or empty at the top level
 * @throws RefusedError "invalid_field" for an invalid value or an unknown option
 */
export function validateOptions(
  rules: Readonly<Record<string, Rule>>,
  options: unknown,
  path = "",
): void {
  if (!isObject(options)) throw invalidField(path.slice(0, -1) || "options", "must be an object");
  for (const [name, value] of Object.entries(options)) {
    const rule = Object.hasOwn(rules, name) ? rules[name] : undefined;
    if (rule === undefined)
      throw invalidField(path + name, unknownOptionRule(name, Object.keys(rules)));
    const [isValid, expected] = rule;
    if (value !== undefined && !isValid(value)) throw invalidField(path + name, expected);
  }
}

/**
 * Rejects a filter's field that is present without a value, such as a tenant that is undefined.
 * @param optional the fields that select nothing
 * @throws RefusedError "invalid_field"
 */
export function requireValues(filter: unknown, ...optional: readonly string[]): void {
  if (!isObject(filter)) throw invalidField("filter", "must be an object");
  for (const [name, value] of Object.entries(filter) as [string, unknown][]) {
    const isEmpty = [value].flat().some((one) => (one ?? "") === "");
    if (isEmpty && !optional.includes(name))
      throw invalidField(name, "is empty, which would match every task: give a value, or omit it");
  }
}

/** @throws RefusedError "invalid_field" if a required option is missing */
export function requireOptions<Options extends object>(
  rules: Rules<Options>,
  options: Options,
  ...names: readonly (keyof Options & string)[]
): void {
  const missing = names.find((name) => options[name] === undefined);
  if (missing !== undefined) throw invalidField(missing, rules[missing][1]);
}

/** @throws RefusedError "invalid_field" */
export function requireString(field: string, value: unknown): void {
  if (!isString(value)) throw invalidField(field, "must be a string");
}

type WithoutNulls<Options> = { [Name in keyof Options]: Exclude<Options[Name], null> };

/** Treats null options as omitted. Anything but an object is returned for `validateOptions` to reject. */
export function withoutNulls<Options>(options: Options): WithoutNulls<Options> {
  if (!isObject(options) || !Object.values(options).includes(null))
    return options as WithoutNulls<Options>;
  const entries = Object.entries(options as Record<string, unknown>).map(([name, value]) => [
    name,
    value ?? undefined,
  ]);
  return Object.fromEntries(entries) as WithoutNulls<Options>;
}
