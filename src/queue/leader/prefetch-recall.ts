// Delays the response to a pause, limit or cancel until no affected prefetched task can start.
//
// A worker starts prefetched tasks only under a short permit, which comes with each lease and excludes
// fences up to `index`. A recall raises the index. It is complete when the worker confirms that, or when
// every earlier permit has expired.
import { QueueError } from "../../contract/errors.js";
import {
  isPrefetched,
  PREFETCH_PERMIT_MS,
  type QueueChange,
  type RunningTask,
} from "../../contract/worker-protocol.js";
import type { QueueGates } from "../controls/queue-gates.js";
import type { AssignmentTable } from "../state/assignment-table.js";
import { LEASE_MARGIN } from "./worker-directory.js";

const PERMIT_EXPIRY_MS = PREFETCH_PERMIT_MS * (1 + LEASE_MARGIN);

export interface PrefetchRecallParts {
  readonly table: Pick<AssignmentTable, "all">;
  readonly gates: Pick<QueueGates, "isUnrestricted">;
  /** Entries up to this index were proposed by earlier leaders. */
  readonly startIndex: number;
  /** How long an earlier leader may still grant permits. */
  readonly handoverMs: number;
  readonly monotonicMs: () => number;
}

interface Recall {
  /** The index that each worker has yet to confirm. Undefined if the workers are unknown. */
  readonly unconfirmed: Map<string, number> | undefined;
  readonly taskIds: ReadonlySet<string>;
  readonly expiresAtMs: number;
  readonly waiters: { readonly resolve: () => void; readonly reject: (error: Error) => void }[];
}

export class PrefetchRecall {
  readonly #parts: PrefetchRecallParts;
  /** Each lasts about a second at most. */
  readonly #open = new Set<Recall>();
  /** Covers whatever an earlier leader was recalling. */
  readonly #inherited: Recall;
  #index: number;
  #closed = false;

  constructor(parts: PrefetchRecallParts) {
    this.#parts = parts;
    this.#index = parts.startIndex;
    const expiresAtMs = parts.monotonicMs() + parts.handoverMs + PERMIT_EXPIRY_MS;
    this.#inherited = { unconfirmed: undefined, taskIds: new Set(), expiresAtMs, waiters: [] };
    this.#open.add(this.#inherited);
  }

  /** Sent with every lease. */
  get index(): number {
    return this.#index;
  }

  /** Call it after a change to the queue has committed. @throws QueueError "outcome_unknown" */
  async ofQueue(queue: string): Promise<void> {
    const { table, gates } = this.#parts;
    if (gates.isUnrestricted(queue)) return;
    const tasks = [...table.all()].filter(
      (one) => isPrefetched(one) && one.assignment.queue === queue,
    );
    if (tasks.length > 0) await this.#wait(this.#begin(tasks));
  }

  /** Call it after the entry at `index` has cancelled the tasks. @throws QueueError "outcome_unknown" */
  async ofCancelled(taskIds: readonly string[], index: number): Promise<void> {
    const affects = (recall: Recall): boolean =>
      recall === this.#inherited
        ? index <= this.#parts.startIndex
        : taskIds.some((id) => recall.taskIds.has(id));
    await Promise.all([...this.#open].filter(affects).map((recall) => this.#wait(recall)));
  }

  /** Cancelled tasks leave the table, so their recall must begin here. */
  committed(changes: readonly QueueChange[]): void {
    const tasks: RunningTask[] = [];
    for (const change of changes) {
      if (change.kind !== "cancelled" || change.running === undefined) continue;
      if (isPrefetched(change.running)) tasks.push(change.running);
    }
    if (tasks.length > 0) this.#begin(tasks);
  }

  confirmed(workerId: string, index: number): void {
    for (const recall of this.#open) {
      const { unconfirmed } = recall;
      if (unconfirmed === undefined || index < (unconfirmed.get(workerId) ?? Infinity)) continue;
      unconfirmed.delete(workerId);
      if (unconfirmed.size === 0) this.#complete(recall);
    }
  }

  /** Completes the recalls whose permits have expired. */
  sweep(): void {
    const nowMs = this.#parts.monotonicMs();
    for (const recall of this.#open) if (nowMs >= recall.expiresAtMs) this.#complete(recall);
  }

  close(): void {
    this.#closed = true;
    for (const { waiters } of this.#open) for (const { reject } of waiters) reject(interrupted());
  }

  #begin(tasks: readonly RunningTask[]): Recall {
    const unconfirmed = new Map<string, number>();
    for (const { nodeId, fence } of tasks) {
      unconfirmed.set(nodeId, Math.max(fence, unconfirmed.get(nodeId) ?? 0));
      this.#index = Math.max(this.#index, fence);
    }
    const recall: Recall = {
      unconfirmed,
      taskIds: new Set(tasks.map(({ assignment }) => assignment.taskId)),
      expiresAtMs: Math.max(
        this.#inherited.expiresAtMs,
        this.#parts.monotonicMs() + PERMIT_EXPIRY_MS,
      ),
      waiters: [],
    };
    this.#open.add(recall);
    return recall;
  }

  #wait({ waiters }: Recall): Promise<void> {
    if (this.#closed) return Promise.reject(interrupted());
    return new Promise((resolve, reject) => {
      waiters.push({ resolve, reject });
    });
  }

  #complete(recall: Recall): void {
    this.#open.delete(recall);
    for (const { resolve } of recall.waiters) resolve();
  }
}

function interrupted(): QueueError {
  return new QueueError(
    "outcome_unknown",
    "leadership was lost while prefetched tasks were being recalled",
  );
}
