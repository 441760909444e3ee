// The executing side of the host protocol, shared by the handler host, pool threads and the SDK. It takes an
// attempt from its assignment to its report. Its owner only decides when the attempt starts.
import { UNSTARTED } from "../../contract/worker-protocol.js";
import { traceAttempt } from "../attempts/application-spans.js";
import type { AbortReason, TaskHandler } from "../attempts/handler.js";
import { machineMs, builtins } from "../attempts/builtins.js";
import { PendingRequests } from "../attempts/mesh-requests.js";
import { type AttemptResult, failureOf, handedBack } from "../attempts/outcome.js";
import { runHandler, type RunHandlerOptions } from "../attempts/run-handler.js";
import { StopOrder } from "../attempts/stop-order.js";
import type { BatchSender } from "../protocol/batch-sender.js";
import type { Assign, AttemptCommand, AttemptEvent, AttemptNumber } from "../protocol/messages.js";
import type { SharedCell } from "../protocol/shared-cell.js";

interface NumberMap<Value> extends Iterable<[number, Value]> {
  readonly size: number;
  get(number: number): Value | undefined;
  set(number: number, value: Value): unknown;
  delete(number: number): boolean;
  clear(): void;
}

export interface AttemptRunnerOptions {
  readonly outbox: Pick<BatchSender<AttemptEvent>, "add" | "flush">;
  /** Creates a map that handlers cannot modify, or that is faster than `Map`. */
  readonly createMap: <Value>() => NumberMap<Value>;
  /** Lets the supervisor recall attempts that have not started. */
  readonly cell?: Pick<SharedCell, "claim" | "recallsSent"> | undefined;
  /** Reads pending commands synchronously, for handlers that never yield. Default: does nothing. */
  readonly readNow?: () => void;
  /** Whether reports include when the handler ran, because attempts wait here for a slot. */
  readonly reportsTimes?: boolean;
  /** Whether the node creates the spans of these attempts, instead of the handlers' own OpenTelemetry. Default: false. */
  readonly isTracedByNode?: boolean | undefined;
  /** Called after the report of an attempt that had started. */
  readonly onFinished?: (assign: Assign) => void;
}

export interface RunOptions extends Pick<RunHandlerOptions, "middleware" | "around"> {
  readonly handler: TaskHandler;
}

/** Calls `run` once, in the context that the handler needs. A rejection fails the attempt. */
export type Execute = (
  run: (options: RunOptions) => Promise<AttemptResult>,
  stopOrder: StopOrder,
) => Promise<AttemptResult>;

/** Invariant: each assignment gets one report, unless it is recalled. */
export class AttemptRunner {
  /** Assigned and not started, oldest first. */
  readonly waiting: NumberMap<Assign>;
  /** Started and not reported, including aborted attempts whose handlers have not returned. */
  readonly running: NumberMap<StopOrder>;
  readonly #options: AttemptRunnerOptions;
  readonly #pendingRequests: PendingRequests;
  #isDraining = false;
  #permitUntilMs = Number.POSITIVE_INFINITY;
  #recallsReceived = 0;

  constructor(options: AttemptRunnerOptions) {
    this.#options = options;
    this.waiting = options.createMap();
    this.running = options.createMap();
    this.#pendingRequests = new PendingRequests(options.createMap());
  }

  /** Check it immediately before each start. If it is false, a later command makes it true again. */
  get mayStart(): boolean {
    const recallsSent = this.#options.cell?.recallsSent ?? 0;
    return this.#recallsReceived >= recallsSent && machineMs() < this.#permitUntilMs;
  }

