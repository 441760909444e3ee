// Tests that a stopped node rejects both pending and later calls.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { NodeStopped, nodeId, ProposalRefused } from "../../../src/raft/index.js";
import { InMemoryCluster, type Server } from "./in-memory-cluster.js";

const COMMAND = Buffer.from("command");

let cluster: InMemoryCluster;
let leader: Server;

beforeEach(async () => {
  cluster = await InMemoryCluster.start();
  leader = await vi.waitFor(() => cluster.leader(), { timeout: 20_000, interval: 10 });
  // A leader rejects membership changes until it has committed an entry in its term.
  await leader.node.commit(COMMAND);
});

afterEach(() => cluster.stop());

test("pending calls are rejected when the node stops", async () => {
  // given a leader whose followers have stopped
  const followers = [...cluster.servers.keys()].filter((id) => id !== leader.id);
  const followersStopped = followers.map((id) => cluster.stopServer(id));
  const { node } = leader;
  const waiting = [
    node.commit(COMMAND),
    node.readIndex(),
    node.changeMembership([{ kind: "remove", id: nodeId("c") }]),
    node.transferLeadership(),
  ];
  const outcomes = Promise.allSettled(waiting);

  await node.stop();

  await Promise.all(followersStopped);
  for (const outcome of await outcomes) {
    expect(outcome).toMatchObject({
      status: "rejected",
      reason: expect.any(NodeStopped) as unknown,
    });
  }
});

test("a stopped node rejects new calls", async () => {
  const { node } = leader;
  await node.stop();

  await expect(node.commit(COMMAND)).rejects.toThrow(NodeStopped);
  await expect(node.readIndex()).rejects.toThrow(NodeStopped);
  await expect(node.changeMembership([])).rejects.toThrow(NodeStopped);
  await expect(node.transferLeadership()).rejects.toThrow(NodeStopped);
  await expect(node.takeSnapshot()).rejects.toThrow(NodeStopped);
  await expect(node.waitForLeader()).rejects.toThrow(NodeStopped);
  expect(node.propose(COMMAND)).toMatchObject({ kind: "refused", reason: "stopped" });
});

test("a follower rejects a commit and names the leader", async () => {
  const rejection = cluster.follower().node.commit(COMMAND);

  await expect(rejection).rejects.toThrow(ProposalRefused);
  await expect(rejection).rejects.toMatchObject({ reason: "not-leader", leader: leader.id });
});

test("waitForLeader returns the leader, and transferLeadership returns the new one", async () => {
  const target = cluster.follower();

  expect(await target.node.waitForLeader()).toBe(leader.id);
  expect(await leader.node.transferLeadership(target.id)).toBe(target.id);
});
