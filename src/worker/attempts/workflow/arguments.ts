// Validates the arguments and results of steps, waits and children. An invalid step or wait fails the task without a retry.
import { types } from "node:util";
import {
  RESERVED_STEP_PREFIX,
  STEP_LIMITS,
  SUBMISSION_LIMITS,
} from "../../../contract/input/request-limits.js";
import { delayMsOf, isDelay } from "../../../contract/input/retry-after.js";
import { isPlain } from "../../../contract/input/text-rule.js";
import {
  type ChildrenOptions,
  type EachOptions,
  type EventOptions,
  type InvokeOptions,
  NonRetryableError,
  type StepContext,
  type StepOptions,
} from "../handler.js";
import type { ChildOptions, SubmitOptions } from "../../../contract/task-types/index.js";
import { childTrace } from "../application-spans.js";
import type { BlockRequest, ChildRequest } from "../mesh-requests.js";
import { jsonText, propertyOf, resultOf } from "../outcome.js";
import { SMALL_VALUE_BYTES } from "../../../contract/input/value-limits.js";
import { Reversal } from "../../../gen/mesh/v1/workflow.js";

const STEP_OPTIONS = ["timeoutMs", "maxAttempts", "backoff", "undo", "final"];
const MAX_STEP_ATTEMPTS = 1_000;
const DEFAULT_BACKOFF = { type: "exponential", delayMs: 1_000, maxMs: 3_600_000 } as const;

/** Captured because handlers may replace JSON.parse. */
const parse: (text: string) => unknown = JSON.parse;

/** The options of a workflow, or the policy of its task. */
export interface StepDefaults extends StepOptions {
  readonly backoff?: (StepOptions["backoff"] & { readonly jitter?: number }) | undefined;
}

export interface StepPolicy {
  readonly timeoutMs: number | undefined;
  readonly maxAttempts: number;
  /** The delay after the step's nth failure. */
  readonly backoffMs: (failures: number) => number;
  readonly reversal: Reversal;
  readonly undo: ((result: unknown, step: StepContext) => unknown) | undefined;
}

export interface ChildrenPolicy {
  readonly descendants: boolean;
  readonly failFast: boolean;
}

/** A child as the handler has described it. */
export interface ChildSpec {
  readonly request: Omit<ChildRequest, "id" | "origin">;
  /** The mesh may answer with another task. */
  readonly isDeduplicated: boolean;
}

export function checkName(method: string, name: unknown): void {
  const max = STEP_LIMITS.nameLength;
  if (typeof name !== "string" || name === "" || name.length > max || !isPlain(name)) {
    throw new NonRetryableError(
      `ctx.${method}: name must be a string of 1 to ${max} characters, without control characters`,
    );
  }
  if (name.startsWith(RESERVED_STEP_PREFIX))
    throw new NonRetryableError(
      `ctx.${method}: name must not start with "${RESERVED_STEP_PREFIX}"`,
    );
}

/** A negative duration counts as zero, because `deadline - Date.now()` is negative on replay. */
export function validateDuration(field: string, ms: unknown): number {
  if (typeof ms === "number" && ms <= SUBMISSION_LIMITS.aheadMs) return Math.max(0, Math.ceil(ms));
  throw new NonRetryableError(`${field} must be a number of milliseconds, at most 10 years`);
}

/** @throws TypeError, which is retried, because the duration usually comes from a provider's response */
export function validateBlock(name: unknown, delay: unknown): BlockRequest {
  if (typeof name !== "string") throw new TypeError("ctx.limits.block: name must be a string");
  if (isDelay(delay)) return { kind: "block", name, forMs: Math.ceil(delayMsOf(delay)) };
  throw new TypeError(
    "ctx.limits.block: delay must be a number of milliseconds, or a Retry-After header",
  );
}

export function validateDate(date: unknown): number {
  const atMs = types.isDate(date) ? date.getTime() : NaN;
  if (atMs - Date.now() <= SUBMISSION_LIMITS.aheadMs) return Math.max(0, atMs);
  throw new NonRetryableError("ctx.sleepUntil: date must be a valid Date, at most 10 years ahead");
}

export function validateTimeout(options: EventOptions): number | undefined {
  checkKeys("ctx.waitForEvent: options", options, ["timeoutMs"]);
  const timeoutMs = options.timeoutMs ?? Infinity;
  return timeoutMs === Infinity
    ? undefined
    : validateDuration("ctx.waitForEvent: timeoutMs", timeoutMs);
}

/** Other keys are ignored, because `promise.then(ctx.waitForChildren)` passes any value. */
export function validateChildrenWait(options: ChildrenOptions | undefined): ChildrenPolicy {
  const { descendants = false, failFast = false } = options ?? {};
  for (const [name, value] of Object.entries({ descendants, failFast }))
    if (typeof value !== "boolean")
      throw new NonRetryableError(`ctx.waitForChildren: ${name} must be true or false`);
  if (descendants && failFast)
    throw new NonRetryableError(
      "ctx.waitForChildren: failFast cannot be combined with descendants",
    );
  return { descendants, failFast };
}

