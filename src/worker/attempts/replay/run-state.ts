// The state of one handler run, and the choice of the outcome that it receives next. A replay never waits for a
// call, because a guard or a deploy may have removed it. See docs/internals/workers.md#replay.
import { StepKind, type Suspension } from "../../../gen/mesh/v1/steps.js";
import { traceStep } from "../application-spans.js";
import { NonRetryableError } from "../handler.js";
import type { StoppedChild } from "../mesh-requests.js";
import { OpenWaits } from "../steps/open-waits.js";
import { PendingCalls } from "../steps/pending-calls.js";
import { type ThreadRun, ThreadRuns } from "../steps/thread-runs.js";
import { monotonicMs, setImmediate } from "../real-time.js";
import { idempotencyKeyOf, type StepFunction, StepFunctions } from "../steps/step-function.js";
import { StepLog, type StepStore, type StoredStep } from "../steps/step-log.js";
import { type OpenWait, Suspender } from "../steps/suspender.js";
import { serializeResult, type StepDefaults, type StepPolicy } from "../steps/step-arguments.js";
import {
  type HandlerObserver,
  observeRaces,
  type TimerObserver,
  unobserved,
} from "../steps/timer-hook.js";
import { type Call, type CallNames, Calls, isStep } from "./calls.js";
import { Races } from "./races.js";
import { StepFailures } from "./step-failures.js";
import { Timers } from "./timers.js";
import { endOfMicrotasks, type Turn, Turns } from "./turns.js";

/** How a run ends without its handler returning or throwing. */
export type Interruption =
  | { readonly kind: "suspended"; readonly suspension: Suspension; readonly isResumable: boolean }
  | { readonly kind: "diverged"; readonly error: Error };

/** The handler, or in a workflow also the function of a step. */
export interface Caller {
  readonly turns: Turns;
  readonly calls: Calls;
}

/** Follows the steps and waits of a workflow's handler. */
export interface Sequencer {
  onCall(call: Call): void;
  onDelivered(call: Call): void;
  /** Called between turns. Returns whether a call must continue before the next one. */
  advance(): boolean;
  onSuspended(): void;
  close(): void;
}

/** What becomes of the errors of steps. Plain handlers and workflows each have their own rules. */
export interface ErrorRules {
  onCall(call: Call, caller: Caller): void;
  /** Returns an error if the handler has inspected an inexact copy of an error, and now does something new. */
  wrongBranchError(label: string, caller: Caller): Error | undefined;
  /** Called when the handler or a middleware has thrown. Resolves with the error to pass on. */
  onThrown(thrown: unknown, isOutermost: boolean): Promise<unknown>;
  /** Whether the error makes the task dead, although it may have attempts left. */
  isFinal(thrown: unknown): boolean;
}

/** The marker of a task that has started as a workflow. */
export const WORKFLOW_MARKER = "workflow";

/** Ends a plain run whose task has started as a workflow, before any of its calls has an effect. */
export class StartedAsWorkflow extends Error {
  override readonly name = "StartedAsWorkflow";
  override readonly message =
    "the task has started as a workflow, so its handler restarts with those rules";
}

export interface RunOptions {
  readonly store: StepStore;
  /** The stored steps, if they have already been read. */
  readonly steps?: readonly StoredStep[];
  readonly task: StepDefaults & {
    readonly id: string;
    /** Replaces the ID in idempotency keys, because all tasks of unit tests have the same one. */
    readonly keyId?: string;
    readonly type: string;
    readonly isLastAttempt: boolean;
    readonly dataLength?: number;
  };
  /** Default: the run is alone. */
  readonly thread?: ThreadRuns | undefined;
  /** Such a run is replayed after a backoff, instead of being continued. */
  readonly hasMiddleware?: boolean;
  /** The fence of the current attempt. */
  readonly fence?: () => number;
  /** Sends an event to the task, even after the attempt has ended. */
  readonly sendEvent?: (name: string, value: string) => void;
  /** Omitted in a unit test, whose children finish immediately. */
  readonly stopChild?: (id: string, sparesRunning: boolean) => Promise<StoppedChild>;
  readonly hasOrderedKey?: boolean | undefined;
  /** Called before a step's error is stored. If it returns a promise that rejects, that error replaces it. */
  readonly onStepError?: (error: unknown) => Promise<unknown> | undefined;
  /** The run's timeout. Default: none. */
  readonly timeoutMs?: number | undefined;
  /** When the handler was called, by `monotonicMs`. Set only if its timers are not observed. */
  readonly unobservedSinceMs?: number | undefined;
  /** In a unit test time is simulated, so an idle run is suspended immediately. */
  readonly isSimulated?: boolean;
  /** Minimum time that an idle run keeps its slot. Default: 0. */
  readonly minLingerMs?: () => number;
  /** Whether the worker is shutting down. */
  readonly isDraining: () => boolean;
  readonly onInterrupted: (interruption: Interruption) => void;
  /** Called when the suspended run makes a call, returns or throws. */
  readonly onActivity: () => void;
}

