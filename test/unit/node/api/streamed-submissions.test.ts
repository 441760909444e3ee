// Tests streamed submissions, from the client's retry loop to a node's handler.
import { Client, Metadata } from "@grpc/grpc-js";
import { expect, test, vi } from "vitest";
import { QueueError } from "../../../../src/contract/errors.js";
import { GetClusterResponse } from "../../../../src/gen/mesh/v1/cluster_service.js";
import type {
  SubmitTaskRequest,
  SubmitTaskResult,
  SubmitTasksRequest,
} from "../../../../src/gen/mesh/v1/task_service.js";
import { MeshClient } from "../../../../src/rpc/calls/mesh-client.js";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";
import { problemOf } from "../../../../src/rpc/transport/status.js";
import {
  afterTest,
  call,
  failureOf,
  follow,
  startNode,
  submissionOf,
  type TestNode,
} from "../../../support/node/api/support.js";

const typeOf = ({ outcome }: SubmitTaskResult) =>
  outcome?.$case === "submitted" ? outcome.value.task?.type : undefined;

async function startLeader() {
  const node = await startNode();
  node.leadership.become({ kind: "self" });
  const pool = new ClientPool();
  afterTest(() => pool.close());
  const peer = pool.clientsFor(node.address);
  const openStreamSpy = vi.spyOn(Client.prototype, "makeBidiStreamRequest");
  afterTest(() => openStreamSpy.mockRestore());
  const submit = (
    item: Partial<SubmitTaskRequest> = {},
    overrides: Partial<SubmitTasksRequest> = {},
  ) =>
    call(
      peer.submissions.call,
      { items: [submissionOf(item)], resend: false, ...overrides },
      { metadata: new Metadata(), deadline: Date.now() + 30_000 },
    );
  return { node, submit, openStreamSpy };
}

/** A client of nodes that all report `mesh.leader` and `mesh.term`. */
async function connectTo(nodes: TestNode[], mesh: { leader: TestNode; term: number }) {
  for (const { queue } of nodes) {
    queue.cluster = () =>
      Promise.resolve({
        ...GetClusterResponse.decode(new Uint8Array()),
        leaderAddress: mesh.leader.address,
        term: mesh.term,
        version: 9,
      });
  }
  const records = () => nodes.map(({ address }) => ({ id: address, address }));
  const client = new MeshClient({
    directory: { records, formation: undefined },
    retryForMs: 5_000,
  });
  afterTest(() => client.stop());
  await client.fetchMembers();
  return client;
}

test("a slow or rejected call does not affect the others on its stream", async () => {
  const { node, submit, openStreamSpy } = await startLeader();
  const accept = node.queue.submit.bind(node.queue);
  let finishSlow = (): void => undefined;
  node.queue.submit = async (request) => {
    const type = request.items[0]?.type;
    if (type === "slow") await new Promise<void>((resolve) => (finishSlow = resolve));
    if (type === "rejected") throw new QueueError("overloaded", "full");
    return accept(request);
  };

  const slow = submit({ type: "slow" });
  const rejected = failureOf(submit({ type: "rejected" }));
  const quick = await submit({ type: "quick" });
  finishSlow();

  expect(quick.results.map(typeOf)).toEqual(["quick"]);
  expect(problemOf(await rejected)?.code).toBe("overloaded");
  expect((await slow).results.map(typeOf)).toEqual(["slow"]);
  expect(openStreamSpy).toHaveBeenCalledOnce();
});

test("a stream is replaced before it reaches a proxy's 1 MiB limit", async () => {
  const { submit, openStreamSpy } = await startLeader();
  const data = JSON.stringify("x".repeat(400_000));
  const responses = await Promise.all(Array.from({ length: 6 }, () => submit({ data })));
  expect(responses.flatMap(({ results }) => results.map(typeOf))).toEqual(Array(6).fill("process"));
  expect(openStreamSpy).toHaveBeenCalledTimes(3);
});

test("every call gets a response, even beyond the node's concurrent read limit", async () => {
  const { node, submit } = await startLeader();
  await Promise.all(Array.from({ length: 200 }, () => submit()));
  expect(node.queue.storedTasks.size).toBe(200);
});

test("the sender is the connection unless the call names one", async () => {
  const { node, submit } = await startLeader();
  await submit();
  await submit({}, { sender: "me" });
  const tooLong = await failureOf(submit({}, { sender: "x".repeat(65) }));

  const senders = node.queue.submitCalls.map(({ sender }) => sender);
  expect(senders).toEqual([expect.stringMatching(/^127\.0\.0\.1:\d+$/), "me"]);
  expect(problemOf(tooLong)).toMatchObject({ code: "invalid_field", field: "sender" });
});

test("the leader's credit reaches a sender behind a follower", async () => {
  const { node: follower, submit } = await startLeader();
  const leader = await startNode();
  leader.leadership.become({ kind: "self" });
  leader.queue.creditBytes = (sender) => (sender === "me" ? 12_345 : 0);
  follow(follower, leader);
  expect((await submit({}, { sender: "me" })).creditBytes).toBe(12_345);
});

test("a submission is not resent to a slow leader, but is to a new one", async () => {
  const [oldLeader, newLeader] = await Promise.all([startNode(), startNode()]);
  for (const { leadership } of [oldLeader, newLeader]) leadership.become({ kind: "self" });
  const mesh = { leader: oldLeader, term: 1 };
  const client = await connectTo([oldLeader, newLeader], mesh);
  const received = vi.fn<typeof oldLeader.queue.submit>(() => new Promise(() => undefined));
  oldLeader.queue.submit = received;
  const leaderLookups = vi.spyOn(newLeader.queue, "cluster");

  const submitted = client.submit(submissionOf());
  // Three leader lookups take longer than a unary call's first deadline.
  await expect.poll(() => leaderLookups.mock.calls.length).toBeGreaterThanOrEqual(3);
  Object.assign(mesh, { leader: newLeader, term: 2 });

  const { task } = await submitted;
  expect(received).toHaveBeenCalledOnce();
  expect(newLeader.queue.submitCalls).toMatchObject([{ resend: true, items: [{ id: task?.id }] }]);
  expect(received.mock.calls[0]?.[0].items[0]?.id).toBe(task?.id);
});

test("concurrent searches are limited, and rejected if they wait too long", async () => {
  const { node } = await startLeader();
  const finishSearches: (() => void)[] = [];
  node.queue.count = () =>
    new Promise((resolve) =>
      finishSearches.push(() => resolve({ count: 0, waitingFor: [], nextCursor: "", searched: 0 })),
    );
  const count = (options: { deadline?: number } = {}) =>
    call(
      node.tasks.countTasks.bind(node.tasks),
      { action: 0, cursor: "", filter: undefined },
      options,
    );
  const running = Array.from({ length: 8 }, () => count());
  await expect.poll(() => finishSearches.length).toBe(8);

  const error = await failureOf(count({ deadline: Date.now() + 2_000 }));

  expect(problemOf(error)).toMatchObject({ code: "overloaded", retryAfterMs: 1_000 });
  expect(finishSearches).toHaveLength(8);
  for (const one of finishSearches) one();
  await Promise.all(running);
});
