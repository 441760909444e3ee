// One run of a handler, from its first call to the end of the attempt. A run is never continued: every resume is a replay.
import { factOf } from "../../../contract/workflow/journal.js";
import type { Suspension } from "../../../gen/mesh/v1/steps.js";
import {
  CallKind,
  type CallName,
  type Fact,
  FactType,
  Reversal,
  type Stop,
} from "../../../gen/mesh/v1/workflow.js";
import { MeshRequestError, TaskStoppedError } from "../handler.js";
import type { StepDefaults } from "./arguments.js";
import type { WorkflowOptions } from "./declaration.js";
import { checkReturn, recordFatal } from "./effect-checks.js";
import type { Ending, RunHost } from "./host.js";
import { KnownChildren } from "./known-children.js";
import { Ledger } from "./ledger.js";
import type { Effect, Operation, Outcome, Thrown } from "./operation.js";
import { Rollback } from "./rollback.js";
import { RunningTries } from "./running-tries.js";
import { currentScope, Scope } from "./scope.js";
import { type StepTry, Stragglers } from "./step-try.js";
import { sourcesOf } from "./stored-errors.js";
import { endOfTurn } from "./turn.js";
import { Turns } from "./turns.js";
import { noWaits, Waits } from "./waits.js";

const LIMIT_CODES = ["invalid_field", "too_many_items", "too_large"];
const STRAY =
  "the handler continued while its task was suspended, because it awaited something other than ctx while a wait was " +
  "open: use ctx.sleep instead of a timer, and move other work into a step. Then deploy and retry the task";

/** A handler or middleware that has returned or thrown. */
interface Settled {
  readonly thrown: Thrown | undefined;
  readonly isOutermost: boolean;
  readonly resolve: () => void;
}

export class Run {
  readonly turns = new Turns(this);
  readonly waits = new Waits(this);
  readonly children = new KnownChildren(this);
  readonly stragglers = new Stragglers();
  readonly tries = new RunningTries();
  readonly top = new Scope(this, undefined, "");
  readonly ledger: Ledger;
  /** The IDs of the calls that it has made. */
  readonly reached = new Set<string>();
  /** The calls outside steps whose outcomes the handler has not received. */
  readonly open = new Set<Operation>();
  /** Its steps and invocations, by ID. */
  readonly effects = new Map<string, Effect>();
  /** The unfinished items of `ctx.each`. */
  readonly items = new Set<Scope>();
  /** The calls whose final errors have been thrown. */
  readonly failures: Operation[] = [];
  /** The outcomes of nested steps, for further tries of the steps that enclose them. */
  readonly nestedOutcomes = new Map<string, Outcome>();
  /** Undefined unless the handler is a `workflow`. */
  options: WorkflowOptions | undefined;
  defaults: StepDefaults;
  rollback: Rollback | undefined;
  /** Whether the task has a call with an undo, and whether this run has made one. */
  hasUndos = false;
  hasReachedUndo = false;
  /** Set if the handler has looked at something that a replayed error lacks. */
  loss: string | undefined;
  /** It has committed a step, started a wait or submitted a child. */
  hasProgressed = false;
  #isLoaded: boolean;
  #loading: Promise<void> | undefined;
  /** The steps and requests in flight. */
  readonly #work = new Set<Promise<unknown>>();
  #settled: Settled | undefined;
  #isWindingDown = false;
  #ending: Ending | undefined;
  #stopFact: readonly [Fact, string] | undefined;
  #hasEnded = false;
  /** It was suspended because all its code seemed to be waiting. */
  #mustStayIdle = false;
  readonly #onAbort = (): void => void this.#abort();

