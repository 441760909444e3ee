// Converts what a handler returned or threw into a size-limited outcome for the leader. It never throws,
// whatever the handler does.
import { MAX_JSON_DEPTH } from "../../contract/input/json-scan.js";
import { jsonFaultOf, stringifyField } from "../../contract/input/json-text.js";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import type { Suspension } from "../../gen/mesh/v1/steps.js";
import {
  type ErrorCause,
  type ErrorDetails,
  ErrorRelation,
  type TaskError,
} from "../../gen/mesh/v1/task.js";
import type { TaskFailure } from "../../gen/mesh/v1/worker_service.js";
import {
  MAX_VALUE_BYTES,
  SMALL_VALUE_BYTES,
  tooLargeRule,
} from "../../contract/input/value-limits.js";

/** Maximum lengths of an error's strings, in characters. */
export const MAX_ERROR_NAME_LENGTH = 128;
export const MAX_ERROR_MESSAGE_LENGTH = 4_096;
export const MAX_ERROR_STACK_LENGTH = 8_192;
/** Limits on wrapped errors. Their names and codes are limited by `MAX_ERROR_NAME_LENGTH`. */
export const MAX_WRAPPED_ERRORS = 16;
export const MAX_WRAPPED_MESSAGE_LENGTH = 512;
/** Maximum number of stacks kept for an error and its causes. */
const MAX_CAUSES = 5;
/**
 * Longer strings are replaced rather than truncated, because V8 would flatten them first, which could exhaust
 * the heap.
 */
export const MAX_READ_LENGTH = 16_777_216;
const CAUSED_BY = "\ncaused by: ";

export type AttemptResult =
  | { readonly kind: "result"; readonly json: string }
  | {
      readonly kind: "failure";
      readonly failure: TaskFailure;
      /** The first steps whose errors have made a workflow fail. */
      readonly failedSteps?: readonly string[];
      /** The error for the worker's log, if the task must not store it. */
      readonly withheldError?: TaskError;
    }
  | { readonly kind: "suspended"; readonly suspension: Suspension }
  /**
   * The handler did not run, or was terminated by something else. Another node gets the task. `lost` means that
   * the handler may have crashed its host.
   */
  | { readonly kind: "handed-back"; readonly reason: string; readonly lost: boolean };

/** The handler has returned, so another attempt would repeat its effects. */
export class UnusableResult extends Error {
  override readonly name = "UnusableResult";
}

type ReturnedResult = Extract<AttemptResult, { readonly kind: "result" | "failure" }>;

const NULL_RESULT = { kind: "result", json: "null" } as const;

/** Serializes a handler's return value as JSON. `undefined` becomes null. */
export function resultOf(value: unknown): ReturnedResult {
  if (value === undefined || value === null) return NULL_RESULT;
  let json: string | undefined;
  try {
    if (isLongerThan(value, MAX_VALUE_BYTES))
      return unusableResultFailure(
        `the handler's result ${tooLargeRule("too many", MAX_VALUE_BYTES)}`,
      );
    json = stringifyField("result", value);
  } catch (error) {
    // V8 draws the whole path of a cycle, over several lines.
    const reason = describeThrown(error).replace(/\n\s+-->.*\n\s+---/s, ":");
    return unusableResultFailure(`the handler's result is not JSON: ${reason}`);
  }
  return resultOfJson(json ?? NULL_RESULT.json);
}

/** Validates a result that is already JSON text. */
export function resultOfJson(json: string): ReturnedResult {
  const sizeBytes = Buffer.byteLength(json);
  if (sizeBytes > MAX_VALUE_BYTES)
    return unusableResultFailure(
      `the handler's result ${tooLargeRule(sizeBytes, MAX_VALUE_BYTES)}`,
    );
  const fault = jsonFaultOf(json);
  if (fault !== undefined) {
    const value = ["result", ...fault.path].join(".");
    return unusableResultFailure(`the handler's ${value} ${fault.problem}`);
  }
  return { kind: "result", json };
}

