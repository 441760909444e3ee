// Builds the context passed to a handler. It enforces the limits on logs and progress in every kind of thread.
import { HandlerRun, type RunAttempt } from "./handler-run.js";
import {
  type EventOptions,
  type HandlerContext,
  RetryAfterError,
  type StepContext,
  type StepOptions,
} from "./handler.js";
import {
  LogRateLimiter,
  LINES_PER_SECOND,
  type LogLevel,
  type LogLine,
  logLine,
} from "./log-line.js";
import { builtins } from "./builtins.js";
import { type Progress, progressOf } from "./progress.js";
import { observeTimers } from "./steps/timer-hook.js";
import { never } from "./replay/run-state.js";
import { type Declarable, DECLARE } from "./workflow/declaration.js";

/** Minimum interval between progress reports, so that a handler cannot flood the node. */
const PROGRESS_INTERVAL_MS = 200;

export interface AttemptContextOptions extends RunAttempt {
  /** Wall clock, milliseconds since the epoch. */
  readonly nowMs: () => number;
}

/** Maximum number of lines that a suspended run buffers for the attempt that continues it. */
const MAX_BUFFERED_LINES = 100;

/** Key of a context's signal getter. It is hidden, but reachable through proxies and prototypes. */
const GET_SIGNAL = Symbol("signal");

interface HasSignalGetter {
  readonly [GET_SIGNAL]: () => AbortSignal;
}

/** Captured because handlers may replace it. */
const { defineProperty } = Object;

/**
 * All contexts share one accessor. V8 retains each distinct accessor, and everything it references, until the
 * next full garbage collection.
 */
const SIGNAL_DESCRIPTOR = {
  // Ignores properties that a handler has added to Object.prototype.
  __proto__: null,
  get(this: HasSignalGetter): AbortSignal {
    return this[GET_SIGNAL]();
  },
  enumerable: true,
  configurable: true,
};

/** The context of one attempt. Output is ignored once it is closed or its signal is aborted. */
export class AttemptContext {
  readonly context: HandlerContext;
  readonly run: HandlerRun;
  #options: AttemptContextOptions;
  #bufferedLines: LogLine[] | undefined;
  #logRateLimiter: LogRateLimiter | undefined;
  #isClosed = false;
  /** Monotonic, because the wall clock may change while the handler runs. */
  #progressAtMs = Number.NEGATIVE_INFINITY;
  /** The latest progress value, if it was throttled. */
  #pendingProgress: Extract<Progress, { kind: "valid" }> | undefined;
  #hasWarnedOfProgress = false;
  #timer: NodeJS.Timeout | undefined;

