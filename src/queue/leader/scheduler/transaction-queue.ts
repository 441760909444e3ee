// Holds transactions until they enter the log, and keeps the speculative state consistent with them.
//
// Only Redis knows which tasks a transaction changes. If it may change a pending one, its queue is _closed_: no task
// of that queue is assigned until Redis has reported the changes. Such a transaction follows the assignments of its
// entry, and waits while an earlier entry has the queue closed. Assignments and transactions therefore take turns,
// and neither starves the other. The calls of other sessions pass a call that waits.
import type { Command, LoggedTransaction, TransactCommand } from "../../../gen/mesh/v1/command.js";
import type { Transaction, TransactionResult } from "../../../gen/mesh/v1/transaction.js";
import type { QueueGates } from "../../controls/queue-gates.js";
import type { PendingSet } from "../../pending/pending-set.js";
import type { ApplyOutcome } from "../../redis/apply/apply-outcome.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import { MAX_TASKS_PER_ENTRY } from "../../state/committed-entry.js";
import type { Footprint } from "../../task/define-transaction.js";
import type { CoalescingTrigger } from "./coalescing-trigger.js";
import type { KeyedAddition } from "./keyed-additions.js";
import { enqueueAndWait, type Resolvers, type Waiter } from "./outgoing-commands.js";
import type { QueueReset } from "./queue-resets.js";
import type { SpeculativeState } from "./speculative-state.js";
import type { TransactionPredictor } from "./transaction-predictor.js";

/** Limits per entry. Its first call is always accepted. */
const MAX_BYTES = 512 * 1_024;
const MAX_ITEMS = 8_000;
/** See `Transaction.mayWait`. More calls would fill a session's window, and block its urgent ones. */
const HOLD = { defaultMs: 50, maxMs: 1_000, maxCallsPerSession: 4 };

export interface TransactionCall {
  readonly command: TransactCommand;
  readonly footprint: Footprint;
  /** How long it may wait for an entry that something else needs. */
  readonly holdMs: number;
  /** By the position of their transactions, if Redis was probed. */
  keyedAdditions?: readonly (KeyedAddition | undefined)[];
  readonly resets?: readonly QueueReset[];
  /** Whether other calls may have passed it. They then must not crowd it out of an entry. */
  wasBlocked?: boolean;
  /** Its position among the Transact commands of its entry, once it is in one. */
  position?: number;
  /** Its results, if they are certain once it commits. */
  results?: TransactionResult[] | undefined;
}

export interface TransactionQueueParts {
  readonly table: AssignmentTable;
  readonly speculativeState: Pick<SpeculativeState, "recordTransactionEnd">;
  readonly gates: Pick<QueueGates, "closedQueues" | "unreadQueues">;
  readonly pending: Pick<PendingSet, "remove" | "removeQueue" | "markListedMutable">;
  readonly predictor: TransactionPredictor;
  readonly proposalTrigger: Pick<CoalescingTrigger, "request">;
  readonly appliedIndex: () => number;
}

/** The calls that wait for an entry that something else needs. */
interface Hold {
  readonly callsBySession: Map<string, number>;
  bytes: number;
  /** One for each `holdMs`, because the first call with it is due before the later ones. */
  readonly timers: Map<number, NodeJS.Timeout>;
}

/** A call may wait as long as all of its transactions may. */
export function holdMsOf(transactions: readonly Transaction[]): number {
  return transactions.reduce(
    (holdMs, { mayWait, maxWaitMs = HOLD.defaultMs }) =>
      mayWait === true ? Math.min(holdMs, maxWaitMs) : 0,
    HOLD.maxMs,
  );
}

/** The transactions of the entry that is being built. */
export class EntryTransactions {
  readonly waiting: Resolvers[] = [];
  readonly resets: QueueReset[] = [];
  bytes = 0;
  items = 0;

  /** @param submissions the tasks that the entry already submits */
  constructor(
    readonly index: number,
    readonly atMs: number,
    public submissions: number,
  ) {}
}

