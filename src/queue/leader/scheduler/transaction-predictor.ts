// Determines the results of the common transactions as they enter the log: plain and keyed additions, the ends of
// attempts, and notices. Their callers need not wait for Redis, and an added or requeued task can be assigned in its own
// entry. Any transaction whose result is not certain waits for Redis's verdict.
import { numberedTaskId } from "../../../contract/input/identifiers.js";
import { CALL_ID_LENGTH } from "../../../contract/input/transaction-limits.js";
import type { Command, LoggedTransaction, TransactCommand } from "../../../gen/mesh/v1/command.js";
import { TaskState } from "../../../gen/mesh/v1/task.js";
import type { Change, Condition, TransactionResult } from "../../../gen/mesh/v1/transaction.js";
import type { QueueGates } from "../../controls/queue-gates.js";
import type { PendingSet } from "../../pending/pending-set.js";
import type { ApplyOutcome } from "../../redis/apply/apply-outcome.js";
import { mayMatchExisting, submissionsOf } from "../../state/definition-rules.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import { MAX_TASKS_PER_ENTRY, taskSequence } from "../../state/committed-entry.js";
import { pendingFromDefinition, placeOfSubmission, rankOfPlace } from "../../task/pending-task.js";
import { JobNumbers, type PlainAddition, plainAdditionOf } from "./job-numbers.js";
import { type KeyedAddition, RecentWrites } from "./keyed-additions.js";
import { type Requeue, requeueOf } from "./requeues.js";

const APPLIED: TransactionResult = {
  applied: true,
  number: 0,
  reports: [],
  found: [],
  rejected: undefined,
};
const EMPTY_REPORT = { revision: 0, state: TaskState.UNSPECIFIED, value: "", ttlMs: 0 };

type CommandName = NonNullable<Command["kind"]>["$case"];
/** These commands have no effect on counters or on the order of listed tasks that the leader does not know of. */
const NEUTRAL_COMMANDS = new Set<CommandName | undefined>([
  "recordSteps",
  "finish",
  "release",
  "expire",
  "fireSchedule",
  "recordWorkers",
  "declareTypes",
]);

/** Forgetting a session only makes its next call wait for Redis. */
const MAX_SESSIONS = 10_000;

interface Session {
  lastSequence: number;
  /** The ID of the last call, if it has one. */
  lastId?: string | undefined;
  /** One of its calls was new in this term. Calls enter the log in order, so no later one is in an earlier term. */
  isConfirmed: boolean;
}

export interface TransactionPredictorParts {
  readonly pending: Pick<PendingSet, "add" | "hasListedTask">;
  readonly gates: Pick<QueueGates, "closedQueues">;
  readonly table: Pick<AssignmentTable, "get">;
}

export class TransactionPredictor {
  readonly #numbers = new JobNumbers();
  readonly #writes = new RecentWrites();
  readonly #sessions = new Map<string, Session>();
  /** The session of each call that Redis has not reported yet, by entry, in log order. */
  readonly #unreported = new Map<number, Session[]>();
  readonly #parts: TransactionPredictorParts;
  /** The last entry that may make tasks pending without the leader's knowledge. A new task must not overtake them. */
  #uncertainIndex = 0;
  /** The same for entries that only submit, which concerns only the queues of their tasks. */
  readonly #uncertainQueues = new Map<string, number>();
  /** The pending tasks in memory reflect Redis up to this entry. */
  #loadedIndex = 0;
  /** The last entry that may have changed the rank of a running task, as any of an earlier term may have. */
  #rerankedIndex = 0;
  #entry = { index: 0, atMs: 0, submissions: 0, requeues: 0, isUncertain: false };

  constructor(parts: TransactionPredictorParts) {
    this.#parts = parts;
  }

  /** Whether the leader needs Redis's outcome of the entry that is being built. */
  get needsOutcome(): boolean {
    return this.#entry.isUncertain;
  }

