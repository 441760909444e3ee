// One run of a handler and its middleware. A suspension unwinds the middleware and ends the attempt, but leaves
// the handler pending, so that a later attempt can continue it.
import { AsyncLocalStorage } from "node:async_hooks";
import { BackoffType } from "../../gen/mesh/v1/task.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import { type WriterScope, writerTracker } from "../../rpc/calls/writer-tracker.js";
import { AwaitedCalls } from "./steps/awaited-calls.js";
import { Children } from "./steps/children.js";
import type { AttemptListener, TaskAssignment } from "./executor/attempt.js";
import type { SendWake } from "./executor/handler-place.js";
import type { AttemptAborted } from "./handler.js";
import { MeshRequests } from "./mesh-requests.js";
import { failureOf } from "./outcome.js";
import { monotonicMs } from "./real-time.js";
import { type Interruption, never } from "./replay/run-state.js";
import { type SettledOutcome, Steps } from "./steps/steps.js";
import { type ThreadRuns, threadRuns } from "./steps/thread-runs.js";
import type { StopOrder } from "./stop-order.js";
import {
  EarlyTimers,
  observeTimers,
  type TimerListener,
  type HandlerObserver,
} from "./steps/timer-hook.js";
import { WorkflowChildren } from "./workflow/children.js";
import type { WorkflowOptions } from "./workflow/declaration.js";

/** The attempt that a run currently belongs to. */
export interface RunAttempt {
  readonly assignment: TaskAssignment;
  readonly stopOrder: StopOrder;
  readonly listener: AttemptListener;
  /** Outermost first. */
  readonly middleware?: readonly unknown[] | undefined;
  readonly wake?: SendWake | undefined;
  readonly thread?: ThreadRuns | undefined;
}

export interface RunListener {
  interrupted(interruption: Interruption): void;
  /** The suspended run has made a call, returned or thrown. Called once for each suspension. */
  onActivity(): void;
}

/** A pending call of a middleware, or of the handler, which has the highest level. */
interface Frame {
  readonly level: number;
  outer: Frame | undefined;
  resolve: (value: unknown) => void;
  reject: (error: unknown) => void;
}

/**
 * Tracks whether a call comes from a middleware or from the handler, because they share one context. Used only
 * if there is middleware.
 */
const currentLevel = new AsyncLocalStorage<{ readonly run: HandlerRun; readonly level: number }>();

/** What can change in a handler's argument while its task is suspended. Only a replay passes the new values. */
const MUTABLE_FIELDS = ["attempt", "dataJson", "priority"] as const;

export class HandlerRun implements WriterScope {
  readonly trackingPeriod = writerTracker.period;
  readonly #rejectionsBefore = writerTracker.rejections;
  #attempt: RunAttempt;
  /**
   * The first attempt's stop order. The handler keeps this signal, and aborts of later attempts are forwarded
   * to it.
   */
  readonly #stopOrder: StopOrder;
  readonly #timerObserver: HandlerObserver | undefined;
  readonly #listener: RunListener;
  readonly #startedAtMs = monotonicMs();
  #lazyMesh: MeshRequests | undefined;
  #lazySteps: Steps | undefined;
  #earlyTimers: EarlyTimers | undefined;
  #lazyChildren: Children | WorkflowChildren | undefined;
  /** Used only if there is middleware. */
  #awaitedCalls: AwaitedCalls | undefined;
  #frame: Frame | undefined;
  /** The frame that was interrupted, until an attempt continues it. */
  #interruptedFrame: Frame | undefined;
  #interruption: Interruption | undefined;
  #hasReportedActivity = false;
  #hasRunningSteps = false;
  #isClosed = false;
  /**
   * The results of the middleware's calls by label, and how many of those calls it has repeated in this
   * attempt.
   */
  #middlewareCalls:
    Map<string, { readonly results: Promise<unknown>[]; repeated: number }> | undefined;

