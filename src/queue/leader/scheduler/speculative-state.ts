// Speculative queue state, including uncommitted proposals. Later entries build on it: a task whose assignment
// is proposed is no longer pending, and a slot whose release is proposed is free. If a proposal is lost, the
// leader closes, and the next one starts from the log. state/assignment-rules.ts defines which attempt a
// command ends.
import type {
  AssignCommand,
  Command,
  Finish,
  OperateCommand,
  Release,
} from "../../../gen/mesh/v1/command.js";
import type { Operation } from "../../../gen/mesh/v1/operation.js";
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { QueueGates } from "../../controls/queue-gates.js";
import type { PendingSet } from "../../pending/pending-set.js";
import { taskOperationOf } from "../../redis/apply/command-cost.js";
import { dependsOnOthers } from "../../state/definition-rules.js";
import type { OperationTable } from "../../state/operation-table.js";
import { taskSequence } from "../../state/committed-entry.js";
import {
  endedByCancel,
  endedByReport,
  isOverdue,
  isRollback,
} from "../../state/assignment-rules.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import {
  type QueueChange,
  type RunningTask,
  slotCountOf,
} from "../../../contract/worker-protocol.js";
import { keyOf } from "../../task/backlog-query.js";
import { pendingFromDefinition, pendingFromRelease } from "../../task/pending-task.js";
import type { KeyHolds } from "./key-holds.js";
import type { Outgoing } from "./outgoing-commands.js";
import type { PromotionClock } from "./promotion-clock.js";
import type { WorkerDirectory } from "./worker-directory.js";

/** See `ConfigureQueueCommand.notice`. */
const PUBLISHED_NOTE = Buffer.of(1);

export interface SpeculativeStateParts {
  readonly table: AssignmentTable;
  readonly workers: WorkerDirectory;
  /** The same instance that `pending` uses. */
  readonly gates: QueueGates;
  readonly pending: PendingSet;
  readonly promotions: PromotionClock;
  /** The operations that have taken effect. */
  readonly operations: Pick<OperationTable, "admits">;
  /** Default: a key is free as soon as its attempt ends. */
  readonly holds?: Pick<KeyHolds, "begin">;
}

export class SpeculativeState {
  readonly #parts: SpeculativeStateParts;
  /** Running tasks whose end is proposed. Their slots count as free. Bounded by the slot count. */
  readonly #endingTaskIds = new Set<string>();
  /**
   * The entry index and task deadline of each proposed assignment, in log order, until Redis applies it.
   * Bounded by the limit on unapplied bytes.
   */
  readonly #claimed = new Map<string, { readonly index: number; readonly deadlineAtMs: number }>();
  /** Proposed operations that Redis has not applied yet. Bounded by Admission. */
  readonly #proposedOperations = new Map<
    string,
    { readonly untilMs: number; readonly index: number }
  >();
  /** Proposed cancellations that Redis has not applied yet. Bounded by the operations. */
  readonly #proposedCancels = new Map<string, { readonly index: number }>();
  /** Those of them that skip undos, and so also end a rollback. */
  readonly #proposedSkips = new Map<string, { readonly index: number }>();
  /** Proposed edits, until Redis reports the edited tasks. Bounded by the operations. */
  readonly #proposedEdits = new Map<string, number>();
  /** Index of the promotion that Redis has not applied yet. */
  #promotionIndex: number | undefined;

  constructor(parts: SpeculativeStateParts) {
    this.#parts = parts;
    for (const { nodeId, assignment } of parts.table.tasks())
      parts.workers.batches.add(nodeId, assignment);
  }

  /** The number of proposed operations that Redis has not applied yet. */
  get operationsInFlight(): number {
    return this.#proposedOperations.size;
  }

  /** The number of running tasks, including those whose end is proposed. */
  get running(): number {
    return this.#parts.table.size;
  }

