// The options of a submission, and their encoding for HTTP, the SDK and handlers alike.
import {
  KeyScope,
  OnDependencyFailure,
  OnParentFailure,
  TypeDefaults,
} from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { PRIORITY_BY_WORD } from "../input/request-limits.js";
import type { Complete } from "./fields.js";

/** Delay between attempts. */
export interface Backoff {
  readonly type: "exponential" | "fixed";
  /** Delay before the first retry, in milliseconds. */
  readonly delayMs: number;
  /** Maximum delay, in milliseconds. */
  readonly maxMs: number;
  /** Fraction of the delay to add at random, 0 to 1. */
  readonly jitter: number;
}

/** Merges the submissions that have the same queue, type and key into one task, until that task starts. */
export interface Debounce {
  readonly key: string;
  /** The task starts this long after the latest submission, in milliseconds. */
  readonly delayMs: number;
  /** It is postponed no further than this from its first submission. Default: no limit. */
  readonly maxDelayMs?: number | undefined;
}

/** How long a finished task is kept, in milliseconds. Defaults to the setting of its queue, or else of the mesh. */
export interface Retention {
  readonly completedMs?: number | undefined;
  /** Also applies if the task is cancelled. */
  readonly deadMs?: number | undefined;
}

/** Options for any task. See docs/reference/http-api.md for their limits. */
export interface TaskOptions {
  /** Default `default`. */
  readonly queue?: string | undefined;
  /** 9 runs first. `high` is 8, `normal` is 5 (the default) and `low` is 2. */
  readonly priority?: "high" | "normal" | "low" | number | undefined;
  /** Defaults to the mesh's `retries.maxAttempts` setting. */
  readonly maxAttempts?: number | undefined;
  /** Delay between attempts. Defaults to the mesh's settings. An omitted `type` is exponential. */
  readonly backoff?: (Pick<Backoff, "delayMs"> & Partial<Backoff>) | undefined;
  /** Time limit per attempt, in milliseconds. Default: none. */
  readonly timeoutMs?: number | undefined;
  /** Labels that a node must have. */
  readonly requires?: readonly string[] | undefined;
  /** Time limit from submission to completion, in milliseconds. Default: none. */
  readonly deadlineMs?: number | undefined;
  /** If an unfinished task has this key, it is returned instead of creating a new one. */
  readonly uniqueKey?: string | undefined;
  /** Which tasks share `uniqueKey` and `idempotencyKey`. Default `type`. */
  readonly keyScope?: keyof typeof KEY_SCOPES | undefined;
  readonly retention?: Retention | undefined;
  /** A tenant or account. Keys in a queue take turns, and its `perKey` limits apply to each. */
  readonly concurrencyKey?: string | undefined;
  /** The amount that each start takes from named limits, such as `{ llm: 900 }`. It waits until all have room. */
  readonly uses?: Readonly<Record<string, number>> | undefined;
  /** Up to 16 string key-value pairs, stored with the task and passed to its handler. */
  readonly metadata?: Readonly<Record<string, string>> | undefined;
  /** The type of a task to submit whenever this one dies. Its data is a {@link DeadTask}. */
  readonly onDead?: string | undefined;
  /**
   * For a child: what to do if its parent dies or is cancelled first. A retry of the parent continues a child that was
   * cancelled. Default `run`.
   */
  readonly onParentFailure?: "cancel" | "run" | undefined;
}

/** The data of the task that `onDead` submits. */
export interface DeadTask {
  readonly id: string;
  readonly type: string;
  readonly queue: string;
  readonly concurrencyKey: string | null;
  readonly error: { readonly name: string; readonly message: string };
}

/** Options for a task that is submitted directly rather than by a schedule. */
export interface SubmitOptions extends TaskOptions {
  /** Delay before the task may start, in milliseconds. Cannot be combined with `runAt`. */
  readonly delayMs?: number | undefined;
  readonly runAt?: Date | undefined;
  /** Submitting the same key within 24 hours returns the original task. */
  readonly idempotencyKey?: string | undefined;
  /** Replaces the data of the key's waiting task and postpones it. A running task gets one follow-up. */
  readonly debounce?: Debounce | undefined;
  /** Ids of tasks that must finish first. */
  readonly after?: readonly string[] | undefined;
  /** What to do if a task in `after` does not complete. Default `cancel`. */
  readonly onDependencyFailure?: "cancel" | "run" | undefined;
  /** W3C trace context that the task belongs to. Default: that of the active OpenTelemetry span. */
  readonly traceparent?: string | undefined;
  /** W3C tracestate. Default: that of the active span, unless `traceparent` is set. */
  readonly tracestate?: string | undefined;
}

/** Options for a child task submitted by a handler. */
export interface ChildOptions extends Omit<
  SubmitOptions,
  "idempotencyKey" | "debounce" | "traceparent" | "tracestate"
