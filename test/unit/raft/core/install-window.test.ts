// Tests the window in which a snapshot has replaced the log on disk, but the core has not been notified. The
// core must not read the old entries in that window.
import { expect, it } from "vitest";
import { logIndex, nodeId, RaftCore, term } from "../../../../src/raft/core/index.js";
import { membershipOf } from "../../../support/raft-scenario-cluster.js";
import { ScenarioDisk } from "../../../support/raft-scenario-disk.js";
import type { Message, Term, Write } from "../../../../src/raft/core/index.js";

const [A, B, C] = [nodeId("A"), nodeId("B"), nodeId("C")];
const MEMBERSHIP = membershipOf([A, B, C]);

/** Starts a server whose log is committed up to `commit`. It delivers one committed entry at a time. */
function start(commit: number, entries = 3): { core: RaftCore; disk: ScenarioDisk } {
  const disk = new ScenarioDisk();
  disk.prepare(Array<Term>(entries).fill(term(1)), term(1), undefined);
  disk.hardState = { ...disk.hardState, commit: logIndex(commit) };
  const core = new RaftCore({
    id: A,
    log: disk,
    hardState: disk.hardState,
    membership: MEMBERSHIP,
    applied: logIndex(0),
    random: () => 0,
    maxApplyingBytes: 1,
  });
  return { core, disk };
}

const singleChunkSnapshot: Message = {
  kind: "snapshot-chunk",
  from: B,
  to: A,
  term: term(2),
  meta: {
    index: logIndex(10),
    term: term(2),
    membership: MEMBERSHIP,
    sizeBytes: 4,
    checksum: 0,
  },
  offset: 0,
  data: new Uint8Array(4),
  done: true,
};

/** Replaces the log on disk with the snapshot, without notifying the core. */
function replaceOnDisk(core: RaftCore, disk: ScenarioDisk): Write {
  core.step(singleChunkSnapshot);
  const { write } = core.ready();
  if (write === undefined) throw new Error("the snapshot is not written");
  disk.write(write);
  return write;
}

it("responds to a vote request without reading the replaced log", () => {
  const { core, disk } = start(0);
  replaceOnDisk(core, disk);

  core.step({
    kind: "vote-request",
    from: C,
    to: A,
    term: term(3),
    preVote: true,
    lastLogIndex: logIndex(10),
    lastLogTerm: term(2),
    transfer: false,
  });

  expect(core.ready().messages).toMatchObject([{ kind: "vote-response", to: C, granted: false }]);
});

it("delivers the snapshot instead of the entries that it replaced", () => {
  const { core, disk } = start(3);
  expect(core.ready().committed).toHaveLength(1);
  const { sequence } = replaceOnDisk(core, disk);

  core.applied(logIndex(1));
  expect(core.hasReady()).toBe(false);
  core.persisted(sequence);

  expect(core.ready()).toMatchObject({ restore: { index: 10 }, committed: [] });
});

it("does not campaign while its log is being replaced", () => {
  const { core, disk } = start(0);
  replaceOnDisk(core, disk);

  for (let tick = 0; tick < 40; tick += 1) core.tick();
  core.step({ kind: "timeout-now", from: B, to: A, term: term(2) });

  expect(core.status().role).toBe("follower");
  expect(core.ready().messages.filter(({ kind }) => kind === "vote-request")).toEqual([]);
});

it("does not mark replaced entries as persisted when a later write completes", () => {
  const { core, disk } = start(0, 15);
  const snapshotWrite = replaceOnDisk(core, disk);
  // given a write of a new term that was issued while the log still ended at 15
  core.step({
    kind: "heartbeat",
    from: C,
    to: A,
    term: term(3),
    commit: logIndex(0),
    readRound: 0,
  });
  const { write } = core.ready();

  core.persisted(snapshotWrite.sequence);
  core.persisted(write?.sequence ?? 0);

  expect(core.status()).toMatchObject({ lastIndex: 10, persistedIndex: 10 });
});

it("writes the last snapshot chunk separately from entries", () => {
  const { core } = start(0);
  core.step({
    kind: "append-request",
    from: B,
    to: A,
    term: term(2),
    prevLogIndex: logIndex(3),
    prevLogTerm: term(1),
    entries: [{ index: logIndex(4), term: term(2), kind: "noop", data: new Uint8Array(0) }],
    leaderCommit: logIndex(0),
  });
  core.step(singleChunkSnapshot);

  const writes = [core.ready().write, core.ready().write];

  expect(writes[0]).toMatchObject({ entries: [{ index: 4 }], snapshotChunk: undefined });
  expect(writes[1]).toMatchObject({ entries: [], snapshotChunk: { done: true } });
});
