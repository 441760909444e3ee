// Delays the response to a pause, block, limit or cancel until no affected task can start.
//
// A worker starts tasks only under a short permit, which comes with each lease. The permit excludes fences
// up to `index`, except for the tasks that it lists as kept. A recall raises the index. It is complete when
// the worker confirms that, or when every earlier permit has expired.
//
// The kept tasks are derived from the committed state, so a new leader repeats its predecessor's recalls
// without knowing them.
import { QueueError } from "../../../contract/errors.js";
import {
  isPrefetched,
  MAX_PERMIT_MS,
  PERMIT_MS,
  type QueueChange,
  type RunningTask,
} from "../../../contract/worker-protocol.js";
import type { Assignment } from "../../../gen/mesh/v1/command.js";
import type { LeaseGrant, PermitRequest } from "../../../gen/mesh/v1/worker_service.js";
import type { QueueGates } from "../../controls/queue-gates.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import type { QueueTable } from "../../state/queue-table.js";
import { LEASE_MARGIN, type WorkerDirectory } from "../scheduler/worker-directory.js";

const PERMIT_EXPIRY_MS = PERMIT_MS * (1 + LEASE_MARGIN);

export interface TaskRecallParts {
  readonly table: Pick<AssignmentTable, "tasks" | "ofNode">;
  /** The committed state of the queues. */
  readonly queues: Pick<QueueTable, "isPaused" | "isStopped">;
  readonly gates: Pick<QueueGates, "isUnrestricted">;
  readonly workers: Pick<WorkerDirectory, "get">;
  readonly appliedIndex: () => number;
  /** Entries up to this index were proposed by earlier leaders. */
  readonly startIndex: number;
  /** How long an earlier leader may still grant permits. */
  readonly handoverMs: number;
  readonly monotonicMs: () => number;
  /** Log time. */
  readonly now: () => number;
}

interface Recall {
  readonly index: number;
  /** The workers that have yet to confirm the index. Undefined if the workers are unknown. */
  readonly unconfirmed: Set<string> | undefined;
  readonly taskIds: ReadonlySet<string>;
  readonly expiresAtMs: number;
  readonly waiters: { readonly resolve: () => void; readonly reject: (error: Error) => void }[];
}

export class TaskRecall {
  readonly #parts: TaskRecallParts;
  /** Recalls in progress. Each lasts no longer than a permit. */
  readonly #activeRecalls = new Set<Recall>();
  /** Covers whatever an earlier leader was recalling. */
  readonly #inheritedRecall: Recall;
  #recallIndex: number;
  #onBegin: ((workerId: string) => void) | undefined;
  #closed = false;