> {
  /**
   * Identifies the child among children of the same type, so that a retry does not submit it
   * twice. Default: its position among them, in call order.
   */
  readonly key?: string | undefined;
}

export const DEPENDENCY_POLICIES = {
  cancel: OnDependencyFailure.CANCEL,
  run: OnDependencyFailure.RUN,
} as const;

export const PARENT_POLICIES = {
  cancel: OnParentFailure.CANCEL,
  run: OnParentFailure.RUN,
} as const;

export const KEY_SCOPES = {
  mesh: KeyScope.MESH,
  queue: KeyScope.QUEUE,
  type: KeyScope.TYPE,
} as const;

/** The fields that HTTP and the SDK each resolve in their own way. */
type Resolved = Pick<
  SubmitTaskRequest,
  "type" | "data" | "runAtMs" | "backoff" | "idempotencyKey" | "traceparent" | "tracestate"
>;

type SharedOptions = {
  readonly [Name in Exclude<keyof SubmitOptions, keyof Resolved | "runAt" | Nested>]?:
    SubmitOptions[Name] | null;
} & { readonly [Name in Nested]?: Nullable<NonNullable<SubmitOptions[Name]>> | null | undefined };

type Nested = "debounce" | "retention";
type Nullable<Value> = {
  readonly [Name in keyof Value]: Value[Name] | (undefined extends Value[Name] ? null : never);
};

/** Encodes validated options as a request without an id. The node applies the defaults. */
export function submitRequest(options: SharedOptions, resolved: Resolved): SubmitTaskRequest {
  const { priority, onDependencyFailure, debounce, retention, keyScope } = options;
  const { onDead, onParentFailure } = options;
  return {
    type: resolved.type,
    data: resolved.data,
    queue: options.queue ?? "",
    priority: typeof priority === "string" ? PRIORITY_BY_WORD[priority] : (priority ?? undefined),
    delayMs: options.delayMs ?? undefined,
    runAtMs: resolved.runAtMs,
    maxAttempts: options.maxAttempts ?? undefined,
    backoff: resolved.backoff,
    timeoutMs: options.timeoutMs ?? undefined,
    requires: options.requires?.slice() ?? [],
    idempotencyKey: resolved.idempotencyKey,
    id: "",
    traceparent: resolved.traceparent,
    tracestate: resolved.tracestate,
    deadlineMs: options.deadlineMs ?? undefined,
    uniqueKey: options.uniqueKey ?? "",
    concurrencyKey: options.concurrencyKey ?? undefined,
    uses: options.uses
      ? { items: Object.entries(options.uses).map(([name, amount]) => ({ name, amount })) }
      : undefined,
    keyScope: keyScope ? KEY_SCOPES[keyScope] : undefined,
    debounce: debounce
      ? {
          key: debounce.key,
          delayMs: debounce.delayMs,
          maxDelayMs: debounce.maxDelayMs ?? undefined,
        }
      : undefined,
    retention: retention
      ? { completedMs: retention.completedMs ?? undefined, deadMs: retention.deadMs ?? undefined }
      : undefined,
    after: options.after?.slice() ?? [],
    onDependencyFailure: onDependencyFailure
      ? DEPENDENCY_POLICIES[onDependencyFailure]
      : OnDependencyFailure.UNSPECIFIED,
    onDead: onDead ? { ...TypeDefaults.decode(new Uint8Array()), type: onDead } : undefined,
    onParentFailure: onParentFailure ? PARENT_POLICIES[onParentFailure] : undefined,
    parent: "",
    parentFence: undefined,
    requiresParentAttempt: undefined,
    origin: undefined,
    writer: undefined,
    detached: undefined,
    within: undefined,
    acceptsUnknownType: undefined,
    matchesFinished: undefined,
    largeData: undefined,
    declaresQueue: undefined,
    metadata: options.metadata ? { ...options.metadata } : {},
  } satisfies Complete<SubmitTaskRequest>;
}

/** The options that reach a task's handler. */
export interface HandlerFields {
  readonly queue: string;
  /** 0 to 9, 9 first. */
  readonly priority: number;
  /** Undefined if the task has no key. */
  readonly concurrencyKey?: string | undefined;
  /** The submitted metadata. */
  readonly metadata: Readonly<Record<string, string>>;
}

/** Adds the handler's fields to `target`. It assigns them because a spread is several times slower. */
export function withHandlerFields<Target extends object>(
  source: HandlerFields,
  target: Target,
): Target & HandlerFields {
  const result = target as Target & {
    -readonly [Name in keyof HandlerFields]: HandlerFields[Name];
  };
  result.queue = source.queue;
  result.priority = source.priority;
  result.metadata = source.metadata;
  result.concurrencyKey = source.concurrencyKey;
  return result;
}
