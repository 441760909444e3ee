// The Raft core's interface to its driver. It takes inputs and produces `Ready` batches, without I/O or a
// clock.
import { maybeCampaign } from "./election.js";
import { invariant } from "./errors.js";
import { handlePeerExit } from "./leader-contact.js";
import { transferLeadership } from "./leadership-transfer.js";
import { proposeMembership } from "./membership-change.js";
import { MembershipLog } from "./membership-log.js";
import { MAX_LEADERSHIP_PRIORITY, resolveOptions } from "./options.js";
import { Outbox } from "./outbox.js";
import { propose } from "./proposal.js";
import { RaftLog } from "./raft-log.js";
import { hasReady, handlePersisted, takeReady } from "./ready-batch.js";
import { requestRead } from "./read-index.js";
import { reportUnreachable } from "./replication.js";
import { resetElectionTimer } from "./roles.js";
import { statusOf } from "./status.js";
import { stepMessage } from "./step.js";
import { tick } from "./tick.js";
import { logIndex } from "./types.js";
import type { Message } from "./message.js";
import type { RaftCoreOptions } from "./options.js";
import type { Ready } from "./ready.js";
import type {
  MemberChange,
  ProposeMembershipResult,
  ProposeResult,
  RaftStatus,
  TransferResult,
} from "./results.js";
import type { RaftState } from "./state.js";
import type { Entry, LogIndex, Membership, NodeId, Term } from "./types.js";

/** IDs of forwarded reads start at a random multiple of this span, chosen to fit in 53 bits. */
const READ_ID_SPAN = 2 ** 32;
const READ_ID_SPAN_COUNT = 2 ** 20;

/**
 * One Raft server. Any method may be called at any time, and `hasReady` then reports whether there is work. Do
 * not use the core again after an `InvariantViolation`.
 */
export class RaftCore {
  readonly #state: RaftState;

  /** Starts or restarts a server from its persistent state. */
  constructor(options: RaftCoreOptions) {
    const config = resolveOptions(options);
    const { hardState } = config;
    const log = new RaftLog(config.log, hardState.commit, config.applied);
    invariant(
      hardState.term >= log.lastTerm,
      "the log on disk has a higher term than the hard state",
    );
    this.#state = {
      config,
      id: config.id,
      log,
      memberships: MembershipLog.scan(log, config.membership),
      outbox: new Outbox(),
      disk: {
        nextSequence: 1,
        written: hardState,
        writes: [],
        stalledTicks: 0,
        lastSoftState: { role: "follower", leader: undefined, term: hardState.term },
      },
      term: hardState.term,
      vote: hardState.vote,
      role: "follower",
      leader: undefined,
      electionElapsed: 0,
      electionTimeout: 0,
      fastElectionsLeft: 0,
      slackTicks: 0,
      leaderContactElapsed: Infinity,
      leadershipPriority: config.leadershipPriority,
      transferBackoff: { failures: 0, remainingTicks: 0 },
      acknowledged: { term: hardState.term, admittedAt: undefined, index: logIndex(0) },
      campaign: undefined,
      catchUp: undefined,
      leadership: undefined,
      forwardedReads: {
        // IDs start at random so that a response from before a restart cannot match a new read.
        pending: new Map(),
        nextId: Math.floor(config.random() * READ_ID_SPAN_COUNT) * READ_ID_SPAN,
      },
      receiving: { partial: undefined, installing: undefined },
    };
    resetElectionTimer(this.#state);
  }

