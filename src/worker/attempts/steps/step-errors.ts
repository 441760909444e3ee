// Stores a step's error as JSON, and makes a copy of it for a replay.
import { markedName } from "../../../contract/marker-names.js";
import { propertyOf, taskErrorOf } from "../outcome.js";
import { classesNamed, classNamesOf } from "./error-classes.js";
import { CODE_KEYS, ErrorDataCopier, MAX_PROPERTIES, restoreData } from "./error-data.js";

export { type ErrorClass, registerErrors } from "./error-classes.js";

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
  "has lost its class. For instanceof to work, throw an Error and pass its class to registerErrors({ MyError })";
const LOST_PROPERTY =
  "lacks a property that the handler read. Read it inside the step, and return it or copy it to the error";

type StoredError =
  | string
  | (Pick<Error, "name" | "message"> & {
      [CLASS_KEY]?: string;
      [CAUSE_KEY]?: StoredError;
      [OMITTED_KEY]?: string[];
    });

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
  const found = classesNamed(names.split(","), stored.name);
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