export class TransactionQueue {
  readonly #parts: TransactionQueueParts;
  /** Limited by `FlowController`. */
  #waiting: Waiter<TransactionCall>[] = [];
  /** The entries whose transactions Redis has not reported yet, in log order, with the queues that they close. */
  readonly #closing = new Map<number, Set<string>>();
  /** Queues whose changes were not reported, and the index at which they can be read from Redis again. */
  #stale: { readonly queues: Set<string>; index: number } | undefined;
  /** Set while every waiting call is held for the next entry. */
  #hold: Hold | undefined;

  constructor(parts: TransactionQueueParts) {
    this.#parts = parts;
  }

  get needsEntry(): boolean {
    return this.#waiting.length > 0 && this.#hold === undefined;
  }

  /** Resolves with the index at which the call commits. A session's calls enter the log in this order. */
  add(call: TransactionCall): Promise<number> {
    if (call.holdMs === 0) this.#endHold();
    else if (!this.needsEntry) this.#addToHold(call);
    return enqueueAndWait(this.#waiting, call);
  }

  /**
   * Takes the oldest calls that may enter the entry at this point.
   * @param isAfterAssignments whether calls may close queues
   */
  take(entry: EntryTransactions, isAfterAssignments: boolean): Command[] {
    this.#endHold();
    const commands: Command[] = [];
    const blockedSessions = new Set<string>();
    for (const { value: call, waiting } of this.#waiting) {
      if (blockedSessions.has(call.command.session)) continue;
      const requeues = this.#parts.predictor.requeuesOf(call.command);
      const closedQueues = requeues ? new Set<string>() : call.footprint.closedQueues;
      if (!this.#mayEnter(call.command, closedQueues, entry, isAfterAssignments)) {
        call.wasBlocked = true;
        blockedSessions.add(call.command.session);
        continue;
      }
      if (!fits(call, entry)) break;
      const { submissions, items, bytes } = call.footprint;
      entry.submissions += submissions;
      entry.items += items;
      entry.bytes += bytes;
      entry.resets.push(...(call.resets ?? []));
      call.position = entry.waiting.push(waiting) - 1;
      this.#close(closedQueues, entry.index);
      for (const transaction of call.command.transactions)
        this.#endAttempt(transaction, entry.atMs);
      call.results = this.#parts.predictor.predict(
        call.command,
        closedQueues.size > 0,
        call.keyedAdditions,
        requeues,
      );
      commands.push({ kind: { $case: "transact", value: call.command } });
    }
    this.#waiting = this.#waiting.filter(({ value }) => value.position === undefined);
    return commands;
  }