  constructor(readonly host: RunHost) {
    this.ledger = new Ledger(host.store, () => this.turns.schedule());
    this.defaults = host.defaults;
    this.#isLoaded = !host.isResumed;
    host.store.signal.addEventListener("abort", this.#onAbort);
  }

  /** The scope of the calling code. */
  get scope(): Scope {
    const scope = currentScope();
    return scope?.run === this ? scope : this.top;
  }

  get isEnding(): boolean {
    return this.#ending !== undefined || this.host.store.signal.aborted;
  }

  /** Whether outcomes are delivered, and new calls start. */
  get isActive(): boolean {
    return !this.isEnding && !this.#isWindingDown;
  }

  /** Whether it makes no further request. */
  get isOver(): boolean {
    return this.#hasEnded || this.#ending?.kind === "failed" || this.host.store.signal.aborted;
  }

  /** Whether the calling code only repeats what an earlier run has done. */
  get isReplaying(): boolean {
    const { scope } = this;
    if (scope.step !== undefined) return false;
    return this.rollback !== undefined || scope.isBeforePosition || this.turns.hasRecorded;
  }

  get isStopped(): boolean {
    return this.#ending?.kind === "failed" && this.#ending.error instanceof TaskStoppedError;
  }

  get isBusy(): boolean {
    return this.#work.size > 0;
  }

  /** Whether a call that runs again after a retry or a crash could still lead to the task's position. */
  get isRepeatingEffect(): boolean {
    return [...this.open].some(
      ({ kind, recorded }) => recorded && (kind === CallKind.STEP || kind === CallKind.INVOKE),
    );
  }

  get resetsAttempts(): boolean {
    return this.options?.resetAttempts === true && this.hasProgressed;
  }

  /** Marks the start of the handler. A workflow first reads its journal, so that `patched` can be synchronous. */
  declare(options: WorkflowOptions | undefined): Promise<void> | undefined {
    const loading = options && this.configure(options);
    const start = (): Promise<void> | undefined => {
      this.top.restart();
      return this.#ending && new Promise(() => undefined);
    };
    return loading?.then(start) ?? start();
  }

  configure(options: WorkflowOptions): Promise<void> | undefined {
    const { maxAttempts, backoff } = this.host.defaults;
    this.options = options;
    this.defaults = {
      timeoutMs: options.timeoutMs,
      maxAttempts: options.maxAttempts ?? maxAttempts,
      backoff: options.backoff ?? backoff,
    };
    return this.load();
  }

  /** Returns a promise unless the journal has been read. It never rejects. */
  load(): Promise<void> | undefined {
    if (this.#isLoaded) return undefined;
    return (this.#loading ??= this.sync(false).then(() => {
      const { calls = [], rollback } = this.ledger.response ?? {};
      this.hasUndos = calls.some(({ reversal }) => reversal === Reversal.UNDO);
      this.rollback = rollback && new Rollback(this, rollback);
      this.#isLoaded = true;
    }));
  }

  /** Never rejects. */
  async sync(isRefresh: boolean): Promise<void> {
    try {
      const { stop } = await this.ledger.sync(isRefresh);
      if (stop !== undefined) this.obey(stop);
    } catch (error) {
      this.fail(error);
    }
    this.turns.schedule();
  }

