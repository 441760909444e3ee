// Validates the arguments and results of steps, waits and children. An invalid step or wait fails the task without a retry.
import {
  RESERVED_STEP_PREFIX,
  STEP_LIMITS,
  SUBMISSION_LIMITS,
} from "../../../contract/input/request-limits.js";
import { isPlain } from "../../../contract/input/text-rule.js";
import {
  type ChildrenOptions,
  type EventOptions,
  NonRetryableError,
  type StepOptions,
} from "../handler.js";
import type { ChildOptions } from "../../../contract/task-types/index.js";
import { childTrace } from "../application-spans.js";
import type { ChildRequest } from "../mesh-requests.js";
import { jsonText, resultOf } from "../outcome.js";
import { SMALL_VALUE_BYTES } from "../../../contract/input/value-limits.js";

const SHORT_BACKOFF_MS = 1_000;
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
  /** Undefined if the step shares the attempts of its task. */
  readonly maxAttempts: number | undefined;
  /** The delay after the step's nth failure. */
  readonly backoffMs: (failures: number) => number;
  readonly undo?: StepOptions["undo"];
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

export function calledTwiceError(method: string, name: string): Error {
  const remedy =
    method === "waitForEvent"
      ? "to wait repeatedly, call it once without a timeout and race that promise against ctx.sleep"
      : `give each call a unique name, such as "${name}-2"`;
  return new NonRetryableError(
    `ctx.${method}("${name}") was called twice in one run; ${remedy}, or wrap the handler in workflow()`,
  );
}

export function needsWorkflowError(feature: string): Error {
  return new NonRetryableError(
    `${feature} needs a task that has started as a workflow; wrap the handler in workflow(), and let older tasks finish first`,
  );
}

/** A negative duration counts as zero, because `deadline - Date.now()` is negative on replay. */
export function validateDuration(field: string, ms: unknown): number {
  if (typeof ms === "number" && ms <= SUBMISSION_LIMITS.aheadMs) return Math.max(0, Math.ceil(ms));
  throw new NonRetryableError(`${field} must be a number of milliseconds, at most 10 years`);
}

export function validateTimeout(options: EventOptions): number | undefined {
  checkKeys("ctx.waitForEvent: options", options, ["timeoutMs"]);
  const timeoutMs = options.timeoutMs ?? Infinity;
  return timeoutMs === Infinity
    ? undefined
    : validateDuration("ctx.waitForEvent: timeoutMs", timeoutMs);
}

/** Other keys are ignored, because `promise.then(ctx.waitForChildren)` passes any value. */
export function includesDescendants(options: ChildrenOptions | undefined): boolean {
  const { descendants = false } = options ?? {};
  if (typeof descendants === "boolean") return descendants;
  throw new NonRetryableError("ctx.waitForChildren: descendants must be true or false");
}

export function validatePolicy(options: StepOptions, defaults: StepDefaults = {}): StepPolicy {
  checkKeys("ctx.step: options", options, ["timeoutMs", "maxAttempts", "backoff", "undo"]);
  const { timeoutMs = defaults.timeoutMs, maxAttempts, undo } = options;
  if (undo !== undefined && typeof undo !== "function")
    throw new NonRetryableError("ctx.step: undo must be a function");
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
  if (options.backoff !== undefined && (maxAttempts ?? defaults.maxAttempts) === undefined)
    throw new NonRetryableError("ctx.step: backoff needs maxAttempts");
  const backoffMs = (failures: number): number => {
    const factor = type === "fixed" ? 1 : 2 ** Math.min(failures - 1, 40);
    return Math.min(maxMs, Math.round(delayMs * factor * (1 + jitter * Math.random())));
  };
  return { timeoutMs, maxAttempts: maxAttempts ?? defaults.maxAttempts, backoffMs, undo };
}

export function checkInvokeUndo(undo: unknown, uniqueKey: string | undefined): void {
  if (undo === undefined) return;
  if (typeof undo !== "function")
    throw new NonRetryableError("ctx.invoke: undo must be a function");
  if (uniqueKey)
    throw new NonRetryableError(
      "ctx.invoke: undo cannot be combined with uniqueKey, because other tasks may share that child; use key instead",
    );
}

/** How long a run keeps its slot during a backoff. Undefined if the backoff is too long for that. */
export function backoffLingerMs(delayMs: number): number | undefined {
  return delayMs <= SHORT_BACKOFF_MS ? 1.5 * SHORT_BACKOFF_MS : undefined;
}

export function checkKeys(subject: string, options: unknown, keys: readonly string[]): void {
  if (
    typeof options !== "object" ||
    options === null ||
    Object.keys(options).some((key) => !keys.includes(key))
  )
    throw new NonRetryableError(`${subject} must be { ${keys.join(", ")} }`);
}

export function serializeResult(name: string, value: unknown): string {
  if (value === undefined) return "";
  const result = resultOf(value);
  if (result.kind === "result") return result.json;
  const reason = result.failure.error?.message.replace("the handler's", "its");
  throw new NonRetryableError(`step "${name}" cannot be stored: ${reason}`);
}

export function parseResult(json: string | undefined): unknown {
  return json === undefined || json === "" ? undefined : parse(json);
}

export function splitChildOptions(
  type: string,
  options: ChildOptions = {},
): { key: string | undefined; submitOptions: Omit<ChildOptions, "key"> } {
  // Null means omitted. It is dropped here because JSON also turns NaN and invalid dates into null.
  const definedOptions = Object.entries(options).filter(([, value]) => value !== null);
  const { key, ...submitOptions }: ChildOptions = Object.fromEntries(definedOptions);
  if (typeof type !== "string") throw new TypeError("type must be a string");
  if (key !== undefined && typeof key !== "string") throw new TypeError("key must be a string");
  return { key, submitOptions };
}

export function childRequestOf(
  type: string,
  child: string,
  data: unknown,
  options: object,
): ChildRequest {
  const dataJson = jsonText("data", data, SMALL_VALUE_BYTES);
  const optionsJson = jsonText("options", { ...options, undo: undefined }, SMALL_VALUE_BYTES);
  return { kind: "submit", type, child, dataJson, optionsJson, trace: childTrace() };
}