  /** @param onActivity called when the suspended run shows activity and its task must be woken */
  constructor(
    options: AttemptContextOptions,
    observesTimers = false,
    onActivity?: (context: AttemptContext) => void,
  ) {
    this.#options = options;
    const run = (this.run = new HandlerRun(options, observesTimers, {
      interrupted: ({ kind }) => Object.assign(this.context, { isSuspended: kind !== "diverged" }),
      onActivity: () => onActivity?.(this),
    }));
    this.context = withSignal(() => run.signal, {
      fence: options.assignment.fence,
      attempt: options.assignment.attempt,
      maxAttempts: options.assignment.maxAttempts,
      isLastAttempt: options.assignment.attempt >= options.assignment.maxAttempts,
      isSuspended: false,
      log: {
        debug: (message, fields) => this.#writeLine("debug", message, fields),
        info: (message, fields) => this.#writeLine("info", message, fields),
        warn: (message, fields) => this.#writeLine("warn", message, fields),
        error: (message, fields) => this.#writeLine("error", message, fields),
      },
      progress: (value) => {
        observeTimers(undefined, () => this.#reportProgress(value));
      },
      retryAfter: (ms, message) => {
        throw new RetryAfterError(ms, message);
      },
      submit: (type, data, child) => {
        const label = `submit "${type}"`;
        return run.call(label, () =>
          run.steps.request(label, () => run.children.prepare(type, data, child)),
        );
      },
      invoke: (type, data, child) =>
        run.call(`invoke "${type}"`, () =>
          run.steps.invoke(run.mesh, type, child, () => run.children.prepare(type, data, child)),
        ),
      patched: (name) => run.steps.patched(name),
      results: () =>
        run.call("results", () =>
          run.steps.request(
            "results",
            () => () => run.mesh.results(run.steps.workflow !== undefined),
          ),
        ),
      iterateResults: () => run.mesh.related("dependencies", options.assignment.after.length),
      step: <Result>(
        name: string,
        step: (context: StepContext) => Result,
        stepOptions?: StepOptions<never>,
      ) => run.call(`step ${name}`, () => run.steps.step(name, step, stepOptions)),
      sleep: (name, ms) => run.call(`sleep ${name}`, () => run.steps.sleep(name, ms)),
      waitForEvent: <Value>(name: string, wait?: EventOptions) =>
        run.call(`event ${name}`, () => run.steps.waitForEvent<Value>(name, wait)),
      waitForChildren: (wait) =>
        run.call("children", () =>
          run.steps.waitForChildren(wait, (descendants) => run.children.wait(descendants)),
        ),
      snooze: (ms) => run.steps.snooze(ms),
      [DECLARE]: (defaults) => {
        // A strict replay may hand its task back while it waits to start.
        const start = (): Promise<void> | undefined =>
          run.steps.run.isInterrupted ? never() : undefined;
        return run.declareWorkflow(defaults)?.then(start) ?? start();
      },
    });
  }

  /** The options of the run's current attempt. */
  get options(): AttemptContextOptions {
    return this.#options;
  }

  /** Moves a suspended run to a new attempt. Returns false if the task has moved on without it. */
  async continueIn(options: AttemptContextOptions): Promise<boolean> {
    if (!(await this.run.continueIn(options))) return false;
    this.#options = options;
    this.#isClosed = false;
    Object.assign(this.context, { fence: options.assignment.fence, isSuspended: false });
    for (const line of this.#bufferedLines?.splice(0) ?? []) options.listener.line(line);
    return true;
  }

  /** Called when the handler has finished. Flushes throttled progress and the count of dropped lines. */
  close(): void {
    this.#stopTimer();
    if (!this.#isMuted()) {
      this.#flushProgress();
      this.#reportDroppedLines();
    }
    this.#isClosed = true;
    this.run.close();
  }

  #isMuted(): boolean {
    return this.#isClosed || this.#options.stopOrder.isRequested;
  }

  #writeLine(level: LogLevel, message: string, fields: unknown): void {
    if (
      this.#isClosed &&
      this.context.isSuspended &&
      (this.#bufferedLines ??= []).length < MAX_BUFFERED_LINES
    )
      this.#bufferedLines.push(logLine(this.#options.nowMs(), level, message, fields));
    if (this.#isMuted()) return;
    const nowMs = this.#options.nowMs();
    this.#logRateLimiter ??= new LogRateLimiter();
    if (!this.#logRateLimiter.tryAcquire(nowMs)) return;
    this.#reportDroppedLines();
    this.#options.listener.line(logLine(nowMs, level, message, fields));
  }

  #reportDroppedLines(): void {
    const count = this.#logRateLimiter?.takeDroppedCount() ?? 0;
    if (count === 0) return;
    const text = `${count} lines dropped: a task may write ${LINES_PER_SECOND} per second`;
    this.#options.listener.line(logLine(this.#options.nowMs(), "warn", text, undefined));
  }

  #reportProgress(value: unknown): void {
    if (this.#isMuted()) return;
    // The mesh has kept the later progress of the suspended run.
    if (this.run.usedSteps?.workflow?.isReplaying === true && this.run.mesh.followsSuspension)
      return;
    const progress = progressOf(value);
    if (progress.kind === "invalid") {
      if (!this.#hasWarnedOfProgress) this.#writeLine("warn", progress.warning, undefined);
      this.#hasWarnedOfProgress = true;
      return;
    }
    this.#pendingProgress = progress;
    const waitMs = this.#progressAtMs + PROGRESS_INTERVAL_MS - builtins.elapsedMs();
    if (waitMs <= 0) {
      this.#flushProgress();
    } else {
      this.#timer ??= builtins.setTimeout(() => {
        if (!this.#isMuted()) this.#flushProgress();
      }, waitMs);
    }
  }

  #stopTimer(): void {
    if (this.#timer !== undefined) builtins.clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #flushProgress(): void {
    this.#stopTimer();
    if (this.#pendingProgress === undefined) return;
    this.#options.listener.progress(this.#pendingProgress.percent, this.#pendingProgress.data);
    this.#pendingProgress = undefined;
    this.#progressAtMs = builtins.elapsedMs();
  }
}

function withSignal(
  getSignal: () => AbortSignal,
  members: Omit<HandlerContext, "signal"> & Declarable,
): HandlerContext {
  const hidden = { __proto__: null, value: getSignal };
  defineProperty(members, GET_SIGNAL, hidden);
  return defineProperty(members, "signal", SIGNAL_DESCRIPTOR) as HandlerContext;
}
