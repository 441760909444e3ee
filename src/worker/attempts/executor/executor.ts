// Runs this node's assigned tasks with limited concurrency and reports their outcomes. It knows nothing of
// leases or leaders. Its caller decides when to abort.
import type { BatchType } from "../../../gen/mesh/v1/batch.js";
import type { TaskReport } from "../../../gen/mesh/v1/worker_service.js";
import { HighChurnMap } from "../../../platform/collections/high-churn-map.js";
import { AbortsInFlight } from "./aborts-in-flight.js";
import { Attempt, type AttemptOwner, type HandlerOutput, type TaskAssignment } from "./attempt.js";
import { BatchCollector } from "./batch-collector.js";
import type { HandlerPlace, LateFact } from "./handler-place.js";
import type { RegisteredType, HandlerRegistry } from "./handler-registry.js";
import type { AbortReason } from "../handler.js";
import { Waiters } from "./waiters.js";
import { type AttemptResult } from "../outcome.js";
import { runHandler } from "../run-handler.js";
import type { StopOrder } from "../stop-order.js";
import { machineMs } from "../builtins.js";
import { isLate, StartDeadlineTimer } from "../start-deadline.js";
import {
  BATCH_LIMITS,
  KEY_HOLD_MS,
  MAX_PREFETCH,
  UNSTARTED,
} from "../../../contract/worker-protocol.js";

/** Maximum waiting assignments per slot. Further ones are handed back. */
export const MAX_WAITING_PER_SLOT = 4;

/**
 * Invariants:
 * - A task ID is running or waiting at most once, with its highest fence.
 * - No attempt starts while running >= capacity.
 * - A slot is free as soon as its attempt is settled or aborted, even if the handler continues.
 *
 * A task that needs a thread also waits for a free one, and a task of a batch for the others. Other tasks may
 * overtake them.
 */