  /** The number of occupied slots on a node. */
  runningOn(nodeId: string): number {
    const assignments = Array.from(this.#parts.table.ofNode(nodeId), (one) => one.assignment);
    return slotCountOf(assignments.filter(({ taskId }) => !this.#endingTaskIds.has(taskId)));
  }

  /** Whether the task is pending in memory, being assigned or running. */
  isInMemory(id: string): boolean {
    const { table, pending } = this.#parts;
    return pending.get(id) !== undefined || this.#claimed.has(id) || table.get(id) !== undefined;
  }

  /** Whether the task is no longer pending, even if Redis still shows it as pending. */
  isTaken(id: string): boolean {
    return (
      this.#claimed.has(id) ||
      this.#proposedCancels.has(id) ||
      this.#proposedEdits.has(id) ||
      this.#parts.table.get(id) !== undefined
    );
  }

  /** Index of the entry that assigns the task, until Redis applies it. */
  claimedAt(id: string): number | undefined {
    return this.#claimed.get(id)?.index;
  }

  /** Whether the task is running, or an entry after `index` assigns, cancels or edits it. */
  isTakenSince(id: string, index: number): boolean {
    const claimedAt = this.#claimed.get(id)?.index ?? 0;
    const cancelledAt = this.#proposedCancels.get(id)?.index ?? 0;
    const editedAt = this.#proposedEdits.get(id) ?? 0;
    return (
      Math.max(claimedAt, cancelledAt, editedAt) > index || this.#parts.table.get(id) !== undefined
    );
  }

  /** Whether a command that is not committed yet may end the attempt. */
  isEnding(id: string, fence: number): boolean {
    const running = this.#parts.table.get(id);
    if (running?.fence === fence && this.#endingTaskIds.has(id)) return true;
    return this.#cancelledAt(id) > fence;
  }

  /** Index of the latest proposed cancellation that can end the task's attempt, or 0. */
  #cancelledAt(id: string): number {
    const proposed = isRollback(this.#parts.table.get(id))
      ? this.#proposedSkips
      : this.#proposedCancels;
    return proposed.get(id)?.index ?? 0;
  }

  /**
   * Records a proposed finish. Returns false if the fence is stale or the attempt's end is already proposed.
   */
  recordFinish(finish: Finish): boolean {
    if (!this.#endAttempt(endedByReport(this.#parts.table, finish))) return false;
    const { outcome } = finish;
    if (outcome?.$case === "retry") this.#parts.promotions.schedule(outcome.value.runAtMs);
    return true;
  }

  /** Records the end of an attempt by a transaction, unless a cancellation in flight ends the attempt first. */
  recordTransactionEnd(end: Pick<Release, "taskId" | "fence">): boolean {
    const cancelledAt = this.#proposedCancels.get(end.taskId)?.index ?? 0;
    return cancelledAt <= end.fence && this.recordRelease(end);
  }

  /** Records a proposed release, with the same checks as `recordFinish`. */
  recordRelease(release: Pick<Release, "taskId" | "fence">): boolean {
    return this.#endAttempt(endedByReport(this.#parts.table, release));
  }

  /** Returns the task with the details about its queue and parent that Redis needs to apply the next entry. */
  withPlacement(submitted: TaskDefinition): TaskDefinition {
    const task = withQueueRetention(submitted, this.#parts.gates);
    if (task.joinsParent !== true) return task;
    const parent = this.#parts.table.get(task.parent)?.assignment;
    const late =
      parent === undefined ||
      task.placement?.late === true ||
      this.#endingTaskIds.has(task.parent) ||
      this.#cancelledAt(task.parent) > 0;
    const ordered = this.#isOrdered(task);
    const parentOrdered = !late && this.#isOrdered(parent);
    return late || ordered || parentOrdered
      ? { ...task, placement: { late, ordered, parentOrdered } }
      : task;
  }

  #isOrdered({ queue, concurrencyKey }: Pick<TaskDefinition, "queue" | "concurrencyKey">): boolean {
    return concurrencyKey !== undefined && this.#parts.gates.isOrdered(queue);
  }

  /** Applies the commands of the entry being proposed at `index`, and returns them as they must be logged. */
  recordEntry(outgoing: Outgoing, index: number, atMs: number): Outgoing {
    const { pending, promotions } = this.#parts;
    outgoing.submits.forEach((task, position) => {
      if (task.runAtMs > atMs) promotions.schedule(task.runAtMs);
      else if (!dependsOnOthers(task))
        pending.add(pendingFromDefinition(task, taskSequence(index, position)), index);
    });
    for (const release of outgoing.releases) {
      // Only Redis knows when a suspended task resumes.
      if (release.suspension === undefined) this.#applyRelease(release, index, atMs);
    }
    const operations = outgoing.operations.map((one) => this.#applyOperation(one, index, atMs));
    for (const { kind } of outgoing.others) {
      if (kind?.$case !== "overdue") continue;
      for (const id of kind.value.taskIds) this.#applyOverdue(id, index, atMs);
    }
    const others = outgoing.others.map((command) => this.#withoutRunningQueues(command));
    return { ...outgoing, operations, others: [...operations.flatMap(takeNotice), ...others] };
  }

  /** See `ExpireCommand.forgotten`. The gates lack the attempts whose end is proposed, and the table the newest ones. */
  #withoutRunningQueues(command: Command): Command {
    const { kind } = command;
    if (kind?.$case !== "expire" || kind.value.forgotten === undefined) return command;
    const { table, gates } = this.#parts;
    const running = new Set(Array.from(table.tasks(), ({ assignment }) => assignment.queue));
    const names = kind.value.forgotten.names.filter(
      (name) => !running.has(name) && !gates.hasAssignments(name),
    );
    return { kind: { $case: "expire", value: { ...kind.value, forgotten: { names } } } };
  }

  /** Records that the entry at `index` promotes due tasks. */
  recordPromotion(index: number): void {
    this.#promotionIndex = index;
  }

  /** Records the entry's assignments, and the tasks that it ends as overdue. */
  recordAssignments(
    assigns: readonly AssignCommand[],
    overdue: readonly string[],
    index: number,
  ): void {
    for (const id of overdue) this.#proposedCancels.set(id, { index });
    for (const { assignments } of assigns) {
      for (const { taskId, deadlineAtMs } of assignments) {
        this.#claimed.delete(taskId);
        this.#claimed.set(taskId, { index, deadlineAtMs });
      }
    }
  }

  /** Called after a committed entry is applied to the table. */
  committed(changes: readonly QueueChange[]): void {
    for (const change of changes) {
      switch (change.kind) {
        case "finished":
        case "released":
          this.#endingTaskIds.delete(change.running.assignment.taskId);
          break;
        case "cancelled":
        case "overdue":
          // The assignment may have been in flight when the end was proposed, so its slot was not freed then.
          if (change.running !== undefined && !this.#endingTaskIds.delete(change.taskId)) {
            this.#parts.holds?.begin(change.running);
            this.#freeSlot(change.running);
          }
          break;
        case "submitted":
        case "assigned":
        case "retried":
        case "settled":
          break;
      }
    }
  }

  /**
   * Drops the speculative state that Redis has applied, up to `index`.
   *
   * @returns whether that included a promotion, in which case the caller should read the next due time
   */
  redisReached(index: number): boolean {
    for (const [id, claim] of this.#claimed) {
      if (claim.index > index) break;
      this.#claimed.delete(id);
    }
    for (const [id, proposal] of this.#proposedOperations) {
      if (proposal.index > index) break;
      this.#proposedOperations.delete(id);
    }
    for (const proposed of [this.#proposedCancels, this.#proposedSkips])
      for (const [id, proposal] of proposed) if (proposal.index <= index) proposed.delete(id);
    for (const [id, entryIndex] of this.#proposedEdits)
      if (entryIndex <= index) this.#proposedEdits.delete(id);
    if (this.#promotionIndex === undefined || this.#promotionIndex > index) return false;
    this.#promotionIndex = undefined;
    return true;
  }

  #applyRelease(release: Release, index: number, atMs: number): void {
    const { table, pending, promotions } = this.#parts;
    const running = endedByReport(table, release);
    if (running === undefined) return;
    const { taskId, fence, runAtMs } = release;
    // A cancellation in flight ends this attempt first, which makes the release a no-op.
    const cancelledAt = this.#cancelledAt(taskId);
    if (cancelledAt > fence && cancelledAt < index) return;
    if (runAtMs > atMs) promotions.schedule(runAtMs);
    else pending.add(pendingFromRelease(running, release), index);
  }

  /** Duplicate and expired operations have no effect, so they must not change the speculative state. */
  #applyOperation(operate: OperateCommand, index: number, atMs: number): OperateCommand {
    const { operation, command } = operate;
    if (operation === undefined || !this.#takesEffect(operation, index, atMs))
      return withoutTasks(operate);
    const { gates, pending } = this.#parts;
    const kind = command?.kind;
    if (kind?.$case === "cancel") {
      for (const id of kind.value.taskIds) this.#applyCancel(id, index, kind.value.skipsUndos);
    } else if (kind?.$case === "edit") {
      for (const id of kind.value.taskIds) {
        this.#proposedEdits.set(id, index);
        pending.remove(id);
      }
    } else if (kind?.$case === "configureQueue") {
      // Assignments come last in an entry, so the new settings already apply to this one.
      const { name, paused, notice } = kind.value;
      const wasOrdered = gates.isOrdered(name);
      gates.configure(kind.value, atMs);
      pending.controlsChanged(name, wasOrdered);
      if (notice !== undefined && (paused === false || !gates.hasAssignments(name)))
        return { ...operate, note: PUBLISHED_NOTE };
    } else if (kind?.$case === "configureLimit") {
      gates.configureLimit(kind.value, atMs);
      if (kind.value.key !== "") pending.keyChanged(kind.value.key);
    }
    return operate;
  }

  #takesEffect(operation: Operation, index: number, atMs: number): boolean {
    const { id, expiresAtMs } = operation;
    const proposed = this.#proposedOperations.get(id);
    const isKnown = proposed !== undefined && proposed.untilMs > atMs;
    const untilMs = Math.max(expiresAtMs, isKnown ? proposed.untilMs : 0);
    this.#proposedOperations.delete(id);
    // An expired operation is harmless to record, because its `untilMs` is not after `atMs`.
    this.#proposedOperations.set(id, { untilMs, index });
    return !isKnown && this.#parts.operations.admits(operation, atMs);
  }

  #applyCancel(id: string, index: number, skipsUndos = false): void {
    const { table, pending, holds } = this.#parts;
    const running = endedByCancel(table, id, skipsUndos);
    if (running !== undefined && !this.#endingTaskIds.has(id)) {
      holds?.begin(running);
      this.#endAttempt(running);
    }
    this.#proposedCancels.set(id, { index });
    if (skipsUndos) this.#proposedSkips.set(id, { index });
    // This same entry may submit or release the task, and the cancellation applies after that.
    pending.remove(id);
  }

  /** Ends an overdue task, unless its deadline was removed in the meantime. */
  #applyOverdue(id: string, index: number, atMs: number): void {
    const deadlineAtMs = this.#deadlineOf(id);
    if (deadlineAtMs !== undefined && !isOverdue({ deadlineAtMs }, atMs)) return;
    this.#proposedCancels.set(id, { index });
    this.#parts.pending.remove(id);
  }

  /** 0 if the task has no deadline, and undefined if only Redis knows. */
  #deadlineOf(id: string): number | undefined {
    const { table, pending } = this.#parts;
    const task = table.get(id)?.assignment ?? pending.get(id);
    if (task !== undefined) return task.deadlineAtMs;
    return this.#proposedEdits.has(id) ? undefined : this.#claimed.get(id)?.deadlineAtMs;
  }

  /** Returns false if there is no attempt to end, or its end is already proposed. */
  #endAttempt(running: RunningTask | undefined): boolean {
    if (running === undefined || this.#endingTaskIds.has(running.assignment.taskId)) return false;
    this.#endingTaskIds.add(running.assignment.taskId);
    this.#freeSlot(running);
    return true;
  }

  /** Frees the task's slot on its node, in its queue, for its key and in its named limits. */
  #freeSlot({ nodeId, assignment }: RunningTask): void {
    this.#parts.workers.release(nodeId, assignment);
    const queue = this.#parts.gates.recordEnd(assignment);
    if (queue !== undefined) this.#parts.pending.unblock(queue, keyOf(assignment));
  }
}

function withQueueRetention(submitted: TaskDefinition, gates: QueueGates): TaskDefinition {
  const { alert, queue } = submitted;
  const task = alert ? { ...submitted, alert: withQueueRetention(alert, gates) } : submitted;
  const rule = gates.retentionOf(queue);
  if (rule === undefined) return task;
  const { completedMs, deadMs, completedCount, deadCount } = rule;
  const countedByQueue = (completedCount ?? deadCount) !== undefined || undefined;
  return { ...task, queueRetention: { completedMs, deadMs }, countedByQueue };
}

/** Removes an operation's notice, and returns the command that publishes it, if any. */
function takeNotice({ command, note }: OperateCommand): Command[] {
  if (command?.kind?.$case !== "configureQueue") return [];
  const { name: queue, notice = "" } = command.kind.value;
  command.kind.value.notice = undefined;
  const writes = [{ id: "", queue, write: { conditions: [], changes: [], notices: [notice] } }];
  return note === PUBLISHED_NOTE ? [{ kind: { $case: "writeVariables", value: { writes } } }] : [];
}

/**
 * Redis records only operations on tasks, so it would apply the duplicate of any other, such as a rejected one.
 * Cancelling no tasks changes nothing in any mesh version, but still extends the expiry of a stored response.
 */
function withoutTasks(operate: OperateCommand): OperateCommand {
  if (operate.command !== undefined && taskOperationOf(operate) === undefined) return operate;
  return { ...operate, command: { kind: { $case: "cancel", value: { taskIds: [] } } } };
}
