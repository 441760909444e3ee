// Stores a step's error as JSON, and makes a copy of it for a replay.
import { propertyOf, taskErrorOf } from "../outcome.js";
import { classesNamed, classNamesOf } from "./error-classes.js";
import { CODE_KEYS, ErrorDataCopier, MAX_PROPERTIES, restoreData } from "./error-data.js";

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

const LOST_CLASS =
  "has lost its class: throw an Error, and pass its class to registerErrors({ MyError })";
const LOST_PROPERTY =
  "lacks a property that the handler read: read it inside the step, and return it or copy it to the error";

type StoredError =
  | string
  | (Pick<Error, "name" | "message"> & {
      [CLASS_KEY]?: string;
      [CAUSE_KEY]?: StoredError;
      [OMITTED_KEY]?: string[];
    });

/** An error and all the errors that it wraps. */
export function sourcesOf(thrown: unknown): ReadonlySet<unknown> {
  const sources = new Set([thrown]);
  for (const source of sources) {
    if (!Error.isError(source)) continue;
    const [cause, members] = [propertyOf(source, "cause"), propertyOf(source, "errors")];
    if (cause !== undefined) sources.add(cause);
    if (Array.isArray(members)) for (const member of members) sources.add(member);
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

/** @param onLoss is called if some code looks at a part that the copy lacks, with that problem and its remedy */
export function restoreError(json: string, onLoss: (loss: string) => void): unknown {
  return fromStoredError(JSON.parse(json) as StoredError, onLoss);
}

function fromStoredError(stored: StoredError, onLoss: (loss: string) => void): unknown {
  if (typeof stored === "string") return stored;
  const {
    [CLASS_KEY]: names = stored.name === "NonRetryableError" ? stored.name : "",
    [CAUSE_KEY]: cause,
    [OMITTED_KEY]: omitted = [],
    ...ownProperties
  } = stored;
  const found = classesNamed(names.split(","), stored.name);
  const prototype = (found.find(Boolean) ?? Error).prototype as object;
  const error = new Error(stored.message);
  Object.setPrototypeOf(error, found[0] ? prototype : lostClass(prototype, onLoss));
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
  if (cause !== undefined) define("cause", fromStoredError(cause, onLoss));
  return error;
}

/** Stands in for an unknown class. `instanceof` walks through this link of the prototype chain. */
function lostClass(base: object, onLoss: (loss: string) => void): object {
  return new Proxy(Object.create(base) as object, {
    getPrototypeOf: () => (onLoss(LOST_CLASS), base),
  });
}
