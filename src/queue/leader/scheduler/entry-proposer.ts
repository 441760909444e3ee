// Builds and proposes log entries for one leader term. It batches submissions, reports and losses, and assigns
// pending tasks to free slots as it builds each entry.
import type {
  AssignCommand,
  Command,
  CommandBatch,
  ExpireCommand,
  Finish,
  OperateCommand,
  QueueNames,
  Release,
} from "../../../gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { BalancerPolicy } from "../../balancing/policy.js";
import { QueueAlarm } from "../../controls/queue-gates.js";
import { notLeaderError, QueueError } from "../../../contract/errors.js";
import type { PendingSet } from "../../pending/pending-set.js";
import type { Fire } from "../../schedules/schedule-clock.js";
import { encryptBatch } from "../../../security/encryption/encrypt-commands.js";
import { EMPTY_KEYRING, type Keyring } from "../../../security/encryption/keyring.js";
import type { Placements } from "../../why/placements.js";
import type { CoalescingTrigger } from "./coalescing-trigger.js";
import { commandsOfResets } from "./queue-resets.js";
import type { SpeculativeState } from "./speculative-state.js";
import { matchTasks } from "./matching.js";
import {
  commandsOf,
  type Outgoing,
  OutgoingCommands,
  type WholeSubmit,
} from "./outgoing-commands.js";
import type { ParentHolds } from "./parent-holds.js";
import type { PromotionClock } from "./promotion-clock.js";
import {
  EntryTransactions,
  type TransactionCall,
  type TransactionQueue,
} from "./transaction-queue.js";
import type { TransactionPredictor } from "./transaction-predictor.js";
import type { WorkerDirectory } from "./worker-directory.js";
import type { PrefetchCredit } from "./prefetch-credit.js";
import { isDeferrable } from "../../state/deferral.js";
import { encodeBatch } from "../../state/entry-codec.js";
import { SUPPORTED_VERSION } from "../../state/mesh-version.js";
import type { StepWrite } from "../../../gen/mesh/v1/steps.js";

/** Maximum uncommitted entries. Work that arrives in the meantime joins the next entry. */
const MAX_ENTRIES_IN_FLIGHT = 4;
/** Heartbeats queue behind these bytes, and Raft rejects a proposal if too many are uncommitted. */
const MAX_BYTES_IN_FLIGHT = 4 * 1_048_576;
/**
 * Submissions in flight per running task, while tasks are finishing. Reports queue behind submissions, which
 * delays the reuse of slots. A higher value starves completions under overload, and a lower one makes clients
 * wait. See `npm run bench -- overload`.
 */
const SUBMITS_PER_RUNNING = 2;
const MIN_SUBMITS_IN_FLIGHT = 100;
/**
 * The submission limit applies for this many entries after a task finishes, because more are likely to follow.
 */
const THROTTLED_ENTRIES_AFTER_FINISH = 16;
/** How long results are delayed: the time for a nearby client to receive a response and submit again. */
const RESULT_DELAY_MS = 3;
const MAX_ASSIGNMENTS_PER_ENTRY = 1_000;
const MAX_PROMOTIONS_PER_ENTRY = 1_000;

export type LogProposal =
  | { readonly kind: "accepted"; readonly index: number; readonly committed: Promise<void> }
  | { readonly kind: "refused"; readonly reason: string };

/** The leader's interface for appending to the log. */
export interface CommandLog {
  /** Index that the next proposal will get. */
  nextIndex(): number;
  /** False while the log is temporarily rejecting proposals. */
  writable(): boolean;
  /** @param batch the decoded form of `data`, so that this node need not decode the entry to apply it */
  propose(data: Uint8Array, batch: CommandBatch): LogProposal;
}

export interface EntryProposerParts {
  readonly log: CommandLog;
  readonly speculativeState: SpeculativeState;
  readonly pending: PendingSet;
  readonly workers: WorkerDirectory;
  readonly policy: BalancerPolicy;
  /** Default: no prefetch. */
  readonly credit?: PrefetchCredit;
  /** Default: transactions are rejected. */
  readonly transactions?: TransactionQueue;
  readonly predictor?: TransactionPredictor;
  readonly parentHolds?: Pick<ParentHolds, "recordProposed">;
  /** See `CommandBatch.orderedQueues`. Default: none. */
  readonly orderedQueuesOf?: (commands: readonly Command[]) => QueueNames | undefined;
  readonly promotions: PromotionClock;
  /** Records why each task was assigned to its node. */
  readonly placements: Placements;
  /** Encrypts task data and results. Default: no encryption. */
  readonly keyring?: Keyring | undefined;
  /** The active mesh version. Default: the latest. */
  readonly version?: (() => number) | undefined;
  /** Its callback must call `propose`. */
  readonly proposalTrigger: CoalescingTrigger;
  /** Milliseconds since the epoch. Never decreases. */
  readonly now: () => number;
  /** Called once if the speculative state becomes invalid. The proposer has already closed. */
  readonly onLost: (reason: string) => void;
}

