// One attempt of a task. It starts once and settles once, whatever the handler does.
import type { HandlerFields } from "../../../contract/resources/submission.js";
import { KEY_HOLD_MS, REDIS_FULL, WRITER_FIELD } from "../../../contract/worker-protocol.js";
import type { TaskBatch } from "../../../gen/mesh/v1/batch.js";
import type { Backoff } from "../../../gen/mesh/v1/task.js";
import type { TaskReport } from "../../../gen/mesh/v1/worker_service.js";
import type { AbortsInFlight } from "./aborts-in-flight.js";
import type { AbortReason } from "../handler.js";
import type { RegisteredType } from "./handler-registry.js";
import type { LogLine } from "../log-line.js";
import { startTimeout, builtins } from "../builtins.js";
import { type MeshResponse, type MeshRequest, ABORTED_RESPONSE } from "../mesh-requests.js";
import { type AttemptResult, handedBack, timeoutFailure } from "../outcome.js";
import { StopOrder } from "../stop-order.js";
import type { HasStartDeadline } from "../start-deadline.js";

/** The data that a node needs to run an assigned task. */
export interface TaskAssignment extends HandlerFields, HasStartDeadline {
  readonly taskId: string;
  /** Log index of the assignment. */
  readonly fence: number;
  readonly type: string;
  /** JSON text; empty means null. */
  readonly dataJson: string;
  /** When the task was submitted, in milliseconds since the epoch. Default: now. */
  readonly createdAtMs?: number | undefined;
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly backoff?: Backoff | undefined;
  /** Whether the task may have stored steps. */
  readonly resumed?: boolean | undefined;
  /** 0 means no timeout. */
  readonly timeoutMs: number;
  /** W3C traceparent of the task. Empty if it is not traced. */
  readonly traceparent: string;
  readonly tracestate?: string | undefined;
  /** IDs of the task's dependencies. */
  readonly after: readonly string[];
  /** If true, a timeout is reported only after the handler returns, so that its key and limits stay blocked. */
  readonly keepsSlot?: boolean | undefined;
  /** A place gets the tasks of a batch consecutively, and `size` is then their number. */
  readonly batch?: TaskBatch | undefined;
}

export type AttemptTimes = Pick<TaskReport, "startedAtMs" | "finishedAtMs">;

/** Another thread or process, in which an attempt may have to wait before it starts. */
export interface AttemptHost {
  /** No attempt may start in the host from this time on, by the machine's monotonic clock. */
  permit(expiresAtMs: number): void;
  /** Hands the attempt back unless it has started. Resolves once it can no longer start. */
  recall(number: number): Promise<void>;
}

/** Receives the events of a running handler. */
export interface AttemptListener {
  /** The attempt is about to be sent to a host, which knows it by this number. */
  hosted?(host: AttemptHost, number: number): void;
  /** A host is about to call the handler. Reported only for attempts that have a timeout. */
  started?(): void;
  /** The host has aborted the handler's signal. */
  aborted?(): void;
  /** When the handler actually ran. Reported by hosts in which attempts wait for a slot. */
  ran?(startedAtMs: number, durationMs: number): void;
  /** 0 to 100, JSON text or both; at most every 200 ms, and once more at the end. */
  progress(percent: number | undefined, data?: string): void;
  line(line: LogLine): void;
  /** Live output. `sequence` is the number of earlier chunks. */
  chunk(sequence: number, json: string): void;
  /** Never rejects. */
  sendRequest(request: MeshRequest): Promise<MeshResponse>;
}

/** Receives the output and the requests of all handlers. */
export interface HandlerOutput {
  /** Called at most every 200 ms per task, and once more at the end of an attempt. */
  readonly progress?: (taskId: string, fence: number, percent?: number, data?: string) => void;
  /** Called for each line that a handler writes. */
  readonly line?: (assignment: TaskAssignment, line: LogLine) => void;
  readonly chunk?: (assignment: TaskAssignment, sequence: number, json: string) => void;
  /** Performs a mesh request until `signal` is aborted. Never rejects. Default: every request is rejected. */
  readonly handleRequest?: (
    assignment: TaskAssignment,
    request: MeshRequest,
    signal: AbortSignal,
  ) => Promise<MeshResponse>;
}

