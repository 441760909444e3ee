// Waits for the children of a workflow. A finished wait is stored, and omits the children that a retry has detached.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import type { ChildOptions } from "../../../contract/task-types/index.js";
import {
  type ChildCounts,
  type ChildTask,
  NonRetryableError,
  type FinishedChildren,
  type TaskResult,
} from "../handler.js";
import type { MeshRequests } from "../mesh-requests.js";
import type { RunState } from "../replay/run-state.js";
import {
  type ChildrenWait,
  checkpointNameOf,
  findCheckpoint,
  finishedChildren,
} from "../steps/children-wait.js";
import type { ChildRecord, PreparedRequest } from "./child-record.js";
import { unobserved } from "../steps/timer-hook.js";

/** The results of further failed children show their current status. */
const MAX_STORED_FAILURES = 10_000;
/** The mesh does not wake a task while a detached child is unfinished, so the task polls at growing intervals. */
const POLL = { minMs: 1_000, maxMs: 60_000, fractionOfAge: 0.1 };

interface Checkpoint extends ChildCounts {
  readonly revision: number;
  /** For descendants: the log index at which they were counted. */
  readonly index?: number | undefined;
  /** An operator can retry these, but a replay must see what the handler has acted on. */
  readonly failed: Record<string, "dead" | "cancelled" | undefined>;
}

export class WorkflowChildren {
  readonly #mesh: MeshRequests;
  readonly #run: RunState;
  readonly #record: ChildRecord;
  #waitCount = 0;

  constructor(mesh: MeshRequests, run: RunState, record: ChildRecord) {
    this.#mesh = mesh;
    this.#run = run;
    this.#record = record;
  }

  prepare(type: string, data: unknown, options?: ChildOptions): PreparedRequest<ChildTask> {
    return this.#record.prepare(this.#mesh, type, data, options);
  }

