// What a handler is given beside its task: the one place where what it says is held to its bounds,
// whichever thread it runs in.
import { type HandlerContext, RetryAfterError } from "./handler.js";
import { type MeshAnswer, type MeshRequest, MeshRequests } from "./mesh-requests.js";
import {
  LineAllowance,
  LINES_PER_SECOND,
  type LogLevel,
  type LogLine,
  logLine,
} from "./log-line.js";
import { own } from "./own-builtins.js";
import type { StopOrder } from "./stop-order.js";

/** Shortest time between two reported values of progress, so that a handler cannot flood the node. */
export const PROGRESS_INTERVAL_MS = 200;

/** Who hears what a running handler says. */
export interface AttemptListener {
  /** A host is about to call the handler. Reported only for attempts that have a timeout. */
  started?(): void;
  /** When the handler really ran, from a host in which attempts wait for a slot. */
  ran?(startedAtMs: number, tookMs: number): void;
  /** 0 to 100; at most every 200 ms, and once more at the end. */
  progress(percent: number): void;
  line(line: LogLine): void;
  /** Never rejects. */
  ask(request: MeshRequest): Promise<MeshAnswer>;
}

export interface AttemptContextOptions {
  readonly assignment: { readonly fence: number; readonly attempt: number };
  /** Looked at anew at each use, so that a handler that never yields sees that it was told to stop. */
  readonly order: StopOrder;
  readonly listener: AttemptListener;
  /** Wall clock, milliseconds since the epoch. */
  readonly nowMs: () => number;
}

/** Under which a context keeps how to see its signal: out of sight, yet found through what wraps or inherits from it. */
const SEE_SIGNAL = Symbol("signal");

interface SeesSignal {
  readonly [SEE_SIGNAL]: () => AbortSignal;
}

/** Handlers may change it for themselves. */
const { defineProperty } = Object;

/**
 * One accessor for every context: V8 keeps each that it meets, with all that it refers to, until it next looks
 * through the whole heap.
 */
const SIGNAL = {
  // Read as it stands, whatever a handler has added to all objects.
  __proto__: null,
  get(this: SeesSignal): AbortSignal {
    return this[SEE_SIGNAL]();
  },
  enumerable: true,
  configurable: true,
};

/** The context of one attempt. Once it is closed, or its signal aborted, nothing more is heard. */
export class AttemptContext {
  readonly context: HandlerContext;
  readonly #options: AttemptContextOptions;
  #lazyMesh: MeshRequests | undefined;
  #allowance: LineAllowance | undefined;
  #over = false;
  /** Monotonic, as the wall clock may be set while the handler runs. */
  #progressAtMs = Number.NEGATIVE_INFINITY;
  /** The newest value, where it came too soon after the one before. */
  #heldBackPercent: number | undefined;
  #timer: NodeJS.Timeout | undefined;

  constructor(options: AttemptContextOptions) {
    this.#options = options;
    this.context = withSignal(() => options.order.signal, {
      fence: options.assignment.fence,
      attempt: options.assignment.attempt,
      log: {
        debug: (message, fields) => this.#line("debug", message, fields),
        info: (message, fields) => this.#line("info", message, fields),
        warn: (message, fields) => this.#line("warn", message, fields),
        error: (message, fields) => this.#line("error", message, fields),
      },
      progress: (percent) => {
        this.#progress(percent);
      },
      retryAfter: (ms, message) => {
        throw new RetryAfterError(ms, message);
      },
      submit: (type, data, children) => this.#mesh.submit(type, data, children),
      results: () => this.#mesh.results(),
    });
  }

  /** The handler has ended: what was held back is said now. */
  close(): void {
    this.#stopTimer();
    if (!this.#isOver()) {
      this.#sayProgress();
      this.#sayHeldBack();
    }
    this.#over = true;
  }

  #isOver(): boolean {
    return this.#over || this.#options.order.isGiven;
  }

  get #mesh(): MeshRequests {
    const { order, listener } = this.#options;
    this.#lazyMesh ??= new MeshRequests(order, (request) => listener.ask(request));
    return this.#lazyMesh;
  }

  #line(level: LogLevel, message: string, fields: unknown): void {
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

  #progress(percent: number): void {
    if (typeof percent !== "number" || Number.isNaN(percent) || this.#isOver()) return;
    this.#heldBackPercent = Math.min(100, Math.max(0, percent));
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
    if (this.#heldBackPercent === undefined) return;
    this.#options.listener.progress(this.#heldBackPercent);
    this.#heldBackPercent = undefined;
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
