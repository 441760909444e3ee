// Creates a single-server cluster from one server's disk after the others are permanently lost. This is outside
// the Raft protocol. The caller must ensure that the old cluster stays down, and entries committed without this
// server are lost.
import { crc32c } from "node:zlib";
import {
  emptyMembership,
  encodeMembership,
  invariant,
  type LogIndex,
  logIndex,
  type Member,
  type Membership,
  nodeId,
  type Term,
  term,
  type Write,
} from "./core/index.js";
import { MembershipLog } from "./core/membership-log.js";
import { RaftLog } from "./core/raft-log.js";
import type { RaftStorage, StorageIdentity } from "./storage/index.js";

/** A summary of one server's persistent Raft state. */
export interface PersistedStateSummary {
  /** The configuration in effect. */
  readonly membership: Membership;
  readonly lastIndex: LogIndex;
  /** Term of the last entry. */
  readonly lastTerm: Term;
  /** The latest term that the server has seen. */
  readonly term: Term;
  /** The highest index known to be committed. Later entries may have been committed too. */
  readonly commit: LogIndex;
  /** 0 if there is no snapshot. */
  readonly snapshotIndex: LogIndex;
}

/** Reads the whole log. @throws LogCorrupt */
export function summarizeStorage(storage: RaftStorage): PersistedStateSummary {
  const { hardState } = storage;
  const snapshotIndex = storage.snapshot()?.index ?? logIndex(0);
  const commit = logIndex(Math.max(hardState.commit, snapshotIndex));
  const log = new RaftLog(storage, commit, snapshotIndex);
  const { membership } = MembershipLog.scan(log, storage.membership).current;
  const { lastIndex, lastTerm } = log;
  return { membership, lastIndex, lastTerm, term: hardState.term, commit, snapshotIndex };
}

/**
 * The gap between the server's last known term and the new cluster's first. The old cluster may have held more
 * elections, and entries of the two clusters must never share a term.
 */
const RECOVERY_TERM_GAP = 1_000_000;

/**
 * Makes this directory's server the only voter of a new cluster, whose log starts after `state`. The identity
 * changes first, so the old cluster cannot use the directory after a crash partway through. In that case, call
 * this function again.
 * @param mesh the new cluster, with an ID that was never used, and any other clusters that it replaces
 * @param snapshot replaces the stored snapshot and the log. Its content may still read them.
 * @throws StorageFailure, LogCorrupt, and any error from the content
 */
export async function forceNewCluster(
  storage: RaftStorage,
  mesh: Parameters<RaftStorage["supersede"]>[0],
  snapshot: BootstrapSnapshot,
): Promise<void> {
  const { identity } = storage;
  invariant(identity !== undefined, "cannot recover from a data directory without state");
  const summary = summarizeStorage(storage);
  invariant(snapshot.index > summary.lastIndex, "the new log must start after the old one");
  const id = nodeId(identity.serverId);
  const { voters, outgoing, learners } = summary.membership;
  const self = [...voters, ...outgoing, ...learners].find((member) => member.id === id);
  invariant(self !== undefined, `${id} is not a member of the configuration in its own log`);
  await storage.supersede(mesh, firstTerm(summary));
  await installSnapshot(storage, self, snapshot);
  await appendInitialMembership(storage, self, { index: snapshot.index, term: summary.term });
}

/**
 * Whether `forceNewCluster` was interrupted. The directory then has the new cluster's identity but the old cluster's
 * members, so the server must not start.
 */
export function isRecoveryIncomplete({ identity, hardState }: RaftStorage): boolean {
  return hardState.term < (identity?.beginsAtTerm ?? 0);
}

/** The snapshot with which a new cluster starts. */
export interface BootstrapSnapshot {
  /** The index and term of the last entry that the snapshot covers. */
  readonly index: number;
  readonly term: number;
  readonly content: AsyncIterable<Uint8Array>;
}

/**
 * Bootstraps a single-voter cluster from a snapshot, in a directory without state. If it fails, the directory
 * must be emptied.
 * @throws StorageFailure, and any error from the content
 */
export async function bootstrapFromSnapshot(
  storage: RaftStorage,
  self: Member,
  mesh: Pick<StorageIdentity, "meshId" | "meshName" | "supersedes">,
  snapshot: BootstrapSnapshot,
): Promise<void> {
  await storage.initialise({ serverId: self.id, ...mesh }, singleVoterMembership(self));
  await installSnapshot(storage, self, snapshot);
  await appendInitialMembership(storage, self, snapshot);
}

/** Atomically replaces the snapshot and the log, as a snapshot from a leader does. */
async function installSnapshot(
  storage: RaftStorage,
  self: Member,
  snapshot: BootstrapSnapshot,
): Promise<void> {
  const singleVoter = singleVoterMembership(self);
  const index = logIndex(snapshot.index);
  const meta = {
    index,
    term: term(snapshot.term),
    membership: singleVoter,
    sizeBytes: 0,
    checksum: 0,
  };
  for await (const data of snapshot.content) {
    await storage.write([chunkWrite({ meta, offset: meta.sizeBytes, data, done: false })]);
    meta.checksum = crc32c(data, meta.checksum);
    meta.sizeBytes += data.byteLength;
  }
  const lastChunk = { meta, offset: meta.sizeBytes, data: new Uint8Array(), done: true };
  const [outcome] = await storage.write([chunkWrite(lastChunk)]);
  invariant(outcome === "durable", "the snapshot is corrupt");
}

function firstTerm(last: { readonly term: number }): Term {
  return term(last.term + RECOVERY_TERM_GAP);
}

/** Appends the new cluster's first entry, a single-voter configuration, after `last`. */
async function appendInitialMembership(
  storage: RaftStorage,
  self: Member,
  last: Pick<BootstrapSnapshot, "index" | "term">,
): Promise<void> {
  const newTerm = firstTerm(last);
  const index = logIndex(last.index + 1);
  const data = encodeMembership(singleVoterMembership(self));
  const entry = { index, term: newTerm, kind: "membership", data } as const;
  const hardState = { term: newTerm, vote: self.id, commit: index };
  await storage.write([{ ...EMPTY_WRITE, hardState, entries: [entry] }]);
}

const EMPTY_WRITE: Write = {
  sequence: 1,
  hardState: undefined,
  entries: [],
  snapshotChunk: undefined,
  messagesAfter: [],
};

function chunkWrite(snapshotChunk: NonNullable<Write["snapshotChunk"]>): Write {
  return { ...EMPTY_WRITE, snapshotChunk };
}

function singleVoterMembership(self: Member): Membership {
  return { ...emptyMembership, voters: [self] };
}
