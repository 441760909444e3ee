// Names the classes of a step's error, so that another build of the program can find them again.
import {
  ChildFailedError,
  MeshRequestError,
  NonRetryableError,
  RetryAfterError,
  StepTimeoutError,
} from "../handler.js";
import { MAX_PROPERTY_LENGTH } from "./error-data.js";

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
  MeshRequestError,
];

/** A minifier gives such a name to another class in each build, and in each scope. */
const MINIFIED_NAME = /^[\w$]{0,3}(?:\$\d+)?$/;
/** What a bundler adds to keep a name unique. */
const BUNDLER_AFFIXES = /^_|\$?\d+$/g;
/** Stored for an unregistered class with a minified name. */
const UNNAMED = "?";

/**
 * Lets replayed step errors keep these classes, so that `instanceof` works. A replay restores the
 * prototype and the stored properties, and does not call the constructor.
 *
 * Write `registerErrors({ CardDeclined })`. The key is stored, and replaces a `name` of the class that a bundler
 * has changed. After renaming a class, add its old name as a further key.
 *
 * @throws TypeError for anything but an object of subclasses of `Error`
 */
export function registerErrors(...groups: readonly Readonly<Record<string, ErrorClass>>[]): void {
  for (const group of groups) {
    if (!/Object|Module/.test(Object.prototype.toString.call(group)))
      throw invalidClassError(group);
    for (const [name, errorClass] of Object.entries(group)) register(name, errorClass);
  }
}

function register(name: string, errorClass: ErrorClass): void {
  const isClass = typeof errorClass === "function" && errorClass.prototype !== undefined;
  if (!isClass || name === "" || name === UNNAMED || name.includes(",")) throw invalidClassError();
  registeredClasses.set(name, errorClass);
  // `new.target.name` reads the runtime name. A library may depend on one that it chose.
  if (mayBeRenamed(errorClass.name, name))
    Reflect.defineProperty(errorClass, "name", { value: name });
}

/** A class without a key would be matched by its runtime name, which a minifier changes in each build. */
function invalidClassError(given?: unknown): TypeError {
  const name =
    typeof given === "function" && !MINIFIED_NAME.test(given.name) ? given.name : "CardDeclined";
  return new TypeError(
    `registerErrors takes an object of error classes: write registerErrors({ ${name} })`,
  );
}

function mayBeRenamed(runtimeName: string, name: string): boolean {
  return MINIFIED_NAME.test(runtimeName) || runtimeName.replace(BUNDLER_AFFIXES, "") === name;
}

/** The names of the error's class and its superclasses. */
export function classNamesOf(error: unknown): string[] {
  const names: string[] = [];
  if (typeof error !== "object" || error === null) return names;
  let prototype = Object.getPrototypeOf(error) as object | null;
  for (; prototype !== null; prototype = Object.getPrototypeOf(prototype) as object | null)
    names.push(storedNameOf(prototype.constructor));
  return names.slice(0, -1);
}

function storedNameOf(errorClass: { readonly name?: unknown } | undefined): string {
  const name = String(errorClass?.name).slice(0, MAX_PROPERTY_LENGTH);
  if (registeredClasses.get(name) === errorClass) return name;
  for (const [key, registered] of registeredClasses) if (registered === errorClass) return key;
  return MINIFIED_NAME.test(name) ? UNNAMED : name;
}

/**
 * The class of each name from `classNamesOf`, if it is known.
 * @param errorName the error's `name`. It identifies a class that was stored under a bundler's name.
 */
export function classesNamed(
  names: readonly string[],
  errorName: string,
): (ErrorClass | undefined)[] {
  const classes = names.map(classNamed);
  const named = MINIFIED_NAME.test(errorName) ? undefined : classNamed(errorName);
  if (named === undefined) return classes;
  // A subclass inherits `name`, so only the class at the same depth can be the named one.
  const position = names.length - 1 - classNamesOf(named.prototype).length;
  const stored = names[position];
  const isMatch =
    stored === UNNAMED
      ? registeredClasses.has(errorName)
      : stored !== undefined && stored !== "" && mayBeRenamed(stored, errorName);
  if (isMatch) classes[position] ??= named;
  return classes;
}

function classNamed(name: string): ErrorClass | undefined {
  return registeredClasses.get(name) ?? BUILT_IN_CLASSES.find((one) => one.name === name);
}
