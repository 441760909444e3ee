// The handler API: the function that a user writes, and its task, context and errors.
import { type Delay, delayMsOf } from "../../contract/input/retry-after.js";
import type { HandlerFields } from "../../contract/resources/submission.js";
import type { ErrorJson } from "../../contract/resources/task.js";
import { shareErrorIdentity } from "../../contract/error-identity.js";
import type { AsJson, ChildOptions } from "../../contract/task-types/index.js";

/** The task as its handler sees it. */
export interface HandledTask extends HandlerFields {
  readonly id: string;
  readonly type: string;
  /** Parsed JSON of the submission. */
  readonly data: unknown;
  /** Attempt number, starting at 1. */
  readonly attempt: number;
  /** When the task was submitted. Workers always set it; tests that build a task may omit it. */
  readonly createdAt?: Date;
}

type WriteLine = (message: string, fields?: Readonly<Record<string, unknown>>) => void;

/**
 * A handler's logger. Lines are tagged with the task id and limited to 4,096 characters. An
 * attempt may write a burst of 1,000 lines and 200 per second after that. Excess lines are
 * dropped, and their count is logged.
 */
export interface TaskLog {
  readonly debug: WriteLine;
  readonly info: WriteLine;
  readonly warn: WriteLine;
  readonly error: WriteLine;
}

export interface HandlerContext {
  /**
   * Aborted on cancellation, timeout, lease loss or shutdown. Any result returned afterwards is
   * ignored. `signal.reason` is an `AttemptAborted`. In a thread, reading `context.signal` detects
   * the abort even if the handler never yields.
   */
  readonly signal: AbortSignal;
  /**
   * Fencing token, which increases with every assignment of the task. Pass it to external systems
   * so that they can reject writes with an older token.
   */
  readonly fence: number;
  /** Attempt number, starting at 1. */
  readonly attempt: number;
  readonly maxAttempts: number;
  /**
   * Whether a failure now marks the task dead. A `NonRetryableError` does so in any attempt. Inside a step, it
   * is true in the step's last try. For middleware, it becomes true when the handler throws the final error of a step.
   */
  readonly isLastAttempt: boolean;
  /** For middleware: true once the run has ended in a wait or a snooze. */
  readonly isSuspended: boolean;
  /**
   * Reports progress: a percentage from 0 to 100, or any JSON value of at most 8 KiB. An invalid
   * value is ignored, with a warning in the task's log.
   */
  readonly progress: (value: unknown) => void;
  /**
   * Appends a chunk to the task's live output, without waiting. Read it with `client.stream`.
   *
   * @throws TypeError unless the chunk is a JSON value of at most 64 KiB
   */
  readonly stream: (chunk: unknown) => void;
  readonly log: TaskLog;
  /**
   * Fails the attempt and retries after `delay`, overriding the backoff. Unlike `snooze`, it counts as a failed attempt.
   * The delay is in milliseconds, or is a Retry-After header as the response has it.
   *
   * @throws RetryAfterError always
   */
  readonly retryAfter: (delay: Delay, message?: string) => never;
  readonly limits: {
    /**
     * Holds back every task that uses the named limit for `delay`, which is as in `retryAfter`, up to a day.
     * A block that lasts longer stays.
     * This task continues, so snooze or fail it afterwards.
     *
     * @throws MeshRequestError if there is no such limit, or the worker's token does not cover it
     */
    readonly block: (name: string, delay: Delay) => Promise<void>;
  };
  /**
   * Submits a child task in the same trace and resolves once it is stored durably. Retries do not
   * create duplicates: a child is identified by its type and `key`, or else by its type and data.
   *
   * @throws MeshRequestError if the mesh rejects the task
   */
  readonly submit: (type: string, data?: unknown, options?: ChildOptions) => Promise<ChildTask>;
  /**
   * Submits a child like `submit`, and returns its result. The task holds no slot while it waits, and the
   * outcome is stored like that of a step.
   *
   * @throws ChildFailedError if the child is dead or cancelled
   */
  readonly invoke: (type: string, data?: unknown, options?: InvokeOptions) => Promise<unknown>;
  /**
   * In a `workflow`: marks code that a deploy has added. It is false if the task had already passed this
   * point, and otherwise true. Each call keeps its value in every replay.
   */
  readonly patched: (name: string) => boolean;
  /**
   * Returns the results of the tasks in `after`, in order, up to 64 MiB of JSON in total.
   *
   * @throws MeshRequestError if the worker's token may not read them
   */
  readonly results: () => Promise<readonly AwaitedResult[]>;
  /** Iterates over the results of the tasks in `after`, in order, without a size limit. */
  readonly iterateResults: () => AsyncIterable<TaskResult>;
  /**
   * Runs `run` and stores its result durably. Later runs of the task return the stored result
   * instead. A step that is interrupted runs again, with the same idempotency key. It retries itself,
   * and throws only its final error. Later runs get a copy of that error; see `registerErrors`.
   */
  // Without the default, a named undo would be checked before `Result` has been inferred.
  readonly step: <Result = never>(
    name: string,
    run: (step: StepContext) => Result,
    options?: StepOptions<AsJson<Awaited<NoInfer<Result>>>>,
  ) => Promise<AsJson<Awaited<Result>>>;
  /**
   * Calls `run` for each item, and returns the results in order. The calls of each item are named after its key, so
   * they can share names. Every item runs, even if one fails.
   *
   * @throws the error of the first item in the list that has failed
   */
  readonly each: <Item, Result>(
    name: string,
    items: Iterable<Item>,
    options: EachOptions<Item>,
    run: (item: Item, index: number) => Result,
  ) => Promise<Awaited<Result>[]>;
  /** The current time. It is stored, so every replay gets the same. */
  readonly now: () => Promise<Date>;
  /**
   * Suspends the task for `ms` milliseconds, without holding a slot or using an attempt. The
   * handler then runs again from the top, and this call returns immediately.
   */
  readonly sleep: (name: string, ms: number) => Promise<void>;
  /** Like `sleep`, until a time by the mesh's clock. Call it even if that time has passed. */
  readonly sleepUntil: (name: string, date: Date) => Promise<void>;
  /** Suspends the task until the event arrives. Returns its value, or undefined after a timeout. */
  readonly waitForEvent: {
    <Value = unknown>(name: string): Promise<Value>;
    <Value = unknown>(name: string, options?: EventOptions): Promise<Value | undefined>;
  };
  /** Suspends the task until all children submitted so far have finished. */
  readonly waitForChildren: (options?: ChildrenOptions) => Promise<FinishedChildren>;
  /**
   * Runs the task again in `ms` milliseconds without using an attempt. It throws to stop the
   * handler, and takes effect even if that error is caught.
   */
  readonly snooze: (ms: number) => never;
}