/** Tasks that the entry at `index` submits. */
export interface ProposedTasks {
  readonly index: number;
  readonly tasks: readonly TaskDefinition[];
}

export interface ProposedEntry extends ProposedTasks {
  readonly steps: readonly StepWrite[];
  readonly commands: readonly Command[];
  readonly isDeferrable?: boolean;
}

export class EntryProposer {
  readonly #parts: EntryProposerParts;
  readonly #outgoing = new OutgoingCommands();
  readonly #rateLimitAlarm: QueueAlarm;
  #entriesInFlight = 0;
  #bytesInFlight = 0;
  #submitsInFlight = 0;
  /** Entries proposed since an attempt last finished. */
  #entriesSinceFinish = THROTTLED_ENTRIES_AFTER_FINISH;
  /** What delayed results are waiting for: first the commit of the submissions in flight, then a timer. */
  #resultWait: "none" | "commit" | "over" | NodeJS.Timeout = "none";
  /**
   * These resolve when the latest submission with dependencies, or the latest Expire command, is committed or
   * lost.
   */
  #lastDependentSubmit: Promise<unknown> | undefined;
  #lastExpiry: Promise<unknown> | undefined;
  #closed = false;

  constructor(parts: EntryProposerParts) {
    this.#parts = parts;
    this.#rateLimitAlarm = new QueueAlarm(() => parts.proposalTrigger.request());
  }

  get isClosed(): boolean {
    return this.#closed;
  }

