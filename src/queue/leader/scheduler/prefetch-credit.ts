// Decides how many tasks, and which, a worker is assigned beyond its slots.
// See docs/internals/workers.md#prefetch-and-permits.
import {
  MAX_PREFETCH,
  PREFETCH_WAIT_MS,
  type QueueChange,
} from "../../../contract/worker-protocol.js";
import { OldestFirstMap } from "../../../platform/collections/oldest-first-map.js";
import { batchTypeOf, type Candidate } from "../../balancing/policy.js";
import type { QueueGates } from "../../controls/queue-gates.js";
import type { PendingTask } from "../../task/pending-task.js";
import type { AttachedWorker } from "./worker-directory.js";

/**
 * The amount of work to keep queued at a worker. It is half of the wait limit, so that jitter rarely causes a
 * task to be handed back.
 */
const TARGET_QUEUED_MS = PREFETCH_WAIT_MS / 2;
/** A type that takes longer on average is not prefetched. */
const MAX_RUN_MS = 40;
/** A slower commit is a stall, which does not predict the next round trip. */
const MAX_COMMIT_MS = 200;
const COMMIT_WEIGHT = 0.1;
/** A worker is assumed to sustain this multiple of its observed rate, so that its credit can grow. */
const GROWTH_FACTOR = 1.5;
/** Extra credit per recent completion, and its limit. Without it, a ramp-up takes a dozen round trips. */
const RAMP_FACTOR = 8;
const MAX_RAMP = 64;
/** A task this close to its deadline is not prefetched, because the deadline could pass while it waits. */
const DEADLINE_MARGIN_MS = 2_000;
const MAX_INELIGIBLE_TASKS = 20 * MAX_PREFETCH;

export interface PrefetchCreditParts {
  readonly isEnabled: () => boolean;
  readonly gates: Pick<QueueGates, "allowsPrefetch">;
  /** Log time. */
  readonly now: () => number;
}

/**
 * A worker's recent completions. `count` decays exponentially over the horizon, so it approaches the completion
 * rate times the horizon.
 */
interface Completions {
  count: number;
  atMs: number;
}

export class PrefetchCredit {
  readonly #parts: PrefetchCreditParts;
  readonly #completions = new WeakMap<Candidate, Completions>();
  /**
   * Prefetched tasks that may have started on a lost worker. Their next attempt gets a real slot, so that
   * another loss is counted.
   */
  readonly #ineligibleTasks = new OldestFirstMap<string, true>();
  /** Moving mean of the time from proposing an assignment to its commit. */
  #commitMs = 0;

  constructor(parts: PrefetchCreditParts) {
    this.#parts = parts;
  }

  get isEnabled(): boolean {
    return this.#parts.isEnabled();
  }

  /** How many tasks the worker may hold beyond its slots. */
  creditOf(worker: AttachedWorker, nowMs: number): number {
    const { count } = this.#decayedCompletions(worker, nowMs);
    const earned = Math.round(count + Math.min(RAMP_FACTOR * count, MAX_RAMP));
    return Math.min(earned, worker.hello.prefetch ?? 0, MAX_PREFETCH);
  }

  /**
   * How many more tasks of this type the worker could start in time. Zero if the type is slow, has too few
   * samples or runs in batches on this worker.
   */
  capacityFor(worker: Candidate, type: string, nowMs: number): number {
    const runMs = worker.serviceTimes.meanMs(type) ?? Infinity;
    if (runMs > MAX_RUN_MS || batchTypeOf(worker, type) !== undefined) return 0;
    // Too short to measure: only the earned credit applies.
    if (runMs < 1) return Infinity;
    const horizonMs = this.#horizonMs;
    // Synchronous handlers share one thread, so they finish far fewer tasks than their slots suggest.
    const observedPerMs = this.#decayedCompletions(worker, nowMs).count / horizonMs;
    const completionsPerMs = Math.min(
      worker.hello.concurrency / runMs,
      GROWTH_FACTOR * observedPerMs,
    );
    return Math.max(0, Math.ceil(completionsPerMs * (horizonMs + runMs)) - worker.running);
  }

  /** Whether the task may be prefetched at all. */
  allows(task: PendingTask, nowMs: number): boolean {
    const { id, losses, lapses, deadlineAtMs, boundTo } = task;
    if (losses + lapses > 0 || this.#ineligibleTasks.has(id)) return false;
    // It must not start once its parent has failed.
    if (boundTo !== undefined) return false;
    if (deadlineAtMs > 0 && deadlineAtMs < nowMs + DEADLINE_MARGIN_MS) return false;
    return this.#parts.gates.allowsPrefetch(task);
  }

  recordCompletion(worker: Candidate, nowMs: number): void {
    this.#decayedCompletions(worker, nowMs).count += 1;
  }

  /** Resets the credit of a worker that handed back a task. */
  revoke(worker: Candidate): void {
    this.#completions.delete(worker);
  }

  /**
   * Excludes a task from prefetch. Call it when the release is proposed, because the same entry may assign the
   * task again.
   */
  markIneligible(taskId: string): void {
    this.#ineligibleTasks.set(taskId, true);
    if (this.#ineligibleTasks.size > MAX_INELIGIBLE_TASKS) this.#ineligibleTasks.takeOldest();
  }

  committed(changes: readonly QueueChange[]): void {
    const assigned = changes.findLast((change) => change.kind === "assigned");
    if (assigned === undefined) return;
    const elapsedMs = Math.min(MAX_COMMIT_MS, this.#parts.now() - assigned.running.assignedAtMs);
    this.#commitMs += COMMIT_WEIGHT * (elapsedMs - this.#commitMs);
  }

  get #horizonMs(): number {
    return this.#commitMs + TARGET_QUEUED_MS;
  }

  #decayedCompletions(worker: Candidate, nowMs: number): Completions {
    let completions = this.#completions.get(worker);
    if (completions === undefined) {
      completions = { count: 0, atMs: nowMs };
      this.#completions.set(worker, completions);
    } else if (nowMs > completions.atMs) {
      completions.count *= Math.exp((completions.atMs - nowMs) / this.#horizonMs);
      completions.atMs = nowMs;
    }
    return completions;
  }
}
