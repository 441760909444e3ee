// Tests snapshots and log compaction in a cluster, including restarts and followers that need compacted
// entries.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { type LogIndex, logIndex, nodeId } from "../../../src/raft/index.js";
import { InMemoryCluster, type Server } from "./in-memory-cluster.js";
import { rejectedWith, gate, Journal } from "../../support/raft/journal-machine.js";

const WAIT_OPTIONS = { timeout: 20_000, interval: 10 };
const KEEP_ENTRIES = 50;
const EVERY_ENTRIES = 200;

let cluster: InMemoryCluster;
let snapshotFailures: unknown[];

beforeEach(async () => {
  snapshotFailures = [];
  cluster = await InMemoryCluster.start({
    segmentBytes: 4 * 1024,
    node: {
      snapshots: { everyEntries: EVERY_ENTRIES, keepEntries: KEEP_ENTRIES },
      onSnapshotFailed: (error) => snapshotFailures.push(error),
    },
  });
});

afterEach(async () => {
  for (const release of gateOpeners.splice(0)) release();
  const fatalErrors = [...cluster.servers.values()].flatMap((server) => server.fatalErrors);
  await cluster.stop();
  expect(fatalErrors).toEqual([]);
});

/** Opens the gates after each test, even a failed one. */
const gateOpeners: (() => void)[] = [];

/** Passes a closed gate to `install` and returns the function that opens it. */
function installGate(install: (closed: Promise<void>) => void): () => void {
  const { closed, open } = gate();
  gateOpeners.push(open);
  install(closed);
  return open;
}

function servers(): readonly Server[] {
  return [...cluster.servers.values()];
}

function waitForLeader(): Promise<Server> {
  return vi.waitFor(() => cluster.leader(), WAIT_OPTIONS);
}

/** Acknowledged commands, in order. */
const acknowledged: string[] = [];
beforeEach(() => void acknowledged.splice(0));

/** Commits `count` commands in small batches. */
async function commitCommands(leader: Server, count: number): Promise<void> {
  for (let done = 0; done < count; done += 20) {
    const commands = Array.from({ length: 20 }, (_, at) => `${acknowledged.length + at}`);
    await Promise.all(commands.map((text) => leader.node.commit(Buffer.from(text))));
    acknowledged.push(...commands);
  }
}

/** Commits commands until the leader has compacted the entry after `index`. */
async function loadUntilCompactedPast(index: LogIndex): Promise<void> {
  const leader = await waitForLeader();
  await vi.waitFor(async () => {
    await commitCommands(leader, 20);
    expect(leader.storage.firstIndex()).toBeGreaterThan(index + 1);
  }, WAIT_OPTIONS);
}

async function waitForAllApplied(): Promise<void> {
  await vi.waitFor(() => {
    for (const { applied } of servers()) expect(applied).toEqual(acknowledged);
  }, WAIT_OPTIONS);
}

describe("under load", () => {
  test("every server takes snapshots and compacts its log as configured", async () => {
    await commitCommands(await waitForLeader(), 2_000);

    await waitForAllApplied();
    await vi.waitFor(() => {
      for (const { node, storage } of servers()) {
        expect(node.snapshotIndex).toBeGreaterThan(2_000 - 2 * EVERY_ENTRIES);
        expect(storage.firstIndex()).toBeGreaterThan(2_000 - 4 * EVERY_ENTRIES);
        expect(storage.firstIndex()).toBeLessThanOrEqual(node.lastIndex - KEEP_ENTRIES + 1);
      }
    }, WAIT_OPTIONS);
  });

  test("all servers restart from snapshot and log without losing acknowledged commands", async () => {
    await commitCommands(await waitForLeader(), 1_000);
    await vi.waitUntil(() => servers().every(({ node }) => node.snapshotIndex > 0), WAIT_OPTIONS);
    const ids = servers().map(({ id }) => id);
    for (const id of ids) await cluster.stopServer(id);

    for (const id of ids) await cluster.startServer(id);
    await commitCommands(await waitForLeader(), 20);

    await waitForAllApplied();
    for (const { machine, storage } of servers()) {
      expect(machine.restored).toHaveLength(1);
      expect(storage.firstIndex()).toBeGreaterThan(1);
    }
  });

  test("a lagging server catches up from a snapshot while the leader keeps committing", async () => {
    await waitForLeader();
    const lagging = cluster.follower();
    const laggingLastIndex = lagging.node.lastIndex;
    await cluster.stopServer(lagging.id);
    await loadUntilCompactedPast(laggingLastIndex);

    const restarted = await cluster.startServer(lagging.id);
    await commitCommands(await waitForLeader(), 1_000);

    await waitForAllApplied();
    expect(restarted.machine.restored.at(-1)).toBeGreaterThan(laggingLastIndex);
  });

  test("a server that joins with an empty disk gets a snapshot and becomes a voter", async () => {
    await loadUntilCompactedPast(logIndex(1));
    const leader = await waitForLeader();
    const id = nodeId("d");
    const joined = await cluster.startServer(id);
    const member = { id, address: "host-d:1" };

    await leader.node.changeMembership([{ kind: "add-learner", member }]);
    await commitCommands(leader, 500);
    await waitForAllApplied();
    await leader.node.changeMembership([{ kind: "add-voter", member }]);

    expect(joined.machine.restored[0]).toBeGreaterThan(1);
    await leader.node.transferLeadership(id);
    await commitCommands(await waitForLeader(), 20);
    expect(cluster.leader().id).toBe(id);
    await waitForAllApplied();
  });
});