/** What the function of a step, or an undo, receives. */
export interface StepContext {
  /** Aborted at the step's timeout and when the attempt ends. */
  readonly signal: AbortSignal;
  /**
   * A UUID with which a service can detect a repeated call. It stays the same across tries, crashes, deploys and
   * retries, and changes once the step has been undone, or after a retry from a step.
   */
  readonly idempotencyKey: string;
}

export interface InvokeOptions<Result = unknown> extends ChildOptions {
  /** Reverts the work of a child that has completed, as the `undo` of a step does. No function with `uniqueKey`. */
  readonly undo?: StepOptions<Result>["undo"];
  /** Nothing is undone once the child has started. */
  readonly final?: boolean | undefined;
}

export interface EachOptions<Item> {
  /** Returns what identifies the item in every replay, such as its ID. Keys must be unique. */
  readonly key: (item: Item) => string | number;
  /** How many items run at a time. Default: 1. */
  readonly concurrency?: number | undefined;
}

export interface StepOptions<Result = unknown> {
  /**
   * Reverts the step if the task finally fails, is cancelled or passes its deadline. Undos run in reverse order, as
   * durable steps with the options of their steps. `"none"` declares that there is nothing to revert. After a step
   * with an undo, each step needs `undo` or `final`.
   */
  readonly undo?: ((result: Result, step: StepContext) => unknown) | "none" | undefined;
  /** The step cannot be reverted, so nothing is undone once it has started. */
  readonly final?: boolean | undefined;
  /** Limits each call of the function, which then fails with a `StepTimeoutError`. Default: no limit. */
  readonly timeoutMs?: number | undefined;
  /**
   * How often the function is called before the handler gets its error. If the handler does not catch
   * that error, the task is dead. Default: the task's `maxAttempts`.
   */
  readonly maxAttempts?: number | undefined;
  /** The wait between those calls. Default: the task's backoff. */
  readonly backoff?:
    | {
        readonly type?: "exponential" | "fixed" | undefined;
        readonly delayMs?: number | undefined;
        readonly maxMs?: number | undefined;
      }
    | undefined;
}

export interface ChildrenOptions {
  /**
   * Also wait for the children's children and so on, and include them in the counts and results.
   * Default: false.
   */
  readonly descendants?: boolean | undefined;
  /**
   * Return as soon as a child is dead or cancelled. If others are unfinished then, `results` lists only the failed
   * ones. It cannot be combined with `descendants`. Default: false.
   */
  readonly failFast?: boolean | undefined;
}

export interface EventOptions {
  /** Counted from when the task first reaches the wait. Default: no timeout. */
  readonly timeoutMs?: number | undefined;
}

export interface ChildCounts {
  readonly total: number;
  readonly completed: number;
  readonly dead: number;
  readonly cancelled: number;
}

export interface FinishedChildren extends ChildCounts {
  /** Iterates over the children in submission order. Pages are fetched on demand. */
  readonly results: () => AsyncIterable<TaskResult>;
}

/** The outcome of a child or a dependency. */
export interface TaskResult extends Pick<AwaitedResult, "id" | "status" | "result"> {
  readonly type: string;
  readonly error: ErrorJson | null;
}

/**
 * Wraps each run of a handler. `next` resolves with the result, rejects with the handler's own error,
 * or resolves with undefined if the task is suspended. Returning undefined keeps the handler's result.
 */
