import { connectivityState, Metadata, status } from "@grpc/grpc-js";
import { afterEach, expect, test, vi } from "vitest";
import { LARGE_READ_FIELD, QueueError } from "../../../../src/contract/errors.js";
import { LeaderTracker } from "../../../../src/rpc/calls/leader-tracker.js";
import { MeshCaller } from "../../../../src/rpc/calls/mesh-caller.js";
import { Peers } from "../../../../src/rpc/calls/peers.js";
import type { ClientPool, PeerClients } from "../../../../src/rpc/transport/client-pool.js";
import { problemFrom, statusOf } from "../../../../src/rpc/transport/status.js";
import type { PeerStub } from "../../../../src/rpc/transport/unary-client.js";

afterEach(() => vi.useRealTimers());

test("a call to a CPU-starved mesh tries a second node after a timeout", async () => {
  vi.useFakeTimers();
  const members = ["a:1", "b:1"].map((address) => ({ id: address, address }));
  const channel = { getConnectivityState: () => connectivityState.READY };
  const view = { members, leaderAddress: "b:1", term: 2 };
  const getCluster = (...args: [unknown, unknown, unknown, (error: null, view: object) => void]) =>
    void setTimeout(args[3], 0, null, view);
  const peer = {
    tasks: { getChannel: () => channel },
    cluster: { getCluster },
  } as unknown as PeerClients;
  const pool = { clientsFor: () => peer, discard: vi.fn() } as unknown as ClientPool;
  const peers = new Peers({ records: () => members, formation: undefined });
  const leaders = new LeaderTracker(pool, peers);
  leaders.learn({ members, leaderAddress: "a:1", term: 1, version: 9, slackMs: 3_000 });
  let attempts = 0;
  const timesOutOnce: PeerStub<null, string> =
    () =>
    (_request, _metadata, { deadline }, callback) => {
      const timeout = Object.assign(new Error(), {
        code: status.DEADLINE_EXCEEDED,
        details: "",
        metadata: new Metadata(),
      });
      attempts += 1;
      if (attempts > 1) setTimeout(callback, 0, null, "response");
      else setTimeout(callback, Number(deadline) - Date.now(), timeout, "");
      return { cancel: () => undefined };
    };

  const call = new MeshCaller(pool, peers, leaders, 3_000).call({
    stub: timesOutOnce,
    request: () => null,
    target: "leader",
    repeat: "none",
  });

  await Promise.all([expect(call).resolves.toBe("response"), vi.advanceTimersByTimeAsync(10_000)]);
});

test("a gateway follows the tokens of a mesh that has yet to activate its version", async () => {
  const members = [{ id: "a", address: "a:1" }];
  const view = { nodeId: "a", members, leaderAddress: "a:1", term: 1, version: 1 };
  const respond =
    (response: object) =>
    (...args: [unknown, unknown, unknown, (error: null, response: object) => void]) =>
      void setTimeout(args[3], 0, null, response);
  const peer = {
    frequent: new Map(),
    tasks: { getChannel: () => ({ getConnectivityState: () => connectivityState.READY }) },
    cluster: { getCluster: respond(view), followTokens: respond({ changes: { index: 0 } }) },
  } as unknown as PeerClients;
  const pool = { clientsFor: () => peer } as unknown as ClientPool;
  const peers = new Peers({ records: () => members, formation: undefined });
  const leaders = new LeaderTracker(pool, peers);
  leaders.learn(view);
  const caller = new MeshCaller(pool, peers, leaders, 0);

  const response = await caller.invoke("followTokens", { follower: "gateway", fileTokens: [] });

  expect(response).toEqual({ changes: { index: 0 } });
  await expect(caller.invoke("listTokens", {})).rejects.toThrow("requires mesh version");
});

test.each([
  ["another member's address", "b:1", [["b:1"]]],
  ["its own address", "a:1", []],
  ["a load balancer's address", "mesh:1", []],
])("a lookup that reaches a node at %s", async (_, address, discarded) => {
  const members = ["a", "b"].map((id) => ({ id, address: `${id}:1` }));
  const view = { nodeId: "a", members, leaderAddress: "b:1", term: 1 };
  const getCluster = (...args: [unknown, unknown, unknown, (error: null, view: object) => void]) =>
    void setTimeout(args[3], 0, null, view);
  const channel = { getConnectivityState: () => connectivityState.READY };
  const peer = { tasks: { getChannel: () => channel }, cluster: { getCluster } };
  const pool = { clientsFor: () => peer, discard: vi.fn() };
  const peers = new Peers({ records: () => [{ id: address, address }], formation: undefined });

  await new LeaderTracker(pool as unknown as ClientPool, peers).lookUp();

  expect(pool.discard.mock.calls).toEqual(discarded);
});

test("a read that has to wait is repeated as a unary call", async () => {
  const members = [{ id: "a", address: "a:1" }];
  const problem = problemFrom(new QueueError("overloaded", "wait", { field: LARGE_READ_FIELD }));
  const streamed = vi.fn((...args: [unknown, unknown, unknown, (error: Error) => void]) => {
    setTimeout(args[3], 0, Object.assign(new Error(), statusOf(problem)));
    return { cancel: () => undefined };
  });
  const peer = {
    frequent: new Map([["getTask", { stream: {}, call: streamed }]]),
    tasks: {
      getChannel: () => ({ getConnectivityState: () => connectivityState.READY }),
      getTask: (...args: [unknown, unknown, unknown, (error: null, response: object) => void]) => {
        setTimeout(args[3], 0, null, { task: { id: "large" } });
        return { cancel: () => undefined };
      },
    },
  } as unknown as PeerClients;
  const pool = { clientsFor: () => peer } as unknown as ClientPool;
  const peers = new Peers({ records: () => members, formation: undefined });
  const leaders = new LeaderTracker(pool, peers);
  leaders.learn({ members, leaderAddress: "a:1", term: 1, version: 9 });

  const response = await new MeshCaller(pool, peers, leaders, 10_000).invoke("getTask", {
    id: "large",
  });

  expect(response).toEqual({ task: { id: "large" } });
  expect(streamed).toHaveBeenCalledOnce();
});