  get #version(): number {
    return this.#parts.version?.() ?? SUPPORTED_VERSION;
  }

  /** Operations that are not in an entry yet. */
  get waitingOperations(): number {
    return this.#outgoing.operationCount;
  }

  /** Schedule occurrences that are not in an entry yet. */
  get waitingFires(): number {
    return this.#outgoing.fireCount;
  }

  /** Resolves with the log index at which the tasks were committed. */
  submit(tasks: readonly TaskDefinition[], whole?: WholeSubmit): Promise<number> {
    const committed = this.#enqueue(() => this.#outgoing.submit(tasks, whole));
    if (tasks.some(({ after }) => after.length > 0))
      this.#lastDependentSubmit = committed.catch(() => 0);
    return committed;
  }

  /**
   * Proposes an Expire command after the earlier submissions with dependencies have committed. Otherwise it
   * could remove a dependency before retention holds it.
   */
  expire(value: ExpireCommand): Promise<number> {
    const propose = (): Promise<number> => this.command({ $case: "expire", value });
    const committed = this.#lastDependentSubmit?.then(propose) ?? propose();
    this.#lastExpiry = committed.catch(() => 0);
    return committed;
  }

  /**
   * Resolves when the latest Expire command is committed or lost. Each call of `expire` replaces the promise.
   */
  get lastExpiry(): Promise<unknown> | undefined {
    return this.#lastExpiry;
  }

  /** Index of the last proposed entry. */
  get lastIndex(): number {
    return this.#parts.log.nextIndex() - 1;
  }

  /** Resolves with the index by which all of the steps were committed. */
  recordSteps(steps: readonly StepWrite[]): Promise<number> {
    return this.#enqueue(() => this.#outgoing.recordSteps(steps));
  }

  /** Resolves with the index of the committed command. The operation table holds its outcome. */
  operate(operate: OperateCommand): Promise<number> {
    return this.#enqueue(() => this.#outgoing.operate(operate));
  }

  /** Resolves with the index at which the call's transactions were committed. */
  transact(call: TransactionCall): Promise<number> {
    return this.#enqueue(
      () => this.#parts.transactions?.add(call) ?? Promise.reject(notLeaderError()),
    );
  }

  /** Proposes a command that needs no special handling here. Resolves with its committed index. */
  command(kind: NonNullable<Command["kind"]>): Promise<number> {
    return this.#enqueue(() => this.#outgoing.addCommand({ kind }));
  }

  /** Submits schedule occurrences. Each is recorded in the same entry that submits its task. */
  fire(fires: readonly Fire[]): void {
    if (this.#closed) return;
    this.#outgoing.fire(fires);
    this.#parts.proposalTrigger.request();
  }

  /** Drops the schedule's occurrences that are not in an entry yet. */
  dropFires(schedule: string): void {
    this.#outgoing.dropFires(schedule);
  }

  /** Finishes an attempt. Returns false if its fence is stale or its end is already proposed. */
  finish(finish: Finish): boolean {
    if (this.#closed || !this.#parts.speculativeState.recordFinish(finish)) return false;
    this.#outgoing.finish(finish);
    this.#entriesSinceFinish = 0;
    this.#parts.proposalTrigger.request();
    return true;
  }

  /** Releases a task from its node. Returns false if its fence is stale or its end is already proposed. */
  release(release: Release): boolean {
    if (this.#closed || !this.#parts.speculativeState.recordRelease(release)) return false;
    this.#outgoing.release(release);
    this.#parts.proposalTrigger.request();
    return true;
  }

  /**
   * Proposes one entry with the waiting commands and new assignments, if the log can accept it.
   *
   * @returns the tasks that it submits
   */
  propose(): ProposedEntry | undefined {
    const { log, speculativeState, proposalTrigger, transactions, predictor } = this.#parts;
    const isFull =
      this.#entriesInFlight >= MAX_ENTRIES_IN_FLIGHT || this.#bytesInFlight >= MAX_BYTES_IN_FLIGHT;
    if (this.#closed || isFull || !log.writable()) return undefined;
    if (this.#shouldDelayResults()) return undefined;
    this.#endResultWait("none");
    const index = log.nextIndex();
    const atMs = this.#parts.now();
    const { hasLargeResult } = this.#outgoing;
    const taken = this.#outgoing.take(this.#submitLimit());
    const outgoing = {
      ...taken,
      submits: taken.submits.map((task) => speculativeState.withPlacement(task)),
    };
    const commands = commandsOf(speculativeState.recordEntry(outgoing, index, atMs));
    predictor?.beginEntry(index, atMs);
    predictor?.recordCommands(commands);
    const entry = new EntryTransactions(index, atMs, outgoing.submits.length);
    const addTransactions = (isAfterAssignments: boolean): void => {
      if (transactions === undefined || hasLargeResult) return;
      if (transactions.needsEntry || commands.length > 0)
        commands.push(...transactions.take(entry, isAfterAssignments));
    };
    addTransactions(false);
    this.#parts.parentHolds?.recordProposed(commands, index);
    commands.push(...this.#promote(index, atMs), ...this.#assign(index, atMs));
    addTransactions(true);
    // After the assignments, so that a queue that resumes cannot start a task that its transaction deletes.
    if (entry.resets.length > 0)
      commands.push(
        ...commandsOf(
          speculativeState.recordEntry(commandsOfResets(entry.resets, atMs), index, atMs),
        ),
      );
    if (commands.length === 0) return undefined;
    const orderedQueues = this.#parts.orderedQueuesOf?.(commands);
    // Redis applies the rules of the version that an entry names. See old-formats/rules.ts.
    const batch = { atMs, commands, version: this.#version, orderedQueues };
    this.#append(index, batch, { ...outgoing, waiting: [...outgoing.waiting, ...entry.waiting] });
    if (!this.#outgoing.isEmpty || transactions?.needsEntry === true) proposalTrigger.request();
    return {
      index,
      tasks: outgoing.submits,
      steps: outgoing.steps,
      commands,
      isDeferrable: isDeferrable(batch) && predictor?.needsOutcome !== true,
    };
  }

  close(error: unknown): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#rateLimitAlarm.stop();
    this.#endResultWait("none");
    this.#outgoing.rejectAll(error);
    this.#parts.transactions?.rejectAll(error);
  }

  /**
   * Whether to delay an entry that would hold only results. Such an entry would keep the disk busy for a client
   * that submits tasks one at a time. Results that arrive during a submission therefore share the next
   * submission's entry, unless tasks are pending.
   */
  #shouldDelayResults(): boolean {
    const { pending, proposalTrigger, transactions } = this.#parts;
    if (transactions?.needsEntry === true) return false;
    if (this.#resultWait === "over" || !this.#outgoing.hasOnlyFinishes || pending.size > 0) {
      return false;
    }
    if (this.#resultWait === "none" && this.#submitsInFlight > 0) this.#resultWait = "commit";
    if (this.#resultWait === "commit" && this.#submitsInFlight === 0) {
      this.#resultWait = setTimeout(() => {
        this.#endResultWait("over");
        proposalTrigger.request();
      }, RESULT_DELAY_MS);
    }
    return this.#resultWait !== "none";
  }

  #endResultWait(next: "none" | "over"): void {
    if (typeof this.#resultWait !== "string") clearTimeout(this.#resultWait);
    this.#resultWait = next;
  }

  /** How many submissions the next entry may hold without delaying reports. */
  #submitLimit(): number {
    if (this.#entriesSinceFinish >= THROTTLED_ENTRIES_AFTER_FINISH) return Infinity;
    const limit = SUBMITS_PER_RUNNING * this.#parts.speculativeState.running;
    return Math.max(0, Math.max(MIN_SUBMITS_IN_FLIGHT, limit) - this.#submitsInFlight);
  }

  #enqueue(enqueue: () => Promise<number>): Promise<number> {
    if (this.#closed) return Promise.reject(notLeaderError());
    const index = enqueue();
    this.#parts.proposalTrigger.request();
    return index;
  }

  #promote(index: number, atMs: number): Command[] {
    const { promotions, speculativeState, predictor } = this.#parts;
    if (!promotions.tryBegin(atMs)) return [];
    speculativeState.recordPromotion(index);
    const command: Command = {
      kind: { $case: "promote", value: { limit: MAX_PROMOTIONS_PER_ENTRY } },
    };
    predictor?.recordCommands([command]);
    return [command];
  }

  #assign(index: number, atMs: number): Command[] {
    // A report frees its slot before it is logged. Refilling the slot now would pile up results in memory.
    if (this.#outgoing.hasResultBacklog) return [];
    const { pending, workers, policy, placements, speculativeState, proposalTrigger, now } =
      this.#parts;
    const limit = MAX_ASSIGNMENTS_PER_ENTRY;
    const { credit } = this.#parts;
    const match = matchTasks(pending, workers, policy, limit, atMs, credit, workers.batches);
    const { assigns, overdue } = match;
    this.#rateLimitAlarm.set(match.opensAtMs, now());
    if (assigns.length > 0) placements.record(index, atMs, policy.name, match);
    speculativeState.recordAssignments(assigns, overdue, index);
    for (const assign of assigns) this.#recordOutlook(assign, index, atMs);
    const commands: Command[] = assigns.map((value) => ({ kind: { $case: "assign", value } }));
    if (overdue.length > 0) {
      commands.push({ kind: { $case: "overdue", value: { taskIds: [...overdue] } } });
      this.#parts.parentHolds?.recordProposed(commands, index);
      proposalTrigger.request();
    }
    return commands;
  }

  /** Lets a worker of listed tasks know whether to expect more, without a read. See `WorkerOutlook`. */
  #recordOutlook({ nodeId, assignments }: AssignCommand, index: number, atMs: number): void {
    const { workers, pending } = this.#parts;
    const [worker, last] = [workers.get(nodeId), assignments.at(-1)];
    if (worker !== undefined) worker.lastFence = index;
    if (last?.place !== undefined) last.drained = pending.isDrained(last.queue, atMs) || undefined;
  }

  #append(index: number, plaintext: CommandBatch, { waiting, submits }: Outgoing): void {
    const { log, keyring = EMPTY_KEYRING } = this.#parts;
    const { data, batch } = encodeBatch(encryptBatch(plaintext, keyring));
    const proposal = log.propose(data, batch);
    if (proposal.kind === "refused" || proposal.index !== index) {
      const reason = proposal.kind === "refused" ? proposal.reason : "the log moved";
      const error = new QueueError("outcome_unknown", `the log rejected the entry: ${reason}`);
      for (const { reject } of waiting) reject(error);
      this.#abort(reason);
      return;
    }
    const { length: bytes } = data;
    this.#entriesInFlight += 1;
    this.#bytesInFlight += bytes;
    this.#submitsInFlight += submits.length;
    this.#entriesSinceFinish += 1;
    proposal.committed.then(
      () => {
        this.#entriesInFlight -= 1;
        this.#bytesInFlight -= bytes;
        this.#submitsInFlight -= submits.length;
        for (const { resolve } of waiting) resolve(index);
        this.#parts.proposalTrigger.request();
      },
      (cause: unknown) => {
        const error = new QueueError("outcome_unknown", "leadership was lost during the call", {
          cause,
        });
        for (const { reject } of waiting) reject(error);
        this.#abort("a proposal was lost");
      },
    );
  }

  #abort(reason: string): void {
    if (this.#closed) return;
    // Commands that are not in an entry yet have definitely had no effect.
    this.close(new QueueError("not_leader", `the leader is closed: ${reason}`));
    this.#parts.onLost(reason);
  }
}