export type WorkerMiddleware = (
  task: HandledTask,
  context: HandlerContext,
  next: () => Promise<unknown>,
) => unknown;

type UnfinishedStatus = "scheduled" | "pending" | "running" | "failed" | "unknown";

/** The outcome of a dependency. */
export interface AwaitedResult {
  readonly id: string;
  /** `gone` means that the task was removed. A task retried in the meantime may have any status. */
  readonly status: "completed" | "dead" | "cancelled" | "gone" | UnfinishedStatus;
  /** Null if there is no result or it was omitted. */
  readonly result: unknown;
  /** True if the result was omitted to stay within the 64 MiB total. Fetch it with a client. */
  readonly isLeftOut: boolean;
}

/** A task submitted by a handler. To wait for it, use `waitForChildren` or `after`, or `invoke` it. */
export interface ChildTask {
  readonly id: string;
}

/**
 * Runs one attempt. The return value is the task's result and must be JSON-serializable.
 * Throwing fails the attempt, which is retried unless the error is a `NonRetryableError`. A task
 * may run again if its worker is lost, so handlers should be idempotent.
 */
export type TaskHandler = (task: HandledTask, context: HandlerContext) => unknown;

/** A task type's handler and where it runs. */
export interface TaskType {
  readonly handler: TaskHandler;
  /** Run in a dedicated thread. Use it for CPU-bound handlers that would block the event loop. */
  readonly thread: boolean;
  /** Wraps the handler, outermost first. */
  readonly middleware?: readonly WorkerMiddleware[] | undefined;
}

/** Throw this from a handler to mark the task dead immediately, without retries. */
export class NonRetryableError extends Error {
  override readonly name = "NonRetryableError";
}

/**
 * Throw this from a handler to set the delay before the next attempt. Any error with a numeric
 * `retryAfterMs` has the same effect.
 */
export class RetryAfterError extends Error {
  override readonly name = "RetryAfterError";

  readonly retryAfterMs: number;

  /** @param delay milliseconds, or a Retry-After header */
  constructor(delay: Delay, message?: string, options?: ErrorOptions) {
    const ms = delayMsOf(delay);
    super(message ?? `retry requested in ${ms} ms`, options);
    this.retryAfterMs = ms;
  }
}

/** The function of a step did not finish within its `timeoutMs`. */
export class StepTimeoutError extends Error {
  override readonly name = "StepTimeoutError";
}

/**
 * The task cannot safely continue or roll back. The message has the remedy. A handler cannot catch it, but middleware
 * sees it, and `runHandler` rejects with it.
 */
export class TaskStoppedError extends Error {
  override readonly name = "TaskStoppedError";
}

/** Thrown by `ctx.snooze` to stop the handler. */
export class TaskSnoozed extends Error {
  override readonly name = "TaskSnoozed";

  constructor(readonly snoozeMs: number) {
    super(`the task is snoozed for ${snoozeMs} ms`);
  }
}

/** The child of `ctx.invoke` has not completed. If the handler does not catch this, its task is dead. */
export class ChildFailedError extends Error {
  override readonly name = "ChildFailedError";
  /** The child's ID. */
  readonly id: string;
  /** `gone` means that the child was removed. */
  readonly status: TaskResult["status"];
  /** The name of the child's last error, if it has one. */
  readonly errorName: string | undefined;

  constructor({ id, type, status, error }: Omit<TaskResult, "result">) {
    super(`child ${id} of type "${type}" is ${status}${error ? `: ${error.message}` : ""}`);
    this.id = id;
    this.status = status;
    this.errorName = error?.name;
  }
}

/** A handler's request to the mesh failed. If uncaught, this error fails the attempt. */
export class MeshRequestError extends Error {
  override readonly name = "MeshRequestError";
  /** The HTTP API's error code, such as "unknown_type". */
  readonly code: string;
  /** The invalid option, if any. */
  readonly field: string | undefined;
  /** Suggested retry delay in milliseconds; undefined if unknown or if retrying will not help. */
  readonly retryAfterMs: number | undefined;

  constructor(rejection: {
    readonly code: string;
    readonly message: string;
    readonly field: string;
    readonly retryAfterMs: number;
  }) {
    super(rejection.message);
    this.code = rejection.code;
    this.field = rejection.field === "" ? undefined : rejection.field;
    this.retryAfterMs = rejection.retryAfterMs === 0 ? undefined : rejection.retryAfterMs;
  }
}

/** Why a handler's signal was aborted. */
export type AbortReason =
  "cancelled" | "deadline-exceeded" | "lease-lost" | "superseded" | "timed-out" | "stopping";

/** `signal.reason` of an aborted handler. */
export class AttemptAborted extends Error {
  override readonly name = "AttemptAborted";

  constructor(readonly reason: AbortReason) {
    super(`the attempt was aborted: ${reason}`);
  }
}

shareErrorIdentity({
  NonRetryableError,
  RetryAfterError,
  StepTimeoutError,
  TaskStoppedError,
  ChildFailedError,
  MeshRequestError,
  AttemptAborted,
});