  beginEntry(index: number, atMs: number): void {
    if (this.#entry.index === 0) this.#writes.recordUnknown(index - 1);
    this.#rerankedIndex ||= index - 1;
    this.#entry = { index, atMs, submissions: 0, requeues: 0, isUncertain: false };
  }

  /** Records commands of the entry other than transactions and assignments. */
  recordCommands(commands: readonly Command[]): void {
    for (const { kind } of commands) {
      if (kind?.$case === "submit") {
        this.#entry.submissions += kind.value.tasks.length;
        for (const { id } of kind.value.tasks) this.#numbers.forgetId(id);
        this.#writes.recordUnknown(this.#entry.index);
      } else if (!NEUTRAL_COMMANDS.has(kind?.$case)) {
        this.#markUncertain();
        if (kind?.$case !== "promote") this.#numbers.forgetAll();
      }
    }
  }

  /**
   * If a call only publishes notices and requeues tasks whose place is certain, it need close no queue.
   * @returns the requeues of such a call, by the position of their transactions
   */
  requeuesOf({ transactions }: TransactCommand): (Requeue | undefined)[] | undefined {
    const requeues = [];
    for (const transaction of transactions) {
      const requeue = requeueOf(transaction, this.#parts.table, this.#rerankedIndex);
      const keepsOrder = requeue ? this.#knowsOrderOf(transaction.queue) : isNotice(transaction);
      if (!keepsOrder) return undefined;
      requeues.push(requeue);
    }
    return requeues;
  }

  /**
   * Records the entry's next call, after its stale fences are cleared and its queues are closed.
   * @returns its results, if all of them are certain
   */
  predict(
    command: TransactCommand,
    closesQueues: boolean,
    keyedAdditions: readonly (KeyedAddition | undefined)[] = [],
    requeues: readonly (Requeue | undefined)[] = [],
  ): TransactionResult[] | undefined {
    const { index, atMs } = this.#entry;
    const additions = command.transactions.map((one) => plainAdditionOf(one, atMs));
    const isNew = this.#recordCall(command);
    const values = this.#numbers.take(command, additions, index, isNew);
    if (closesQueues) this.#markUncertain();
    const results = command.transactions.map((transaction, position) => {
      const [addition, keyed] = [additions[position], keyedAdditions[position]];
      const tasks = keyed ? [keyed] : (addition?.tasks ?? []);
      const before = values[position];
      const counted = before === undefined ? undefined : before + tasks.length;
      const number = keyed && isNew ? this.#writes.numberOf(keyed) : counted;
      this.#writes.record(transaction.changes, transaction.queue, index);
      if (
        number !== undefined &&
        tasks.every(({ definition }) => this.#knowsOrderOf(definition.queue))
      ) {
        if (keyed) this.#writes.recordCounter(keyed, number, index);
        return this.#add(transaction, tasks, addition?.prefix, number);
      }
      if (mayMakePending(transaction) && !this.#requeue(requeues[position]))
        this.#recordUnpredicted(transaction);
      // Redis skips all but the ends of attempts if the call is from a copy of the session's process.
      if (!isNew && command.callIds !== undefined && transaction.ending === undefined)
        return undefined;
      return isNew && onlySubmits(transaction) ? APPLIED : this.#resultOf(transaction);
    });
    return results.every((result) => result !== undefined) ? results : undefined;
  }

  handleOutcome({ index, newCalls = [], checkedNumbers = [] }: ApplyOutcome): void {
    this.#numbers.confirm(index, checkedNumbers);
    for (const [position, session] of (this.#unreported.get(index) ?? []).entries())
      session.isConfirmed ||= newCalls[position] === true;
  }

  redisReached(redisIndex: number): void {
    this.#numbers.redisReached(redisIndex);
    for (const index of this.#unreported.keys()) {
      if (index > redisIndex) break;
      this.#unreported.delete(index);
    }
  }

  /** Call once the outcomes up to `redisIndex` are handled and the backlog is read. */
  backlogLoaded(redisIndex: number): void {
    this.#loadedIndex = redisIndex;
    for (const [queue, index] of this.#uncertainQueues)
      if (index <= redisIndex) this.#uncertainQueues.delete(queue);
  }

  #knowsOrderOf(queue: string): boolean {
    return this.#uncertainIndex <= this.#loadedIndex && !this.#uncertainQueues.has(queue);
  }

  #markUncertain(): void {
    this.#uncertainIndex = this.#entry.index;
    this.#entry.isUncertain = true;
    this.#writes.recordUnknown(this.#entry.index);
  }

  #recordUnpredicted({ ending, changes }: LoggedTransaction): void {
    if (changes.some(setsRank)) this.#rerankedIndex = this.#entry.index;
    const submissions = submissionsOf(changes);
    const affectsOthers =
      ending !== undefined ||
      submissions.some(({ parentage }) => parentage !== undefined) ||
      changes.some((change) => contains(change, "edit", "cancel", "delete", "trim"));
    if (affectsOthers) {
      this.#markUncertain();
      return;
    }
    this.#entry.isUncertain = true;
    this.#entry.submissions += submissions.length;
    for (const { task } of submissions)
      this.#uncertainQueues.set(task?.value.queue ?? "", this.#entry.index);
  }

  /** Returns whether the call is certainly new. Redis skips a resend, even if its first try was rejected. */
  #recordCall({ session: id, sequence, callIds }: TransactCommand): boolean {
    const { index } = this.#entry;
    let session = this.#sessions.get(id) ?? { lastSequence: 0, isConfirmed: false };
    // Redis's reports of the earlier calls no longer count.
    if (mayBeFromCopy(session, sequence, callIds)) session = { ...session, isConfirmed: false };
    const isNew = id === "" || (session.isConfirmed && sequence > session.lastSequence);
    session.lastId = callIds?.slice(-CALL_ID_LENGTH);
    session.lastSequence = Math.max(session.lastSequence, sequence);
    if (this.#sessions.size >= MAX_SESSIONS) this.#sessions.clear();
    this.#sessions.set(id, session);
    if (!this.#unreported.has(index)) this.#unreported.set(index, []);
    this.#unreported.get(index)?.push(session);
    return isNew;
  }

  /**
   * Every earlier submission of the entry was counted, because any other would have made the order uncertain.
   * @param prefix undefined if the tasks have their own IDs
   * @param number the transaction's number, which is that of its last task
   */
  #add(
    transaction: LoggedTransaction,
    tasks: PlainAddition["tasks"],
    prefix: string | undefined,
    number: number,
  ): TransactionResult {
    const { index } = this.#entry;
    const firstNumber = number - tasks.length + 1;
    for (const [offset, { definition, rank }] of tasks.entries()) {
      const position = this.#entry.submissions++;
      const task = pendingFromDefinition(definition, taskSequence(index, position));
      const id =
        prefix === undefined ? definition.id : numberedTaskId(prefix, firstNumber + offset);
      const place = placeOfSubmission(rank, index, position);
      this.#parts.pending.add({ ...task, id, place }, index);
    }
    transaction.predictedNumber = number;
    return { ...APPLIED, number };
  }

  /** Returns false if only Redis knows what the transaction makes pending. */
  #requeue(requeue: Requeue | undefined): boolean {
    if (requeue === undefined) return false;
    const { index, atMs } = this.#entry;
    // Redis's tick may be higher, because it counts other changes too. The order is the same.
    const tick = MAX_TASKS_PER_ENTRY + ++this.#entry.requeues;
    const place = placeOfSubmission(rankOfPlace(requeue.place), index, tick);
    this.#parts.pending.add({ ...requeue, place, runAtMs: atMs }, index);
    return true;
  }

  #resultOf(transaction: LoggedTransaction): TransactionResult | undefined {
    const { queue, ending, changes } = transaction;
    // Other changes could have been rejected in an earlier try.
    if (ending === undefined) return isNotice(transaction) ? APPLIED : undefined;
    if (ending.value.fence === 0) return undefined;
    const reports = [];
    let mayHaveExited = false;
    for (const change of changes) {
      if (contains(change, "report")) {
        const tag = mayHaveExited ? undefined : this.#certainTagOf(change, queue);
        if (tag === undefined) return undefined;
        reports.push({ tag, ...EMPTY_REPORT });
      }
      mayHaveExited ||= change.kind?.$case === "branch" && change.kind.value.exits;
    }
    return { ...APPLIED, reports };
  }

  /** The tag of a branch that only reports that the queue has a pending task, if the leader has one in memory. */
  #certainTagOf({ kind }: Change, queue: string): number | undefined {
    if (kind?.$case !== "branch" || kind.value.changes.length !== 1) return undefined;
    const { pending, gates } = this.#parts;
    const report = kind.value.changes[0]?.kind;
    if (report?.$case !== "report" || report.value.task || report.value.variable) return undefined;
    const hasBacklog = !gates.closedQueues.has(queue) && pending.hasListedTask(queue);
    return hasBacklog && kind.value.conditions.every(holdsWithBacklog)
      ? report.value.tag
      : undefined;
  }
}

/** Whether a call does not follow the session's last one. Only Redis knows which of two copies continues it. */
function mayBeFromCopy(
  { lastId, lastSequence }: Session,
  sequence: number,
  callIds?: string,
): boolean {
  if (lastId === undefined) return callIds !== undefined;
  return sequence <= lastSequence || callIds?.includes(lastId) !== true;
}

/** Such a transaction always applies. Only Redis knows whether its IDs are free, so its tasks wait for Redis. */
function onlySubmits({ conditions, ending, changes }: LoggedTransaction): boolean {
  const isIndependent = ({ kind }: Change): boolean =>
    kind?.$case === "submit" &&
    kind.value.parentage === undefined &&
    kind.value.task?.$case === "definition" &&
    !mayMatchExisting(kind.value.task.value);
  return (
    conditions.length === 0 &&
    ending === undefined &&
    changes.length > 0 &&
    changes.every(isIndependent)
  );
}

function isNotice({ queue, conditions, ending, changes }: LoggedTransaction): boolean {
  const isUnconditional = queue !== "" && conditions.length === 0 && ending === undefined;
  return isUnconditional && changes.every(({ kind }) => kind?.$case === "publish");
}

function holdsWithBacklog({ negated, kind }: Condition): boolean {
  return !negated && kind?.$case === "anyTask" && kind.value.states.includes(TaskState.PENDING);
}

/** An attempt's end that wakes a parent has its own way to keep the order; see `Transaction.ordered`. */
function mayMakePending({ ending, changes }: LoggedTransaction): boolean {
  if (ending === undefined)
    return changes.some((change) => contains(change, "submit", "edit", "cancel", "delete", "trim"));
  if (ending.value.fence === 0) return false;
  if (ending.$case === "release" || ending.value.outcome?.$case === "retry") return true;
  return changes.some((change) => contains(change, "submit", "edit", "cancel"));
}

function setsRank({ kind }: Change): boolean {
  if (kind?.$case === "branch" || kind?.$case === "each") return kind.value.changes.some(setsRank);
  return kind?.$case === "edit" && kind.value.rank !== undefined;
}

function contains({ kind }: Change, ...names: NonNullable<Change["kind"]>["$case"][]): boolean {
  if (kind?.$case === "branch" || kind?.$case === "each")
    return kind.value.changes.some((one) => contains(one, ...names));
  return kind !== undefined && names.includes(kind.$case);
}