/**
 * Converts anything that a handler threw to a failure. A value named NonRetryableError is not retried,
 * regardless of its class. A numeric `retryAfterMs` sets the retry delay. Never throws.
 */
export function failureOf(thrown: unknown): TaskFailure & { readonly error: TaskError } {
  const error = detailedErrorOf(thrown);
  const baseFailure = {
    error,
    retryable: error.name !== "NonRetryableError" && error.name !== "UnusableResult",
    timedOut: false,
  };
  const retryAfterMs = retryAfterOf(thrown);
  return retryAfterMs === undefined ? baseFailure : { ...baseFailure, retryAfterMs };
}

/** The error's retry delay, clamped to the allowed range. Undefined if it has none. */
function retryAfterOf(thrown: unknown): number | undefined {
  const ms = propertyOf(thrown, "retryAfterMs");
  if (typeof ms !== "number" || Number.isNaN(ms)) return undefined;
  return Math.round(Math.min(SUBMISSION_LIMITS.attemptMs, Math.max(0, ms)));
}

/** Describes any thrown value in one line. Never throws. */
export function describeThrown(thrown: unknown): string {
  const { name, message } = detailedErrorOf(thrown);
  return message === "" ? name : message;
}

/** The task returns to its queue without using an attempt or counting as lost. */
export function handedBack(reason: string): AttemptResult {
  return { kind: "handed-back", reason, lost: false };
}

/** The failure of an attempt that exceeded its timeout. */
export function timeoutFailure(timeoutMs: number): TaskFailure {
  return failure("timeout", `the handler did not finish within ${timeoutMs} ms`, true, true);
}

/** A failure detected by the node itself. */
export function failure(
  name: string,
  message: string,
  retryable: boolean,
  timedOut = false,
): TaskFailure {
  return { error: { name, message, stack: "" }, retryable, timedOut };
}

/** Returns undefined for a function or a symbol, which the standard library's type omits. */
const jsonOf: (value: unknown) => string | undefined = JSON.stringify;

/**
 * Serializes a value from a handler as JSON. `undefined` becomes null.
 * @throws TypeError that includes `name`
 */
export function jsonText(name: string, value: unknown, maxBytes: number): string {
  const text = isLongerThan(value, maxBytes)
    ? undefined
    : stringifyField(name, value === undefined ? null : value);
  if (text !== undefined && Buffer.byteLength(text) <= maxBytes) return text;
  throw new TypeError(`${name} must be JSON of at most ${maxBytes} bytes`);
}

/** JSON text for display. Also undefined if the value is too large to serialize. */
export function jsonIfSmall(value: unknown): string | undefined {
  return isLongerThan(value, SMALL_VALUE_BYTES) ? undefined : jsonOf(value);
}

function unusableResultFailure(message: string): ReturnedResult {
  return { kind: "failure", failure: failure("UnusableResult", message, false) };
}

/** An empty message, as in the AggregateError of a refused connection, is filled from the details. */
function detailedErrorOf(thrown: unknown): TaskError {
  const error = taskErrorOf(thrown);
  const details = detailsOf(thrown);
  if (details === undefined) return error;
  const message = error.message || truncateText(summaryOf(details), MAX_ERROR_MESSAGE_LENGTH);
  return { ...error, message, details };
}

function summaryOf({ code, causes }: ErrorDetails): string {
  let summary = "";
  for (let at = 0; at < causes.length; at += 1) {
    const message = causes[at]?.message ?? "";
    if (message !== "") summary += summary === "" ? message : `; ${message}`;
  }
  return summary || code;
}

