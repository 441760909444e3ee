// One run of a handler and its middleware. A suspension or a stop unwinds the middleware and ends the attempt, but leaves
// the handler pending, so that no `catch` or `finally` block can mistake it for a failure.
import { AsyncLocalStorage } from "node:async_hooks";
import { BackoffType } from "../../gen/mesh/v1/task.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import { type WriterScope, writerTracker } from "../../rpc/calls/writer-tracker.js";
import type { WorkflowOptions } from "./workflow/declaration.js";
import type { Ending } from "./workflow/host.js";
import { childIdOf } from "./workflow/names.js";
import type { Thrown } from "./workflow/operation.js";
import { Run } from "./workflow/run.js";
import { currentTurn, type Turn } from "./workflow/turn.js";
import { traceStep } from "./application-spans.js";
import type { LateFact, PlacedAttempt } from "./executor/handler-place.js";
import { MeshRequests } from "./mesh-requests.js";
import { failureOf } from "./outcome.js";
import { pause } from "./real-time.js";

export interface RunAttempt extends PlacedAttempt {
  /** Outermost first. */
  readonly middleware?: readonly unknown[] | undefined;
  /** It is called after the attempt has been reported. */
  readonly recordLate?: ((fact: LateFact) => void) | undefined;
}

/** A pending call of a middleware or of the handler. */
interface Frame {
  readonly outer: Frame | undefined;
  readonly resolve: (value: unknown) => void;
  readonly reject: (error: unknown) => void;
}

/** Tells the handler's calls from those of its middleware, which has the same context. */
const insideMiddleware = new AsyncLocalStorage<HandlerRun>();

export class HandlerRun implements WriterScope {
  /** Set if the run has ended before its handler did. */
  ending: Ending | undefined;
  /** Undefined if the handler has made no call. */
  usedWorkflow: Run | undefined;
  readonly #rejectionsBefore = writerTracker.rejections;
  readonly #attempt: RunAttempt;
  readonly #onSuspended: () => void;
  /** The turn in which the handler or the innermost middleware has started. */
  #startTurn: Turn | undefined;
  #lazyMesh: MeshRequests | undefined;
  #frame: Frame | undefined;
  #isClosed = false;

  constructor(attempt: RunAttempt, onSuspended: () => void) {
    this.#attempt = attempt;
    this.#onSuspended = onSuspended;
  }

  get mesh(): MeshRequests {
    const { stopOrder, listener } = this.#attempt;
    return (this.#lazyMesh ??= new MeshRequests(stopOrder, (one) => listener.sendRequest(one)));
  }

  get workflow(): Run {
    if (this.usedWorkflow !== undefined) return this.usedWorkflow;
    const { assignment, stopOrder, recordLate } = this.#attempt;
    const { taskId, fence, maxAttempts, backoff } = assignment;
    const type = backoff?.type === BackoffType.FIXED ? "fixed" : "exponential";
    const run = (this.usedWorkflow = new Run({
      store: this.mesh,
      taskId,
      defaults: { maxAttempts, backoff: backoff && { ...backoff, type } },
      isResumed: assignment.resumed === true,
      keepsSlot: assignment.keepsSlot === true,
      childId: (childType, identity) => childIdOf(taskId, childType, identity),
      shouldYield: () => stopOrder.isDraining,
      aroundStep: (name, call) => this.#runStep(name, call),
      pause,
      onEnded: (ending) => {
        this.ending = ending;
        if (ending.kind === "suspended") this.#onSuspended();
        this.#unwind();
      },
      recordLate: (fact, value) => recordLate?.({ taskId, fence, fact, value }),
      isMiddleware: () => this.#handlerLevel > 0 && insideMiddleware.getStore() !== this,
      onMiddlewareCall: () => this.#unwind(),
    }));
    run.top.turn = this.#startTurn ?? run.top.turn;
    if (this.#isClosed) run.close();
    return run;
  }

  get writer(): Writer | undefined {
    const { assignment, stopOrder } = this.#attempt;
    const { taskId, fence } = assignment;
    return this.#isClosed || stopOrder.isRequested ? undefined : { taskId, fence };
  }

  /** A client's write could take effect twice in another run, so it waits, unless that would make a step time out. */
  waitForMemory(): Promise<unknown> {
    return this.mesh.waitForMemory(this.usedWorkflow?.scope.step?.isTimed !== true);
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

  /** See `Run.declare`. A handler without calls needs no run. */
  declare(options?: WorkflowOptions): Promise<void> | undefined {
    this.#startTurn = currentTurn();
    return (options === undefined ? this.usedWorkflow : this.workflow)?.declare(options);
  }

  /** Settles as `code` does, unless the run ends first. */
  enter(level: number, code: () => unknown): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#frame = { outer: this.#frame, resolve, reject };
      if (this.ending !== undefined && level === this.#handlerLevel) this.#unwind();
      else void this.#runFrame(this.#frame, level, code);
    });
  }

  /** Called once the attempt has its outcome. */
  close(): void {
    this.#isClosed = true;
    const run = this.usedWorkflow;
    run?.close();
    if (run !== undefined && run.stragglers.size > 0) this.#attempt.stopOrder.request("superseded");
  }

  get #handlerLevel(): number {
    return this.#attempt.middleware?.length ?? 0;
  }

  async #runStep(name: string, call: () => Promise<unknown>): Promise<unknown> {
    try {
      return await traceStep(name, call);
    } catch (error) {
      // This hands the task back, so that a full Redis uses none of the step's attempts.
      if (this.isRejectedWrite(error)) await this.mesh.waitForMemory(false);
      throw error;
    }
  }

  async #runFrame(frame: Frame, level: number, code: () => unknown): Promise<void> {
    const isHandler = level === this.#handlerLevel;
    const start = (): unknown => {
      this.#startTurn = currentTurn();
      this.usedWorkflow?.top.restart();
      return isHandler && level > 0 ? insideMiddleware.run(this, code) : code();
    };
    let value: unknown;
    let thrown: Thrown | undefined;
    try {
      value = await writerTracker.run(this, start);
    } catch (error) {
      thrown = { error };
    }
    const isUnwinding = this.ending !== undefined && !isHandler;
    if (this.usedWorkflow !== undefined && !isUnwinding && (isHandler || level === 0)) {
      if (isHandler) this.usedWorkflow.noteStray();
      await this.usedWorkflow.settle(thrown, level === 0);
    }
    if (this.#frame === frame) this.#frame = frame.outer;
    if (thrown === undefined) frame.resolve(value);
    else frame.reject(thrown.error);
  }

  /** Makes the innermost pending call return without waiting for the code that it called. */
  #unwind(): void {
    const frame = this.#frame;
    this.#frame = frame?.outer;
    if (this.ending?.kind === "failed") frame?.reject(this.ending.error);
    else frame?.resolve(undefined);
  }
}
