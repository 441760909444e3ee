// Stores the nested data of a step's error. A restored copy reports when the handler reads a part that was not
// stored.
import { propertyOf } from "../outcome.js";

export const MAX_PROPERTY_LENGTH = 1_024;
export const MAX_PROPERTIES = 50;
const MAX_DEPTH = 5;
/** The total limit for the objects and arrays of one error, in characters of JSON. */
const MAX_NESTED_LENGTH = 4_096;
/** Properties that are kept for any object, such as a `Response`. */
export const CODE_KEYS = ["code", "status", "statusCode"];
/** HTTP clients attach their credentials to errors under such names. */
const SENSITIVE_KEY =
  /^(?:config|options|req|request)$|headers|^auth$|authorization|cookie|credential|passw|secret|token|api.?key/i;
/** Marks an object that lacks some properties of its original. */
const PARTIAL_KEY = "taskmesh:partial";
/** The runtime and the SDK look these up on any value. */
const IMPLICITLY_READ_KEYS = new Set(["then", "toJSON"]);

export class ErrorDataCopier {
  #remainingLength = MAX_NESTED_LENGTH;

  /** Returns the storable copy of an error's property, or undefined if it is omitted. */
  copyProperty(key: string, value: unknown): unknown {
    return isSmallJson(value) ? value : (this.#copy(key, value, MAX_DEPTH) ?? codesOnly(value));
  }

  #copy(key: string, value: unknown, depth: number): unknown {
    if (SENSITIVE_KEY.test(key)) return undefined;
    const isScalar = isSmallJson(value);
    const length = key.length + (isScalar ? JSON.stringify(value).length : 0) + 4;
    if (length > this.#remainingLength) return undefined;
    this.#remainingLength -= length;
    if (isScalar) return value;
    if (depth === 0 || typeof value !== "object" || value === null) return undefined;
    if (Array.isArray(value)) {
      if (value.length > MAX_PROPERTIES) return undefined;
      const items = Array.from(value, (item) => this.#copy("", item, depth - 1));
      return items.includes(undefined) ? undefined : items;
    }
    if (!isPlainObject(value)) return codesOnly(value);
    const keys = Object.keys(value).filter((one) => propertyOf(value, one) !== undefined);
    const entries = keys
      .slice(0, MAX_PROPERTIES)
      .map((one) => [one, this.#copy(one, propertyOf(value, one), depth - 1)] as const)
      .filter(([, copy]) => copy !== undefined);
    const copy = Object.fromEntries(entries);
    return entries.length === keys.length
      ? copy
      : { ...copy, ...codesOnly(value), [PARTIAL_KEY]: true };
  }
}

/** Rebuilds stored data. `onMissing` is called on a read of a property that may have been omitted. */
export function restoreData(stored: unknown, onMissing: () => void): unknown {
  if (typeof stored !== "object" || stored === null) return stored;
  if (Array.isArray(stored)) return stored.map((item) => restoreData(item, onMissing));
  const entries = Object.entries(stored).filter(([key]) => key !== PARTIAL_KEY);
  const copy = Object.fromEntries(entries.map(([key, one]) => [key, restoreData(one, onMissing)]));
  if (!(PARTIAL_KEY in stored)) return copy;
  const has = (target: object, key: string | symbol): boolean => {
    if (typeof key === "string" && !(key in target) && !IMPLICITLY_READ_KEYS.has(key)) onMissing();
    return key in target;
  };
  return new Proxy(copy, {
    has,
    get: (target, key): unknown => (has(target, key) ? Reflect.get(target, key) : undefined),
    ownKeys: (target) => (onMissing(), Reflect.ownKeys(target)),
  });
}

function codesOnly(value: unknown): object | undefined {
  const candidates = CODE_KEYS.map((key) => [key, propertyOf(value, key)] as const);
  const codes = candidates.filter(([, code]) => isSmallJson(code));
  return codes.length === 0 ? undefined : { ...Object.fromEntries(codes), [PARTIAL_KEY]: true };
}

/** Also true for an object of another realm, such as Jest's sandbox. */
function isPlainObject(value: object): boolean {
  const prototype = Object.getPrototypeOf(value) as object | null;
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

function isSmallJson(value: unknown): boolean {
  if (typeof value === "string") return value.length <= MAX_PROPERTY_LENGTH;
  return (
    value === null ||
    typeof value === "boolean" ||
    (typeof value === "number" && Math.abs(value) <= Number.MAX_SAFE_INTEGER)
  );
}
