import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { Metadata, status } from "@grpc/grpc-js";
import { describe, expect, test, vi } from "vitest";

import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";
import { detachedContext, Forwarder } from "../../../../src/node/api/forwarding/forwarding.js";
import { FORWARDED_METADATA_KEY } from "../../../../src/node/api/forwarding/leader-caller.js";
import { OutageClock } from "../../../../src/rpc/transport/outage-clock.js";
import { problemOf } from "../../../../src/rpc/transport/status.js";
import type { SubmitTasksRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { expiredError, QueueError } from "../../../../src/contract/errors.js";
import {
  afterTest,
  call,
  FakeLeadership,
  failureOf,
  follow,
  startNode,
  submit,
  submissionOf,
  taskOf,
} from "../../../support/node/api/support.js";

const forwardedMetadata = (hops: number): Metadata => {
  const metadata = new Metadata();
  metadata.set(FORWARDED_METADATA_KEY, String(hops));
  return metadata;
};

function rejectExpired(expiresAtMs = 0): void {
  if (expiresAtMs <= Date.now()) throw expiredError(expiresAtMs, Date.now());
}

async function startPair(options: { readonly leaderWaitMs?: number } = {}) {
  const [leader, follower] = await Promise.all([startNode(options), startNode(options)]);
  leader.leadership.become({ kind: "self" });
  follow(follower, leader);
  return { leader, follower };
}

describe("a follower", () => {
  test("assigns a submission's id before forwarding it to the leader", async () => {
    const { leader, follower } = await startPair();
    const { task } = await submit(follower);
    expect(follower.queue.submitCalls).toEqual([]);
    const items = leader.queue.submitCalls.flatMap((request) => request.items);
    expect(items.map(({ id }) => id)).toEqual([task?.id]);
    expect(task?.id).toHaveLength(26);
  });

  test("forwards many single submissions in a few batches", async () => {
    const { leader, follower } = await startPair();
    const responses = await Promise.all(Array.from({ length: 200 }, () => submit(follower)));
    expect(new Set(responses.map(({ task }) => task?.id)).size).toBe(200);
    expect(leader.queue.submitCalls.length).toBeLessThan(50);
  });

  test("forwards batches, cancellations, retries and cluster calls", async () => {
    const { leader, follower } = await startPair();
    const { results } = await call(follower.tasks.submitTasks.bind(follower.tasks), {
      items: [submissionOf(), submissionOf({ type: "refused" })],
      resend: false,
    });
    expect(results.map(({ outcome }) => outcome?.$case)).toEqual(["submitted", "refused"]);
    await call(follower.tasks.cancelTask.bind(follower.tasks), { id: "a" });
    await call(follower.tasks.retryTask.bind(follower.tasks), { id: "b" });
    expect(leader.queue.calls).toEqual(["cancel a", "retry b"]);
    const stub = follower.cluster.transferLeadership.bind(follower.cluster);
    expect(await call(stub, { to: "n2" })).toEqual({ leaderId: "n2", term: 2 });
    expect(await call(follower.cluster.listWorkers.bind(follower.cluster), {})).toEqual({
      workers: [],
    });
  });

  test("returns the leader's error unchanged", async () => {
    const { follower } = await startPair();
    const error = await failureOf(
      call(follower.cluster.drainWorker.bind(follower.cluster), { id: "n9" }),
    );
    expect(error.code).toBe(status.NOT_FOUND);
    expect(problemOf(error)).toMatchObject({ code: "not_found", message: "no worker n9" });
  });

  test("learns the leader's log time if its own is stale after a restart", async () => {
    const [leader, follower] = await Promise.all([startNode(), startNode({ now: () => 0 })]);
    leader.leadership.become({ kind: "self" });
    follow(follower, leader);
    const originalSubmit = leader.queue.submit.bind(leader.queue);
    leader.queue.submit = (request) => {
      rejectExpired(request.expiresAtMs);
      return originalSubmit(request);
    };
    const cancelled: (string | undefined)[] = [];
    leader.queue.cancel = ({ id, operation }) => {
      cancelled.push(operation?.id);
      rejectExpired(operation?.expiresAtMs);
      return Promise.resolve(taskOf({ id }));
    };

    expect((await submit(follower)).created).toBe(true);
    await call(follower.tasks.cancelTask.bind(follower.tasks), { id: "a" });

    expect(cancelled).toHaveLength(2);
    expect(new Set(cancelled).size).toBe(1);
  });

  test("propagates the caller's deadline", async () => {
    const { leader, follower } = await startPair();
    leader.queue.submit = () => new Promise(() => undefined);
    const error = await failureOf(submit(follower, {}, { deadline: Date.now() + 300 }));
    expect(error.code).toBe(status.DEADLINE_EXCEEDED);
    // The call is cleaned up, so the follower no longer listens for leadership changes.
    await vi.waitFor(() => expect(follower.leadership.listenerCount).toBe(0));
  });
});

describe("a node with no known leader", () => {
  test("waits for one to be elected", async () => {
    const leader = await startNode();
    const follower = await startNode();
    leader.leadership.become({ kind: "self" });
    const submitted = submit(follower);
    await vi.waitFor(() => expect(follower.leadership.listenerCount).toBe(1));
    follow(follower, leader);
    expect((await submitted).created).toBe(true);
    expect(follower.leadership.listenerCount).toBe(0);
  });

  test("returns no_leader with a retry delay if none is elected", async () => {
    const node = await startNode({ leaderWaitMs: 50 });
    const error = await failureOf(submit(node));
    expect(error.code).toBe(status.UNAVAILABLE);
    expect(problemOf(error)).toMatchObject({ code: "no_leader", httpStatus: 503 });
    expect(problemOf(error)?.retryAfterMs).toBeGreaterThan(0);
    expect(node.leadership.listenerCount).toBe(0);
  });

  test("returns no_leader before the caller's deadline, even a short one", async () => {
    vi.useFakeTimers();
    afterTest(() => void vi.useRealTimers());
    const leadership = new FakeLeadership();
    const forwarder = new Forwarder({ leadership, clients: new ClientPool() });
    const onRejected = vi.fn();
    const operation = { request: {}, repeat: "same", local: vi.fn(), stub: vi.fn() } as const;
    void forwarder.run(operation, detachedContext(Date.now() + 1_000)).catch(onRejected);

    await vi.advanceTimersByTimeAsync(800);

    expect(onRejected).toHaveBeenCalledWith(expect.objectContaining({ code: "no_leader" }));
  });

  test.each([-86_400_000, 3_600_000])(
    "keeps its wait limit if the clock jumps by %i ms",
    async (byMs) => {
      vi.useFakeTimers();
      afterTest(() => void vi.useRealTimers());
      const leadership = new FakeLeadership();
      const forwarder = new Forwarder({ leadership, clients: new ClientPool() });
      const notLeader = new QueueError("not_leader", "deposed");
      const local = vi.fn().mockRejectedValueOnce(notLeader).mockResolvedValue("done");
      const operation = { request: {}, repeat: "same", local, stub: vi.fn() } as const;
      const onSettled = vi.fn();
      leadership.become({ kind: "self" });
      void forwarder.run(operation, detachedContext(Date.now() + 4_000)).then(onSettled, onSettled);
      leadership.become({ kind: "unknown" });
      vi.setSystemTime(Date.now() + byMs);

      await vi.advanceTimersByTimeAsync(1_900);
      expect(onSettled).not.toHaveBeenCalled();
      await vi.advanceTimersByTimeAsync(200);
      expect(onSettled).toHaveBeenCalledWith(expect.objectContaining({ code: "no_leader" }));
    },
  );

  test.each([
    ["a new leader", { kind: "self" }, "done"],
    ["no leader", { kind: "unknown" }, expect.objectContaining({ code: "no_leader" })],
  ] as const)("that has held a call for Redis finds %s in time", async (_, next, expected) => {
    vi.useFakeTimers();
    afterTest(() => void vi.useRealTimers());
    const [leadership, outage] = [new FakeLeadership(), new OutageClock()];
    const forwarder = new Forwarder({ leadership, clients: new ClientPool(), outage });
    const held = async () => {
      await new Promise((resolve) => setTimeout(resolve, 20_000));
      leadership.become(next);
      throw new QueueError("not_leader", "deposed");
    };
    const local = vi.fn().mockImplementationOnce(held).mockResolvedValue("done");
    const operation = { request: {}, repeat: "same", local, stub: vi.fn() } as const;
    const onSettled = vi.fn();
    leadership.become({ kind: "self" });
    outage.announce(60_000);

    void forwarder.run(operation, detachedContext(Date.now() + 70_000)).then(onSettled, onSettled);
    await vi.advanceTimersByTimeAsync(23_000);

    expect(onSettled).toHaveBeenCalledWith(expected);
  });

  test("returns not_leader for a forwarded call", async () => {
    const node = await startNode({ leaderWaitMs: 50 });
    const error = await failureOf(submit(node, {}, { metadata: forwardedMetadata(1) }));
    expect(problemOf(error)).toMatchObject({ code: "not_leader" });
  });

  test("accepts a call that arrives while it is becoming the leader", async () => {
    const { leader, follower } = await startPair();
    leader.leadership.become({ kind: "unknown" });
    const submitted = submit(follower);
    await vi.waitFor(() => expect(leader.leadership.listenerCount).toBe(1));
    leader.leadership.become({ kind: "self" });
    expect((await submitted).created).toBe(true);
  });
});

describe("forwarding during a leader change", () => {
  test("sends a call that the old leader rejected to the new one", async () => {
    const [oldLeader, newLeader, follower] = await Promise.all([
      startNode(),
      startNode(),
      startNode(),
    ]);
    newLeader.leadership.become({ kind: "self" });
    follow(follower, oldLeader);
    // The old leader has been deposed, but its gRPC layer does not know yet.
    oldLeader.leadership.become({ kind: "self" });
    oldLeader.queue.submit = () => {
      setImmediate(() => follow(follower, newLeader));
      return Promise.reject(new QueueError("not_leader", "deposed"));
    };
    const submitted = submit(follower);
    expect((await submitted).created).toBe(true);
    expect(newLeader.queue.storedTasks.size).toBe(1);
  });

  test("reaches the leader through a better-informed node, within the hop limit", async () => {
    const [leader, intermediate, follower] = await Promise.all([
      startNode(),
      startNode(),
      startNode(),
    ]);
    leader.leadership.become({ kind: "self" });
    follow(intermediate, leader);
    follow(follower, intermediate);
    expect((await submit(follower)).created).toBe(true);
    expect(leader.queue.submitCalls).toHaveLength(1);
  });

  test("does not loop if two nodes each consider the other the leader", async () => {
    const [one, other] = await Promise.all([
      startNode({ leaderWaitMs: 50 }),
      startNode({ leaderWaitMs: 50 }),
    ]);
    follow(one, other);
    follow(other, one);
    const error = await failureOf(submit(one));
    expect(problemOf(error)).toMatchObject({ code: "no_leader" });
    expect([...one.queue.submitCalls, ...other.queue.submitCalls]).toEqual([]);
  });

  test("reconnects if the leader's address leads to the node itself", async () => {
    const node = await startNode({ leaderWaitMs: 50 });
    const discard = vi.spyOn(ClientPool.prototype, "discard");
    afterTest(() => discard.mockRestore());
    follow(node, node);
    await failureOf(submit(node));
    expect(discard).toHaveBeenCalledWith(node.address);
  });

  test("resends after a lost response without duplicating the task", async () => {
    const { leader: oldLeader, follower } = await startPair();
    const newLeader = await startNode();
    newLeader.leadership.become({ kind: "self" });
    oldLeader.queue.submit = (request: SubmitTasksRequest) => {
      // The old leader commits but never responds.
      for (const item of request.items) newLeader.queue.storeTask(item);
      return new Promise(() => undefined);
    };
    const submitted = submit(follower);
    await vi.waitFor(() => expect(newLeader.queue.storedTasks.size).toBe(1));
    follow(follower, newLeader);
    expect((await submitted).created).toBe(true);
    expect(newLeader.queue.submitCalls.map(({ resend }) => resend)).toEqual([true]);
    expect(newLeader.queue.storedTasks.size).toBe(1);
  });

  test("resends after the leader is killed", async () => {
    const { leader: oldLeader, follower } = await startPair();
    const newLeader = await startNode();
    newLeader.leadership.become({ kind: "self" });
    oldLeader.queue.submit = () => {
      void oldLeader.server.close(0);
      return new Promise(() => undefined);
    };
    const submitted = submit(follower);
    // Whether it reconnects or the connection is refused, the follower waits for a leadership change.
    await vi.waitFor(() => expect(follower.leadership.listenerCount).toBeGreaterThan(0));
    follow(follower, newLeader);
    const { task } = await submitted;
    expect([...newLeader.queue.storedTasks.keys()]).toEqual([task?.id]);
  });

  test("resends a cancellation with the same operation id, so it applies at most once", async () => {
    const { leader, follower } = await startPair();
    const operationIds: (string | undefined)[] = [];
    leader.queue.cancel = ({ operation }) => {
      operationIds.push(operation?.id);
      return Promise.reject(new QueueError("outcome_unknown", "lost leadership"));
    };
    const error = await failureOf(
      call(follower.tasks.cancelTask.bind(follower.tasks), { id: "a" }),
    );
    expect(error.code).toBe(status.ABORTED);
    expect(problemOf(error)).toMatchObject({ code: "outcome_unknown" });
    expect(operationIds).toHaveLength(3);
    expect(new Set(operationIds).size).toBe(1);
    expect(operationIds[0]).not.toBe(undefined);
  });

  test.each(["overloaded", "no_leader"] as const)(
    "returns outcome_unknown if %s follows a lost response",
    async (code) => {
      const { leader, follower } = await startPair();
      leader.queue.submit = () => {
        leader.queue.submit = () => Promise.reject(new QueueError(code, "just now"));
        return Promise.reject(new QueueError("outcome_unknown", "lost leadership"));
      };
      const error = await failureOf(submit(follower));
      expect(problemOf(error)).toMatchObject({ code: "outcome_unknown" });
    },
  );

  test("returns overloaded if no response was lost", async () => {
    const { leader, follower } = await startPair();
    leader.queue.submit = () => Promise.reject(new QueueError("overloaded", "just now"));
    const error = await failureOf(submit(follower));
    expect(problemOf(error)).toMatchObject({ code: "overloaded", message: "just now" });
  });

  test("returns no_leader for a cancellation if the leader is unreachable", async () => {
    const { leader, follower } = await startPair({ leaderWaitMs: 50 });
    await leader.server.close(0);
    const error = await failureOf(
      call(follower.tasks.cancelTask.bind(follower.tasks), { id: "a" }),
    );
    expect(problemOf(error)).toMatchObject({ code: "no_leader" });
  });

  test("retries a leader that is not ready yet, without waiting for a leadership change", async () => {
    const { leader, follower } = await startPair();
    let rejections = 0;
    const originalSubmit = leader.queue.submit.bind(leader.queue);
    leader.queue.submit = () => {
      leader.queue.submit = originalSubmit;
      rejections += 1;
      return Promise.reject(new QueueError("not_leader", "not yet"));
    };
    expect((await submit(follower)).created).toBe(true);
    expect(rejections).toBe(1);
    // The first call certainly had no effect, so no duplicate check is needed.
    expect(leader.queue.submitCalls.map(({ resend }) => resend)).toEqual([false]);
  });

  test("switches to the new leader while still connecting to the old one", async () => {
    const [unreachable, newLeader, follower] = await Promise.all([
      startNode(),
      startNode(),
      startNode({ leaderWaitMs: 60_000 }),
    ]);
    newLeader.leadership.become({ kind: "self" });
    // This server never completes the HTTP/2 handshake.
    const unresponsiveServer = createServer((socket) => afterTest(() => void socket.destroy()));
    afterTest(() => void unresponsiveServer.close());
    await once(unresponsiveServer.listen(0, "127.0.0.1"), "listening");
    const address = `127.0.0.1:${(unresponsiveServer.address() as AddressInfo).port}`;
    follower.leadership.become({ kind: "other", id: unreachable.address, address });
    const submitted = submit(follower, {}, { deadline: Date.now() + 30_000 });
    await vi.waitFor(() => expect(follower.leadership.listenerCount).toBe(1));
    follow(follower, newLeader);
    expect((await submitted).created).toBe(true);
  });

  test("sends a deposed leader's own submissions to its successor", async () => {
    const [oldLeader, newLeader] = await Promise.all([startNode(), startNode()]);
    oldLeader.leadership.become({ kind: "self" });
    newLeader.leadership.become({ kind: "self" });
    oldLeader.queue.submit = () => {
      follow(oldLeader, newLeader);
      return Promise.reject(new QueueError("not_leader", "deposed"));
    };
    expect((await submit(oldLeader)).created).toBe(true);
    expect(newLeader.queue.submitCalls).toHaveLength(1);
  });
});