  constructor(attempt: RunAttempt, observesTimers: boolean, listener: RunListener) {
    this.#attempt = attempt;
    this.#stopOrder = attempt.stopOrder;
    if (observesTimers)
      this.#timerObserver = {
        onTimer: (delayMs, isLibrary) => this.#onTimer(delayMs, isLibrary),
        onRace: (...race) => this.#lazySteps?.run.onRace(...race),
        onJoin: (...join) => this.#lazySteps?.run.onJoin(...join),
      };
    this.#listener = listener;
  }

  get interruption(): Interruption | undefined {
    return this.#interruption;
  }

  get signal(): AbortSignal {
    // Reading the signal checks for a pending stop order.
    const { signal } = this.#attempt.stopOrder;
    return this.#attempt.stopOrder === this.#stopOrder ? signal : this.#stopOrder.signal;
  }

  /** Undefined if the handler has not used steps or children. */
  get usedSteps(): Steps | undefined {
    return this.#lazySteps;
  }

  get mesh(): MeshRequests {
    return (this.#lazyMesh ??= new MeshRequests(
      this.#stopOrder,
      (request) => observeTimers(undefined, () => this.#attempt.listener.sendRequest(request)),
      this.#attempt.assignment.resumed === true,
      (request) => this.#lazySteps?.run.suspender.track(request) ?? request(),
    ));
  }

  get steps(): Steps {
    if (this.#lazySteps !== undefined) return this.#lazySteps;
    const { taskId: id, type, dataJson, attempt, maxAttempts, backoff } = this.#attempt.assignment;
    const { run } = (this.#lazySteps = new Steps({
      store: this.mesh,
      thread: this.#attempt.thread ?? threadRuns,
      hasMiddleware: this.#handlerLevel > 0,
      fence: () => this.#attempt.assignment.fence,
      sendEvent: (name, value) =>
        this.#attempt.wake?.(id, this.#attempt.assignment.fence, { name, value }),
      stopChild: (child, sparesRunning) => this.mesh.stopChild(child, sparesRunning),
      task: {
        id,
        type,
        dataLength: dataJson.length,
        maxAttempts,
        isLastAttempt: attempt >= maxAttempts,
        backoff: backoff && {
          ...backoff,
          type: backoff.type === BackoffType.FIXED ? "fixed" : "exponential",
        },
      },
      hasOrderedKey: this.#attempt.assignment.hasOrderedKey,
      timeoutMs: this.#attempt.assignment.timeoutMs || undefined,
      unobservedSinceMs: this.#timerObserver === undefined ? this.#startedAtMs : undefined,
      onStepError: (error) =>
        this.isRejectedWrite(error) ? this.mesh.waitForMemory(false) : undefined,
      isDraining: () => this.#attempt.stopOrder.isDraining,
      minLingerMs: () => this.#awaitedCalls?.lingerMs ?? 0,
      onInterrupted: (interruption) => {
        this.#interruption = interruption;
        this.#interruptedFrame = this.#frame;
        this.#listener.interrupted(interruption);
        this.#unwind();
      },
      onActivity: () => {
        if (!this.#hasReportedActivity) this.#listener.onActivity();
        this.#hasReportedActivity = true;
      },
    }));
    if (this.#isClosed) run.thread.deactivate(run, false);
    this.#earlyTimers?.handOver(run.onTimer, () => run.timers.advance());
    return this.#lazySteps;
  }

  get children(): Children | WorkflowChildren {
    const { run, workflow } = this.steps;
    return (this.#lazyChildren ??=
      workflow === undefined
        ? new Children(this.mesh, this.steps)
        : new WorkflowChildren(this.mesh, run, workflow.children));
  }

  get writer(): Writer | undefined {
    const { taskId, fence } = this.#attempt.assignment;
    return this.#isClosed || this.#stopOrder.isRequested ? undefined : { taskId, fence };
  }

  /** A client's write could take effect twice in another run, so it waits, unless that would make a step time out. */
  waitForMemory(): Promise<unknown> {
    return this.mesh.waitForMemory(this.#lazySteps?.run.functions.scope?.isTimed !== true);
  }

  /** Whether the error comes from a write outside this run's context, which a full Redis has rejected. */
  isRejectedWrite(thrown: unknown): boolean {
    return writerTracker.excuses(this.#attempt.assignment.type, this.#rejectionsBefore, () => {
      const { message, details } = failureOf(thrown).error;
      let text = message;
      for (const cause of details?.causes ?? []) text += `\n${cause.message}`;
      return text;
    });
  }

  declareWorkflow(options: WorkflowOptions): Promise<void> | undefined {
    return this.steps.declareWorkflow(
      options,
      async () => (await this.mesh.childCounts("children")).counts.total > 0,
    );
  }

  /** Settles as `code` does, or resolves with undefined when the run is interrupted. */
  enter(level: number, code: () => unknown): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const outer = this.#frame;
      if (this.#interruption === undefined && this.#interruptedFrame?.level === level) {
        this.#frame = Object.assign(this.#interruptedFrame, { outer, resolve, reject });
        this.#interruptedFrame = undefined;
        this.#hasReportedActivity = false;
        this.steps.run.resume();
        return;
      }
      this.#frame = { level, outer, resolve, reject };
      const runAtLevel =
        this.#handlerLevel === 0 ? code : () => currentLevel.run({ run: this, level }, code);
      void this.#runFrame(this.#frame, runAtLevel);
    });
  }

  /** Makes one of the handler context's calls, such as a step or a submission. */
  call<Value>(label: string, makeCall: () => Promise<Value>): Promise<Value> {
    if (this.#handlerLevel === 0) return makeCall();
    this.#awaitedCalls ??= new AwaitedCalls(() => this.#lazySteps?.run.suspender.check());
    return this.#awaitedCalls.watch(this.#callOnce(label, makeCall));
  }

  /** Moves the suspended run to a new attempt. Returns false if the task was edited or has moved on without it. */
  async continueIn(attempt: RunAttempt): Promise<boolean> {
    const previous = this.#attempt.assignment;
    const { fence } = previous;
    const isOutdated = MUTABLE_FIELDS.some(
      (field) => attempt.assignment[field] !== previous[field],
    );
    if (isOutdated || this.#stopOrder.isRequested) return false;
    const response = await attempt.listener.sendRequest({ kind: "steps" });
    if (response.kind !== "steps" || (response.suspendedFence ?? fence) !== fence) return false;
    if (response.steps.some((step) => step.fence > fence) || attempt.stopOrder.isRequested)
      return false;
    if (this.steps.run.isClosed) return false;
    const { signal } = attempt.stopOrder;
    signal.addEventListener("abort", () =>
      this.#stopOrder.request((signal.reason as AttemptAborted).reason),
    );
    this.#attempt = attempt;
    this.#interruption = undefined;
    this.#frame = undefined;
    for (const calls of this.#middlewareCalls?.values() ?? []) calls.repeated = 0;
    return true;
  }

  /** Called once the attempt has its outcome. */
  close(): void {
    if (this.#interruption?.kind === "suspended" && this.#interruption.isResumable) return;
    this.#isClosed = true;
    this.#lazySteps?.run.close();
    if (this.#hasRunningSteps) this.#stopOrder.request("superseded");
  }

  #onTimer(delayMs: number, isLibrary: () => boolean): TimerListener | undefined {
    if (this.#isClosed) return undefined;
    if (this.#lazySteps !== undefined) return this.#lazySteps.run.onTimer(delayMs, isLibrary);
    return (this.#earlyTimers ??= new EarlyTimers()).add(delayMs, isLibrary());
  }

  get #handlerLevel(): number {
    return this.#attempt.middleware?.length ?? 0;
  }

  /** Middleware runs again in each attempt, and its repeated calls get their original results. */
  #callOnce<Value>(label: string, makeCall: () => Promise<Value>): Promise<Value> {
    const caller = currentLevel.getStore();
    if (caller?.run !== this || caller.level === this.#handlerLevel) return makeCall();
    const isOutside = caller.level < (this.#interruptedFrame?.level ?? 0);
    if (isOutside && this.#interruption !== undefined) {
      this.#unwind();
      return never();
    }
    this.#middlewareCalls ??= new Map();
    const calls = this.#middlewareCalls.get(label) ?? { results: [], repeated: 0 };
    this.#middlewareCalls.set(label, calls);
    const earlier = isOutside ? calls.results[calls.repeated++] : undefined;
    if (earlier !== undefined) return earlier as Promise<Value>;
    // The run is still suspended, and this call cannot wait for the handler's turn.
    if (isOutside) this.steps.run.resume();
    const result = makeCall();
    calls.results.push(result);
    return result;
  }

  async #runFrame(frame: Frame, code: () => unknown): Promise<void> {
    let outcome: SettledOutcome;
    try {
      const value = await writerTracker.run(this, () => observeTimers(this.#timerObserver, code));
      outcome = { isThrown: false, value };
    } catch (error) {
      outcome = { isThrown: true, value: error };
    }
    const isUnwinding = this.#interruptedFrame !== undefined && frame !== this.#interruptedFrame;
    if (this.#lazySteps !== undefined && !isUnwinding) {
      const finished = await this.#lazySteps.finishHandler(outcome, frame.level === 0);
      this.#hasRunningSteps ||= finished.hasRunningSteps;
      outcome = finished;
      this.#lazySteps.run.suspender.hasFinished = frame.level === 0;
    }
    if (this.#frame === frame) this.#frame = frame.outer;
    (outcome.isThrown ? frame.reject : frame.resolve)(outcome.value);
  }

  /** Makes the innermost pending call return without waiting for the code that it called. */
  #unwind(): void {
    const frame = this.#frame;
    this.#frame = frame?.outer;
    if (this.#interruption?.kind === "diverged") frame?.reject(this.#interruption.error);
    else frame?.resolve(undefined);
  }
}