/** What all attempts of an executor share. */
export interface AttemptOwner extends HandlerOutput {
  /** Runs the handler in its thread. Never rejects. */
  readonly run: (attempt: Attempt, stopOrder: StopOrder) => Promise<AttemptResult>;
  readonly nowMs: () => number;
  readonly aborts: Pick<AbortsInFlight, "add" | "remove">;
  /** When the current permit to start attempts expires. */
  readonly permitUntilMs: () => number;
  /** The handler has returned, or will never be called. */
  readonly onReturned: (attempt: Attempt) => void;
  /** Called once, unless the attempt was aborted before. A lost lease does not suppress a result. */
  readonly onSettled: (attempt: Attempt, result: AttemptResult) => void;
}

/**
 * Listens to its handler and ignores late events, which another thread may send before it learns of an abort.
 */
export class Attempt implements AttemptListener {
  readonly assignment: TaskAssignment;
  readonly taskType: RegisteredType;
  /** Undefined unless the handler has streamed. */
  chunkCount: number | undefined;
  #startedAtMs: number;
  /** The start time on the monotonic clock. */
  #monotonicStartMs = builtins.elapsedMs();
  #measuredTimes: AttemptTimes | undefined;
  readonly #owner: AttemptOwner;
  readonly #stopOrder = new StopOrder();
  #cancelTimeout: (() => void) | undefined;
  /** Once true, the handler's events are ignored. */
  #isDone = false;
  #hasLostLease = false;
  #hasWaitedForMemory = false;
  #host: AttemptHost | undefined;
  #number = 0;
  /** A timeout or hand-back whose report is held until the handler returns. */
  #heldResult: AttemptResult | undefined;

  constructor(assignment: TaskAssignment, taskType: RegisteredType, owner: AttemptOwner) {
    this.#owner = owner;
    this.assignment = assignment;
    this.taskType = taskType;
    this.#startedAtMs = owner.nowMs();
  }