describe("while a state machine restores its snapshot", () => {
  /** Restarts a follower whose restore blocks until `release` is called. */
  async function restartWithBlockedRestore(): Promise<{
    readonly server: Server;
    readonly release: () => void;
  }> {
    await commitCommands(await waitForLeader(), 500);
    const { id, node } = cluster.follower();
    await vi.waitUntil(() => node.snapshotIndex > 0, WAIT_OPTIONS);
    const machine = new Journal();
    const release = installGate((closed) => void (machine.restoreGate = closed));
    await cluster.stopServer(id);
    const server = await cluster.startServer(id, machine);
    await vi.waitUntil(() => machine.restoresStarted > 0, WAIT_OPTIONS);
    return { server, release };
  }

  test("the server votes and acknowledges, so it counts towards a quorum", async () => {
    const { server, release } = await restartWithBlockedRestore();
    const before = await waitForLeader();

    // when the leader stops, so that its successor needs this server's vote and acknowledgements
    await cluster.stopServer(before.id);
    const after = await vi.waitFor(() => {
      const leader = cluster.leader();
      // The restoring server may win the election, and then transfers leadership.
      expect(leader.id).not.toBe(server.id);
      return leader;
    }, WAIT_OPTIONS);
    await commitCommands(after, 200);

    // then it did all of that without applying anything
    expect(server.machine.restoresStarted).toBe(1);
    expect(server.node.appliedIndex).toBe(0);
    release();
    await cluster.startServer(before.id);
    await waitForAllApplied();
  });

  test("a read on that server waits for the restore", async () => {
    const { server, release } = await restartWithBlockedRestore();
    const { node, machine } = server;
    await node.waitForLeader();
    // A read times out if the commits take long, so it is repeated.
    const appliedAtRead = vi.waitFor(() => node.readIndex().then(() => machine.applied.length));
    await commitCommands(await waitForLeader(), 100);
    expect(machine.applied).toEqual([]);

    release();

    expect(await appliedAtRead).toBeGreaterThanOrEqual(500);
  });
});

describe("while a snapshot is taken", () => {
  test("commits continue, and the snapshot reflects the index at which it started", async () => {
    const leader = await waitForLeader();
    await commitCommands(leader, 100);
    const release = installGate((closed) => void (leader.machine.snapshotGate = closed));
    const startIndex = leader.node.appliedIndex;

    const snapshot = leader.node.takeSnapshot();
    await commitCommands(leader, 100);
    expect(leader.node.snapshotIndex).toBe(0);
    release();

    expect((await snapshot)?.index).toBe(startIndex);
    expect(leader.node.snapshotIndex).toBe(startIndex);
    await cluster.stopServer(leader.id);
    await cluster.startServer(leader.id);
    await waitForAllApplied();
  });

  test("it is abandoned if the node stops", async () => {
    const leader = await waitForLeader();
    const { machine } = leader;
    await commitCommands(leader, EVERY_ENTRIES - 40);
    const release = installGate((closed) => void (machine.snapshotGate = closed));
    const snapshot = leader.node.takeSnapshot();
    await vi.waitUntil(() => machine.chunksRequested > 0, WAIT_OPTIONS);

    const stopped = leader.node.stop();
    release();

    await stopped;
    expect(await snapshot).toBeUndefined();
    expect(leader.node.snapshotIndex).toBe(0);
  });
});

describe("a state machine", () => {
  test("that cannot take a snapshot is retried, and commits continue", async () => {
    const leader = await waitForLeader();
    const failure = new Error("the store does not respond");
    leader.machine.snapshotFailure = failure;

    await commitCommands(leader, EVERY_ENTRIES + 100);
    await vi.waitUntil(() => snapshotFailures.length > 0, WAIT_OPTIONS);
    await expect(leader.node.takeSnapshot()).rejects.toThrow(failure);
    leader.machine.snapshotFailure = undefined;
    await commitCommands(leader, EVERY_ENTRIES + 100);

    await vi.waitUntil(() => leader.node.snapshotIndex > 0, WAIT_OPTIONS);
    expect(snapshotFailures).toContain(failure);
  });

  test("that fails while its snapshot is written can take another one", async () => {
    const leader = await waitForLeader();
    await commitCommands(leader, 150);
    const failure = new Error("the store is unavailable");
    leader.machine.snapshotGate = rejectedWith(failure);

    await expect(leader.node.takeSnapshot()).rejects.toThrow(failure);

    leader.machine.snapshotGate = Promise.resolve();
    await commitCommands(leader, 20);
    const snapshot = await leader.node.takeSnapshot();
    expect(snapshot?.index).toBe(leader.node.snapshotIndex);
    expect(leader.node.snapshotIndex).toBeGreaterThan(150);
  });

  test("may return an older snapshot, after which a restart replays the log", async () => {
    const leader = await waitForLeader();
    leader.machine.snapshotLag = 30;
    await commitCommands(leader, 100);
    const applied = leader.node.appliedIndex;

    const snapshot = await leader.node.takeSnapshot();
    await cluster.stopServer(leader.id);
    const restarted = await cluster.startServer(leader.id);

    expect(snapshot?.index).toBe(applied - 30);
    await waitForAllApplied();
    expect(restarted.machine.restored).toEqual([snapshot?.index]);
  });

  test("can limit compaction, regardless of snapshots", async () => {
    const leader = await waitForLeader();
    leader.machine.compactThrough = logIndex(100);

    await commitCommands(leader, 1_000);
    await vi.waitUntil(() => leader.node.snapshotIndex > 500, WAIT_OPTIONS);
    const others = servers().filter(({ id }) => id !== leader.id);
    await vi.waitUntil(
      () => others.every(({ storage }) => storage.firstIndex() > 500),
      WAIT_OPTIONS,
    );
    expect(leader.storage.firstIndex()).toBeLessThanOrEqual(101);
    leader.machine.compactThrough = undefined;

    await vi.waitUntil(() => leader.storage.firstIndex() > 500, WAIT_OPTIONS);
  });
});
