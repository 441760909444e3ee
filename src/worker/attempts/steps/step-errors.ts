// Stores a step's error as JSON, and makes a copy of it for a replay.
import { markedName } from "../../../contract/marker-names.js";
import {
  ChildFailedError,
  NonRetryableError,
  RetryAfterError,
  StepTimeoutError,
} from "../handler.js";
import { propertyOf, taskErrorOf } from "../outcome.js";

const MAX_CAUSES = 3;
/** The property that holds the name of the error's class. */
const CLASS_KEY = "taskmesh:class";
const CAUSE_KEY = "taskmesh:cause";
/** The property that lists the properties that were not stored. */
const OMITTED_KEY = "taskmesh:omitted";
const MAX_OMITTED_LENGTH = 100;
/** These are often not enumerable, or are getters of the class. */
const NON_ENUMERABLE_KEYS = ["cause", "response"];
const STANDARD_KEYS = new Set(["name", "message", "stack"]);

export const LOST_CLASS =
  "has lost its class. For instanceof to work, throw an Error and pass its class to registerErrors";
const LOST_PROPERTY =
  "lacks a property that the handler read. Read it inside the step, and return it or copy it to the error";

type StoredError =
  | string
  | (Pick<Error, "name" | "message"> & {
      [CLASS_KEY]?: string;
      [CAUSE_KEY]?: StoredError;
      [OMITTED_KEY]?: string[];
    });

export type ErrorClass = abstract new (...args: never[]) => Error;

/** Shared by all copies of the SDK in this thread: a node and its handler module each load their own. */
const REGISTRY = Symbol.for("taskmesh.errorClasses");
const registeredClasses = ((globalThis as { [REGISTRY]?: Map<string, ErrorClass> })[REGISTRY] ??=
  new Map());
const BUILT_IN_CLASSES = [
  Error,
  TypeError,
  RangeError,
  SyntaxError,
  ReferenceError,
  URIError,
  DOMException,
  NonRetryableError,
  RetryAfterError,
  StepTimeoutError,
  ChildFailedError,
];

/**
 * Lets replayed step errors keep these classes, so that `instanceof` works. A replay restores the
 * prototype and the stored properties, and does not call the constructor. Classes are matched by name.
 *
 * @throws TypeError for anything but a named subclass of `Error`
 */
export function registerErrors(...errorClasses: readonly ErrorClass[]): void {
  for (const errorClass of errorClasses) {
    if (
      typeof errorClass !== "function" ||
      errorClass.name === "" ||
      errorClass.prototype === undefined
    )
      throw new TypeError(
        "registerErrors takes named error classes, such as registerErrors(CardDeclined)",
      );
    registeredClasses.set(errorClass.name, errorClass);
  }
}

/** Identifies a step's nth failed try in the names of markers. */
export function tryIdOf(step: string, count: number): string {
  return `${count}:${markedName(step)}`;
}

/** An error and all the errors that it wraps. */
export function sourcesOf(thrown: unknown): ReadonlySet<unknown> {
  const sources = new Set([thrown]);
  for (const source of sources) {
    if (source instanceof Error && source.cause !== undefined) sources.add(source.cause);
    if (source instanceof AggregateError) for (const member of source.errors) sources.add(member);
  }
  return sources;
}

/** Keeps the name, the message, small plain data, the codes in objects such as `response`, and causes. */
export function serializeError(error: unknown): string {
  return JSON.stringify(toStoredError(error, MAX_CAUSES, new ErrorDataCopier()));
}

function toStoredError(
  error: unknown,
  remainingCauses: number,
  copier: ErrorDataCopier,
): StoredError {
  const { name, message } = taskErrorOf(error);
  if (typeof error === "string") return message;
  const cause = propertyOf(error, "cause");
  const hasCause = remainingCauses > 0 && cause instanceof Error;
  const isExtraKey = (key: string): boolean =>
    !STANDARD_KEYS.has(key) && !(hasCause && key === "cause");
  const keys = new Set([
    ...Object.keys(error ?? {}).slice(0, MAX_PROPERTIES),
    ...CODE_KEYS,
    ...NON_ENUMERABLE_KEYS,
  ]);
  const properties = new Map(
    [...keys]
      .filter(isExtraKey)
      .map((key) => [key, copier.copyProperty(key, propertyOf(error, key))] as const)
      .filter(([, value]) => value !== undefined),
  );
  const omitted = Object.getOwnPropertyNames(error ?? {})
    .filter((key) => isExtraKey(key) && !properties.has(key) && key.length <= MAX_OMITTED_LENGTH)
    .filter((key) => propertyOf(error, key) !== undefined)
    .slice(0, MAX_PROPERTIES);
  return {
    ...Object.fromEntries(properties),
    name,
    message,
    [CLASS_KEY]: classNamesOf(error).join(),
    ...(omitted.length > 0 && { [OMITTED_KEY]: omitted }),
    ...(hasCause && { [CAUSE_KEY]: toStoredError(cause, remainingCauses - 1, copier) }),
  };
}