/** Reads only names, messages and codes, because other properties may hold credentials. */
function detailsOf(thrown: unknown): ErrorDetails | undefined {
  const causes: ErrorCause[] = [];
  const seen: unknown[] = [thrown];
  const add = (error: unknown, relation: ErrorRelation, depth: number): void => {
    if (error === undefined || error === null || causes.length >= MAX_WRAPPED_ERRORS) return;
    for (let at = 0; at < seen.length; at += 1) if (seen[at] === error) return;
    const isObject = typeof error === "object" || typeof error === "function";
    if (isObject) seen[seen.length] = error;
    const name =
      textOf(() => propertyOf(error, "name")) ||
      (isObject && isError(error) ? "Error" : "NonError");
    const message = textOf(() => (isObject ? propertyOf(error, "message") : scalarText(error)));
    causes[causes.length] = truncateCause({ relation, depth, name, message, code: codeOf(error) });
    addWrapped(error, depth + 1);
  };
  const addWrapped = (error: unknown, depth: number): void => {
    add(propertyOf(error, "cause"), ErrorRelation.CAUSE, depth);
    const members = propertyOf(error, "errors");
    if (tryRead(() => Array.isArray(members)) !== true) return;
    for (let at = 0; at < MAX_WRAPPED_ERRORS; at += 1) {
      add(propertyOf(members, at), ErrorRelation.MEMBER, depth);
    }
  };
  addWrapped(thrown, 1);
  const code = truncateText(codeOf(thrown), MAX_ERROR_NAME_LENGTH);
  return code === "" && causes.length === 0 ? undefined : { code, causes };
}

/** Applies the limits of a wrapped error. */
export function truncateCause({ relation, depth, name, message, code }: ErrorCause): ErrorCause {
  return {
    relation,
    depth,
    name: truncateText(name, MAX_ERROR_NAME_LENGTH),
    message: truncateText(message, MAX_WRAPPED_MESSAGE_LENGTH),
    code: truncateText(code, MAX_ERROR_NAME_LENGTH),
  };
}

function codeOf(error: unknown): string {
  return scalarText(propertyOf(error, "code"));
}

function scalarText(value: unknown): string {
  return typeof value === "string" || typeof value === "number" ? `${value}` : "";
}

/** Also reads getters, which may throw. */
export function propertyOf(value: unknown, key: PropertyKey): unknown {
  const isObject = typeof value === "object" && value !== null;
  return isObject ? tryRead(() => Reflect.get(value, key)) : undefined;
}

/** The name, message and stack as they were thrown. Never throws. */
export function taskErrorOf(thrown: unknown): TaskError {
  const nameAndMessage = nameAndMessageOf(thrown);
  if (nameAndMessage !== undefined) {
    return {
      name: truncateText(nameAndMessage.name, MAX_ERROR_NAME_LENGTH),
      message: truncateText(nameAndMessage.message, MAX_ERROR_MESSAGE_LENGTH),
      stack: truncateText(stackOf(thrown), MAX_ERROR_STACK_LENGTH),
    };
  }
  const text = tryRead(() =>
    typeof thrown === "object" && thrown !== null ? jsonIfSmall(thrown) : String(thrown),
  );
  const message = typeof text === "string" ? text : `a value that cannot be read: ${typeof thrown}`;
  return { name: "NonError", message: truncateText(message, MAX_ERROR_MESSAGE_LENGTH), stack: "" };
}

/** The name and message of an error, or of an object with a name. Undefined for anything else. */
function nameAndMessageOf(
  thrown: unknown,
): { readonly name: string; readonly message: string } | undefined {
  if (typeof thrown !== "object" || thrown === null) return undefined;
  const name = textOf(() => Reflect.get(thrown, "name"));
  const message = textOf(() => Reflect.get(thrown, "message"));
  if (isError(thrown)) return { name: name || "Error", message };
  return name === "" ? undefined : { name, message: message || textOf(() => jsonIfSmall(thrown)) };
}

/** The value may be a proxy whose traps throw. */
function isError(thrown: object): boolean {
  return tryRead(() => thrown instanceof Error || Error.isError(thrown)) === true;
}

