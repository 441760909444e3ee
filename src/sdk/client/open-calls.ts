// Tracks a client's calls in flight and limits their number. A call is aborted by its timeout, its caller's
// signal or close().
import { SharedSignals } from "../../platform/timers/shared-signals.js";
import type { CallLimits } from "../../rpc/calls/mesh-caller.js";
import { toClientError, TaskmeshError, UnavailableError } from "../../rpc/calls/client-errors.js";
import { DEFAULT_RETRY_AFTER_MS } from "../../rpc/calls/fixed-limits.js";
import {
  DEFAULT_TIMEOUT_MS,
  LAST_ATTEMPT_MS,
  MAX_OPEN_CALLS,
  MAX_TIMEOUT_MS,
} from "./fixed-limits.js";
import { validateOptions, type Rules } from "../../rpc/calls/option-rules.js";
import { withHint } from "../../rpc/calls/peers.js";
import { writerTracker } from "../../rpc/calls/writer-tracker.js";
import { writeIn } from "../../rpc/calls/writer-scope.js";
import { OutageClock } from "../../rpc/transport/outage-clock.js";
import { type TlsMismatch, withMismatch } from "../../rpc/transport/tls-mismatch.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import type { DeliveryStage } from "../../platform/tracing/send-spans.js";
import type { Submitter } from "../../rpc/calls/submission-lanes.js";

/** Options for a single call. */
export interface CallOptions {
  /** Aborts the call, which then rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined;
  /** How long the call may take, in milliseconds. Default: `timeoutMs` of `connect`. */
  readonly timeoutMs?: number | undefined;
}

export const CALL_RULES: Rules<CallOptions> = {
  signal: [(value) => value instanceof AbortSignal, "must be an AbortSignal"],
  timeoutMs: [
    (value) => typeof value === "number" && value > 0 && value <= MAX_TIMEOUT_MS,
    `must be a number greater than 0 and at most ${MAX_TIMEOUT_MS}`,
  ],
};

interface Diagnosis {
  readonly mismatch?: TlsMismatch | undefined;
  readonly hint?: string | undefined;
}

export class OpenCalls {
  /** Postpones the default timeout, unless the application has set it. */
  readonly #outage: OutageClock;
  readonly #defaultTimeoutMs: number;
  readonly #diagnose: () => Diagnosis;
  /** Calls that always have a timeout. */
  readonly #timedCalls = new Set<OpenCall>();
  /** Calls that may wait indefinitely. */
  readonly #waitingCalls = new Set<OpenCall>();
  readonly #closing = new AbortController();
  readonly #signals = new SharedSignals();
  #onIdle: (() => void) | undefined;

  /**
   * @param diagnose returns what may keep the client from a node, which then explains a timeout
   * @throws RefusedError "invalid_field"
   */
  constructor(timeoutMs: number | undefined, diagnose: () => Diagnosis = () => ({})) {
    validateOptions(CALL_RULES, { timeoutMs });
    this.#defaultTimeoutMs = timeoutMs ?? DEFAULT_TIMEOUT_MS;
    this.#outage = OutageClock.for(timeoutMs);
    this.#diagnose = diagnose;
  }

  /**
   * Runs a call with a timeout.
   * @param timeoutDetail explains a timeout; default: whether a write may have taken effect
   * @throws TaskmeshError, or the reason of the caller's signal
   */
  run<T>(
    options: CallOptions,
    call: (openCall: OpenCall) => Promise<T>,
    timeoutDetail?: string,
  ): Promise<T> {
    return this.#runIn(this.#timedCalls, options, call, timeoutDetail);
  }

  /** Like `run`, but with no default timeout. */
  wait<T>(
    options: CallOptions,
    call: (openCall: OpenCall) => Promise<T>,
    timeoutDetail: string,
  ): Promise<T> {
    return this.#runIn(this.#waitingCalls, options, call, timeoutDetail);
  }

