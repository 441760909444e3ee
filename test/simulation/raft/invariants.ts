// Checks Raft's safety properties (figure 3.2 and §4) incrementally. Each check covers only what an event
// changed, and relies on the earlier checks.
import {
  type Entry,
  type LogIndex,
  type Membership,
  type Message,
  type RaftStatus,
  type Ready,
  type SnapshotMeta,
  type SoftState,
  type Write,
} from "../../../src/raft/core/index.js";
import type { DurableLog } from "./disk.js";
import { GlobalLog } from "./global-log.js";
import { describeMembership, isQuorum, quorumsOverlap } from "./membership-rules.js";
import type { MembershipTransition, ObservedNode } from "./observed.js";
import { DurabilityChecker } from "./durability-checker.js";
import { type IndexedMembership, ShadowLog } from "./shadow-log.js";
import { Violation, type Rule } from "./violation.js";

export class Invariants {
  readonly #bootstrap: Membership;
  readonly global: GlobalLog;
  readonly #nodes = new Map<string, ObservedNode>();
  /** The leader of each term, and which incarnation of that node it was. */
  readonly #leaders = new Map<number, { readonly id: string; readonly life: number }>();
  readonly #durability = new DurabilityChecker();

  constructor(bootstrap: Membership) {
    this.#bootstrap = bootstrap;
    this.global = new GlobalLog(bootstrap);
  }

