// Tests the core's interface to its driver: options, Ready batches and idleness.
import { describe, expect, it } from "vitest";
import {
  emptyMembership,
  InvariantViolation,
  logIndex,
  nodeId,
  RaftCore,
  term,
} from "../../../../src/raft/core/index.js";
import { membershipOf } from "../../../support/raft-scenario-cluster.js";
import { ScenarioDisk } from "../../../support/raft-scenario-disk.js";
import type { Message, RaftCoreOptions, Ready } from "../../../../src/raft/core/index.js";

const [A, B, C] = [nodeId("A"), nodeId("B"), nodeId("C")];

function start(overrides: Partial<RaftCoreOptions> = {}): { core: RaftCore; disk: ScenarioDisk } {
  const disk = new ScenarioDisk();
  const core = new RaftCore({
    id: A,
    log: disk,
    hardState: disk.hardState,
    membership: membershipOf([A]),
    applied: logIndex(0),
    random: () => 0,
    ...overrides,
  });
  return { core, disk };
}

/** Processes and returns all Ready batches. */
function processReady({ core, disk }: ReturnType<typeof start>): Ready[] {
  const batches: Ready[] = [];
  while (core.hasReady()) {
    const ready = core.ready();
    batches.push(ready);
    if (ready.write !== undefined) {
      disk.write(ready.write);
      core.persisted(ready.write.sequence);
    }
    const last = ready.committed.at(-1);
    if (last !== undefined) core.applied(last.index);
  }
  return batches;
}

const bytes = (text: string) => new TextEncoder().encode(text);

describe("a leader with an idle heartbeat interval", () => {
  function elect() {
    const timing = { electionTicks: 12, heartbeatTicks: 2, idleHeartbeatTicks: 4 };
    const membership = membershipOf([A, B, C]);
    const leader = start({ ...timing, membership });
    const servers = new Map([B, C].map((id) => [id, start({ ...timing, membership, id })]));
    servers.set(A, leader);
    const deliver = (isLost: (message: Message) => boolean): Message[] => {
      const sent = [...servers.values()]
        .flatMap(processReady)
        .flatMap(({ messages, write }) => [...messages, ...(write?.messagesAfter ?? [])]);
      for (const message of sent) if (!isLost(message)) servers.get(message.to)?.core.step(message);
      return sent.length === 0 ? [] : [...sent, ...deliver(isLost)];
    };
    /** Runs one check-quorum period, and returns the ticks at which heartbeats were sent. */
    const runPeriod = (isLost: (message: Message) => boolean = () => false): number[] =>
      Array.from({ length: 12 }, (_, at) => at + 1).filter(() => {
        for (const { core } of servers.values()) core.tick();
        return deliver(isLost).some(({ kind }) => kind === "heartbeat");
      });
    leader.core.campaign();
    deliver(() => false);
    return { core: leader.core, runPeriod, firstPeriod: runPeriod() };
  }

  it("uses it, except at the start of a check-quorum period", () => {
    const { firstPeriod, runPeriod } = elect();
    expect(firstPeriod).toEqual([2, 6, 10, 12]);
    expect(runPeriod()).toEqual([4, 8, 12]);
  });

  it("returns to the normal interval if a follower does not respond", () => {
    expect(elect().runPeriod(({ from }) => from === C)).toEqual([4, 6, 8, 10, 12]);
  });

  it("returns to the normal interval while a follower lacks an entry", () => {
    const { core, runPeriod } = elect();
    core.propose([bytes("a")]);
    const ticks = runPeriod(({ to, kind }) => to === C && kind === "append-request");
    expect(ticks).toEqual([2, 4, 6, 8, 10, 12]);
  });
});