/** A replay keeps its slot for a timer up to this long, because another worker would start the timer again. */
const MAX_KEPT_TIMER_MS = 60_000;
/** The same for a parallel branch that may be doing I/O. */
const IO_LINGER_MS = 1_000;
/** A longer timer wakes its task itself. This is a fallback in case its worker has exited. */
const TIMER_FALLBACK_MS = 10_000;
/** The same for a run that has given up its slot while it waits for another run. */
const YIELD: OpenWait = { snoozeMs: 60_000 };

/** A first call that comes later than this has waited for something. */
const START_MS = 100;

export class RunState implements ThreadRun {
  readonly options: RunOptions;
  readonly log: StepLog;
  readonly calls: Calls;
  readonly startedAtMs = monotonicMs();
  readonly turns: Turns;
  readonly thread: ThreadRuns;
  readonly pending = new PendingCalls(() => this.#parkIfInactive());
  sequencer: Sequencer | undefined;
  onJoin: HandlerObserver["onJoin"] = () => undefined;
  countsConsecutiveFailures = false;
  /** Whether the run has snoozed itself, to be replayed. */
  isRestarting = false;
  readonly timers: Timers;
  readonly races: Races;
  /** The errors of a plain handler. */
  readonly failures: StepFailures;
  errors: ErrorRules;
  /** These may append markers that must precede any other write. */
  readonly beforeAppend: (() => void)[] = [];
  readonly functions: StepFunctions;
  readonly suspender: Suspender;
  readonly waits: OpenWaits;
  /** Whether the handler has started a step or a wait. */
  hasSteps = false;
  /** Fails the attempt if the children of that step, or those outside steps, have not been matched safely. */
  checkChildren: ((step?: string) => void) | undefined;
  #racesWritten: Promise<unknown> | undefined;
  #timerWait: OpenWait | undefined;
  #isAbandoned = false;
  #isClosed = false;
  #hasYielded = false;
  /** When the suspended run became active. */
  #wokenAtMs = Infinity;
  #isRead = false;
  #readied: Promise<void> | undefined;
  #nestedCount = 0;

  constructor(options: RunOptions) {
    const { store } = options;
    this.options = options;
    this.thread = options.thread ?? new ThreadRuns();
    this.turns = new Turns(() => this.#startTurn(), this.thread);
    this.log = new StepLog(store, options.steps, () => this.writeMarkers());
    this.calls = new Calls(this.log);
    this.timers = new Timers(this.log, this.calls, this.turns);
    this.errors = this.failures = new StepFailures(this.log, this.calls, this.turns);
    this.functions = new StepFunctions(
      () => store.signal,
      (step) => idempotencyKeyOf(options.task.keyId ?? options.task.id, this.log, step),
      options.hasOrderedKey === true,
      options.onStepError,
    );
    this.suspender = new Suspender(
      {
        beforeSuspending: () => {
          this.checkChildren?.();
          return this.#isAbandoned ? Promise.resolve() : this.calls.recordUnused(false);
        },
        onSuspended: (suspension, isResumable) => {
          this.waits.stop();
          this.#hasYielded = this.suspender.waits.delete(YIELD);
          if (this.#hasYielded || this.#racesHiddenBranch) this.thread.onSuspendedIdle(this);
          this.sequencer?.onSuspended();
          this.#parkIfInactive();
          if (this.resetsAttempts) suspension.resetsAttempts = true;
          options.onInterrupted({ kind: "suspended", suspension, isResumable });
        },
        onActivity: () => {
          this.#wokenAtMs = Math.min(this.#wokenAtMs, monotonicMs());
          options.onActivity();
        },
      },
      options.isSimulated !== true,
      () => Math.max(this.#replayLingerMs, options.minLingerMs?.() ?? 0),
    );
    this.waits = new OpenWaits(store, this.suspender);
    this.races = new Races(this.log, this.calls, this.turns, this.suspender);
    observeRaces();
    this.thread.activate(this);
  }

  get type(): string {
    return this.options.task.type;
  }

  get fence(): number {
    return this.options.fence?.() ?? 0;
  }

  get length(): number {
    return this.log.length + (this.options.task.dataLength ?? 0);
  }

  get dueMs(): number {
    const willReplay = this.options.hasMiddleware === true && this.#wokenAtMs === Infinity;
    return this.#isClosed || (willReplay && this.pending.size > 0)
      ? -Infinity
      : Math.min(this.#wokenAtMs, this.waits.dueMs);
  }

  get isIdle(): boolean {
    return !this.suspender.isBusy && !this.isWorking;
  }

  get isWorking(): boolean {
    return this.pending.size + this.timers.live.size > 0;
  }

  get progress(): number {
    return this.turns.number;
  }

  get resetsAttempts(): boolean {
    return this.countsConsecutiveFailures && this.log.hasProgressed;
  }

  /** Whether a retryable error now makes the task dead. */
  get isLastAttempt(): boolean {
    const { isLastAttempt, maxAttempts } = this.options.task;
    return this.resetsAttempts ? maxAttempts === 1 : isLastAttempt;
  }

  /** Whether the suspended run is in the middle of a call, or has only given up its slot. */
  get isBlocked(): boolean {
    return this.pending.size > 0 || this.#hasYielded;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  get isInStep(): boolean {
    return this.functions.scope?.isRunning === true;
  }

  get isAbandoned(): boolean {
    return this.#isAbandoned;
  }

  /** Whether the run will finish with a snooze or be abandoned, regardless of what its handler does. */
  get isInterrupted(): boolean {
    return this.#isAbandoned || this.suspender.snoozeMs !== undefined;
  }

  readonly onTimer: TimerObserver = (delayMs, isLibrary) =>
    this.functions.scope !== undefined || this.suspender.isEnding
      ? undefined
      : this.timers.onTimer(delayMs, isLibrary());

  readonly onRace: HandlerObserver["onRace"] = (...race) => {
    if (this.functions.scope === undefined && !this.suspender.isEnding) this.races.onRace(...race);
  };

  /** Call it synchronously, when the handler makes a request whose response is not stored. */
  beginRequest(label: string, caller: Caller = this): Call {
    const [{ turns, calls }, { suspender, options }] = [caller, this];
    const turnBefore = turns.number;
    turns.enter();
    const call = calls.begin(label, turns.number > 1 && !turns.isPrompted);
    if (!turns.isPrompted)
      call.trigger = this.thread.triggerOf(
        this.type,
        turns.number > 1 || monotonicMs() - this.startedAtMs > START_MS,
      );
    if (caller === this) {
      suspender.isAboutToWait = false;
      suspender.waits.delete(YIELD);
      if (suspender.isEnding) return call;
      if (options.unobservedSinceMs !== undefined && this.hasSteps && turns.number > turnBefore)
        this.#writeRace("call:", this.timers.unobserved.markerFor(call, options.unobservedSinceMs));
      this.races.onCall(call, turns.number > turnBefore);
    }
    const divergence = this.errors.wrongBranchError(label, caller);
    this.errors.onCall(call, caller);
    if (divergence !== undefined) this.diverge(divergence);
    return call;
  }

  /** Call it synchronously, when the handler starts a step or a wait. */
  begin(label: string, names?: CallNames): Call {
    const call = Object.assign(this.beginRequest(label), names);
    this.hasSteps = true;
    this.calls.open.set(call.key, call);
    this.timers.onCall(call);
    this.sequencer?.onCall(call);
    return call;
  }

  /** Starts a step inside another. Returns its stored result, if it has one. */
  beginNested(name: string): StoredStep | undefined {
    const {
      log,
      options,
      functions: { scope },
    } = this;
    options.store.signal.throwIfAborted();
    const stored = log.find(StepKind.RUN, name);
    if (
      stored === undefined &&
      scope !== undefined &&
      scope.parent === undefined &&
      scope.hasNested !== true
    ) {
      scope.hasNested = true;
      // A replay must not expect the steps from here until the end of the outer one.
      const marker = `nested:${(this.#nestedCount += 1)}:${log.steps.length}`;
      log.appendMarker(marker, JSON.stringify(scope.name)).catch(() => undefined);
    }
    return stored;
  }

  async callFunction(
    name: string,
    fn: StepFunction,
    policy: StepPolicy | undefined,
    onReturned?: () => void,
  ): Promise<{ readonly value: string; readonly durationMs: number }> {
    const { suspender, functions } = this;
    const startedAtMs = monotonicMs();
    const result = await suspender.run(
      () => traceStep(name, () => functions.run(name, fn, policy)),
      policy?.timeoutMs !== undefined,
    );
    const durationMs = Math.round(monotonicMs() - startedAtMs);
    onReturned?.();
    const value = serializeResult(name, result);
    return { value, durationMs };
  }

  /**
   * Resolves once the run has its task and its record.
   * @param isUrgent the caller continues right after the previous one, without microtasks of its own
   */
  ready(isUrgent = false): Promise<void> {
    const { suspender, options } = this;
    const isUnchanged = !(
      suspender.isSuspended ||
      this.#isAbandoned ||
      options.store.signal.aborted
    );
    if (!isUrgent || !isUnchanged || this.#readied === undefined)
      return (this.#readied = this.#ready());
    void suspender.ensureResumed();
    return this.#readied;
  }

  async #ready(): Promise<void> {
    await this.suspender.ensureResumed();
    try {
      await this.log.load();
    } finally {
      this.turns.schedule();
    }
    if (!this.#isRead) {
      this.timers.read();
      this.races.read();
      if (this.errors === this.failures && this.log.findMarker(WORKFLOW_MARKER) !== undefined)
        this.diverge(new StartedAsWorkflow());
    }
    this.#isRead = true;
    if (this.#isAbandoned) return never();
  }

  /** Starts the writes that would otherwise share the next commit. */
  writeMarkers(): void {
    for (const write of this.beforeAppend) write();
    void this.recordRaces();
  }

  /** Resolves once the races and other decisions so far are durable. No call may have an effect before that. */
  recordRaces(): Promise<unknown> | undefined {
    for (const value of this.timers.takeMarkers()) this.#writeRace("timers:", value);
    const races = this.races.takeMarker();
    if (races !== undefined)
      this.beforeNextEffect(this.log.appendNumbered("races:", races), "a race");
    return this.#racesWritten;
  }

  /** Resolves when the call's outcome may reach the handler. */
  deliver(call: Call, order: number): Promise<void> {
    call.isSettling = true;
    return this.turns
      .waitForTurn(call, order)
      .then(() => (this.#isAbandoned ? never() : this.finish(call)));
  }

  /** Records that the call's outcome reaches the handler now. */
  finish(call: Call): void {
    this.calls.open.delete(call.key);
    this.calls.lastDelivered = call;
    this.calls.deliveries += 1;
    const { position = -1 } = call.stored ?? {};
    this.calls.lastStoredPosition = Math.max(this.calls.lastStoredPosition, position);
    this.sequencer?.onDelivered(call);
    this.suspender.isAboutToWait = false;
  }

  /** Called when the task has been assigned to this suspended run again. */
  resume(): void {
    this.suspender.resume();
    this.#wokenAtMs = Infinity;
    this.log.hasProgressed = false;
    this.thread.activate(this);
    this.turns.schedule();
    // Let the calls that woke the task run before the waits that have finished since then.
    void this.suspender.track(async () => {
      await new Promise((resolve) => setImmediate(resolve));
      await this.waits.poll();
    });
  }

  /** Called when the handler returns. Abandons the run if its result cannot be trusted. */
  async checkResult(): Promise<void> {
    const divergence = this.errors.wrongBranchError("the end of the handler", this);
    // Lets the calls start that the handler did not await.
    await endOfMicrotasks();
    if (this.log.isLoading) await this.ready().then(endOfMicrotasks, () => undefined);
    this.checkChildren?.();
    if (divergence !== undefined) this.diverge(divergence);
  }

  /** See `Suspender.drain`. */
  async drain(willRunAgain: boolean): Promise<boolean> {
    this.suspender.hasFinished = true;
    this.waits.clear();
    this.timers.close();
    this.races.close();
    this.sequencer?.close();
    this.functions.abortAll();
    if (this.suspender.snoozeMs === undefined && !this.suspender.isBusy) return true;
    return this.suspender.drain(willRunAgain);
  }

  /** Fails the attempt without the handler being able to catch the error. */
  diverge(error: Error): void {
    if (this.errors !== this.failures) this.functions.interrupt();
    if (this.#isAbandoned) return;
    this.#isAbandoned = true;
    void (async () => {
      await this.suspender.ensureResumed();
      this.close();
      await this.drain(true);
      this.options.onInterrupted({ kind: "diverged", error });
    })();
  }

  close(): void {
    this.waits.clear();
    this.timers.close();
    this.races.close();
    this.sequencer?.close();
    this.suspender.close();
    this.#isClosed = true;
    this.#parkIfInactive();
  }

  yieldSlot(): void {
    if (this.suspender.waits.has(YIELD) || this.options.hasMiddleware === true) return;
    this.suspender.waits.add(YIELD);
    this.suspender.isAboutToWait = true;
    this.suspender.check();
  }

  release(): void {
    this.pending.release();
    this.close();
  }

  /** Whether a wait races something that is neither a call nor a timer. */
  get #racesHiddenBranch(): boolean {
    return this.races.hasUndecided && this.calls.open.size + this.timers.live.size < 2;
  }

  #parkIfInactive(): void {
    if (this.#isClosed || this.suspender.isSuspended)
      this.thread.deactivate(this, this.pending.size > 0);
  }

  #startTurn(): void {
    const { timers, turns, suspender } = this;
    this.races.update();
    if (!suspender.isSuspended && this.sequencer?.advance() === true) {
      turns.schedule();
      return;
    }
    if (timers.advance()) return;
    const next = turns.waiting.findLast(
      (turn) =>
        turn.isHeld !== true &&
        timers.blockerOf(turn) === undefined &&
        !(turn.isEarly ?? this.#waitsForAddedStep(turn)),
    );
    if (this.#timerWait !== undefined) suspender.waits.delete(this.#timerWait);
    const held = next === undefined ? turns.waiting.at(-1) : undefined;
    const timer = held && timers.blockerOf(held);
    if (timer !== undefined && this.options.isSimulated !== true) {
      this.#timerWait = { snoozeMs: Math.ceil(timer.delayMs) + TIMER_FALLBACK_MS };
      suspender.waits.add(this.#timerWait);
    }
    if (!suspender.isSuspended) turns.deliver(next);
    else if (next !== undefined) void suspender.ensureResumed();
    if (this.log.steps.length > 0) suspender.check();
  }

  /** A sleep or an event that lost to a sequence of steps must not win because a deploy has added to the sequence. */
  #waitsForAddedStep({ call, order }: Turn): boolean {
    const { calls, timers, turns } = this;
    const { stored } = call;
    if (stored === undefined || stored.kind === StepKind.RUN || calls.open.size < 2) return false;
    // Several waits belong to parallel branches, which must not wait for each other's steps.
    if (turns.waiting.some((turn) => turn.call !== call && !isStep(turn.call))) return false;
    const previous = calls.recorded.findLast(({ step }) => step.position < order);
    if (previous === undefined || previous.step.position < stored.position) return false;
    // A listed step has lost to a wait or a timer before.
    const steps = [...calls.open.values()].filter(isStep);
    return (
      !calls.wasCalled(previous.key) &&
      steps.length > 0 &&
      !steps.some((step) => timers.isListed(step))
    );
  }

  /** A replay that has stored nothing may have been woken by the very timer or I/O that it now waits for. */
  get #replayLingerMs(): number {
    const { log, timers, calls, options } = this;
    if (log.steps.length === 0 || options.isDraining() || this.suspender.waits.has(YIELD)) return 0;
    const maxMs = Math.min(MAX_KEPT_TIMER_MS, (options.timeoutMs ?? Infinity) / 2);
    const awaited = [...timers.live].filter(
      (timer) =>
        this.turns.waiting.length > 0 ||
        timer.orders.length > 0 ||
        !(log.hasAppended || timer.isLibrary),
    );
    if (awaited.some(({ dueMs }) => dueMs - monotonicMs() <= maxMs)) return Infinity;
    const mayDoIo = calls.lastUnreached !== undefined || calls.hasUnprompted;
    return mayDoIo && !log.hasAppended ? IO_LINGER_MS : 0;
  }

  #writeRace(prefix: string, value: string): void {
    this.beforeNextEffect(this.log.appendNumbered(prefix, value), "a native timer");
  }

  /** Makes the handler's next effect wait for the write of a marker. */
  beforeNextEffect(write: Promise<unknown>, subject: string): void {
    const written = unobserved.all([this.#racesWritten, write]);
    this.#racesWritten = written.catch((cause: unknown) => {
      this.options.store.signal.throwIfAborted();
      // A replay could not follow anything that the handler did next, including its catch blocks.
      this.diverge(
        cause instanceof NonRetryableError ? recordFullError(subject, cause) : (cause as Error),
      );
      return never();
    });
    this.#racesWritten.catch(() => undefined);
  }
}

function recordFullError(subject: string, cause: Error): Error {
  return new NonRetryableError(
    `the task's step storage is too full to record ${subject}: ${cause.message}. ` +
      "Move loops with timers inside a step, or split the work into child tasks",
    { cause },
  );
}

/** A new promise each time, so that the abandoned handler can be garbage-collected. */
export function never(): Promise<never> {
  return new Promise(() => undefined);
}