/** The error's stack, followed by those of its causes. */
function stackOf(thrown: unknown): string {
  const stacks: string[] = [];
  let error = thrown;
  while (stacks.length < MAX_CAUSES && typeof error === "object" && error !== null) {
    const at = error;
    const stack = textOf(() => Reflect.get(at, "stack"));
    if (stack === "") break;
    // Avoids push, map and join, which handlers may have replaced.
    stacks[stacks.length] = stack;
    error = tryRead(() => Reflect.get(at, "cause"));
  }
  if (stacks.length > 0 && typeof error === "string") stacks[stacks.length] = error;
  // Truncate each stack to an equal share, so that the innermost cause, the most useful one, is kept.
  const maxStackLength =
    Math.floor(MAX_ERROR_STACK_LENGTH / Math.max(1, stacks.length)) - CAUSED_BY.length;
  let combined = "";
  for (const stack of stacks)
    combined += (combined === "" ? "" : CAUSED_BY) + truncateText(stack, maxStackLength);
  return combined;
}

/** Runs user code such as getters, toString and toJSON, which may throw. */
function textOf(read: () => unknown): string {
  const value = tryRead(read);
  return typeof value === "string" ? value : "";
}

/** Undefined if `read` throws. */
function tryRead(read: () => unknown): unknown {
  try {
    return read();
  } catch {
    return undefined;
  }
}

/** Truncates a string and makes it well formed. */
export function truncateText(text: string, maxLength: number): string {
  if (text.length > MAX_READ_LENGTH) return `(a string of ${text.length} characters)`;
  const truncated = text.length <= maxLength ? text : `${text.slice(0, maxLength - 1)}…`;
  // Truncation may split a surrogate pair, and a handler may throw an unpaired surrogate.
  return truncated.toWellFormed();
}

// Estimates a lower bound on a value's JSON length before serializing it. Serialization needs one contiguous
// string. If that is far larger than the heap, V8 aborts the whole process, including the node that owns the
// handler's thread.

/** Captured because handlers may replace it. */
const { keys } = Object;

/** Minimum length of an element of a buffer or an array: a digit and a comma. */
const MIN_ELEMENT_LENGTH = 2;

/** Whether the value's JSON is certain to exceed `maxLength`. Objects with `toJSON` are not inspected. */
function isLongerThan(value: unknown, maxLength: number): boolean {
  return remainingAfter(value, maxLength, [], 0) < 0;
}

/** How many of `budget` characters remain after the value. Negative if it does not fit, and NaN for a cycle. */
function remainingAfter(value: unknown, budget: number, path: unknown[], depth: number): number {
  if (typeof value === "string") return budget - value.length;
  if (typeof value !== "object" || value === null || depth > MAX_JSON_DEPTH) return budget;
  if (ArrayBuffer.isView(value)) return budget - elementCountOf(value) * MIN_ELEMENT_LENGTH;
  for (let at = 0; at < depth; at += 1) if (path[at] === value) return NaN;
  path[depth] = value;
  if (Array.isArray(value))
    return remainingAfterList(value, budget - value.length * MIN_ELEMENT_LENGTH, path, depth);
  if (typeof Reflect.get(value, "toJSON") === "function") return budget;
  const names = keys(value);
  let remaining = budget;
  for (let at = 0; at < names.length && remaining >= 0; at += 1) {
    remaining = remainingAfter(Reflect.get(value, names[at] ?? ""), remaining, path, depth + 1);
  }
  return remaining;
}

function remainingAfterList(
  list: readonly unknown[],
  budget: number,
  path: unknown[],
  depth: number,
): number {
  let remaining = budget;
  for (let at = 0; at < list.length && remaining >= 0; at += 1)
    remaining = remainingAfter(list[at], remaining, path, depth + 1);
  return remaining;
}

function elementCountOf(view: ArrayBufferView): number {
  return "length" in view && typeof view.length === "number" ? view.length : 0;
}

/** The line for the worker's log. */
export function describeFailure(result: Extract<AttemptResult, { kind: "failure" }>): string {
  const { name = "", message = "" } = result.withheldError ?? result.failure.error ?? {};
  const steps = result.failedSteps?.map((step) => JSON.stringify(step)).join(", ");
  return `an attempt failed: ${name}: ${message}${steps === undefined ? "" : ` (in step ${steps})`}`;
}