export interface RestoredError {
  readonly error: unknown;
  /** If the copy may differ from the original in a way that matters, returns the reason and the remedy. */
  readonly loss: () => string | undefined;
  /** Like `loss`, but only once some code has looked at what is missing. */
  readonly noticedLoss: () => string | undefined;
  /** Call it after the SDK itself has inspected the error. */
  readonly resetNoticed: () => void;
}

export function restoreError(json: string): RestoredError {
  let loss: string | undefined;
  let noticedLoss: string | undefined;
  const notice = (found: string): string => (loss = noticedLoss = found);
  const error = fromStoredError(JSON.parse(json) as StoredError, notice);
  const resetNoticed = (): undefined => (noticedLoss = undefined);
  resetNoticed();
  if (loss === LOST_CLASS) {
    // `instanceof` walks through this link of the prototype chain.
    const link = new Proxy(Object.create(Object.getPrototypeOf(error) as object) as object, {
      getPrototypeOf: (target) => ((noticedLoss ??= LOST_CLASS), Reflect.getPrototypeOf(target)),
      get: (target, key, receiver): unknown => {
        if (key === "constructor") noticedLoss ??= LOST_CLASS;
        return Reflect.get(target, key, receiver);
      },
    });
    Object.setPrototypeOf(error, link);
  }
  return { error, loss: () => loss, noticedLoss: () => noticedLoss, resetNoticed };
}

function fromStoredError(stored: StoredError, onLoss: (loss: string) => void): unknown {
  if (typeof stored === "string") return stored;
  const {
    [CLASS_KEY]: names = stored.name === "NonRetryableError" ? stored.name : "",
    [CAUSE_KEY]: cause,
    [OMITTED_KEY]: omitted = [],
    ...ownProperties
  } = stored;
  const found = names
    .split(",")
    .map(
      (name): ErrorClass | undefined =>
        registeredClasses.get(name) ?? BUILT_IN_CLASSES.find((one) => one.name === name),
    );
  if (found[0] === undefined) onLoss(LOST_CLASS);
  const error = new Error(stored.message);
  Object.setPrototypeOf(error, (found.find(Boolean) ?? Error).prototype as object);
  // A class may declare a property as a getter, in which case assignment would throw.
  const define = (key: string, value: unknown): unknown =>
    Object.defineProperty(error, key, {
      value,
      writable: true,
      enumerable: true,
      configurable: true,
    });
  const onMissing = (): undefined => {
    onLoss(LOST_PROPERTY);
  };
  for (const [key, value] of Object.entries(ownProperties))
    define(key, restoreData(value, onMissing));
  for (const key of omitted) {
    const set = (newValue: unknown): unknown => define(key, newValue);
    Object.defineProperty(error, key, { get: onMissing, set, configurable: true });
  }
  if (cause !== undefined) {
    // Data missing from the cause matters only once the handler has read the cause.
    let causeLoss: string | undefined;
    let isRead = false;
    const copy = fromStoredError(cause, (loss) => (isRead ? onLoss(loss) : (causeLoss = loss)));
    const get = (): unknown => {
      isRead = true;
      if (causeLoss !== undefined) onLoss(causeLoss);
      return copy;
    };
    const set = (newValue: unknown): unknown => define("cause", newValue);
    Object.defineProperty(error, "cause", { get, set, enumerable: true, configurable: true });
  }
  return error;
}

/** The names of the error's class and its superclasses. */
function classNamesOf(error: unknown): string[] {
  const names: string[] = [];
  if (typeof error !== "object" || error === null) return names;
  let prototype = Object.getPrototypeOf(error) as object | null;
  for (; prototype !== null; prototype = Object.getPrototypeOf(prototype) as object | null)
    names.push(
      String((prototype as { constructor?: { name?: string } }).constructor?.name).slice(
        0,
        MAX_PROPERTY_LENGTH,
      ),
    );
  return names.slice(0, -1);
}

// Stores the nested data of a step's error. A restored copy reports when the handler reads a part that was not
// stored.

const MAX_PROPERTY_LENGTH = 1_024;
const MAX_PROPERTIES = 50;
const MAX_DEPTH = 5;
/** The total limit for the objects and arrays of one error, in characters of JSON. */
const MAX_NESTED_LENGTH = 4_096;
/** Properties that are kept for any object, such as a `Response`. */
const CODE_KEYS = ["code", "status", "statusCode"];
/** HTTP clients attach their credentials to errors under such names. */
const SENSITIVE_KEY =
  /^(?:config|options|req|request)$|headers|^auth$|authorization|cookie|credential|passw|secret|token|api.?key/i;
/** Marks an object that lacks some properties of its original. */
const PARTIAL_KEY = "taskmesh:partial";
/** The runtime and the SDK look these up on any value. */
const IMPLICITLY_READ_KEYS = new Set(["then", "toJSON"]);

class ErrorDataCopier {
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
function restoreData(stored: unknown, onMissing: () => void): unknown {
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
