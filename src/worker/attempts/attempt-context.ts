// Builds the context passed to a handler. It enforces the limits on logs and progress in every kind of thread.
import { HandlerRun, type RunAttempt } from "./handler-run.js";
import { type HandlerContext, RetryAfterError } from "./handler.js";
import { LogRateLimiter, LINES_PER_SECOND, type LogLevel, logLine } from "./log-line.js";
import { builtins } from "./builtins.js";
import { LiveOutput } from "./live-output.js";
import { chunkOf } from "./split-characters.js";
import { type Progress, progressOf } from "./progress.js";
import { validateBlock } from "./workflow/arguments.js";
import { durableCalls, guarded } from "./workflow/calls.js";
import { type Declarable, DECLARE } from "./workflow/declaration.js";
import { read, related, sendUnlessReplayed } from "./workflow/requests.js";

/** Minimum interval between progress reports, so that a handler cannot flood the node. */
const PROGRESS_INTERVAL_MS = 200;

export interface AttemptContextOptions extends RunAttempt {
  /** Wall clock, milliseconds since the epoch. */
  readonly nowMs: () => number;
}

/** Key of the source of a context's accessors. It is hidden, but reachable through proxies and prototypes. */
const SOURCE = Symbol("source");

interface Source {
  readonly stopOrder: RunAttempt["stopOrder"];
  readonly run: HandlerRun;
  /** The value outside steps. */
  isLastAttempt: boolean;
}

interface HasSource {
  readonly [SOURCE]: Source;
}

/** Captured because handlers may replace it. */
const { defineProperty } = Object;

/**
 * All contexts share these accessors. V8 retains each distinct accessor, and everything it references, until the
 * next full garbage collection.
 */
const SIGNAL_DESCRIPTOR = {
  // Ignores properties that a handler has added to Object.prototype.
  __proto__: null,
  get(this: HasSource): AbortSignal {
    return this[SOURCE].stopOrder.signal;
  },
  enumerable: true,
  configurable: true,
};
const LAST_ATTEMPT_DESCRIPTOR = {
  __proto__: null,
  get(this: HasSource): boolean {
    const { run, isLastAttempt } = this[SOURCE];
    return run.usedWorkflow?.scope.step?.isLast ?? isLastAttempt;
  },
  set(this: HasSource, isLastAttempt: boolean): void {
    this[SOURCE].isLastAttempt = isLastAttempt;
  },
  enumerable: true,
  configurable: true,
};

/** The context of one attempt. Output is ignored once it is closed or its signal is aborted. */
export class AttemptContext {
  readonly context: HandlerContext;
  readonly run: HandlerRun;
  /** Undefined if the handler has streamed nothing. */
  output: LiveOutput | undefined;
  readonly #options: AttemptContextOptions;
  #logRateLimiter: LogRateLimiter | undefined;
  #isClosed = false;
  /** Monotonic, because the wall clock may change while the handler runs. */
  #progressAtMs = Number.NEGATIVE_INFINITY;
  /** The latest progress value, if it was throttled. */
  #pendingProgress: Extract<Progress, { kind: "valid" }> | undefined;
  #hasWarnedOfProgress = false;
  #timer: NodeJS.Timeout | undefined;

  constructor(options: AttemptContextOptions) {
    this.#options = options;
    const run = (this.run = new HandlerRun(options, () =>
      Object.assign(this.context, { isSuspended: true }),
    ));
    const calls = durableCalls(() => run.workflow);
    const { fence, attempt, maxAttempts } = options.assignment;
    const source = { stopOrder: options.stopOrder, run, isLastAttempt: attempt >= maxAttempts };
    this.context = withAccessors(source, {
      fence,
      attempt,
      maxAttempts,
      isSuspended: false,
      log: {
        debug: (message, fields) => this.#writeLine("debug", message, fields),
        info: (message, fields) => this.#writeLine("info", message, fields),
        warn: (message, fields) => this.#writeLine("warn", message, fields),
        error: (message, fields) => this.#writeLine("error", message, fields),
      },
      progress: (value) => this.#reportProgress(value),
      stream: (chunk) => this.#stream(chunk),
      retryAfter: (delay, message) => {
        throw new RetryAfterError(delay, message);
      },
      limits: { block: (name, delay) => guarded(() => this.#block(name, delay)) },
      results: () => read(run.workflow, () => run.mesh.results()),
      iterateResults: () => related(run.workflow, "dependencies", options.assignment.after.length),
      [DECLARE]: (defaults) => run.declare(defaults),
      ...calls,
    });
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

  #block(name: string, delay: unknown): Promise<void> {
    const request = validateBlock(name, delay);
    const send = (): Promise<void> => this.run.mesh.block(request);
    // The handler of a batch runs outside the workflows of its tasks.
    if (this.#options.assignment.batch !== undefined) return send();
    return sendUnlessReplayed(this.run.workflow, send);
  }

  #stream(chunk: unknown): void {
    const json = chunkOf(chunk);
    if (!this.#isMuted()) (this.output ??= new LiveOutput(this.#options, this.run)).write(json);
  }

  #reportProgress(value: unknown): void {
    if (this.#isMuted()) return;
    // The mesh has kept the later progress of the suspended run.
    if (this.run.usedWorkflow?.isReplaying === true) return;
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

function withAccessors(
  source: Source,
  members: Omit<HandlerContext, "signal" | "isLastAttempt"> & Declarable,
): HandlerContext {
  const hidden = { __proto__: null, value: source };
  defineProperty(members, SOURCE, hidden);
  defineProperty(members, "isLastAttempt", LAST_ATTEMPT_DESCRIPTOR);
  return defineProperty(members, "signal", SIGNAL_DESCRIPTOR) as HandlerContext;
}