export class Executor {
  readonly aborts = new AbortsInFlight();
  readonly #options: ExecutorOptions;
  readonly #nowMs: () => number;
  readonly #owner: AttemptOwner;
  readonly #running = new HighChurnMap<string, Attempt>();
  /** Aborted attempts whose handlers have not returned, with their abort times. Oldest first. */
  readonly #aborted = new Map<Attempt, number>();
  /** In arrival order. */
  readonly #waiting = new HighChurnMap<string, TaskAssignment>();
  readonly #startDeadlineTimer = new StartDeadlineTimer(
    () => this.#waiting.values(),
    () => this.#returnPrefetched(),
  );
  readonly #batches: BatchCollector;
  /** How many more tasks than usual it holds, because those of a batch share a slot. */
  readonly #batchAllowance: number;
  #slots: number;
  #permitUntilMs = Number.POSITIVE_INFINITY;
  #completed = 0;
  #failed = 0;
  #scheduled: NodeJS.Immediate | undefined;
  #stopping: Promise<void> | undefined;
  readonly #onIdle = new Waiters();

  constructor(options: ExecutorOptions) {
    this.#options = options;
    this.#slots = options.slots;
    const { batchTypes = [] } = options;
    this.#batches = new BatchCollector(batchTypes, () => this.#schedule());
    this.#batchAllowance = batchTypes.length === 0 ? 0 : BATCH_LIMITS.tasks;
    this.#nowMs = options.nowMs ?? Date.now;
    this.#owner = {
      ...options,
      run: (attempt, stopOrder) => this.#runAttempt(attempt, stopOrder),
      nowMs: this.#nowMs,
      aborts: this.aborts,
      permitUntilMs: () => this.#permitUntilMs,
      onReturned: (attempt) => this.#aborted.delete(attempt),
      onSettled: (attempt, result) => this.#handleSettled(attempt, result),
    };
    for (const { events } of Object.values(options.places)) {
      events.on("changed", () => this.#handlePlaceChange());
      events.on("lateFact", (fact) => options.recordLate?.(fact));
    }
  }

  /** Maximum attempts passed to their places at a time. */
  get #capacity(): number {
    if (this.#options.hostEnforcesSlots !== true) return this.#slots;
    return this.#slots + MAX_PREFETCH + this.#batchAllowance;
  }

  /** Changes the number of slots. Attempts that are running continue. */
  resize(slots: number): void {
    this.#slots = slots;
    // A host that has paused returns these tasks, which should not wait for their batch first.
    this.#batches.closeAll();
    this.#schedule();
  }

  /**
   * Accepts an assignment. Its handler starts in a later event loop iteration, so that a synchronous handler
   * does not block the caller. A duplicate is ignored, and a higher fence supersedes the older run of the same
   * task.
   */
  run(assignment: TaskAssignment): void {
    const { taskId, fence } = assignment;
    const knownFence =
      this.#running.get(taskId)?.assignment.fence ?? this.#waiting.get(taskId)?.fence;
    if (knownFence !== undefined) {
      if (knownFence >= fence) return;
      this.abort(taskId, knownFence, "superseded");
    }
    const rejection = this.#rejection(assignment);
    if (rejection !== undefined) {
      this.#handBack(assignment, rejection);
      return;
    }
    this.#waiting.set(taskId, assignment);
    this.#batches.add(assignment);
    this.#startDeadlineTimer.watch(assignment);
    this.#schedule();
  }

  /** Aborts one task without reporting it. Returns false if it is not here with this fence. */
  abort(taskId: string, fence: number, reason: RevocationReason): boolean {
    if (this.#waiting.get(taskId)?.fence === fence) {
      this.#waiting.delete(taskId);
      return true;
    }
    const attempt = this.#running.get(taskId);
    if (attempt?.assignment.fence !== fence) return false;
    this.#release(attempt);
    this.#aborted.set(attempt, machineMs());
    attempt.abort(reason);
    return true;
  }

  /** No handler starts from this time on, in any place, until a later call. Tasks wait meanwhile. */
  permit(expiresAtMs: number): void {
    this.#permitUntilMs = expiresAtMs;
    for (const attempt of this.#running.values()) attempt.renewPermit();
    this.#schedule();
  }

  /**
   * Hands back the matching tasks that have not started, and resolves once none of them can start. Prefetched
   * tasks are left to their start deadline, which keeps them in order.
   */
  async recall(matches: (assignment: TaskAssignment) => boolean): Promise<void> {
    const isRecalled = (assignment: TaskAssignment): boolean =>
      assignment.startByMs === undefined && matches(assignment);
    this.#handBackWaiting((assignment) => (isRecalled(assignment) ? UNSTARTED : undefined));
    // A host may not have received the abort yet.
    const placed = this.#activeAttempts().filter(({ assignment }) => isRecalled(assignment));
    await Promise.all(placed.map((attempt) => attempt.recall()));
  }

  /** The tasks whose handlers may be running, including those aborted in the last KEY_HOLD_MS. */
  possiblyRunning(): readonly TaskAssignment[] {
    return this.#activeAttempts().map(({ assignment }) => assignment);
  }

  #activeAttempts(): Attempt[] {
    for (const [attempt, atMs] of this.#aborted) {
      if (machineMs() - atMs < KEY_HOLD_MS) break;
      this.#aborted.delete(attempt);
    }
    return [...this.#running.values(), ...this.#aborted.keys()];
  }

  /** Aborts every task, for example when the lease is lost, and returns their number. */
  abortAll(reason: RevocationReason): number {
    const held = this.assignments();
    for (const { taskId, fence } of held) this.abort(taskId, fence, reason);
    return held.length;
  }

  /**
   * Stops taking tasks and hands back waiting ones. Running handlers get `graceMs` to finish, and are then
   * aborted and handed back. Resolves when nothing is running. A second call can only shorten the grace period,
   * and resolves with the first.
   */
  stop(graceMs: number): Promise<void> {
    if (this.#stopping === undefined) this.#stopping = this.#stop(graceMs);
    else if (this.#running.size > 0) void this.#finishOrHandBack(graceMs);
    return this.#stopping;
  }

  /** The running and waiting assignments. */
  assignments(): readonly TaskAssignment[] {
    return [
      ...[...this.#running.values()].map((attempt) => attempt.assignment),
      ...this.#waiting.values(),
    ];
  }

  /** Whether every slot has a task and more are waiting. */
  get hasBacklog(): boolean {
    return this.#running.size + this.#waiting.size > this.#slots;
  }

  counts(): Record<"running" | "waiting" | "completed" | "failed", number> {
    return {
      running: this.#running.size,
      waiting: this.#waiting.size,
      completed: this.#completed,
      failed: this.#failed,
    };
  }

  async #stop(graceMs: number): Promise<void> {
    if (this.#scheduled !== undefined) clearImmediate(this.#scheduled);
    this.#scheduled = undefined;
    this.#handBackWaiting(() => "the node is stopping");
    for (const attempt of this.#running.values()) attempt.drain();
    for (const place of Object.values(this.#options.places)) place.drain();
    if (this.#running.size > 0) await this.#finishOrHandBack(graceMs);
    await Promise.all(Object.values(this.#options.places).map((place) => place.close()));
  }

  async #finishOrHandBack(graceMs: number): Promise<void> {
    await this.#onIdle.wait(graceMs);
    for (const attempt of [...this.#running.values()]) {
      this.#release(attempt);
      attempt.abort("stopping");
      this.#handBack(attempt.assignment, "the node stopped before the handler finished", attempt);
    }
  }

  #rejection(assignment: TaskAssignment): string | undefined {
    if (this.#stopping !== undefined) return "the node is stopping";
    const rejection = this.#rejectionOfType(assignment.type);
    if (rejection !== undefined) return rejection;
    const credit = assignment.startByMs === undefined ? 0 : MAX_PREFETCH;
    if (this.#waiting.size >= this.#slots * MAX_WAITING_PER_SLOT + credit + this.#batchAllowance) {
      return "the node has no free slot";
    }
    return undefined;
  }

  #rejectionOfType(type: string): string | undefined {
    const taskType = this.#options.handlers.get(type);
    if (taskType === undefined) return `the node has no handler for type ${JSON.stringify(type)}`;
    return this.#placeOf(taskType)?.rejection;
  }

  #schedule(): void {
    if (this.#scheduled !== undefined || this.#waiting.size === 0) return;
    if (this.#running.size >= this.#capacity) return;
    this.#scheduled = setImmediate(() => {
      this.#scheduled = undefined;
      this.#startWaiting();
    });
  }

  #startWaiting(): void {
    for (const [, assignment] of this.#waiting) {
      if (this.#running.size >= this.#capacity) return;
      if (this.#options.mayStart?.() === false || machineMs() >= this.#permitUntilMs) return;
      const taskType = this.#options.handlers.get(assignment.type);
      if (taskType === undefined) {
        throw new Error(`no handler for ${assignment.type}: it was accepted without one`);
      }
      const place = this.#placeOf(taskType);
      if (place?.hasFreeSlot === false) continue;
      if (isLate(assignment)) {
        this.#returnPrefetched();
        continue;
      }
      if (assignment.batch === undefined) this.#start(assignment, taskType);
      else for (const member of this.#readyBatchOf(assignment)) this.#start(member, taskType);
    }
  }

  #readyBatchOf(assignment: TaskAssignment): readonly TaskAssignment[] {
    return this.#batches.take(assignment, (one) => this.#waiting.get(one.taskId) === one);
  }

  #start(assignment: TaskAssignment, taskType: RegisteredType): void {
    this.#waiting.delete(assignment.taskId);
    const attempt = new Attempt(assignment, taskType, this.#owner);
    this.#running.set(assignment.taskId, attempt);
    attempt.start();
  }

  #returnPrefetched(): void {
    this.#handBackWaiting(({ startByMs }) => (startByMs === undefined ? undefined : UNSTARTED));
  }

  /** Hands back the waiting tasks for which there is a reason. */
  #handBackWaiting(reasonOf: (assignment: TaskAssignment) => string | undefined): void {
    for (const [taskId, assignment] of this.#waiting) {
      const reason = reasonOf(assignment);
      if (reason === undefined) continue;
      this.#waiting.delete(taskId);
      this.#handBack(assignment, reason);
    }
  }

  /** Undefined for the node's own thread. */
  #placeOf(taskType: RegisteredType): HandlerPlace | undefined {
    return taskType.place === "node" ? undefined : this.#options.places[taskType.place];
  }

  /**
   * Hands back tasks whose place is unavailable or whose handler was removed, so that another node can run
   * them.
   */
  #handlePlaceChange(): void {
    this.#handBackWaiting(({ type }) => this.#rejectionOfType(type));
    this.#schedule();
  }

  #runAttempt(attempt: Attempt, stopOrder: StopOrder): Promise<AttemptResult> {
    const { assignment, taskType } = attempt;
    const placed = { assignment, stopOrder, listener: attempt };
    if (taskType.place === "node")
      return runHandler({
        handler: taskType.handler,
        nowMs: this.#nowMs,
        recordLate: this.#options.recordLate,
        ...placed,
      });
    const place = this.#placeOf(taskType);
    if (place === undefined) throw new Error(`${assignment.type} was registered without its place`);
    return place.run(placed);
  }

  #handleSettled(attempt: Attempt, result: AttemptResult): void {
    this.#release(attempt);
    if (result.kind === "result") this.#completed += 1;
    else if (result.kind === "handed-back" && result.reason === UNSTARTED) this.#returnPrefetched();
    else if (result.kind !== "suspended") this.#options.failed?.(attempt.assignment, result);
    if (result.kind === "failure") this.#failed += 1;
    this.#report(attempt.assignment, outcomeOf(result), attempt);
  }

  /** @param attempt omitted if the handler did not run */
  #handBack(assignment: TaskAssignment, reason: string, attempt?: Attempt): void {
    const value = attempt === undefined && assignment.startByMs !== undefined ? UNSTARTED : reason;
    this.#report(assignment, { $case: "handedBack", value }, attempt);
  }

  #report(
    { taskId, fence }: TaskAssignment,
    outcome: TaskReport["outcome"],
    attempt?: Attempt,
  ): void {
    const times = attempt?.times ?? { startedAtMs: 0, finishedAtMs: this.#nowMs() };
    this.#options.report({ taskId, fence, ...times, outcome, chunkCount: attempt?.chunkCount });
  }

  /** Frees the slot of a finished attempt. */
  #release(attempt: Attempt): void {
    const { taskId } = attempt.assignment;
    if (this.#running.get(taskId) !== attempt) return;
    this.#running.delete(taskId);
    this.#schedule();
    if (this.#running.size === 0) this.#onIdle.wake();
  }
}

function outcomeOf(result: AttemptResult): TaskReport["outcome"] {
  switch (result.kind) {
    case "result":
      return { $case: "result", value: result.json };
    case "failure":
      return { $case: "failure", value: result.failure };
    case "suspended":
      return { $case: "suspended", value: result.suspension };
    case "handed-back":
      return { $case: result.lost ? "lost" : "handedBack", value: result.reason };
  }
}

/** Why the mesh revokes a task from this node. Only a result after a lost lease is still reported. */
type RevocationReason = Extract<
  AbortReason,
  "cancelled" | "deadline-exceeded" | "lease-lost" | "superseded"
>;

export interface ExecutorOptions extends HandlerOutput {
  /** Maximum concurrent handlers. */
  readonly slots: number;
  /**
   * All types run in a host that limits itself to `slots`. Prefetched tasks then wait there, so that a free
   * slot is refilled without a message between threads. Default: false.
   */
  readonly hostEnforcesSlots?: boolean;
  /** They require `hostEnforcesSlots`. Default: none. */
  readonly batchTypes?: readonly BatchType[] | undefined;
  readonly handlers: Pick<HandlerRegistry, "get">;
  /** For the types that do not run in the node's own thread. Closed when the executor has stopped. */
  readonly places: Readonly<Partial<Record<"thread" | "host", HandlerPlace>>>;
  /** Called once for each assignment that was not revoked, in the order in which they finish. */
  readonly report: (report: TaskReport) => void;
  /**
   * Checked before each handler starts, because the previous one may have blocked the event loop. If it returns
   * false, waiting assignments stay until `abort`. Default: true.
   */
  readonly mayStart?: () => boolean;
  /** Called for each attempt that failed or that its place handed back, before it is reported. */
  readonly failed?: (assignment: TaskAssignment, result: FailedResult) => void;
  readonly recordLate?: (fact: LateFact) => void;
  /** Wall clock, milliseconds since the epoch. */
  readonly nowMs?: () => number;
}

export type FailedResult = Exclude<AttemptResult, { readonly kind: "result" | "suspended" }>;
