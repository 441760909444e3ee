// Builds the context passed to a handler. It enforces the limits on logs and progress in every kind of thread.
import { HandlerRun, type RunAttempt } from "./handler-run.js";
import {
  type EventOptions,
  type HandlerContext,
  RetryAfterError,
  type StepOptions,
} from "./handler.js";
import {
  LineAllowance,
  LINES_PER_SECOND,
  type LogLevel,
  type LogLine,
  logLine,
} from "./log-line.js";
import { own } from "./own-builtins.js";
import { type Progress, progressOf } from "./progress.js";
import type { ReplayPlan } from "./replay.js";

/** Minimum interval between progress reports, so that a handler cannot flood the node. */
export const PROGRESS_INTERVAL_MS = 200;

export interface AttemptContextOptions extends RunAttempt {
  /** Wall clock, milliseconds since the epoch. */
  readonly nowMs: () => number;
  readonly wake?: ((taskId: string, fence: number) => void) | undefined;
}

/** Maximum number of lines that a suspended run buffers for the attempt that continues it. */
const MAX_KEPT_LINES = 100;

/** Key of a context's signal getter. It is hidden, but reachable through proxies and prototypes. */
const SEE_SIGNAL = Symbol("signal");

interface SeesSignal {
  readonly [SEE_SIGNAL]: () => AbortSignal;
}

/** Captured because handlers may replace it. */
const { defineProperty } = Object;

/**
 * All contexts share one accessor. V8 retains each distinct accessor, and everything it references, until the
 * next full garbage collection.
 */
const SIGNAL = {
  // Ignores properties that a handler has added to Object.prototype.
  __proto__: null,
  get(this: SeesSignal): AbortSignal {
    return this[SEE_SIGNAL]();
  },
  enumerable: true,
  configurable: true,
};

/** The context of one attempt. Output is ignored once it is closed or its signal is aborted. */
export class AttemptContext {
  readonly context: HandlerContext;
  readonly run: HandlerRun;
  #options: AttemptContextOptions;
  readonly #isProbe: boolean;
  #keptLines: LogLine[] | undefined;
  #allowance: LineAllowance | undefined;
  #over = false;
  /** Monotonic, because the wall clock may change while the handler runs. */
  #progressAtMs = Number.NEGATIVE_INFINITY;
  /** The latest progress value, if it was throttled. */
  #heldBack: Extract<Progress, { kind: "valid" }> | undefined;
  #hasWarnedOfProgress = false;
  #timer: NodeJS.Timeout | undefined;

  /** @param onLife called when the suspended run shows activity and its task must be woken */
  constructor(
    options: AttemptContextOptions,
    plan?: ReplayPlan,
    onLife?: (context: AttemptContext) => void,
  ) {
    this.#options = options;
    this.#isProbe = plan?.probe !== undefined;
    const run = (this.run = new HandlerRun(options, plan, {
      interrupted: ({ kind }) => Object.assign(this.context, { isSuspended: kind !== "diverged" }),
      showedLife: () => onLife?.(this),
    }));
    this.context = withSignal(() => run.signal, {
      fence: options.assignment.fence,
      attempt: options.assignment.attempt,
      maxAttempts: options.assignment.maxAttempts,
      isLastAttempt: options.assignment.attempt >= options.assignment.maxAttempts,
      isSuspended: false,
      log: {
        debug: (message, fields) => this.#line("debug", message, fields),
        info: (message, fields) => this.#line("info", message, fields),
        warn: (message, fields) => this.#line("warn", message, fields),
        error: (message, fields) => this.#line("error", message, fields),
      },
      progress: (value) => {
        this.#progress(value);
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
      results: () =>
        run.call("results", () => run.steps.request("results", () => () => run.mesh.results())),
      iterateResults: () => run.mesh.related("dependencies", options.assignment.after.length),
      step: <Result>(name: string, step: (signal: AbortSignal) => Result, given?: StepOptions) =>
        run.call(`step ${name}`, () => run.steps.step(name, step, given)),
      sleep: (name, ms) => run.call(`sleep ${name}`, () => run.steps.sleep(name, ms)),
      waitForEvent: <Value>(name: string, wait?: EventOptions) =>
        run.call(`event ${name}`, () => run.steps.waitForEvent<Value>(name, wait)),
      waitForChildren: (wait) =>
        run.call("children", () =>
          run.steps.waitForChildren(wait, (descendants) => run.children.wait(descendants)),
        ),
      snooze: (ms) => run.steps.snooze(ms),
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
    this.#over = false;
    Object.assign(this.context, { fence: options.assignment.fence, isSuspended: false });
    for (const line of this.#keptLines?.splice(0) ?? []) options.listener.line(line);
    return true;
  }

  /** Called when the handler has finished. Flushes throttled progress and the count of dropped lines. */
  close(): void {
    this.#stopTimer();
    if (!this.#isOver()) {
      this.#sayProgress();
      this.#sayHeldBack();
    }
    this.#over = true;
    this.run.close();
  }

  #isOver(): boolean {
    return this.#over || this.#isProbe || this.#options.order.isGiven;
  }

  #line(level: LogLevel, message: string, fields: unknown): void {
    if (this.#over && this.context.isSuspended && (this.#keptLines ??= []).length < MAX_KEPT_LINES)
      this.#keptLines.push(logLine(this.#options.nowMs(), level, message, fields));
    if (this.#isOver()) return;
    const nowMs = this.#options.nowMs();
    this.#allowance ??= new LineAllowance();
    if (!this.#allowance.take(nowMs)) return;
    this.#sayHeldBack();
    this.#options.listener.line(logLine(nowMs, level, message, fields));
  }

  #sayHeldBack(): void {
    const count = this.#allowance?.takeHeldBack() ?? 0;
    if (count === 0) return;
    const text = `${count} lines dropped: a task may write ${LINES_PER_SECOND} per second`;
    this.#options.listener.line(logLine(this.#options.nowMs(), "warn", text, undefined));
  }

  #progress(value: unknown): void {
    if (this.#isOver()) return;
    const progress = progressOf(value);
    if (progress.kind === "invalid") {
      if (!this.#hasWarnedOfProgress) this.#line("warn", progress.warning, undefined);
      this.#hasWarnedOfProgress = true;
      return;
    }
    this.#heldBack = progress;
    const waitMs = this.#progressAtMs + PROGRESS_INTERVAL_MS - own.elapsedMs();
    if (waitMs <= 0) {
      this.#sayProgress();
    } else {
      this.#timer ??= own.setTimeout(() => {
        if (!this.#isOver()) this.#sayProgress();
      }, waitMs);
    }
  }

  #stopTimer(): void {
    if (this.#timer !== undefined) own.clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #sayProgress(): void {
    this.#stopTimer();
    if (this.#heldBack === undefined) return;
    this.#options.listener.progress(this.#heldBack.percent, this.#heldBack.data);
    this.#heldBack = undefined;
    this.#progressAtMs = own.elapsedMs();
  }
}

function withSignal(
  seeSignal: () => AbortSignal,
  others: Omit<HandlerContext, "signal">,
): HandlerContext {
  const hidden = { __proto__: null, value: seeSignal };
  defineProperty(others, SEE_SIGNAL, hidden);
  return defineProperty(others, "signal", SIGNAL) as HandlerContext;
}
