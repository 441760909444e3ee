// What a task can be given when it is submitted, by a client or by the handler of another task.

/** Waits between attempts. */
export interface Backoff {
  readonly type: "exponential" | "fixed";
  /** The first wait, in milliseconds. */
  readonly delayMs: number;
  /** The longest wait, in milliseconds. */
  readonly maxMs: number;
  /** Share of a wait that is added at random, 0 to 1. */
  readonly jitter: number;
}

/** What every task can be given, as over HTTP: docs/reference/http-api.md has the bounds. */
export interface TaskOptions {
  /** Default `default`. */
  readonly queue?: string | undefined;
  /** 9 runs first; `high` is 8, `normal` 5, the default, `low` 2. */
  readonly priority?: "high" | "normal" | "low" | number | undefined;
  /** Default: `retries.maxAttempts` of the mesh's configuration, 3. */
  readonly maxAttempts?: number | undefined;
  /** Waits between attempts. Default: as the mesh is configured. */
  readonly backoff?: (Pick<Backoff, "type" | "delayMs"> & Partial<Backoff>) | undefined;
  /** Bound of one attempt, in milliseconds. Default: none. */
  readonly timeoutMs?: number | undefined;
  /** Labels that a node must have. */
  readonly requires?: readonly string[] | undefined;
  /** From the submission to the end, in milliseconds. Default: no bound. */
  readonly deadlineMs?: number | undefined;
  /** While a task with this key has not ended, that task is the answer. */
  readonly uniqueKey?: string | undefined;
  /** Up to 16 texts by name, kept with the task and shown, and given to its handler. */
  readonly metadata?: Readonly<Record<string, string>> | undefined;
}

/** What a task can be given that is submitted once. */
export interface SubmitOptions extends TaskOptions {
  /** Not before so many milliseconds have passed; not together with `runAt`. */
  readonly delayMs?: number | undefined;
  readonly runAt?: Date | undefined;
  /** The same key gives the same task, for 24 hours. */
  readonly idempotencyKey?: string | undefined;
  /** Ids of tasks that must end first. */
  readonly after?: readonly string[] | undefined;
  /** What becomes of this task where one of `after` does not complete. Default `cancel`. */
  readonly onDependencyFailure?: "cancel" | "run" | undefined;
  /** W3C trace context that the task belongs to. Default: that of the active OpenTelemetry span. */
  readonly traceparent?: string | undefined;
  /** W3C tracestate. Default: that of the active span, unless `traceparent` is set. */
  readonly tracestate?: string | undefined;
}

/** What the handler of a task can give a task that it submits. */
export interface ChildOptions extends Omit<
  SubmitOptions,
  "idempotencyKey" | "traceparent" | "tracestate"
> {
  /**
   * Names the task among those of its type that the handler submits, so that another attempt submits none twice.
   * Default: its place among them, in the order of the calls.
   */
  readonly key?: string | undefined;
}