  /**
   * Start and finish times in milliseconds since the epoch, assuming that it finishes now. Their difference is
   * the true duration, even if the wall clock changed.
   */
  get times(): AttemptTimes {
    if (this.#measuredTimes !== undefined) return this.#measuredTimes;
    const durationMs = Math.round(builtins.elapsedMs() - this.#monotonicStartMs);
    return { startedAtMs: this.#startedAtMs, finishedAtMs: this.#startedAtMs + durationMs };
  }

  /** Runs the handler. If it is in this thread, its synchronous part runs before this returns. */
  start(): void {
    // In a host, the attempt may have to wait behind a handler that blocks the event loop.
    if (this.taskType.place !== "host") this.started();
    void this.#run();
  }

  /** Starts the timeout. */
  started(): void {
    const { timeoutMs } = this.assignment;
    if (timeoutMs > 0 && !this.#isDone) {
      this.#startedAtMs = this.#owner.nowMs();
      this.#monotonicStartMs = builtins.elapsedMs();
      this.#cancelTimeout = startTimeout(timeoutMs, () => this.#handleTimeout());
    }
  }

  hosted(host: AttemptHost, number: number): void {
    this.#host = host;
    this.#number = number;
    this.renewPermit();
  }

  renewPermit(): void {
    this.#host?.permit(this.#owner.permitUntilMs());
  }

  /** See `AttemptHost.recall`. In the executor's own thread, the handler has already started. */
  async recall(): Promise<void> {
    await this.#host?.recall(this.#number);
  }

  ran(startedAtMs: number, durationMs: number): void {
    this.#measuredTimes = { startedAtMs, finishedAtMs: startedAtMs + Math.round(durationMs) };
  }

  /** Asks a handler in this thread to hand its task back before its next step. */
  drain(): void {
    this.#stopOrder.isDraining = true;
  }

  /** Aborts the handler. */
  abort(reason: AbortReason): void {
    this.#takeHeldResult();
    if (!this.#markDone()) return;
    this.#hasLostLease = reason === "lease-lost";
    this.#stopHandler(reason);
  }

  aborted(): void {
    this.#owner.aborts.remove(this.assignment);
  }

  progress(percent: number | undefined, data?: string): void {
    const { taskId, fence } = this.assignment;
    if (!this.#isDone) this.#owner.progress?.(taskId, fence, percent, data);
  }

  line(line: LogLine): void {
    if (!this.#isDone) this.#owner.line?.(this.assignment, line);
  }

  chunk(sequence: number, json: string): void {
    if (this.#isDone) return;
    this.chunkCount = sequence + 1;
    this.#owner.chunk?.(this.assignment, sequence, json);
  }

  async sendRequest(request: MeshRequest): Promise<MeshResponse> {
    const { handleRequest } = this.#owner;
    if (this.#isDone || handleRequest === undefined) return ABORTED_RESPONSE;
    if (request.kind === "memory" && !request.canWait) return this.#handBackForMemory();
    this.#hasWaitedForMemory ||= request.kind === "memory";
    const response = await handleRequest(this.assignment, request, this.#stopOrder.signal);
    // A parent frees its slot for its children. Another run does not submit them twice.
    const isChildRejected = response.kind === "refused" && response.field === WRITER_FIELD;
    return isChildRejected ? this.#handBackForMemory() : response;
  }

  async #run(): Promise<void> {
    const result = await this.#owner.run(this, this.#stopOrder);
    if (this.#hasLostLease && result.kind === "result") this.#owner.onSettled(this, result);
    else if (this.#heldResult === undefined) this.#settle(result);
    else this.#reportHeldResult();
    this.#owner.aborts.remove(this.assignment);
    this.#owner.onReturned(this);
  }

  #stopHandler(reason: AbortReason): void {
    if (this.#host !== undefined && !this.#stopOrder.isRequested)
      this.#owner.aborts.add(this.assignment);
    this.#stopOrder.request(reason);
  }

  #handleTimeout(): void {
    const failure = timeoutFailure(this.assignment.timeoutMs);
    if (this.#hasWaitedForMemory) this.#handBackForMemory();
    else this.#interrupt({ kind: "failure", failure }, "timed-out");
  }

  #handBackForMemory(): MeshResponse {
    if (!this.#isDone) this.#interrupt(handedBack(REDIS_FULL), "superseded");
    return ABORTED_RESPONSE;
  }

  #interrupt(result: AttemptResult, reason: AbortReason): void {
    if (this.assignment.keepsSlot !== true) this.#settle(result);
    else if (this.#markDone()) {
      // The task stays running in the log, which holds its key under any leader.
      this.#heldResult = result;
      this.#cancelTimeout = startTimeout(KEY_HOLD_MS, () => this.#reportHeldResult());
    }
    this.#stopHandler(reason);
  }

  #reportHeldResult(): void {
    const result = this.#takeHeldResult();
    if (result !== undefined) this.#owner.onSettled(this, result);
  }

  #takeHeldResult(): AttemptResult | undefined {
    const result = this.#heldResult;
    this.#heldResult = undefined;
    this.#cancelTimeout?.();
    return result;
  }

  #settle(result: AttemptResult): void {
    if (this.#markDone()) this.#owner.onSettled(this, result);
  }

  /** Marks the attempt as done. Returns true for the first caller only. */
  #markDone(): boolean {
    if (this.#isDone) return false;
    this.#isDone = true;
    this.#cancelTimeout?.();
    return true;
  }
}
