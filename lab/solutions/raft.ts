// A solution of the consensus and replication projects: figures 2 and 13 of the Raft paper.
import type {
  Entry,
  Message,
  PersistentState,
  RaftHost,
  Snapshot,
  Status,
} from "../interfaces/raft.js";

const HEARTBEAT_INTERVAL_MS = 100;
const MIN_ELECTION_TIMEOUT_MS = 400;

type MessageOf<Type> = Extract<Message, { type: Type }>;

export class RaftNode {
  readonly #state: PersistentState;
  #role: Status["role"] = "follower";
  /** Entries are applied as they commit, so this is also the paper's lastApplied. */
  #commitIndex = 0;
  readonly #votes = new Set<string>();
  readonly #nextIndex = new Map<string, number>();
  readonly #matchIndex = new Map<string, number>();

  constructor(readonly host: RaftHost) {
    this.#state = host.load();
  }

  start(): void {
    if (this.#state.snapshot !== undefined) this.#restore(this.#state.snapshot);
    this.#resetElectionTimer();
  }

  status(): Status {
    return { role: this.#role, term: this.#state.currentTerm };
  }

  onTimer(name: string): void {
    if (name === "election") this.#campaign();
    else if (this.#role === "leader") this.#broadcast();
  }

  onMessage(from: string, message: Message): void {
    if (message.term > this.#state.currentTerm) this.#enterTerm(message.term, null);
    if (message.term < this.#state.currentTerm) this.#rejectOutdated(from, message);
    else if (message.type === "RequestVote") this.#onVoteRequest(from, message);
    else if (message.type === "AppendEntries") this.#onAppend(from, message);
    else if (message.type === "InstallSnapshot") this.#onSnapshot(from, message.snapshot);
    else if (message.type === "AppendEntriesResponse") this.#onAppendResponse(from, message);
    else if (message.voteGranted) this.#countVote(from);
  }

  propose(command: string): boolean {
    if (this.#role !== "leader") return false;
    this.#state.log.push({ term: this.#state.currentTerm, command });
    this.host.save(this.#state);
    this.#broadcast();
    this.#advanceCommit();
    return true;
  }

  compact(index: number, data: string): void {
    this.#saveSnapshot({ index, term: this.#termAt(index), data });
  }

  // Elections (§5.2)

  #enterTerm(term: number, votedFor: string | null): void {
    if (this.#role === "leader") this.#resetElectionTimer();
    this.#role = "follower";
    this.#state.currentTerm = term;
    this.#state.votedFor = votedFor;
    this.host.save(this.#state);
  }

  /** The response tells the sender of a request that its term is over. */
  #rejectOutdated(from: string, { type }: Message): void {
    const term = this.#state.currentTerm;
    if (type === "RequestVote")
      this.host.send(from, { type: "RequestVoteResponse", term, voteGranted: false });
    else if (!type.endsWith("Response")) this.#respond(from, false, this.#lastIndex());
  }

  #resetElectionTimer(): void {
    this.host.setTimer("election", MIN_ELECTION_TIMEOUT_MS * (1 + this.host.random()));
  }

  #campaign(): void {
    const term = this.#state.currentTerm + 1;
    this.#enterTerm(term, this.host.id);
    this.#role = "candidate";
    this.#resetElectionTimer();
    const lastLogIndex = this.#lastIndex();
    const lastLogTerm = this.#termAt(lastLogIndex);
    for (const peer of this.host.peers) {
      this.host.send(peer, { type: "RequestVote", term, lastLogIndex, lastLogTerm });
    }
    this.#votes.clear();
    this.#countVote(this.host.id);
  }

  #onVoteRequest(from: string, request: MessageOf<"RequestVote">): void {
    const lastTerm = this.#termAt(this.#lastIndex());
    const isUpToDate =
      request.lastLogTerm === lastTerm
        ? request.lastLogIndex >= this.#lastIndex()
        : request.lastLogTerm > lastTerm;
    const voteGranted = isUpToDate && (this.#state.votedFor ?? from) === from;
    if (voteGranted) {
      this.#state.votedFor = from;
      this.host.save(this.#state);
      this.#resetElectionTimer();
    }
    this.host.send(from, { type: "RequestVoteResponse", term: request.term, voteGranted });
  }

  #countVote(from: string): void {
    this.#votes.add(from);
    if (this.#role !== "candidate" || !this.#isMajority(this.#votes.size)) return;
    this.#role = "leader";
    this.host.clearTimer("election");
    this.#matchIndex.clear();
    for (const peer of this.host.peers) this.#nextIndex.set(peer, this.#lastIndex() + 1);
    this.#broadcast();
  }

  #isMajority(count: number): boolean {
    return count > (this.host.peers.length + 1) / 2;
  }

  // The leader's side of replication (§5.3)

  #broadcast(): void {
    for (const peer of this.host.peers) this.#replicate(peer);
    this.host.setTimer("heartbeat", HEARTBEAT_INTERVAL_MS);
  }

  #replicate(peer: string): void {
    const { currentTerm: term, snapshot } = this.#state;
    const prevLogIndex = (this.#nextIndex.get(peer) ?? 1) - 1;
    if (prevLogIndex < this.#snapshotIndex()) {
      this.host.send(peer, { type: "InstallSnapshot", term, snapshot });
      return;
    }
    this.host.send(peer, {
      type: "AppendEntries",
      term,
      prevLogIndex,
      prevLogTerm: this.#termAt(prevLogIndex),
      entries: this.#entriesAfter(prevLogIndex),
      leaderCommit: this.#commitIndex,
    });
  }

  #onAppendResponse(from: string, { success, index }: MessageOf<"AppendEntriesResponse">): void {
    if (this.#role !== "leader" || index < (this.#matchIndex.get(from) ?? 0)) return;
    if (success) {
      this.#matchIndex.set(from, index);
      this.#nextIndex.set(from, index + 1);
      this.#advanceCommit();
    } else if (index + 1 < (this.#nextIndex.get(from) ?? 1)) {
      this.#nextIndex.set(from, index + 1);
      this.#replicate(from);
    }
  }

  #advanceCommit(): void {
    for (let index = this.#lastIndex(); index > this.#commitIndex; index -= 1) {
      // An entry of an earlier term commits only through a later one (§5.4.2).
      if (this.#termAt(index) !== this.#state.currentTerm) return;
      const followers = [...this.#matchIndex.values()].filter((match) => match >= index);
      if (this.#isMajority(followers.length + 1)) this.#commit(index);
    }
  }

  // The follower's side of replication (§5.3)

  #followLeader(): void {
    this.#role = "follower";
    this.#resetElectionTimer();
  }

  #onAppend(from: string, request: MessageOf<"AppendEntries">): void {
    this.#followLeader();
    const { prevLogIndex, prevLogTerm, entries, leaderCommit } = request;
    if (!this.#hasEntry(prevLogIndex, prevLogTerm)) {
      this.#respond(from, false, Math.min(prevLogIndex - 1, this.#lastIndex()));
      return;
    }
    // Truncate only at a conflict, because a delayed request can be shorter than the log.
    const firstNew = entries.findIndex(
      ({ term }, offset) => !this.#hasEntry(prevLogIndex + 1 + offset, term),
    );
    if (firstNew >= 0) {
      const kept = this.#state.log.slice(0, prevLogIndex + firstNew - this.#snapshotIndex());
      this.#state.log = kept.concat(entries.slice(firstNew));
      this.host.save(this.#state);
    }
    const lastNewIndex = prevLogIndex + entries.length;
    this.#commit(Math.min(leaderCommit, lastNewIndex));
    this.#respond(from, true, lastNewIndex);
  }

  #respond(leader: string, success: boolean, index: number): void {
    const term = this.#state.currentTerm;
    this.host.send(leader, { type: "AppendEntriesResponse", term, success, index });
  }

  // Snapshots (§7)

  #onSnapshot(from: string, snapshot: Snapshot): void {
    this.#followLeader();
    if (snapshot.index > this.#commitIndex) {
      this.#saveSnapshot(snapshot);
      this.#restore(snapshot);
    }
    this.#respond(from, true, snapshot.index);
  }

  #saveSnapshot(snapshot: Snapshot): void {
    const { index, term } = snapshot;
    this.#state.log = this.#hasEntry(index, term) ? this.#entriesAfter(index) : [];
    this.#state.snapshot = snapshot;
    this.host.save(this.#state);
  }

  #restore(snapshot: Snapshot): void {
    this.#commitIndex = snapshot.index;
    this.host.restore(snapshot);
  }

  // The log

  #commit(index: number): void {
    for (const entry of this.#entriesAfter(this.#commitIndex)) {
      if (this.#commitIndex >= index) return;
      this.#commitIndex += 1;
      this.host.apply(this.#commitIndex, entry);
    }
  }

  /** Compacted entries are committed, so they match the leader's. */
  #hasEntry(index: number, term: number): boolean {
    return index <= this.#snapshotIndex() || this.#termAt(index) === term;
  }

  /** 0 if there is no such entry. */
  #termAt(index: number): number {
    const { log, snapshot } = this.#state;
    if (index === snapshot?.index) return snapshot.term;
    return log[index - this.#snapshotIndex() - 1]?.term ?? 0;
  }

  #entriesAfter(index: number): Entry[] {
    return this.#state.log.slice(index - this.#snapshotIndex());
  }

  #snapshotIndex(): number {
    return this.#state.snapshot?.index ?? 0;
  }

  #lastIndex(): number {
    return this.#snapshotIndex() + this.#state.log.length;
  }
}
