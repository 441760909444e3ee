// Groups the tasks of batch types into batches, each of which uses one slot of its worker.
// See docs/internals/workers.md#batches.
import { isIsolated, lossCountOf, LOSSES_TO_RUN_ALONE } from "../../../contract/worker-protocol.js";
import type { TaskBatch } from "../../../gen/mesh/v1/batch.js";
import type { Assignment } from "../../../gen/mesh/v1/command.js";
import {
  batchTypeOf,
  type Candidate,
  isEligible,
  type QueuedRequirements,
  type SlotOffer,
} from "../../balancing/policy.js";
import type { PendingTask } from "../../task/pending-task.js";

/** IDs follow log time, so that they differ from those of earlier leaders. */
const IDS_PER_MS = 1_000;

/** A batch that still accepts tasks. Its assignments share `batch`. */
export interface OpenBatch {
  readonly batch: TaskBatch;
  readonly worker: Candidate;
  readonly type: string;
  /** Undefined if it closes with the entry that opened it. */
  readonly closesAtMs: number | undefined;
  /** The tasks that have joined. Like the worker, it also counts those that have been cancelled since. */
  count: number;
}

export class Batches {
  /** By batch ID. */
  readonly #open = new Map<number, OpenBatch>();
  /** By batch ID, the number of tasks whose end is not proposed yet. */
  readonly #taskCounts = new Map<number, number>();
  /** The IDs of the workers that run an isolated task. */
  readonly #isolating = new Set<string>();
  /** Types whose next task fits no open batch, in this round. */
  readonly #blockedTypes = new Set<string>();
  #lastId = 0;

  get hasOpen(): boolean {
    return this.#open.size > 0;
  }

  /** The batch, while it waits for more tasks. */
  filling(id: number, nowMs: number): OpenBatch | undefined {
    const open = this.#open.get(id);
    return (open?.closesAtMs ?? 0) > nowMs ? open : undefined;
  }

  /** Closes the batches that have waited long enough, or whose worker takes no more tasks. */
  startRound(atMs: number, acceptsWork: (workerId: string) => boolean): void {
    for (const [id, { worker, closesAtMs = 0 }] of this.#open)
      if (closesAtMs <= atMs || !acceptsWork(worker.id)) this.#open.delete(id);
  }

  /** Call it before the round's assignments are logged, because it changes their `batch`. */
  endRound(): void {
    if (this.#blockedTypes.size > 0) this.#blockedTypes.clear();
    for (const [id, { batch, closesAtMs, count }] of this.#open) {
      if (closesAtMs !== undefined) continue;
      batch.size = count;
      this.#open.delete(id);
    }
  }

  /** Whether an open batch may accept the next task with these requirements. */
  mayAccept(line: QueuedRequirements): boolean {
    if (!this.hasOpen || this.#blockedTypes.has(line.type)) return false;
    for (const open of this.#open.values()) if (isFor(open, line)) return true;
    return false;
  }

  /** Makes `mayAccept` false for the rest of the round, so that no task overtakes one that needs a slot. */
  block(type: string): void {
    this.#blockedTypes.add(type);
  }

  /** The open batch that the task can join. */
  find(task: PendingTask): OpenBatch | undefined {
    if (!this.hasOpen) return undefined;
    for (const open of this.#open.values())
      if (isFor(open, task) && open.batch.size === sizeFor(task, open.worker)) return open;
    return undefined;
  }

  /** Withdraws the offers of the workers on which an isolated task would meet another. */
  withdrawOffers(task: PendingTask, offers: readonly SlotOffer[]): void {
    for (const offer of offers) {
      const { worker } = offer;
      if (this.#isolating.has(worker.id) && batchTypeOf(worker, task.type)) offer.freeSlots = 0;
    }
  }

  /** Opens a batch for the task. Undefined if the worker does not run its type in batches. */
  open(task: PendingTask, worker: Candidate, atMs: number): OpenBatch | undefined {
    const declared = batchTypeOf(worker, task.type);
    if (declared === undefined) return undefined;
    this.#lastId = Math.max(this.#lastId + 1, Math.floor(atMs) * IDS_PER_MS);
    const batch = { id: this.#lastId, size: sizeFor(task, worker) };
    // Retries have waited already.
    const waits = declared.waitMs > 0 && batch.size === declared.size;
    const closesAtMs = waits ? atMs + declared.waitMs : undefined;
    const open = { batch, worker, type: task.type, closesAtMs, count: 0 };
    this.#open.set(batch.id, open);
    return open;
  }

  /** Counts an assignment. Returns whether it needs a slot, because no other task of its batch has one. */
  add(workerId: string, assignment: Assignment): boolean {
    const { batch } = assignment;
    if (batch === undefined) return true;
    const count = (this.#taskCounts.get(batch.id) ?? 0) + 1;
    this.#taskCounts.set(batch.id, count);
    const open = this.#open.get(batch.id);
    if (open !== undefined && (open.count += 1) >= batch.size) this.#open.delete(batch.id);
    if (isIsolated(assignment)) this.#isolating.add(workerId);
    return count === 1;
  }

  /** Counts the end of an attempt. Returns whether that frees its slot. */
  remove(workerId: string, assignment: Assignment): boolean {
    const { batch } = assignment;
    if (batch === undefined) return true;
    if (isIsolated(assignment)) this.#isolating.delete(workerId);
    const count = (this.#taskCounts.get(batch.id) ?? 0) - 1;
    this.#taskCounts.set(batch.id, count);
    if (count > 0) return false;
    this.#taskCounts.delete(batch.id);
    this.#open.delete(batch.id);
    return true;
  }
}

/** Each retry halves the batch, and the last runs alone, so that one bad task does not use up the attempts of the others. */
function sizeFor(task: PendingTask, worker: Candidate): number {
  const { type, attempts, maxAttempts } = task;
  const isLastRetry = attempts > 0 && attempts + 1 >= maxAttempts;
  if (isLastRetry || lossCountOf(task) >= LOSSES_TO_RUN_ALONE) return 1;
  return Math.ceil((batchTypeOf(worker, type)?.size ?? 1) / 2 ** attempts);
}

function isFor({ type, worker }: OpenBatch, line: QueuedRequirements): boolean {
  return type === line.type && isEligible(worker, line);
}
