// Tests a node's worker after an event loop stall, which invalidates its earlier lease.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { STALLED } from "../../../../src/contract/worker-protocol.js";
import { turns } from "../../../support/queue-fixtures.js";
import { assign, LEASE_MS, submit, workerHarness } from "../../../support/worker-harness.js";

describe("a node's worker after an event loop stall", () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  test("hands back its tasks, regardless of earlier lease grants", async () => {
    const { agent, apply, contexts, started, channel, grant } = workerHarness();
    agent.attached(channel);
    grant();
    apply(submit("a", "b"), assign("a"));
    await turns();

    agent.stalled();
    grant(channel);
    apply(assign("b"));
    await turns();

    expect(contexts.get("a")?.signal.aborted).toBe(true);
    expect(channel.summaries).toEqual([`a handedBack ${STALLED}`]);
    expect(started).toEqual(["a"]);
  });

  test("reports a result without waiting for a new lease", async () => {
    const { agent, apply, finish, channel, grant, stall } = workerHarness();
    agent.attached(channel);
    grant();
    apply(submit("a"), assign("a"));
    await turns();

    stall.now = true;
    finish.get("a")?.(1);
    await turns();

    expect(channel.summaries).toEqual(["a result"]);
  });

  test("reports a result that came after the lease expired, unless the handler saw the signal", async () => {
    const { agent, apply, finish, contexts, channel, grant, pass } = workerHarness();
    agent.attached(channel);
    grant();
    apply(submit("a", "b"), assign("a"), assign("b"));
    await turns();
    agent.detached(channel);
    await pass(2 * LEASE_MS);

    finish.get("a")?.("complete");
    expect(contexts.get("b")?.signal.aborted).toBe(true);
    finish.get("b")?.("partial");
    await turns();
    agent.attached(channel);

    expect(channel.summaries.sort()).toEqual(["a result", "b handedBack the lease was lost"]);
  });

  test("does not start a second handler if the first blocked the loop past the lease", async () => {
    const { clock, agent, apply, started, channel, grant, blockMs } = workerHarness();
    blockMs.set("a", LEASE_MS);
    agent.attached(channel);
    grant();

    apply(submit("a", "b"), assign("a"), assign("b"));
    await turns();

    expect(started).toEqual(["a"]);
    expect(clock.ms).toBe(10_000 + LEASE_MS);
    expect(new Set(channel.summaries)).toEqual(
      new Set(["a handedBack the lease was lost", "b handedBack the lease was lost"]),
    );
  });
});

describe("a node's worker whose lease is revoked", () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  test("aborts its handlers before it confirms, and returns all reports", async () => {
    const { agent, apply, contexts, finish, channel, grant } = workerHarness();
    agent.attached(channel);
    grant();
    apply(submit("a", "b"), assign("a"), assign("b"));
    await turns();
    agent.detached(channel);
    finish.get("b")?.(1);
    await turns();

    const { reports } = await agent.revoked(1);

    expect(contexts.get("a")?.signal.aborted).toBe(true);
    expect(reports.map(({ taskId, outcome }) => `${taskId} ${outcome?.$case ?? ""}`)).toEqual([
      "b result",
      "a handedBack",
    ]);
  });

  test("never starts tasks assigned before the revocation, even with a new lease", async () => {
    const { agent, apply, started, channel, grant, pass } = workerHarness();
    agent.attached(channel);
    grant();

    await agent.revoked(2);
    grant();
    apply(submit("a", "b", "c"), assign("a"));
    apply(assign("b"));
    apply(assign("c"));
    await pass(LEASE_MS / 4);
    grant(channel, 1);
    await turns();

    expect(started).toEqual(["c"]);
  });
});