  /** Registers a call outside steps, and returns its promise. */
  call(operation: Operation): Promise<unknown> {
    const { signal } = this.host.store;
    operation.isFromMiddleware = this.host.isMiddleware?.() === true;
    if (signal.aborted) operation.promise.rejectQuietly(signal.reason);
    else if (this.isActive && this.rollback?.isUndoing !== true) {
      this.open.add(operation);
      operation.scope.add(operation);
      this.turns.add(operation);
    } else if (!operation.isFromMiddleware) this.noteStray();
    else if (this.#hasEnded) this.host.onMiddlewareCall?.();
    return operation.promise;
  }

  /** The attempt is over. */
  close(): void {
    this.#hasEnded = this.#isWindingDown = true;
    this.host.store.signal.removeEventListener("abort", this.#onAbort);
    this.waits.clear();
  }

  /** The run does not end while the work is in flight. */
  track(work: Promise<unknown>): void {
    this.#work.add(work);
    void (async () => {
      try {
        await work;
      } catch (error) {
        this.fail(error);
      }
      this.#work.delete(work);
      this.turns.schedule();
    })();
  }

  append(operation: Operation, fact: Fact, value: string): void {
    if (this.#hasEnded) return;
    const { type, kind } = fact;
    this.hasProgressed ||=
      type === FactType.COMPLETED || (type === FactType.STARTED && kind !== CallKind.STEP);
    this.ledger.append(fact, value, (error) => {
      if (error instanceof MeshRequestError && LIMIT_CODES.includes(error.code))
        operation.stopUnstored(error.message);
      else this.fail(error);
    });
  }

  /** Call it when the replay leaves its record. Returns true if it has stopped the task. */
  checkLoss(): boolean {
    if (this.loss === undefined) return false;
    const reason = `a replay has taken another path, because the copy of a step's error ${this.loss}`;
    this.stop(factOf({ type: FactType.STOPPED }), `${reason}. Then deploy and retry the task`);
    return true;
  }

  /** The handler has shown a sign of life. That stops the task if the run was suspended as idle. */
  noteStray(): void {
    if (!this.#mustStayIdle) return;
    this.#mustStayIdle = false;
    const fact = factOf({ type: FactType.STOPPED, sequence: this.ledger.sequence + 1 });
    if (this.#hasEnded) this.host.recordLate(fact, JSON.stringify(STRAY));
    else this.stop(fact, STRAY);
  }

  /**
   * The calls whose final errors are this error, or are wrapped in it.
   * @param step the try that has made them. Default: they are not nested.
   */
  failuresIn(error: unknown, step?: StepTry): Operation[] {
    if (this.failures.length === 0) return [];
    const sources = sourcesOf(error);
    return this.failures.filter(
      (one) => sources.has(one.failure?.error) && one.scope.step === step,
    );
  }

  /** Call it when the handler or a middleware has settled. It never resolves if the run ends first. */
  settle(thrown: Thrown | undefined, isOutermost: boolean): Promise<void> {
    return new Promise((resolve) => {
      this.#settled = { thrown, isOutermost, resolve };
      if (this.#ending === undefined && this.host.store.signal.aborted)
        void this.#drain().then(resolve);
      this.turns.schedule();
    });
  }

  /** Returns whether the handler has settled. A rollback continues without it. */
  windDown(): boolean {
    const settled = this.#settled;
    if (settled === undefined || this.rollback !== undefined) return false;
    if (this.top.isBeforePosition && this.checkLoss()) return true;
    if (settled.thrown === undefined) this.turns.startSteps();
    this.#isWindingDown = true;
    this.#finish(settled).catch((error: unknown) => this.fail(error));
    return true;
  }

  /** Nothing can be delivered or started. */
  onIdle(): void {
    if (this.isBusy || !this.ledger.isDurable || !this.isActive) return;
    const isWaiting =
      (this.#settled !== undefined || this.top.isWaiting) &&
      [...this.items].every((item) => item.isWaiting);
    if (!isWaiting && this.rollback?.needsReplay !== false) return;
    const suspension = this.waits.suspension();
    if (suspension === undefined) this.rollback?.advance(this.#settled?.thrown);
    else if (this.host.skipWait?.(suspension) === true) this.track(this.sync(true));
    else {
      this.#mustStayIdle = this.rollback === undefined;
      this.#end({ kind: "suspended", suspension });
    }
  }

  /** No event or child ends a snooze. */
  snooze(snoozeMs: number, fields?: Partial<Suspension>): void {
    this.#end({ kind: "suspended", suspension: { ...noWaits(), snoozeMs, ...fields } });
  }

  /** Ends the attempt with an error that the handler cannot catch, because a replay would not get it. */
  fail(error: unknown): void {
    this.#end({ kind: "failed", error });
  }

  /** Stops the task as the mesh demands. */
  obey(stop: Stop): void {
    if (stop.isRecorded) this.stop(undefined, stop.reason);
    else this.stopAt(stop, stop.reason);
  }

  stopAt({ kind, name }: CallName, reason: string): void {
    this.stop(factOf({ type: FactType.STOPPED, kind, name }), reason);
  }

  stop(fact: Fact | undefined, reason: string): void {
    if (this.#ending?.kind === "failed") return;
    this.#stopFact = fact && [fact, JSON.stringify(reason)];
    this.fail(new TaskStoppedError(reason));
  }

  /** A failure replaces a suspension that has not been reported yet. */
  #end(ending: Ending): void {
    if (this.#ending === undefined && !this.isEnding && !this.#hasEnded) void this.#report(ending);
    else if (this.#ending?.kind === "suspended" && ending.kind === "failed") this.#ending = ending;
  }

  async #report(first: Ending): Promise<void> {
    this.#ending = first;
    this.waits.clear();
    await this.#drain();
    if (this.#stopFact !== undefined) this.ledger.append(...this.#stopFact, () => undefined);
    await this.ledger.durable;
    this.#hasEnded = true;
    const ending = this.#ending;
    if (ending.kind === "suspended" && this.resetsAttempts) ending.suspension.resetsAttempts = true;
    this.host.onEnded(ending);
  }

  /** Drops the calls that the handler has left open, once their running tries have finished. */
  async #finish({ thrown, isOutermost, resolve }: Settled): Promise<void> {
    const dropped = [...this.open].filter((one) => isOutermost || !one.isFromMiddleware);
    for (const operation of dropped) {
      operation.isDropped = true;
      this.waits.remove(operation);
      operation.wasAbandoned = thrown === undefined;
      if (thrown === undefined) operation.abandon?.();
    }
    if (this.isBusy) await this.#drain();
    if (isOutermost && thrown === undefined) checkReturn(this);
    if (isOutermost && thrown !== undefined) recordFatal(this, thrown.error);
    await this.ledger.durable;
    if (this.#ending !== undefined) return;
    for (const operation of dropped) {
      this.open.delete(operation);
      operation.scope.open.delete(operation);
    }
    this.items.clear();
    this.#settled = undefined;
    this.#hasEnded = this.#isWindingDown = isOutermost;
    this.top.restart();
    if (!isOutermost) this.turns.schedule();
    resolve();
  }

  /** The handler unwinds once its steps have returned. */
  async #abort(): Promise<void> {
    const reason: unknown = this.host.store.signal.reason;
    this.waits.clear();
    for (const operation of this.open) operation.abort?.(reason);
    await this.#drain();
    if (this.#ending !== undefined || this.#hasEnded) return;
    for (const { promise } of this.open) promise.rejectQuietly(reason);
    this.#settled?.resolve();
  }

  async #drain(): Promise<void> {
    do {
      await Promise.allSettled(this.#work);
      // The next turn may send the submissions that preceded a snooze.
      this.turns.schedule();
      await endOfTurn();
    } while (this.isBusy);
    await this.ledger.durable;
  }
}