export function validatePolicy(options: StepOptions, defaults: StepDefaults): StepPolicy {
  checkKeys("ctx.step: options", options, STEP_OPTIONS);
  const { timeoutMs = defaults.timeoutMs, maxAttempts, undo } = options;
  if (options.backoff !== undefined)
    checkKeys("ctx.step: backoff", options.backoff, Object.keys(DEFAULT_BACKOFF));
  const backoff: StepDefaults["backoff"] = options.backoff ?? defaults.backoff ?? {};
  const { type = DEFAULT_BACKOFF.type, jitter = 0 } = backoff;
  const delayMs = validateDuration(
    "ctx.step: backoff.delayMs",
    backoff.delayMs ?? DEFAULT_BACKOFF.delayMs,
  );
  const maxMs = validateDuration(
    "ctx.step: backoff.maxMs",
    backoff.maxMs ?? Math.max(delayMs, DEFAULT_BACKOFF.maxMs),
  );
  if (!["exponential", "fixed"].includes(type))
    throw new NonRetryableError('ctx.step: backoff.type must be "exponential" or "fixed"');
  if (
    timeoutMs !== undefined &&
    !(typeof timeoutMs === "number" && timeoutMs >= 1 && timeoutMs <= SUBMISSION_LIMITS.attemptMs)
  )
    throw new NonRetryableError(
      `ctx.step: timeoutMs must be from 1 to ${SUBMISSION_LIMITS.attemptMs}`,
    );
  if (
    maxAttempts !== undefined &&
    !(Number.isInteger(maxAttempts) && maxAttempts >= 1 && maxAttempts <= MAX_STEP_ATTEMPTS)
  )
    throw new NonRetryableError(
      `ctx.step: maxAttempts must be an integer from 1 to ${MAX_STEP_ATTEMPTS}`,
    );
  const backoffMs = (failures: number): number => {
    const factor = type === "fixed" ? 1 : 2 ** Math.min(failures - 1, 40);
    return Math.min(maxMs, Math.round(delayMs * factor * (1 + jitter * Math.random())));
  };
  return {
    timeoutMs,
    maxAttempts: maxAttempts ?? defaults.maxAttempts ?? 1,
    backoffMs,
    reversal: reversalOf("step", options),
    undo: typeof undo === "function" ? undo : undefined,
  };
}

export function validateInvoke(options: InvokeOptions, defaults: StepDefaults): StepPolicy {
  const { undo, final, uniqueKey } = options;
  if (reversalOf("invoke", options) === Reversal.UNDO && uniqueKey)
    throw new NonRetryableError(
      "ctx.invoke: undo cannot be combined with uniqueKey, because other tasks may share that child; use key instead",
    );
  return validatePolicy({ undo, final }, defaults);
}

function reversalOf(method: string, options: { undo?: unknown; final?: unknown }): Reversal {
  const { undo, final = false } = options;
  if (typeof final !== "boolean")
    throw new NonRetryableError(`ctx.${method}: final must be true or false`);
  if (undo === undefined) return final ? Reversal.FINAL : Reversal.UNSPECIFIED;
  if (final)
    throw new NonRetryableError(`ctx.${method}: a final call is never undone; remove undo`);
  if (undo === "none") return Reversal.NONE;
  if (typeof undo === "function") return Reversal.UNDO;
  throw new NonRetryableError(`ctx.${method}: undo must be a function or "none"`);
}

/** Returns the items by their keys, encoded for use in a name. */
export function validateItems<Item>(
  items: Iterable<Item>,
  options: EachOptions<Item>,
): Map<string, Item> {
  checkKeys("ctx.each: options", options, ["key", "concurrency"]);
  const { key: keyOf, concurrency = 1 } = options;
  if (typeof items === "string" || typeof propertyOf(items, Symbol.iterator) !== "function")
    throw new NonRetryableError("ctx.each: items must be an array or another iterable");
  if (typeof keyOf !== "function")
    throw new NonRetryableError("ctx.each: key must be a function that returns an item's ID");
  if (!(concurrency >= 1 && (Number.isInteger(concurrency) || concurrency === Infinity)))
    throw new NonRetryableError("ctx.each: concurrency must be a positive integer");
  const keyed = new Map<string, Item>();
  for (const item of items) {
    const key = keyOf(item);
    if (typeof key === "string" ? key === "" || !isPlain(key) : !Number.isSafeInteger(key))
      throw new NonRetryableError(
        `ctx.each: the key of item ${keyed.size} must be an integer, or a non-empty string without control characters`,
      );
    const encoded = String(key).replace(/[%/]/g, encodeURIComponent);
    if (keyed.has(encoded))
      throw new NonRetryableError(`ctx.each: two items have the key "${key}"; keys must be unique`);
    keyed.set(encoded, item);
  }
  return keyed;
}

export function checkKeys(subject: string, options: unknown, keys: readonly string[]): void {
  if (
    typeof options !== "object" ||
    options === null ||
    Object.keys(options).some((key) => !keys.includes(key))
  )
    throw new NonRetryableError(`${subject} must be { ${keys.join(", ")} }`);
}

/** Returns JSON text, or why the value cannot be stored. */
export function serializeResult(value: unknown): string | { readonly problem: string } {
  if (value === undefined) return "";
  const result = resultOf(value);
  if (result.kind === "result") return result.json;
  return { problem: result.failure.error?.message.replace("the handler's", "its") ?? "" };
}

export function parseResult(json: string | undefined): unknown {
  return json === undefined || json === "" ? undefined : parse(json);
}

export function validateChild(type: string, data: unknown, given: ChildOptions = {}): ChildSpec {
  // Null means omitted. It is dropped here because JSON also turns NaN and invalid dates into null.
  const defined = Object.entries(given).filter(([, value]) => value !== null);
  const { key, ...options }: ChildOptions & SubmitOptions = Object.fromEntries(defined);
  if (typeof type !== "string") throw new TypeError("type must be a string");
  if (key !== undefined && typeof key !== "string") throw new TypeError("key must be a string");
  const dataJson = jsonText("data", data, SMALL_VALUE_BYTES);
  const optionsJson = jsonText("options", options, SMALL_VALUE_BYTES);
  return {
    request: { kind: "submit", type, key, dataJson, optionsJson, trace: childTrace() },
    isDeduplicated: Boolean(options.uniqueKey ?? options.idempotencyKey ?? options.debounce),
  };
}