  /** The defaults of the mesh client that makes the calls. */
  get meshLimits(): { readonly retryForMs: number; readonly outage: OutageClock } {
    return { retryForMs: retryTimeOf(this.#defaultTimeoutMs), outage: this.#outage };
  }

  /** Aborted when the client closes, with the error that its calls then fail with. */
  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  /** Rejects new calls, aborts waiting calls, and resolves once the others have finished. */
  async close(): Promise<void> {
    this.#closing.abort(new TaskmeshError("closed", "the client is closed"));
    for (const call of this.#waitingCalls) call.abort(this.#closing.signal.reason);
    if (this.#timedCalls.size > 0) await new Promise<void>((resolve) => (this.#onIdle = resolve));
  }

  /** Fails all current and future calls with `error`. */
  fail(error: unknown): void {
    this.#closing.abort(error);
    for (const call of [...this.#timedCalls, ...this.#waitingCalls]) call.abort(error);
  }

  async #runIn<T>(
    group: Set<OpenCall>,
    options: CallOptions,
    call: (openCall: OpenCall) => Promise<T>,
    timeoutDetail: string | undefined,
  ): Promise<T> {
    validateOptions(CALL_RULES, options);
    const defaultMs = group === this.#timedCalls ? this.#defaultTimeoutMs : undefined;
    const { signal, timeoutMs = defaultMs } = options;
    this.#closing.signal.throwIfAborted();
    signal?.throwIfAborted();
    if (this.#timedCalls.size + this.#waitingCalls.size >= MAX_OPEN_CALLS) {
      throw new UnavailableError(
        "overloaded",
        `this client already has ${MAX_OPEN_CALLS} calls in flight`,
        { retryAfterMs: DEFAULT_RETRY_AFTER_MS },
      );
    }
    const retryForMs = retryTimeOf(timeoutMs ?? this.#defaultTimeoutMs);
    const outage = options.timeoutMs === undefined ? this.#outage : OutageClock.FIXED;
    let cleanUp = (): void => undefined;
    try {
      return await new Promise<T>((resolve, reject) => {
        let stopTimer: (() => void) | undefined;
        const restartTimer = (): void => {
          stopTimer?.();
          if (timeoutMs !== undefined && group.has(openCall))
            stopTimer = outage.startTimer(timeoutMs, expire);
        };
        const openCall = new OpenCall(
          retryForMs,
          outage !== OutageClock.FIXED,
          reject,
          restartTimer,
        );
        group.add(openCall);
        if (signal !== undefined) this.#signals.join(signal, openCall);
        const expire = (): void => {
          if (openCall.isPaused) return;
          const message = `no response within ${timeoutMs} ms: ${timeoutDetail ?? openCall.effectDescription}`;
          const { mismatch: cause, hint } = this.#diagnose();
          openCall.hint = hint;
          const explained = withHint(withMismatch(message, cause), hint);
          openCall.abort(new UnavailableError("timed_out", explained, { cause }));
        };
        restartTimer();
        cleanUp = () => {
          stopTimer?.();
          if (signal !== undefined) this.#signals.leave(signal, openCall);
          group.delete(openCall);
          if (this.#timedCalls.size === 0) this.#onIdle?.();
        };
        call(openCall).then(resolve, reject);
      });
    } catch (error) {
      throw toClientError(error);
    } finally {
      cleanUp();
    }
  }
}

/** How long new attempts may start, in milliseconds. Leaves the last attempt time to complete. */
function retryTimeOf(timeoutMs: number): number {
  return timeoutMs - Math.min(LAST_ATTEMPT_MS, timeoutMs / 2);
}

// One call in flight, which can be aborted. It creates an AbortSignal only on demand. A submission needs none,
// and a signal with a listener raised its measured cost from 2 µs to 16 µs.

export class OpenCall {
  /** Set if the call timed out before the client had ever reached a node. */
  hint: string | undefined;
  #isAborted = false;
  #reason: unknown;
  #controller: AbortController | undefined;
  /** Attempts of a write that may have taken effect. */
  #deliveries = 0;
  readonly #retryForMs: number;
  readonly #onAbort: (reason: unknown) => void;
  readonly #restartTimeout: () => void;
  readonly #hasDefaultTimeout: boolean;
  #pauses = 0;

  /** @param onAbort called once with the reason */
  constructor(
    retryForMs: number,
    hasDefaultTimeout: boolean,
    onAbort: (reason: unknown) => void,
    restartTimeout: () => void,
  ) {
    this.#hasDefaultTimeout = hasDefaultTimeout;
    this.#restartTimeout = restartTimeout;
    this.#retryForMs = retryForMs;
    this.#onAbort = onAbort;
  }

  get aborted(): boolean {
    return this.#isAborted;
  }

  get reason(): unknown {
    return this.#reason;
  }

  /** The limits to pass to the code that makes the call. */
  get limits(): CallLimits & { readonly signal: AbortSignal; readonly retryForMs: number } {
    this.#controller ??= new AbortController();
    if (this.#isAborted) this.#controller.abort(this.#reason);
    return {
      signal: this.#controller.signal,
      retryForMs: this.#retryForMs,
      onDelivery: (stage) => (this.#deliveries += stage === "sent" ? 1 : -1),
      pauseTimeout: this.#hasDefaultTimeout ? (until) => void this.#pause(until) : undefined,
    };
  }

  /** What is known about the writes that were made with `limits`. */
  get effectDescription(): string {
    return this.#deliveries > 0
      ? "the call may or may not have taken effect"
      : "this request was not accepted and changed nothing";
  }

  /** Whether it waits for its turn, or for memory in Redis. Its timeout starts again afterwards. */
  get isPaused(): boolean {
    return this.#pauses > 0;
  }

  async #pause(until: Promise<unknown>): Promise<void> {
    this.#pauses += 1;
    try {
      await until;
    } finally {
      this.#pauses -= 1;
      this.#restartTimeout();
    }
  }

  /** Makes a write that adds data. If a handler makes it, the call does not time out while Redis is full. */
  write<T>(send: (writer?: Writer) => Promise<T>): Promise<T> {
    return writeIn(writerTracker.scopeOfWrite(), send, async (pause) => {
      await this.#pause(pause);
      if (this.#isAborted) throw this.#reason;
    });
  }

  abort(reason: unknown): void {
    if (this.#isAborted) return;
    this.#isAborted = true;
    this.#reason = reason;
    this.#controller?.abort(reason);
    this.#onAbort(reason);
  }
}

// Tracks whether a submission has left the client, so that a timeout can report whether it may have been
// accepted.

export class Delivery implements Submitter {
  #stage: Exclude<DeliveryStage, "sent"> | "preparing" = "preparing";
  /** Attempts that may have been accepted. Middleware can submit a task more than once. */
  #deliveries = 0;

  constructor(
    readonly call: OpenCall,
    readonly listNeedsRedis = false,
  ) {}

  get aborted(): boolean {
    return this.call.aborted;
  }

  get reason(): unknown {
    return this.call.reason;
  }

  onStage(stage: DeliveryStage): void {
    if (stage === "sent") this.#deliveries += 1;
    else this.#stage = stage;
    if (stage === "returned") this.#deliveries -= 1;
  }

  /** The error to report instead of `error`, if that is a timeout and the task was not delivered. */
  unsentError(error: unknown): UnavailableError | undefined {
    const isTimeout = error instanceof UnavailableError && error.code === "timed_out";
    if (!isTimeout || this.#deliveries > 0) return undefined;
    const [code, detail] = UNSENT_ERRORS[this.#stage];
    return new UnavailableError(
      code,
      withHint(
        withMismatch(`not accepted: the call timed out ${detail}`, error.cause),
        this.call.hint,
      ),
      {
        retryAfterMs: DEFAULT_RETRY_AFTER_MS,
      },
    );
  }
}

const UNSENT_ERRORS = {
  preparing: ["timed_out", "before the task was sent"],
  waiting: ["overloaded", "while the task waited behind earlier ones"],
  connecting: ["no_node", "before a node could be reached"],
  returned: ["no_leader", "before a leader was found"],
} as const;
