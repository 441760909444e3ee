// Tests the Raft driver with a real clock and real disks.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { InMemoryCluster, type Server } from "./in-memory-cluster.js";

let cluster: InMemoryCluster;

beforeEach(async () => {
  cluster = await InMemoryCluster.start();
});

afterEach(async () => {
  const fatal = [...cluster.servers.values()].flatMap((server) => server.fatal);
  await cluster.stop();
  expect(fatal).toEqual([]);
});

const WAIT_LIMIT = { timeout: 20_000, interval: 10 };

function untilLed(): Promise<Server> {
  return vi.waitFor(() => cluster.leader(), WAIT_LIMIT);
}

async function propose(server: Server, ...commands: readonly string[]): Promise<void> {
  await Promise.all(commands.map((text) => server.node.commit(Buffer.from(text))));
}

async function untilAllApplied(commands: readonly string[]): Promise<void> {
  await vi.waitFor(() => {
    for (const { applied } of cluster.servers.values()) expect(applied).toEqual(commands);
  }, WAIT_LIMIT);
}

test("three nodes elect a leader and apply commands in the same order", async () => {
  const leader = await untilLed();

  await propose(leader, "one", "two", "three");

  await untilAllApplied(["one", "two", "three"]);
});

test("a follower rejects proposals and names the leader", async () => {
  const leader = await untilLed();
  const follower = [...cluster.servers.values()].find(({ id }) => id !== leader.id);

  const proposal = follower?.node.propose(Buffer.from("here?"));

  expect(proposal).toEqual({ kind: "refused", reason: "not-leader", leader: leader.id });
});

test("concurrent proposals share writes, and all commit", async () => {
  const leader = await untilLed();
  await propose(leader, "first");
  const before = leader.writes;
  const commands = Array.from({ length: 500 }, (_, at) => `command ${at}`);

  await propose(leader, ...commands);

  expect(leader.writes - before).toBeLessThan(20);
  await untilAllApplied(["first", ...commands]);
});

test("a proposal marked as last is sent within the same event loop turn", async () => {
  const leader = await untilLed();
  await propose(leader, "first");
  const before = leader.sent;

  leader.node.propose(Buffer.from("second"), true);
  // Yields only to microtasks, not to the event loop.
  await Promise.resolve();

  expect(leader.sent).toBeGreaterThan(before);
  await untilAllApplied(["first", "second"]);
});

test("every node, including the leader, recovers from its disk in a rolling restart", async () => {
  await propose(await untilLed(), "before");
  const commands = ["before"];
  for (const id of [...cluster.servers.keys()]) {
    await cluster.stopServer(id);
    const text = `without ${id}`;
    await propose(await untilLed(), text);
    commands.push(text);
    const restarted = await cluster.startServer(id);

    await vi.waitFor(() => expect(restarted.applied).toEqual(commands), WAIT_LIMIT);
  }
  await untilAllApplied(commands);
});

test("no acknowledged command is lost when all nodes restart", async () => {
  const commands = Array.from({ length: 50 }, (_, at) => `command ${at}`);
  await propose(await untilLed(), ...commands);
  const ids = [...cluster.servers.keys()];
  for (const id of ids) await cluster.stopServer(id);
  for (const id of ids) await cluster.startServer(id);

  await propose(await untilLed(), "after");

  await untilAllApplied([...commands, "after"]);
});

test("a read waits for what was committed before it", async () => {
  const leader = await untilLed();
  const follower = [...cluster.servers.values()].find(({ id }) => id !== leader.id);
  await propose(leader, "written");

  const index = await follower?.node.readIndex();

  expect(follower?.node.appliedIndex).toBeGreaterThanOrEqual(index ?? Infinity);
  expect(follower?.applied).toEqual(["written"]);
});
