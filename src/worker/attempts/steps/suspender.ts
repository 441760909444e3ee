// Suspends a run once it has an open wait and no work in flight.
//
// JavaScript cannot detect whether the handler is also waiting for a native timer or I/O. A suspended run
// therefore stays *resumable*: if it becomes active, it waits here until the task is assigned to it again.
import type { Suspension } from "../../../gen/mesh/v1/steps.js";
import { setImmediate, startTimer } from "../real-time.js";

/** Something that the run waits for. */
export interface OpenWait extends Partial<Suspension> {
  /** Keeps the slot for this long, because the wait may be short. */
  readonly lingerMs?: number | undefined;
}

export interface SuspenderListener {
  /** Returns a write that must finish first, if there is one. */
  beforeSuspending(): Promise<unknown> | undefined;
  onSuspended(suspension: Suspension, isResumable: boolean): void;
  /** Called when the suspended run makes a call, returns or throws. */
  onActivity(): void;
}

/** Resuming costs several commits, so a run that has just been busy keeps its slot for a moment. */
const LINGER_MS = 250;
/** How long a handler that has finished waits for the functions of its open steps. */
const DRAIN_TIMEOUT_MS = 5_000;

export class Suspender {
  readonly waits = new Set<OpenWait>();
  snoozeMs: number | undefined;
  /** Further fields for the suspension of a snooze. */
  snoozeFields: Partial<Suspension> | undefined;
  /** Whether the handler's most recent action was to start a wait. */
  isAboutToWait = false;
  /** Whether the handler has settled. Its middleware may still continue afterwards. */
  hasFinished = false;
  readonly #listener: SuspenderListener;
  /** The number of requests to the mesh that are in flight. */
  #inFlight = 0;
  /** The running step functions. */
  readonly #running = new Set<{ readonly hasTimeout: boolean }>();
  /** Set while the handler has finished and some of its steps have not. */
  #onDrained: (() => void) | undefined;
  #stopLinger: (() => void) | undefined;
  /** Set while the run is suspended. */
  #resumption: { readonly promise: Promise<void>; readonly resolve: () => void } | undefined;
  #wasActiveWhileSuspended = false;
  #isClosed = false;
  #isCheckScheduled = false;

  constructor(
    listener: SuspenderListener,
    readonly mayLinger: boolean,
    readonly minLingerMs: () => number = () => 0,
  ) {
    this.#listener = listener;
  }

  /** Whether the run is finishing, in which case no new step or wait may start. */
  get isEnding(): boolean {
    return this.#isClosed || this.hasFinished || this.snoozeMs !== undefined;
  }

  get isSuspended(): boolean {
    return this.#resumption !== undefined;
  }

  get hasRunningSteps(): boolean {
    return this.#running.size > 0;
  }

  get isBusy(): boolean {
    return this.#inFlight + this.#running.size > 0;
  }

  /** Whether the run keeps its slot until its handler awaits a call (awaited-calls.ts) or a timer fires. */
  get keepsSlot(): boolean {
    return !this.isEnding && this.minLingerMs() === Infinity;
  }