  constructor(parts: TaskRecallParts) {
    this.#parts = parts;
    this.#recallIndex = parts.startIndex;
    const expiresAtMs = parts.monotonicMs() + parts.handoverMs + PERMIT_EXPIRY_MS;
    this.#inheritedRecall = {
      index: this.#recallIndex,
      unconfirmed: undefined,
      taskIds: new Set(),
      expiresAtMs,
      waiters: [],
    };
    this.#activeRecalls.add(this.#inheritedRecall);
  }

  /** The current recall index, which is sent with every lease. */
  get index(): number {
    return this.#recallIndex;
  }

  /** Sets the only listener, which notifies a worker of a recall before its next keepalive. */
  onBegin(listener: (workerId: string) => void): void {
    this.#onBegin = listener;
  }

  /**
   * Grants the permit that a keepalive requests, and returns its duration. Undefined if only prefetched tasks
   * need a permit.
   */
  grant(workerId: string, request: PermitRequest | undefined): number | undefined {
    const { workers, monotonicMs } = this.#parts;
    const worker = workers.get(workerId);
    if (worker === undefined) return undefined;
    worker.needsPermit = request !== undefined;
    if (request === undefined) return undefined;
    const permitMs = Math.min(Math.max(request.permitMs, PERMIT_MS), MAX_PERMIT_MS);
    const expiresAtMs = monotonicMs() + permitMs * (1 + LEASE_MARGIN);
    worker.permitExpiresAtMs = Math.max(worker.permitExpiresAtMs ?? 0, expiresAtMs);
    return permitMs;
  }

  /** The part of a lease grant that specifies which tasks may start. */
  permitTerms(
    workerId: string,
    permitMs: number | undefined,
    recalledIndex: number,
  ): Pick<LeaseGrant, "recallIndex" | "permit"> {
    const { table, queues, now } = this.#parts;
    const recallIndex = this.#recallIndex;
    if (permitMs === undefined) return { recallIndex };
    const keptTaskIds: string[] = [];
    for (const running of recalledIndex < recallIndex ? table.ofNode(workerId) : []) {
      if (running.fence > recallIndex || isPrefetched(running)) continue;
      if (!queues.isStopped(running.assignment, now())) keptTaskIds.push(running.assignment.taskId);
    }
    return { recallIndex, permit: { permitMs, keptTaskIds } };
  }

  /**
   * Recalls the affected tasks after a change to the queue has committed, and waits for the recall.
   * @throws QueueError "outcome_unknown"
   */
  async recallQueue(queue: string): Promise<void> {
    const { queues, gates } = this.#parts;
    if (!queues.isPaused(queue) && gates.isUnrestricted(queue)) return;
    await this.recallMatching((task) => task.queue === queue);
  }

  /** Like `recallQueue`, for a change to the limits of any tasks. */
  async recallMatching(isChanged: (task: Assignment) => boolean): Promise<void> {
    const { table, queues, now } = this.#parts;
    // A new limit does not affect the tasks that already have a slot.
    const affects = (running: RunningTask): boolean =>
      queues.isStopped(running.assignment, now())
        ? this.#needsPermit(running)
        : isPrefetched(running);
    const tasks = [...table.tasks()].filter((one) => isChanged(one.assignment) && affects(one));
    if (tasks.length > 0) await this.#wait(this.#begin(tasks));
  }

  /**
   * Waits for the recall of tasks that the entry at `index` has cancelled.
   * @throws QueueError "outcome_unknown"
   */
  async awaitCancelled(taskIds: readonly string[], index: number): Promise<void> {
    const affects = (recall: Recall): boolean =>
      recall === this.#inheritedRecall
        ? index <= this.#parts.startIndex
        : taskIds.some((id) => recall.taskIds.has(id));
    await Promise.all([...this.#activeRecalls].filter(affects).map((recall) => this.#wait(recall)));
  }

  /** Cancelled and overdue tasks leave the table, so their recall must begin here. */
  committed(changes: readonly QueueChange[]): void {
    const tasks: RunningTask[] = [];
    for (const change of changes) {
      if (change.kind !== "cancelled" && change.kind !== "overdue") continue;
      if (change.running !== undefined && this.#needsPermit(change.running))
        tasks.push(change.running);
    }
    if (tasks.length > 0) this.#begin(tasks);
  }

  handleConfirmation(workerId: string, index: number): void {
    for (const recall of this.#activeRecalls) {
      const { unconfirmed } = recall;
      if (unconfirmed === undefined || index < recall.index) continue;
      unconfirmed.delete(workerId);
      if (unconfirmed.size === 0) this.#complete(recall);
    }
  }

  /** Completes the recalls whose permits have expired. */
  sweep(): void {
    const nowMs = this.#parts.monotonicMs();
    for (const recall of this.#activeRecalls)
      if (nowMs >= recall.expiresAtMs) this.#complete(recall);
  }

  close(): void {
    this.#closed = true;
    for (const { waiters } of this.#activeRecalls)
      for (const { reject } of waiters) reject(interruptedError());
  }

  /** A worker that has not requested a lease from this leader may hold a permit from the previous one. */
  #needsPermit(running: RunningTask): boolean {
    const { workers } = this.#parts;
    return isPrefetched(running) || (workers.get(running.nodeId)?.needsPermit ?? true);
  }

  #begin(tasks: readonly RunningTask[]): Recall {
    const { workers, appliedIndex, monotonicMs } = this.#parts;
    // The index must exceed every earlier one, because a worker reads the kept tasks only once per index.
    this.#recallIndex = Math.max(this.#recallIndex, appliedIndex());
    const unconfirmed = new Set(tasks.map(({ nodeId }) => nodeId));
    let expiresAtMs = Math.max(this.#inheritedRecall.expiresAtMs, monotonicMs() + PERMIT_EXPIRY_MS);
    for (const workerId of unconfirmed) {
      expiresAtMs = Math.max(expiresAtMs, workers.get(workerId)?.permitExpiresAtMs ?? 0);
      this.#onBegin?.(workerId);
    }
    const taskIds = new Set(tasks.map(({ assignment }) => assignment.taskId));
    const recall: Recall = {
      index: this.#recallIndex,
      unconfirmed,
      taskIds,
      expiresAtMs,
      waiters: [],
    };
    this.#activeRecalls.add(recall);
    return recall;
  }

  #wait({ waiters }: Recall): Promise<void> {
    if (this.#closed) return Promise.reject(interruptedError());
    return new Promise((resolve, reject) => {
      waiters.push({ resolve, reject });
    });
  }

  #complete(recall: Recall): void {
    this.#activeRecalls.delete(recall);
    for (const { resolve } of recall.waiters) resolve();
  }
}

function interruptedError(): QueueError {
  return new QueueError("outcome_unknown", "leadership was lost while tasks were being recalled");
}