  handle(command: AttemptCommand): void {
    switch (command.kind) {
      case "assign":
        this.waiting.set(command.number, command);
        break;
      case "cancel":
        if (this.waiting.get(command.number)) this.handBack(command.number, command.reason);
        else this.#abort(command.number, command.reason);
        break;
      case "permit":
        this.#permitUntilMs = command.untilMs;
        break;
      case "recall":
        this.#recallsReceived += 1;
        if (this.waiting.get(command.number)) this.handBack(command.number, UNSTARTED);
        this.#options.outbox.add({ kind: "recalled" });
        break;
      case "response":
        this.#pendingRequests.handleResponse(command.requestId, command.response);
        break;
      case "drain":
        this.#isDraining = true;
        for (const entry of this.running) entry[1].isDraining = true;
        break;
    }
  }

  /** Calls `execute` synchronously. Returns false instead if the attempt was recalled. */
  start(assign: Assign, execute: Execute): boolean {
    const { number, assignment } = assign;
    const { cell, outbox, readNow } = this.#options;
    this.waiting.delete(number);
    if (cell?.claim(number, assignment.startByMs !== undefined) === false) return false;
    // The supervisor runs the timeout, and must learn of the start before the handler can block.
    if (assignment.timeoutMs > 0) {
      outbox.add({ kind: "started", number });
      outbox.flush();
    }
    const stopOrder = new StopOrder(readNow);
    stopOrder.isDraining = this.#isDraining;
    this.running.set(number, stopOrder);
    void this.#runAndReport(assign, stopOrder, execute);
    return true;
  }

  /** Returns the attempt's task to its queue. If its handler is running, the outcome is ignored. */
  handBack(number: AttemptNumber, reason: string): void {
    if (!this.waiting.delete(number)) this.running.delete(number);
    const { outbox, reportsTimes = false } = this.#options;
    const ran = reportsTimes ? { startedAtMs: builtins.nowMs(), tookMs: 0 } : undefined;
    outbox.add({ kind: "report", number, result: handedBack(reason), ran });
  }

  handBackWaiting(reason: string): void {
    for (const [number] of this.waiting) this.handBack(number, reason);
  }

  #abort(number: AttemptNumber, reason: AbortReason): void {
    const stopOrder = this.running.get(number);
    if (stopOrder === undefined) return;
    stopOrder.request(reason);
    this.#options.outbox.add({ kind: "aborted", number });
  }

  /** It uses `await`, because handlers may replace `Promise.prototype.then`. */
  async #runAndReport(assign: Assign, stopOrder: StopOrder, execute: Execute): Promise<void> {
    const { outbox, reportsTimes = false, isTracedByNode, onFinished } = this.#options;
    const startedAtMs = builtins.nowMs();
    const startElapsedMs = builtins.elapsedMs();
    let result: AttemptResult;
    try {
      result = await execute((options) => {
        const run = (): Promise<AttemptResult> => this.#run(assign, stopOrder, options);
        return isTracedByNode === true ? run() : traceAttempt(assign.assignment, stopOrder, run);
      }, stopOrder);
    } catch (error) {
      result = { kind: "failure", failure: failureOf(error) };
    }
    if (!this.running.delete(assign.number)) return;
    const ran = reportsTimes
      ? { startedAtMs, tookMs: builtins.elapsedMs() - startElapsedMs }
      : undefined;
    outbox.add({ kind: "report", number: assign.number, result, ran });
    onFinished?.(assign);
  }

  #run(
    { number, assignment }: Assign,
    stopOrder: StopOrder,
    { handler, middleware, around }: RunOptions,
  ): Promise<AttemptResult> {
    const { outbox } = this.#options;
    return runHandler({
      handler,
      middleware,
      around,
      assignment,
      stopOrder,
      nowMs: builtins.nowMs,
      listener: {
        progress: (percent, data) => outbox.add({ kind: "progress", number, percent, data }),
        line: (line) => outbox.add({ kind: "line", number, line }),
        chunk: (sequence, json) => outbox.add({ kind: "chunk", number, sequence, json }),
        sendRequest: (request) =>
          this.#pendingRequests.sendRequest((requestId) =>
            outbox.add({ kind: "request", number, requestId, request }),
          ),
      },
      recordLate: (fact) => outbox.add({ kind: "lateFact", fact }),
    });
  }
}