  wait(descendants: boolean): ChildrenWait<FinishedChildren> {
    const [run, record] = [this.#run, this.#record];
    const number = (this.#waitCount += 1);
    const poll = { snoozeMs: POLL.minMs };
    const valueOf = (checkpoint: Checkpoint, before: number): FinishedChildren =>
      finishedChildren(checkpoint, () => this.#results(descendants, checkpoint, before));
    return async () => {
      await unobserved.allSettled(record.submitting);
      if (run.isInterrupted) return undefined;
      run.suspender.waits.delete(poll);
      const marker = findCheckpoint(run.log, number);
      const stored = marker && (JSON.parse(marker.value ?? "") as Checkpoint);
      if (stored !== undefined && marker !== undefined && this.#stillHolds(stored, marker.position))
        return { value: valueOf(stored, marker.position), position: marker.position };
      // A wait that an operator's retry has reopened omits the children that followed it.
      const first = run.log.findMarker(checkpointNameOf(number));
      const isRecount =
        first !== undefined && !descendants && !record.hasPassedChildAfter(first.position);
      const before = isRecount ? first.position : record.nextPosition;
      const limit = isRecount && record.lastRetry === undefined ? stored?.total : undefined;
      const { counted, isHeldByDetached } = await this.#count(descendants, before, limit);
      if (!isFinished(counted)) {
        const ageMs = Date.now() - (record.lastRetry?.startedAtMs ?? 0);
        poll.snoozeMs = Math.min(
          POLL.maxMs,
          Math.max(POLL.minMs, Math.round(ageMs * POLL.fractionOfAge)),
        );
        if (isHeldByDetached) run.suspender.waits.add(poll);
        run.writeMarkers();
        return undefined;
      }
      const checkpoint = { ...counted, revision: (stored?.revision ?? -1) + 1 };
      const position = await run.log.appendMarker(
        checkpointNameOf(number, checkpoint.revision),
        JSON.stringify(checkpoint),
      );
      return { value: valueOf(checkpoint, before), position };
    };
  }

  /** Failed children may have been retried since. They count again unless the handler has acted on their failure. */
  #stillHolds({ completed, total }: Checkpoint, position: number): boolean {
    if (this.#record.hasPassedChildAfter(position)) return false;
    if (completed < total && position < this.#run.log.lastPositionOf("rerun:")) return false;
    const isAction = (name: string): boolean =>
      !name.startsWith(RESERVED_STEP_PREFIX) ||
      name.startsWith(`${RESERVED_STEP_PREFIX}submitted:`);
    return (
      completed === total ||
      this.#run.log.steps.some(
        (step) => step.position > position && step.fence !== 0 && isAction(step.name),
      )
    );
  }

  async #count(
    descendants: boolean,
    before: number,
    limit: number | undefined,
  ): Promise<{ counted: Omit<Checkpoint, "revision">; isHeldByDetached: boolean }> {
    const { counts, index, incomplete } = await this.#mesh.childCounts(
      descendants ? "descendants" : "children",
    );
    if (incomplete !== undefined) throw new NonRetryableError(`ctx.waitForChildren: ${incomplete}`);
    const hasFailures = isFinished(counts) && counts.completed < counts.total;
    const failed: Checkpoint["failed"] = {};
    if (this.#record.lastRetry === undefined && !hasFailures && counts.total <= (limit ?? Infinity))
      return { counted: { ...counts, index, failed }, isHeldByDetached: false };
    const counted = { total: 0, completed: 0, dead: 0, cancelled: 0, index, failed };
    let isHeldByDetached = false;
    for await (const [{ id, status }, isAttached] of this.#list(
      descendants,
      index,
      before,
      limit,
    )) {
      // A worker's token may not cover the child's queue. Only the mesh can count it then.
      if (status === "gone" && isAttached)
        return { counted: { ...counts, index, failed }, isHeldByDetached: false };
      const hasFailed = status === "dead" || status === "cancelled";
      isHeldByDetached ||= !isAttached && !hasFailed && status !== "completed";
      if (!isAttached) continue;
      counted.total += 1;
      if (hasFailed || status === "completed") counted[status] += 1;
      if (hasFailed && counted.dead + counted.cancelled <= MAX_STORED_FAILURES) failed[id] = status;
    }
    return { counted, isHeldByDetached };
  }

  async *#results(
    descendants: boolean,
    { total, index, failed }: Checkpoint,
    before: number,
  ): AsyncGenerator<TaskResult> {
    const { lastRetry, positions } = this.#record;
    // The mesh lists a child that was submitted again at its original place.
    const unsorted: TaskResult[] | undefined =
      lastRetry === undefined || descendants ? undefined : [];
    for await (const [task, isAttached] of this.#list(
      descendants,
      index,
      before,
      lastRetry ? Infinity : total,
    )) {
      if (!isAttached) continue;
      const status = failed[task.id];
      const result = status === undefined ? task : { ...task, status, result: null };
      if (unsorted === undefined) yield result;
      else unsorted.push(result);
    }
    yield* unsorted?.sort((a, b) => (positions.get(a.id) ?? 0) - (positions.get(b.id) ?? 0)) ?? [];
  }

  /** Descendants are listed depth first, so each belongs to the last child before it. */
  async *#list(
    descendants: boolean,
    index: number | undefined,
    before: number,
    limit = Infinity,
  ): AsyncGenerator<[TaskResult, isAttached: boolean]> {
    const { lastRetry, positions } = this.#record;
    const childIds = new Set<string>();
    if (descendants && lastRetry !== undefined)
      for await (const { id } of this.#mesh.related("children", Infinity)) childIds.add(id);
    let isAttached = true;
    for await (const task of this.#mesh.related(
      descendants ? "descendants" : "children",
      limit,
      index,
    )) {
      if (lastRetry !== undefined && (!descendants || childIds.has(task.id)))
        isAttached = (positions.get(task.id) ?? Infinity) < before;
      yield [task, isAttached];
    }
  }
}

function isFinished({ total, completed, dead, cancelled }: ChildCounts): boolean {
  return completed + dead + cancelled >= total;
}