  /**
   * Advances the logical clock. `elapsedTicks` is more than 1 if the caller was delayed. Only check-quorum and slack
   * count the missed ticks. Other timers ignore them, so that queued messages are read before an election starts.
   */
  tick(elapsedTicks = 1): void {
    tick(this.#state, elapsedTicks);
  }

  /**
   * Handles a message. Messages may be reordered, delayed, duplicated or lost. Throws `InvariantViolation` for
   * one that a correct cluster never sends.
   */
  step(message: Message): void {
    stepMessage(this.#state, message);
  }

  /** Appends a batch of commands, one entry each. */
  propose(data: readonly Uint8Array[]): ProposeResult {
    return propose(this.#state, data);
  }

  /** Proposes a configuration change for one or more servers, using joint consensus (§4.3). */
  proposeMembership(changes: readonly MemberChange[]): ProposeMembershipResult {
    return proposeMembership(this.#state, changes);
  }

  /** Transfers leadership (§3.10). The default target is the most up-to-date voter. */
  transferLeadership(to?: NodeId): TransferResult {
    return transferLeadership(this.#state, to);
  }

  /** Requests a read index (§6.4). Each call produces exactly one result in `Ready.reads`. */
  readIndex(requestId: number): void {
    requestRead(this.#state, requestId);
  }

  /** Starts an election immediately, if this server is eligible and not already the leader. */
  campaign(): void {
    maybeCampaign(this.#state);
  }

  /** Reports that messages in flight to a peer were lost. */
  reportUnreachable(peer: NodeId): void {
    reportUnreachable(this.#state, peer);
  }

  /** Reports that nothing listens at a peer's address, so its process has probably exited. */
  reportExited(peer: NodeId): void {
    handlePeerExit(this.#state, peer);
  }

  /** Sets the leadership priority, 0 to 10. See `RaftCoreOptions.leadershipPriority`. */
  setLeadershipPriority(priority: number): void {
    invariant(
      priority >= 0 && priority <= MAX_LEADERSHIP_PRIORITY,
      `leadership priority ${priority} is out of range`,
    );
    this.#state.leadershipPriority = priority;
  }

  /** Extends the election and check-quorum timeouts. This affects liveness but never safety. */
  setSlack(ticks: number): void {
    this.#state.slackTicks = ticks;
  }

  /** Whether this server would have stepped down by now (§6.2) if it had no slack. */
  isQuorumOverdue(): boolean {
    return (this.#state.leadership?.quorumOverdueTicks ?? 0) > 0;
  }

  /** Whether `ready` may return work. The batch can still be empty. */
  hasReady(): boolean {
    return hasReady(this.#state);
  }

  /** Takes the pending work. {@link Ready} describes how to process it. */
  ready(): Ready {
    return takeReady(this.#state);
  }

  /** Reports that this write and all earlier ones are durable. */
  persisted(sequence: number): void {
    handlePersisted(this.#state, sequence, false);
  }

  /**
   * Replaces `persisted` for a write that completed a snapshot with a bad checksum. The snapshot was discarded,
   * and the rest of the write is durable.
   */
  persistedButSnapshotCorrupt(sequence: number): void {
    handlePersisted(this.#state, sequence, true);
  }

  /** Reports that entries up to `index` are applied. After a `restore`, pass the snapshot's index. */
  applied(index: LogIndex): void {
    this.#state.log.markApplied(index);
  }

  /** Whether this server is the leader and is not transferring leadership. */
  canPropose(): boolean {
    return this.#state.leadership !== undefined && this.#state.leadership.transfer === undefined;
  }

  /** Index of the last entry, persisted or not. Cheaper than `status`. */
  lastIndex(): LogIndex {
    return this.#state.log.lastIndex;
  }

  /** Undefined if the entry is compacted or past the end. Never reads the disk. */
  termAt(index: LogIndex): Term | undefined {
    return this.#state.log.term(index);
  }

  /** The entry, persisted or not. Undefined if it is compacted or past the end. */
  entryAt(index: LogIndex): Entry | undefined {
    const { log } = this.#state;
    return index > log.lastIndex ? undefined : log.entries(index, logIndex(index + 1), Infinity)[0];
  }

  status(): RaftStatus {
    return statusOf(this.#state);
  }

  /**
   * The configuration in effect at `index`, for a snapshot. Undefined if compacted. It has no voters if this
   * server joined later and its log has no configuration by `index`. Do not take a snapshot in that case.
   */
  membershipAt(index: LogIndex): Membership | undefined {
    return this.#state.memberships.at(index);
  }
}