  /** Records that a node starts or restarts with this disk and applied index. */
  started(id: string, disk: DurableLog, bootstrap: Membership, applied: number): void {
    const snapshot = disk.snapshot();
    const first = disk.firstIndex();
    const base =
      snapshot === undefined
        ? { index: 0, term: 0, membership: bootstrap }
        : { index: snapshot.index, term: snapshot.term, membership: snapshot.membership };
    const log = new ShadowLog(base);
    for (const entry of this.#readEntries(disk, Math.max(first, base.index + 1))) {
      log.append(entry, this.global.membershipOf(entry));
    }
    const before = this.#nodes.get(id);
    this.#durability.checkRestart(id, disk);
    this.#nodes.set(id, {
      id,
      disk,
      life: (before?.life ?? 0) + 1,
      log,
      leads: 0,
      term: disk.hardState.term,
      vote: disk.hardState.vote,
      commit: Math.max(applied, base.index, disk.hardState.commit),
      handedOut: applied,
      applied,
    });
  }

  stopped(id: string): void {
    this.#node(id).leads = 0;
  }

  /**
   * Checks a Ready batch. Its messages are checked when they are sent. `status` is given if the batch exposes
   * or relies on a commit index ({@link exposesCommit}).
   */
  handedOut(id: string, ready: Ready, status: RaftStatus | undefined): void {
    const node = this.#node(id);
    const changes = ready.write === undefined ? [] : this.#checkWrite(node, ready.write);
    const previousLedTerm = node.leads;
    if (ready.softState !== undefined) this.#checkRole(node, ready.softState);
    if (ready.restore !== undefined) this.#checkRestore(node, ready.restore);
    if (status !== undefined)
      this.#checkStatus(node, status, Math.max(node.leads, previousLedTerm));
    for (const { current, next } of changes) this.#checkChange(current, next);
    for (const entry of ready.committed) {
      if (entry.index !== node.handedOut + 1) {
        this.#fail(
          "driver contract",
          `${id} delivers entry ${entry.index} after ${node.handedOut}`,
        );
      }
      node.handedOut = entry.index;
      this.global.checkCommitted(entry, id);
    }
  }

  /** Checks a core's status between batches. */
  statusReported(id: string, status: RaftStatus): void {
    const node = this.#node(id);
    this.#checkStatus(node, status, node.leads);
  }

  /** Checks an outgoing message. Its votes and acknowledgements must be on the sender's disk. */
  messageSent(message: Message): void {
    const node = this.#node(message.from);
    this.#durability.checkMessage(message, node.disk);
    switch (message.kind) {
      case "append-request":
        if (node.leads === message.term) {
          this.#checkExposedCommit(node, message.leaderCommit, node.leads);
        }
        return;
      case "heartbeat":
        if (node.leads === message.term) this.#checkExposedCommit(node, message.commit, node.leads);
        return;
      case "snapshot-chunk":
        this.global.checkSnapshot(message.meta, `${message.from} sends a snapshot`);
        return;
      case "vote-request":
      case "vote-response":
      case "catch-up-request":
      case "catch-up-response":
      case "append-response":
      case "snapshot-response":
      case "heartbeat-response":
      case "timeout-now":
      case "read-index-request":
      case "read-index-response":
        return;
    }
  }

  applied(id: string, index: number, hash: number): void {
    this.global.checkHash(index, hash, id);
  }

  /** Checks a snapshot that a node takes of its own state machine. */
  snapshotTaken(id: string, meta: SnapshotMeta): void {
    this.global.checkSnapshot(meta, `${id} takes a snapshot`);
  }

  /** Checks that a read index covers everything known to be committed when the read was requested (§6.4). */
  readServed(id: string, readIndex: number, commitAtRequest: number): void {
    if (readIndex < commitAtRequest) {
      const detail = `${id} read at index ${readIndex}, but ${commitAtRequest} was already committed`;
      this.#fail("read index freshness", detail);
    }
  }

  /** Returns the latest configuration in a node's log. */
  membershipOf(id: string): Membership {
    return this.#nodes.get(id)?.log.membership.membership ?? this.#bootstrap;
  }

  /** Returns the latest configuration of every node. */
  activeMemberships(): readonly Membership[] {
    return [...this.#nodes.values()].map((node) => node.log.membership.membership);
  }

  #checkRole(node: ObservedNode, softState: SoftState): void {
    if (softState.term < node.term)
      this.#fail("term never goes back", `${node.id}: ${softState.term}`);
    const isLeader = softState.role === "leader";
    if (isLeader && node.leads !== softState.term) this.#checkElection(node, softState.term);
    node.leads = isLeader ? softState.term : 0;
  }

  #checkStatus(node: ObservedNode, { commit, applied }: RaftStatus, ledTerm: number): void {
    if (commit < node.commit) {
      this.#fail("commit never goes back", `${node.id}: ${node.commit}, now ${commit}`);
    }
    node.commit = commit;
    this.#checkExposedCommit(node, commit, ledTerm);
    if (applied > commit) {
      this.#fail("commit never goes back", `${node.id}: applied ${applied}, committed ${commit}`);
    }
    if (applied < node.applied) {
      this.#fail("commit never goes back", `${node.id}: applied ${node.applied}, now ${applied}`);
    }
    node.applied = applied;
  }

  #checkWrite(node: ObservedNode, write: Write): readonly MembershipTransition[] {
    const hardState = write.hardState;
    if (hardState !== undefined) {
      if (hardState.term < node.term)
        this.#fail("term never goes back", `${node.id}: ${hardState.term}`);
      const isVoteRevoked =
        hardState.term === node.term && node.vote !== undefined && hardState.vote !== node.vote;
      if (isVoteRevoked) {
        this.#fail(
          "one vote a term",
          `${node.id} in ${hardState.term}: ${node.vote}, now ${hardState.vote}`,
        );
      }
      node.term = hardState.term;
      node.vote = hardState.vote;
    }
    const first = write.entries[0];
    const changes = first === undefined ? [] : this.#checkAppend(node, first, write.entries);
    const chunk = write.snapshotChunk;
    if (chunk?.done === true) node.log = this.#withSnapshot(node, chunk.meta);
    return changes;
  }

  /** Returns the configuration changes that are seen for the first time. */
  #checkAppend(
    node: ObservedNode,
    first: Entry,
    entries: readonly Entry[],
  ): readonly MembershipTransition[] {
    const { log } = node;
    const changes: MembershipTransition[] = [];
    if (first.index > log.lastIndex + 1 || first.index < log.firstIndex) {
      const range = `${log.firstIndex}..${log.lastIndex}`;
      this.#fail("driver contract", `${node.id} writes ${first.index} to a log of ${range}`);
    }
    if (first.index <= log.lastIndex && node.leads !== 0 && node.leads === node.term) {
      this.#fail("leader append-only", `${node.id} drops its entries from ${first.index} on`);
    }
    if (first.index <= node.commit) {
      this.#fail("leader completeness", `${node.id} drops its committed entry ${first.index}`);
    }
    for (const entry of entries) {
      const previousTerm = log.term(entry.index - 1) ?? -1;
      if (entry.term < previousTerm) {
        this.#fail("log matching", `${node.id}: term decreases to ${entry.term} at ${entry.index}`);
      }
      const isNew = this.global.observe(entry, previousTerm, node.id);
      const membership = this.global.membershipOf(entry);
      const current = log.membershipAt(entry.index - 1);
      if (membership !== undefined && isNew && current !== undefined) {
        changes.push({ current, next: membership });
      }
      log.append(entry, membership);
    }
    return changes;
  }

  /** §4.1: the quorums of consecutive configurations overlap, and only one change is in progress at a time. */
  #checkChange(current: IndexedMembership, next: Membership): void {
    const change = `${describeMembership(current.membership)} to ${describeMembership(next)}`;
    if (next.voters.length === 0) this.#fail("membership overlap", `${change}: no voters`);
    if (!quorumsOverlap(current.membership, next)) this.#fail("membership overlap", change);
    if (current.index > this.global.commit) {
      this.#fail(
        "membership overlap",
        `${change}: the previous configuration, at ${current.index}, is not committed`,
      );
    }
  }

  #checkElection(node: ObservedNode, term: number): void {
    const known = this.#leaders.get(term);
    if (known !== undefined && (known.id !== node.id || known.life !== node.life)) {
      this.#fail("election safety", `${node.id} and ${known.id} lead term ${term}`);
    }
    this.#leaders.set(term, { id: node.id, life: node.life });
    const { hardState } = node.disk;
    if (hardState.term !== term || hardState.vote !== node.id) {
      this.#fail("persist before answering", `${node.id} leads ${term}; its vote is not on disk`);
    }
    this.#checkHasCommitted(node, term, this.global.committedBefore(term));
  }

  /** Checks leader completeness (§3.6.3). Entries before `index` follow by log matching. */
  #checkHasCommitted(node: ObservedNode, term: number, index: number): void {
    if (index < node.log.firstIndex) return;
    const committed = this.global.committedTerm(index);
    if (node.log.term(index) !== committed) {
      const actualTerm = node.log.term(index);
      const missingEntry = `committed entry ${index} of term ${committed ?? 0}`;
      const actualDetail = actualTerm === undefined ? "" : ` (its entry is of term ${actualTerm})`;
      this.#fail(
        "leader completeness",
        `${node.id} leads term ${term} without ${missingEntry}${actualDetail}`,
      );
    }
  }

  /**
   * Checks a commit index that a node exposes. Only the leader of `ledTerm` may advance the cluster's commit
   * index.
   */
  #checkExposedCommit(node: ObservedNode, commit: number, ledTerm: number): void {
    if (commit <= this.global.commit) return;
    if (ledTerm === 0) {
      const detail = `${node.id} is a follower, but treats ${commit} as committed before any leader does`;
      this.#fail("commit needs a quorum on disk", detail);
    }
    this.#commitTo(node, commit, ledTerm);
  }

  #commitTo(leader: ObservedNode, commit: number, ledTerm: number): void {
    const term = leader.log.term(commit);
    if (term !== ledTerm) {
      const detail = `${leader.id} leads term ${ledTerm} and commits entry ${commit} of term ${term ?? 0}`;
      this.#fail("commit needs a quorum on disk", detail);
    }
    // If this commit is the first to reach a configuration, that configuration decided it, even if the log
    // already holds the next. A leader leaves joint consensus in the same step that commits it (§4.3).
    const reached = leader.log.membershipAt(commit);
    const isFirst = reached !== undefined && reached.index > this.global.commit;
    const { membership } = isFirst ? reached : leader.log.membership;
    const hasEntry = (id: string): boolean =>
      this.#nodes.get(id)?.disk.containsEntry(commit, ledTerm) === true;
    if (!isQuorum(membership, hasEntry)) {
      const detail = `${leader.id} commits entry ${commit}, which no quorum of ${describeMembership(membership)} has on disk`;
      this.#fail("commit needs a quorum on disk", detail);
    }
    for (let index = this.global.commit + 1; index <= commit; index += 1) {
      this.global.commitNext(leader.log.term(index) ?? 0, ledTerm);
    }
    for (const other of this.#nodes.values()) {
      if (other.leads > ledTerm) this.#checkHasCommitted(other, other.leads, commit);
    }
  }

  #checkRestore(node: ObservedNode, meta: SnapshotMeta): void {
    this.global.checkSnapshot(meta, `${node.id} restores`);
    if (meta.index <= node.handedOut) {
      const detail = `${node.id}: snapshot ${meta.index} rolls back applied index ${node.handedOut}`;
      this.#fail("commit never goes back", detail);
    }
    node.handedOut = meta.index;
    node.commit = Math.max(node.commit, meta.index);
  }

  /** A corrupt snapshot leaves the log unchanged, so the shadow log is rebuilt from the disk. */
  snapshotWasCorrupt(id: string, bootstrap: Membership): void {
    const node = this.#node(id);
    const { life, leads, term, vote, commit, handedOut, applied } = node;
    this.started(id, node.disk, bootstrap, handedOut);
    const preserved = { life, leads, term, vote, commit, handedOut, applied };
    Object.assign(this.#node(id), preserved);
  }

  #withSnapshot(node: ObservedNode, meta: SnapshotMeta): ShadowLog {
    const log = new ShadowLog({ index: 0, term: 0, membership: meta.membership });
    this.global.checkSnapshot(meta, `${node.id} receives a snapshot`);
    log.replaceWith(meta);
    return log;
  }

  #readEntries(disk: DurableLog, from: number): readonly Entry[] {
    const end = disk.lastIndex() + 1;
    return disk.entries(from as LogIndex, end as LogIndex, Infinity);
  }

  #node(id: string): ObservedNode {
    const node = this.#nodes.get(id);
    if (node === undefined) throw new Error(`node ${id} is unknown to the checkers`);
    return node;
  }

  #fail(rule: Rule, detail: string): never {
    throw new Violation(rule, detail);
  }
}
