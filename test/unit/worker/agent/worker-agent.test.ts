// Tests a node's worker. It runs its assignments while it holds a lease, and resends each report until the log
// records it.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { RESTARTED } from "../../../../src/contract/worker-protocol.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import {
  runningTask,
  taskDefinition,
  turns,
  workerHello,
} from "../../../support/queue-fixtures.js";
import {
  assign,
  cancel,
  completed,
  FakeChannel,
  LEASE_MS,
  submit,
  workerHarness,
} from "../../../support/worker-harness.js";

describe("a node's worker", () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  test("starts assigned tasks only once it holds a lease", async () => {
    const { agent, apply, started, channel, grant } = workerHarness();
    apply(submit("a"), assign("a"));
    await turns();
    expect(started).toEqual([]);

    agent.attached(channel);
    grant();
    await turns();

    expect(started).toEqual(["a"]);
  });

  test("does not run another node's tasks", async () => {
    const { agent, apply, started, channel, grant } = workerHarness();
    agent.attached(channel);
    grant();

    apply(submit("a"), assign("a", "n2"));
    await turns();

    expect(started).toEqual([]);
  });

  test("never starts a task that was cancelled before the lease arrived", async () => {
    const { agent, apply, started, channel, grant } = workerHarness();
    apply(submit("a"), assign("a"));
    apply(cancel("a"));

    agent.attached(channel);
    grant();
    await turns();

    expect(started).toEqual([]);
  });

  test("aborts its handlers and hands the tasks back when the lease expires", async () => {
    const { agent, apply, contexts, channel, grant, pass } = workerHarness();
    agent.attached(channel);
    grant();
    apply(submit("a"), assign("a"));
    await turns();

    await pass(LEASE_MS);

    expect(contexts.get("a")?.signal.aborted).toBe(true);
    expect(channel.summaries).toEqual(["a handedBack the lease was lost"]);
  });

  test("aborts before the leader reassigns its tasks, even if the grant arrived late", async () => {
    // The leader's grant arrives 300 ms after the keepalive was sent.
    const { agent, clock, apply, contexts, channel, pass } = workerHarness();
    const leader = new WorkerDirectory(LEASE_MS, clock.ms - 10_000, 500);
    agent.attached(channel);
    const sequence = channel.keepalives.at(-1) ?? 0;
    apply(submit("a"), assign("a"));
    await pass(200);
    leader.attach(workerHello("n1"), 0, clock.ms);
    leader.recordGrant("n1", clock.ms);
    await pass(100);
    const permit = { permitMs: Infinity, keptTaskIds: [] };
    agent.leaseGranted({ sequence, leaseMs: LEASE_MS, term: 1, index: 0, permit });
    await turns();

    // No further messages arrive.
    const abortedAtMs: number[] = [];
    const reassignedAtMs: number[] = [];
    for (let waitedMs = 0; waitedMs < 3 * LEASE_MS; waitedMs += 10) {
      await pass(10);
      if (contexts.get("a")?.signal.aborted === true) abortedAtMs.push(clock.ms);
      if (leader.isLost("n1", clock.ms)) reassignedAtMs.push(clock.ms);
    }

    expect(abortedAtMs[0]).toBeLessThan(reassignedAtMs[0] ?? 0);
  });

  test("does not start tasks assigned between a lease's expiry and the next grant", async () => {
    // A frozen node learns of its assignments late, when they may already have been reassigned.
    const { agent, apply, started, channel, grant, pass } = workerHarness();
    agent.attached(channel);
    grant();
    await pass(LEASE_MS);
    apply(submit("a", "b", "c"), assign("a"));

    grant(channel, 2);
    apply(assign("b"));
    apply(assign("c"));
    await turns();

    expect(started).toEqual(["c"]);
    expect(channel.summaries).toEqual([
      "a handedBack the lease had run out",
      "b handedBack the lease had run out",
    ]);
  });

  test("starts tasks assigned before a lease renewal", async () => {
    const { agent, apply, started, channel, grant, pass } = workerHarness();
    agent.attached(channel);
    grant();
    await pass(LEASE_MS / 2);

    grant(channel, 1);
    apply(submit("a"), assign("a"));
    await turns();

    expect(started).toEqual(["a"]);
  });

  test("hands back tasks assigned before it restarted", async () => {
    const { agent, apply, started, channel, grant } = workerHarness({ startupIndex: 2 });
    apply(submit("a", "b"), assign("a"));
    apply(assign("b"));
    agent.attached(channel);
    grant();
    apply(submit("c"), assign("c"));
    await turns();

    expect(started).toEqual(["c"]);
    expect(new Set(channel.summaries)).toEqual(
      new Set([`a handedBack ${RESTARTED}`, `b handedBack ${RESTARTED}`]),
    );
  });

  test("does not report tasks that the replayed log has already finished", async () => {
    const { agent, apply, channel } = workerHarness({ startupIndex: 2 });
    agent.attached(channel);
    apply(submit("a"), assign("a"));
    apply(completed("a", 1));
    await turns();

    expect(channel.summaries).toEqual([]);
  });

  test("fetches an uncached definition, and retries while Redis is down", async () => {
    const { agent, apply, started, channel, grant, redis, pass } = workerHarness();
    redis.down = true;
    agent.attached(channel);
    grant();
    apply(assign("old"));
    await turns();
    await pass(250);
    grant();
    expect(started).toEqual([]);

    redis.down = false;
    redis.definitions.set("old", taskDefinition("old"));
    await pass(250);
    await pass(250);

    expect(started).toEqual(["old"]);
    expect(redis.reads).toBeGreaterThanOrEqual(2);
  });

  test("resends its report to each new leader until the log records it", async () => {
    const { agent, apply, finish, channel, grant } = workerHarness();
    agent.attached(channel);
    grant();
    const fence = apply(submit("a"), assign("a"));
    await turns();

    // The first leader disconnects as the task finishes.
    agent.detached(channel);
    finish.get("a")?.(1);
    await turns();
    expect(channel.summaries).toEqual([]);
    const second = new FakeChannel();
    const third = new FakeChannel();
    agent.attached(second);
    agent.attached(third);
    agent.detached(second);

    // The log records the result.
    apply(completed("a", fence));
    const fourth = new FakeChannel();
    agent.attached(fourth);
    await turns();

    expect(second.summaries).toEqual(["a result"]);
    expect(third.summaries).toEqual(["a result"]);
    expect(fourth.summaries).toEqual([]);
  });

  test("aborts a cancelled handler and sends no report for it", async () => {
    const { agent, apply, contexts, channel, grant } = workerHarness();
    agent.attached(channel);
    grant();
    apply(submit("a"), assign("a"));
    await turns();

    apply(cancel("a"));
    await turns();

    expect(contexts.get("a")?.signal.aborted).toBe(true);
    expect(channel.summaries).toEqual([]);
  });

  test("hands back unstarted tasks when it stops, and leaks no timer", async () => {
    const { agent, apply, channel, pass } = workerHarness();
    agent.attached(channel);
    const fence = apply(submit("a"), assign("a"));
    await turns();

    const stopped = agent.stop(100);
    await turns();
    expect(channel.summaries).toEqual(["a handedBack the node is stopping"]);
    apply(completed("a", fence));
    await stopped;
    await pass(0);

    expect(vi.getTimerCount()).toBe(0);
  });

  test.for(["before", "during"])(
    "returns a task in flight if its stream breaks %s the stop",
    async (when) => {
      const { agent, apply, channel, grant } = workerHarness();
      const onStopped = vi.fn<() => void>();
      agent.attached(channel);
      grant();
      if (when === "before") agent.detached(channel);
      const stopped = agent.stop(0, { awaitsAssignments: true }).then(onStopped);
      await turns();
      agent.detached(channel);
      await turns();
      expect(onStopped).not.toHaveBeenCalled();

      agent.attached(channel);
      const fence = apply(submit("a"), assign("a"));
      await turns();

      expect(channel.summaries.join()).toMatch(/^a handedBack/);
      apply(completed("a", fence));
      grant();
      await stopped;
    },
  );

  test("stops waiting for tasks in flight once no node serves it", async () => {
    const { agent, channel } = workerHarness();
    const onStopped = vi.fn<() => void>();
    agent.attached(channel);
    void agent.stop(0, { awaitsAssignments: true }).then(onStopped);
    await turns();

    agent.meshUnreachable();
    await turns();

    expect(onStopped).toHaveBeenCalledOnce();
  });

  test("aborts removed tasks and starts new ones when a snapshot replaces the table", async () => {
    const { agent, machine, apply, started, contexts, redis, channel, grant } = workerHarness();
    agent.attached(channel);
    grant();
    apply(submit("gone", "kept"));
    const fence = apply(assign("gone"), assign("kept"));
    await turns();
    expect(started).toEqual(["gone", "kept"]);
    for (const id of ["new", "older"]) redis.definitions.set(id, taskDefinition(id));
    const { assignment } = runningTask("new", 0);
    const onThisNode = { nodeId: "n1", assignedAtMs: 1 };

    machine.table.restore([
      { ...onThisNode, fence, assignment: { ...assignment, taskId: "kept" } },
      { ...onThisNode, fence: 3, assignment: { ...assignment, taskId: "older" } },
      { ...onThisNode, fence: 9, assignment },
      { ...onThisNode, nodeId: "n2", fence: 9, assignment: { ...assignment, taskId: "gone" } },
    ]);
    agent.restored(3);
    await turns(5);

    expect(contexts.get("gone")?.signal.aborted).toBe(true);
    expect(contexts.get("kept")?.signal.aborted).toBe(false);
    expect(started).toEqual(["gone", "kept", "new"]);
    expect(channel.summaries).toEqual([`older handedBack ${RESTARTED}`]);
  });
});
