// Stores a step's error as JSON, and makes a copy of it for a replay.
import { NonRetryableError, RetryAfterError, StepTimeoutError } from "./handler.js";
import { propertyOf, taskErrorOf } from "./outcome.js";

const MAX_PROPERTY_LENGTH = 1_024;
const MAX_PROPERTIES = 50;
const MAX_CAUSES = 3;
/** Handlers branch on these. Other nested properties may hold credentials, and are not stored. */
const CODES = ["code", "status", "statusCode"];
/** The property that holds the name of the error's class. */
const CLASS = "taskmesh:class";
const CAUSE = "taskmesh:cause";

type StoredError =
  string | (Pick<Error, "name" | "message"> & { [CLASS]?: string; [CAUSE]?: StoredError });

export type ErrorClass = abstract new (...args: never[]) => Error;

/** Shared by all copies of the SDK in this thread: a node and its handler module each load their own. */
const REGISTRY = Symbol.for("taskmesh.errorClasses");
const classes = ((globalThis as { [REGISTRY]?: Map<string, ErrorClass> })[REGISTRY] ??= new Map());
const BUILT_IN = [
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
    classes.set(errorClass.name, errorClass);
  }
}

/** Keeps the name, the message, small properties, the codes in objects such as `response`, and causes. */
export function serializeError(error: unknown): string {
  return JSON.stringify(storedForm(error, MAX_CAUSES));
}

function storedForm(error: unknown, causes: number): StoredError {
  const { name, message } = taskErrorOf(error);
  if (typeof error === "string") return message;
  const properties = Object.entries(error ?? {}).flatMap(([key, value]): [string, unknown][] => {
    if (isSmallJson(value)) return [[key, value]];
    const codes = codesOf(value);
    return codes.length === 0 ? [] : [[key, Object.fromEntries(codes)]];
  });
  const cause = propertyOf(error, "cause");
  return {
    ...Object.fromEntries([...properties.slice(0, MAX_PROPERTIES), ...codesOf(error)]),
    name,
    message,
    [CLASS]: classNamesOf(error).join(),
    ...(causes > 0 && cause instanceof Error && { [CAUSE]: storedForm(cause, causes - 1) }),
    ...(isSmallJson(cause) && { cause }),
  };
}

function codesOf(value: unknown): [string, unknown][] {
  const all = CODES.map((key): [string, unknown] => [key, propertyOf(value, key)]);
  return all.filter(([, code]) => isSmallJson(code));
}

export interface RestoredError {
  readonly error: unknown;
  /** False if `instanceof` may tell the copy from the original. */
  readonly hasClass: boolean;
}

export function restoreError(json: string): RestoredError {
  return restored(JSON.parse(json) as StoredError);
}

function restored(stored: StoredError): RestoredError {
  if (typeof stored === "string") return { error: stored, hasClass: true };
  const {
    [CLASS]: names = stored.name === "NonRetryableError" ? stored.name : "",
    [CAUSE]: cause,
    ...own
  } = stored;
  const properties = cause === undefined ? own : { ...own, cause: restored(cause).error };
  const found = names
    .split(",")
    .map(
      (name): ErrorClass | undefined =>
        classes.get(name) ?? BUILT_IN.find((one) => one.name === name),
    );
  const error = new Error(stored.message);
  Object.setPrototypeOf(error, (found.find(Boolean) ?? Error).prototype as object);
  // A class may declare a property as a getter, which assignment would trip over.
  for (const [key, value] of Object.entries(properties))
    Object.defineProperty(error, key, {
      value,
      writable: true,
      enumerable: true,
      configurable: true,
    });
  return { error, hasClass: found[0] !== undefined };
}

/** Its class and those that it extends. */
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

function isSmallJson(value: unknown): boolean {
  if (typeof value === "string") return value.length <= MAX_PROPERTY_LENGTH;
  return (
    typeof value === "boolean" ||
    (typeof value === "number" && Math.abs(value) <= Number.MAX_SAFE_INTEGER)
  );
}