  rejectAll(error: unknown): void {
    this.#endHold();
    for (const { waiting } of this.#waiting.splice(0)) waiting.reject(error);
  }

  /** Drops the tasks that an entry has changed, and reopens its queues. Call it before adding its pending tasks. */
  handleOutcome(outcome: ApplyOutcome): void {
    const { index, evicted } = outcome;
    if (evicted === undefined) return;
    this.#parts.predictor.handleOutcome(outcome);
    for (const id of evicted) this.#parts.pending.remove(id);
    const queues = this.#closing.get(index) ?? [];
    this.#closing.delete(index);
    for (const queue of queues) this.#parts.gates.closedQueues.delete(queue);
  }

  /**
   * Handles outcomes that were lost. Any task of their queues may have changed, so all are dropped. The queues stay
   * closed until Redis has every one of those tasks.
   *
   * @param lastIndex the last proposed entry
   * @returns whether the backlog must be read again
   */
  redisReached(redisIndex: number, lastIndex: number): boolean {
    const { pending, gates, predictor } = this.#parts;
    predictor.redisReached(redisIndex);
    for (const [index, queues] of this.#closing) {
      if (index > redisIndex) break;
      this.#closing.delete(index);
      // A pending task can gain a variable or a child while its queue is open.
      pending.markListedMutable();
      if (queues.size === 0) continue;
      this.#stale = {
        queues: new Set([...(this.#stale?.queues ?? []), ...queues]),
        index: lastIndex,
      };
      for (const queue of queues) pending.removeQueue(queue);
    }
    if (this.#stale === undefined || this.#stale.index > redisIndex) return false;
    for (const queue of this.#stale.queues) {
      gates.closedQueues.delete(queue);
      this.holdUntilLoaded(queue);
    }
    this.#stale = undefined;
    return true;
  }

  /** Keeps the queue's tasks in memory from overtaking those that are only in Redis. */
  holdUntilLoaded(queue: string): void {
    this.#parts.gates.unreadQueues.add(queue);
  }

  /** Call once the outcomes up to `redisIndex` are handled and the backlog is read. */
  backlogLoaded(redisIndex: number): void {
    const { gates, predictor } = this.#parts;
    if (gates.unreadQueues.size > 0) gates.unreadQueues.clear();
    predictor.backlogLoaded(redisIndex);
  }

  #addToHold({ command: { session }, footprint, holdMs }: TransactionCall): void {
    const hold: Hold = (this.#hold ??= { callsBySession: new Map(), bytes: 0, timers: new Map() });
    const calls = (hold.callsBySession.get(session) ?? 0) + 1;
    hold.callsBySession.set(session, calls);
    hold.bytes += footprint.bytes;
    if (calls > HOLD.maxCallsPerSession || hold.bytes >= MAX_BYTES) this.#endHold();
    else if (!hold.timers.has(holdMs)) {
      const timer = setTimeout(() => {
        this.#endHold();
        this.#parts.proposalTrigger.request();
      }, holdMs);
      hold.timers.set(holdMs, timer);
    }
  }

  #endHold(): void {
    for (const timer of this.#hold?.timers.values() ?? []) clearTimeout(timer);
    this.#hold = undefined;
  }

  #mayEnter(
    command: TransactCommand,
    closedQueues: ReadonlySet<string>,
    entry: EntryTransactions,
    isAfterAssignments: boolean,
  ): boolean {
    for (const queue of closedQueues) {
      const isClosedEarlier =
        this.#parts.gates.closedQueues.has(queue) &&
        this.#closing.get(entry.index)?.has(queue) !== true;
      if (!isAfterAssignments || isClosedEarlier) return false;
    }
    // A follower can apply an assignment before the leader does. No entry can have a fence from the future.
    const appliedIndex = this.#parts.appliedIndex();
    return command.transactions.every(({ ending }) => {
      const fence = ending?.value.fence ?? 0;
      return fence <= appliedIndex || fence >= entry.index;
    });
  }

  #close(queues: ReadonlySet<string>, index: number): void {
    const closed = this.#closing.get(index) ?? new Set<string>();
    this.#closing.set(index, closed);
    for (const queue of queues) {
      this.#parts.gates.closedQueues.add(queue);
      closed.add(queue);
    }
  }

  /** If the attempt cannot end here, its fence becomes 0, so that no node and no Redis applies the transaction. */
  #endAttempt({ queue, ending }: LoggedTransaction, atMs: number): void {
    if (ending === undefined) return;
    const { table, speculativeState } = this.#parts;
    const running = table.get(ending.value.taskId);
    if (
      running?.assignment.queue !== queue ||
      !speculativeState.recordTransactionEnd(ending.value)
    ) {
      ending.value.fence = 0;
    } else if (ending.$case === "finish") {
      const finish = ending.value;
      finish.startedAtMs = Math.min(Math.max(finish.startedAtMs, running.assignedAtMs), atMs);
      finish.finishedAtMs = atMs;
      if (finish.outcome?.$case === "retry") finish.outcome.value.runAtMs = atMs;
    }
  }
}

function fits({ footprint, wasBlocked }: TransactionCall, entry: EntryTransactions): boolean {
  if (entry.submissions + footprint.submissions > MAX_TASKS_PER_ENTRY) return false;
  const { bytes, items } =
    wasBlocked === true || entry.waiting.length === 0 ? { bytes: 0, items: 0 } : footprint;
  return entry.bytes + bytes <= MAX_BYTES && entry.items + items <= MAX_ITEMS;
}