  /** Records that the handler is active. If the run is suspended, this resolves when it has been resumed. */
  ensureResumed(): Promise<void> | undefined {
    this.#stopLinger?.();
    this.check();
    if (this.#resumption === undefined) return undefined;
    this.#wasActiveWhileSuspended = true;
    if (this.snoozeMs === undefined && !this.#isClosed) this.#listener.onActivity();
    return this.#resumption.promise;
  }

  resume(): void {
    this.#resumption?.resolve();
    this.#resumption = undefined;
  }

  /** Postpones any suspension until a request to the mesh has settled. */
  async track<Value>(request: () => Promise<Value>): Promise<Value> {
    if (this.isSuspended) await this.ensureResumed();
    this.#inFlight += 1;
    try {
      return await request();
    } finally {
      this.#inFlight -= 1;
      this.check();
    }
  }

  /** Like `track`, but for a step function, which may hang. */
  run<Value>(step: () => Promise<Value>, hasTimeout: boolean): Promise<Value> {
    const token = { hasTimeout };
    this.#running.add(token);
    return afterSettling(step(), () => {
      this.#running.delete(token);
      this.check();
    });
  }

  /**
   * Lets the steps of a finished handler commit, so that a retry does not repeat them.
   * @param willRunAgain if true, a step with a timeout gets its full timeout, so that it cannot overlap its
   *   next run
   * @returns false if some steps are still running
   */
  async drain(willRunAgain: boolean): Promise<boolean> {
    let isComplete = true;
    const stopTimer = startTimer(DRAIN_TIMEOUT_MS, () => {
      for (const token of this.#running) {
        if (willRunAgain && token.hasTimeout) continue;
        isComplete = false;
        this.#running.delete(token);
      }
      this.check();
    });
    await new Promise<void>((resolve) => {
      this.#onDrained = resolve;
      this.check();
    });
    stopTimer();
    this.#onDrained = undefined;
    return isComplete;
  }

  close(): void {
    this.#isClosed = true;
    this.#stopLinger?.();
  }

  /** Call it when the run may have become idle. */
  check(): void {
    const maySuspend = this.waits.size > 0 || (this.snoozeMs ?? this.#onDrained) !== undefined;
    if (!maySuspend || this.isBusy || this.#isCheckScheduled) return;
    this.#isCheckScheduled = true;
    // A parallel branch may start its next step in this turn of the event loop.
    setImmediate(() => {
      this.#isCheckScheduled = false;
      this.#suspendIfIdle(this.#lingerMs);
    });
  }

  get #lingerMs(): number {
    if (this.isEnding || !this.mayLinger) return 0;
    let ms = this.isAboutToWait && !this.#wasActiveWhileSuspended ? 0 : LINGER_MS;
    for (const { lingerMs = 0 } of this.waits) ms = Math.max(ms, lingerMs);
    return Math.max(ms, this.minLingerMs());
  }

  #suspendIfIdle(lingerMs: number): void {
    this.#stopLinger?.();
    if (this.isBusy || this.isSuspended) return;
    const suspension = this.#isClosed ? undefined : this.#currentSuspension();
    if (suspension !== undefined && this.keepsSlot) return;
    if (suspension !== undefined && lingerMs > 0) {
      this.#stopLinger = startTimer(lingerMs, () => this.#suspendIfIdle(0));
    } else if (suspension !== undefined) {
      const write = this.#listener.beforeSuspending();
      if (write !== undefined) return void this.track(() => write);
      let resolve = (): void => undefined;
      this.#resumption = { promise: new Promise((settle) => (resolve = settle)), resolve };
      this.#listener.onSuspended(suspension, this.snoozeMs === undefined);
    }
    this.#onDrained?.();
  }

  #currentSuspension(): Suspension | undefined {
    const { snoozeMs } = this;
    // Other waits must not cut a snooze short.
    if (snoozeMs !== undefined)
      return { sleeps: [], events: [], children: false, snoozeMs, ...this.snoozeFields };
    const waits = [...this.waits];
    if (this.hasFinished || waits.length === 0) return undefined;
    const snoozeWait = waits.find((wait) => wait.snoozeMs !== undefined);
    const childWaits = waits.filter((wait) => wait.children === true);
    // A wait for direct children finishes no later than one for all descendants, so it takes precedence.
    const descendants = childWaits.length > 0 && childWaits.every((wait) => wait.descendants);
    return {
      sleeps: waits.flatMap((wait) => wait.sleeps ?? []),
      events: waits.flatMap((wait) => wait.events ?? []),
      children: childWaits.length > 0,
      ...(descendants && { descendants }),
      ...(snoozeWait && { snoozeMs: snoozeWait.snoozeMs }),
    };
  }
}

/** Like `finally`, which creates three promises. The async hooks of a run make each one expensive. */
export function afterSettling<Value>(promise: Promise<Value>, cleanUp: () => void): Promise<Value> {
  return promise.then(
    (value) => (cleanUp(), value),
    (error: unknown) => {
      cleanUp();
      throw error;
    },
  );
}
