// The interface of the consensus and replication projects.
import type { Host } from "./host.js";

/** One Raft server (figure 2 of the paper). A crash discards the object, and a restart creates a new one. */
export interface RaftNode {
  readonly host: RaftHost;
  /** Called first, also after a crash. */
  start(): void;
  onTimer(name: string): void;
  onMessage(from: string, message: Message): void;
  status(): Status;
  /** For "replication". A leader appends the command to its log and returns true. Other nodes return false. */
  propose(command: string): boolean;
  /**
   * For "snapshot". Saves a snapshot, and discards the entries that it covers.
   *
   * @param index the last applied entry
   * @param data the state machine after that entry
   */
  compact(index: number, data: string): void;
}

export interface Status {
  readonly role: "follower" | "candidate" | "leader";
  readonly term: number;
}

/** A suggestion. The messages are yours to design. */
export type Message = { readonly term: number } & (
  | { type: "RequestVote"; lastLogIndex: number; lastLogTerm: number }
  | { type: "RequestVoteResponse"; voteGranted: boolean }
  | {
      type: "AppendEntries";
      prevLogIndex: number;
      prevLogTerm: number;
      entries: Entry[];
      leaderCommit: number;
    }
  // On success, the logs match up to `index`. Otherwise, they cannot match past it.
  | { type: "AppendEntriesResponse"; success: boolean; index: number }
  | { type: "InstallSnapshot"; snapshot: Snapshot }
);

export interface RaftHost extends Host {
  /** The IDs of the other nodes. Empty in a cluster of one. */
  readonly peers: readonly string[];
  /** A copy of the state that was last saved. Initially: term 0, no vote and an empty log. */
  load(): PersistentState;
  /** Atomically replaces the content of the disk with a copy of `state`, which is durable on return. */
  save(state: PersistentState): void;
  /** Gives a committed entry to the state machine, in index order. A restart empties the state machine. */
  apply(index: number, entry: Entry): void;
  /** For "snapshot". Replaces the state machine. The next entry to apply is `snapshot.index + 1`. */
  restore(snapshot: Snapshot): void;
}

export interface PersistentState {
  currentTerm: number;
  votedFor: string | null;
  /** `log[0]` is entry 1, or the first entry after the snapshot. */
  log: Entry[];
  snapshot?: Snapshot | undefined;
}

export interface Entry {
  readonly term: number;
  /** Null in a no-op entry, if your leader appends one. */
  readonly command: string | null;
}

export interface Snapshot {
  /** The index and term of the last entry that it covers. */
  readonly index: number;
  readonly term: number;
  readonly data: string;
}
