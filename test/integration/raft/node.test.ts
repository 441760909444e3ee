// Tests the Raft driver with a real clock and real disks.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { InMemoryCluster, type Server } from "./in-memory-cluster.js";

let cluster: InMemoryCluster;

beforeEach(async () => {
  cluster = await InMemoryCluster.start();
});

afterEach(async () => {
  const fatalErrors = [...cluster.servers.values()].flatMap((server) => server.fatalErrors);
  await cluster.stop();
  expect(fatalErrors).toEqual([]);
});

const WAIT_OPTIONS = { timeout: 20_000, interval: 10 };

function waitForLeader(): Promise<Server> {
  return vi.waitFor(() => cluster.leader(), WAIT_OPTIONS);
}

async function propose(server: Server, ...commands: readonly string[]): Promise<void> {
  await Promise.all(commands.map((text) => server.node.commit(Buffer.from(text))));
}

async function waitForAllApplied(commands: readonly string[]): Promise<void> {
  await vi.waitFor(() => {
    for (const { applied } of cluster.servers.values()) expect(applied).toEqual(commands);
  }, WAIT_OPTIONS);
}

test("three nodes elect a leader and apply commands in the same order", async () => {
  const leader = await waitForLeader();

  await propose(leader, "one", "two", "three");

  await waitForAllApplied(["one", "two", "three"]);
});

test("a follower rejects proposals and names the leader", async () => {
  const leader = await waitForLeader();
  const follower = [...cluster.servers.values()].find(({ id }) => id !== leader.id);

  const proposal = follower?.node.propose(Buffer.from("here?"));

  expect(proposal).toEqual({ kind: "refused", reason: "not-leader", leader: leader.id });
});

test("concurrent proposals share writes, and all commit", async () => {
  const leader = await waitForLeader();
  await propose(leader, "first");
  const before = leader.writes;
  const commands = Array.from({ length: 500 }, (_, at) => `command ${at}`);

  await propose(leader, ...commands);

  expect(leader.writes - before).toBeLessThan(20);
  await waitForAllApplied(["first", ...commands]);
});

test("a proposal marked as last is sent within the same event loop turn", async () => {
  const leader = await waitForLeader();
  await propose(leader, "first");
  const before = leader.sent;

  leader.node.propose(Buffer.from("second"), true);
  // Yields only to microtasks, not to the event loop.
  await Promise.resolve();

  expect(leader.sent).toBeGreaterThan(before);
  await waitForAllApplied(["first", "second"]);
});

test("every node, including the leader, recovers from its disk in a rolling restart", async () => {
  await propose(await waitForLeader(), "before");
  const commands = ["before"];
  for (const id of [...cluster.servers.keys()]) {
    await cluster.stopServer(id);
    const text = `without ${id}`;
    await propose(await waitForLeader(), text);
    commands.push(text);
    const restarted = await cluster.startServer(id);

    await vi.waitFor(() => expect(restarted.applied).toEqual(commands), WAIT_OPTIONS);
  }
  await waitForAllApplied(commands);
});

test("no acknowledged command is lost when all nodes restart", async () => {
  const commands = Array.from({ length: 50 }, (_, at) => `command ${at}`);
  await propose(await waitForLeader(), ...commands);
  const ids = [...cluster.servers.keys()];
  for (const id of ids) await cluster.stopServer(id);
  for (const id of ids) await cluster.startServer(id);

  await propose(await waitForLeader(), "after");

  await waitForAllApplied([...commands, "after"]);
});

test("a read waits for what was committed before it", async () => {
  const leader = await waitForLeader();
  const follower = [...cluster.servers.values()].find(({ id }) => id !== leader.id);
  await propose(leader, "written");

  const index = await follower?.node.readIndex();

  expect(follower?.node.appliedIndex).toBeGreaterThanOrEqual(index ?? Infinity);
  expect(follower?.applied).toEqual(["written"]);
});