describe("a core", () => {
  it.each<[string, Partial<RaftCoreOptions>]>([
    [
      "a heartbeat interval as long as the election timeout",
      { electionTicks: 3, heartbeatTicks: 3 },
    ],
    ["an idle heartbeat interval as long as the election timeout", { idleHeartbeatTicks: 10 }],
    ["an in-flight window of zero", { maxInflightMessages: 0 }],
    ["a priority that is out of range", { leadershipPriority: 11 }],
    ["a log that is ahead of the term on disk", { log: logOf(2), hardState: stateAt(1) }],
    ["an applied index past the log", { applied: logIndex(1) }],
  ])("rejects options with %s", (_, overrides) => {
    expect(() => start(overrides)).toThrow(InvariantViolation);
  });

  it("has no Ready batch when all work is done", () => {
    const single = start();
    single.core.campaign();
    processReady(single);
    expect(single.core.hasReady()).toBe(false);
    single.core.propose([bytes("a")]);
    expect(single.core.hasReady()).toBe(true);
    processReady(single);
    expect(single.core.hasReady()).toBe(false);
    expect(single.core.status()).toMatchObject({ role: "leader", commit: 2, applied: 2 });
  });

  it("numbers its writes consecutively from 1, and does not write for a commit alone", () => {
    const single = start();
    single.core.campaign();
    const batches = processReady(single);
    single.core.propose([bytes("a"), bytes("b")]);
    batches.push(...processReady(single));
    const writes = batches.flatMap(({ write }) => (write === undefined ? [] : [write]));
    expect(writes.map(({ sequence }) => sequence)).toEqual([1, 2, 3]);
    expect(writes.map(({ entries }) => entries.length)).toEqual([0, 1, 2]);
  });

  it("combines proposals that arrive between two batches", () => {
    const single = start();
    single.core.campaign();
    processReady(single);
    expect(single.core.propose([bytes("a")])).toMatchObject({ kind: "accepted", index: 2 });
    expect(single.core.propose([bytes("b"), bytes("c")])).toMatchObject({ index: 3, term: 1 });
    expect(single.core.ready().write?.entries).toHaveLength(3);
  });

  it("responds to every read exactly once, with or without an index", () => {
    const single = start();
    single.core.readIndex(1);
    single.core.campaign();
    const batches = processReady(single);
    single.core.readIndex(2);
    single.core.readIndex(3);
    batches.push(...processReady(single));
    expect(batches.flatMap(({ reads }) => reads)).toEqual([
      { requestId: 1, readIndex: undefined },
      { requestId: 2, readIndex: 1 },
      { requestId: 3, readIndex: 1 },
    ]);
  });

  it("fails reads beyond maxPendingReads", () => {
    const follower = start({ membership: membershipOf([A, B, C]), maxPendingReads: 1 });
    follower.core.step({
      kind: "heartbeat",
      from: B,
      to: A,
      term: term(1),
      commit: logIndex(0),
      readRound: 0,
    });
    follower.core.readIndex(1);
    follower.core.readIndex(2);
    const reads = processReady(follower).flatMap((ready) => ready.reads);
    expect(reads).toEqual([{ requestId: 2, readIndex: undefined }]);
  });

  it("does not match a response from before a restart to a later read", () => {
    // given a read that was forwarded before a restart
    const heartbeat: Message = {
      kind: "heartbeat",
      from: B,
      to: A,
      term: term(1),
      commit: logIndex(0),
      readRound: 0,
    };
    const forwardRead = (random: () => number) => {
      const node = start({ membership: membershipOf([A, B, C]), random });
      node.core.step(heartbeat);
      node.core.readIndex(1);
      const requests = processReady(node)
        .flatMap(({ messages }) => messages)
        .filter((message) => message.kind === "read-index-request");
      return { node, requestId: requests[0]?.requestId ?? -1 };
    };
    const before = forwardRead(() => 0.25);
    const after = forwardRead(() => 0.75);
    // when its response arrives after the restart, while a read with the same local id is pending
    after.node.core.step({
      kind: "read-index-response",
      from: B,
      to: A,
      term: term(1),
      requestId: before.requestId,
      readIndex: logIndex(0),
    });
    // then no read completes
    expect(processReady(after.node).flatMap(({ reads }) => reads)).toEqual([]);
  });

  it("commits only up to the last entry known to match", () => {
    // given a log that ends with entries from another leader
    const disk = new ScenarioDisk();
    disk.prepare([term(1), term(2), term(2)], term(3), undefined);
    const { core } = start({
      log: disk,
      hardState: disk.hardState,
      membership: membershipOf([A, B, C]),
    });
    // when the leader sends the start of its log with a higher commit index
    core.step({
      kind: "append-request",
      from: B,
      to: A,
      term: term(3),
      prevLogIndex: logIndex(0),
      prevLogTerm: term(0),
      entries: [{ index: logIndex(1), term: term(1), kind: "command", data: bytes("a") }],
      leaderCommit: logIndex(3),
    });
    // then only the matching entry is committed
    expect(core.status()).toMatchObject({ commit: 1, lastIndex: 3 });
  });

  it("returns the configuration at an applied index, for a snapshot", () => {
    const single = start();
    single.core.campaign();
    processReady(single);
    single.core.proposeMembership([{ kind: "add-learner", member: { id: B, address: "b" } }]);
    processReady(single);
    expect(single.core.membershipAt(logIndex(1))?.learners).toEqual([]);
    expect(single.core.membershipAt(logIndex(2))?.learners).toEqual([{ id: B, address: "b" }]);
  });

  it("has an empty configuration before the first one in a joining server's log", () => {
    const { core } = start({ membership: emptyMembership });
    expect(core.membershipAt(logIndex(0))).toEqual(emptyMembership);
  });

  it("waits longer to campaign if its leadership priority is lower", () => {
    const ticksUntilCampaign = (leadershipPriority: number) => {
      const { core } = start({ membership: membershipOf([A, B, C]), leadershipPriority });
      let ticks = 0;
      while (core.status().role === "follower") {
        core.tick();
        ticks += 1;
      }
      return ticks;
    };
    expect(ticksUntilCampaign(10)).toBe(10);
    expect(ticksUntilCampaign(5)).toBe(15);
    expect(ticksUntilCampaign(0)).toBe(20);
  });
});

function logOf(entryTerm: number): ScenarioDisk {
  const disk = new ScenarioDisk();
  disk.prepare([term(entryTerm)], term(entryTerm), undefined);
  return disk;
}

function stateAt(currentTerm: number): ScenarioDisk["hardState"] {
  return { term: term(currentTerm), vote: undefined, commit: logIndex(0) };
}
