// Tests the leader's side of start permits, and ordered keys whose handlers outlive their attempts.
import { ulid } from "ulid";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { KEY_HOLD_MS, MAX_PERMIT_MS, PERMIT_MS } from "../../../../src/contract/worker-protocol.js";
import type { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { AbortedAttempts } from "../../../../src/queue/state/aborted-attempts.js";
import { submission, turns } from "../../../support/queue-fixtures.js";
import { ScriptedLeader, withRedis } from "./scripted-leader.js";

let simulation: ScriptedLeader;

withRedis();
beforeEach(async () => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  simulation = new ScriptedLeader();
  simulation.attach("n1", 4);
  await simulation.quiesce();
  await simulation.advance(2_000);
  requestPermit(PERMIT_MS);
});
afterEach(async () => {
  await simulation.close();
  vi.useRealTimers();
  expect(simulation.violations).toEqual([]);
});

function requestPermit(permitMs: number): number | undefined {
  return simulation.leader.recall.grant("n1", { permitMs, runningTaskIds: [] });
}

async function submit(queue: string, overrides: Partial<SubmitTaskRequest> = {}): Promise<string> {
  const id = ulid();
  simulation.submit(submission({ id, queue, ...overrides }));
  await simulation.quiesce();
  return id;
}

async function pause(queue: string): Promise<{ isComplete: boolean }> {
  simulation.pause(queue, true);
  await simulation.quiesce();
  const state = { isComplete: false };
  simulation.leader.recall.recallQueue(queue).then(
    () => (state.isComplete = true),
    () => undefined,
  );
  await turns(2);
  return state;
}

test("a recall keeps the tasks that it does not affect, even under a new leader", async () => {
  const [, cancelled, kept] = [await submit("a"), await submit("b"), await submit("b")];
  const keptIds = (confirmed = 0) =>
    simulation.leader.recall.permitTerms("n1", PERMIT_MS, confirmed).permit?.keptTaskIds;

  simulation.cancel(cancelled);
  await pause("a");
  expect(keptIds()).toEqual([kept]);
  expect(keptIds(simulation.leader.recall.index)).toEqual([]);

  await simulation.changeLeader(0);
  expect(keptIds()).toEqual([kept]);
});

test("a pause waits out the permit of a silent worker, which is capped at the maximum", async () => {
  await submit("a");
  expect(requestPermit(10 * MAX_PERMIT_MS)).toBe(MAX_PERMIT_MS);
  const state = await pause("a");

  await simulation.advance(MAX_PERMIT_MS);
  expect(state.isComplete).toBe(false);
  await simulation.advance(MAX_PERMIT_MS / 2);
  expect(state.isComplete).toBe(true);
});

test("a pause does not wait for a worker that requests no permit", async () => {
  await submit("a");
  simulation.leader.recall.grant("n1", undefined);

  expect(await pause("a")).toEqual({ isComplete: true });
});

describe.each(["cancel", "deadline"])("after a %s, an ordered key", (cause) => {
  const isRunning = (id: string): boolean => simulation.table.get(id) !== undefined;

  async function endFirstAttempt(): Promise<[string, string]> {
    const perKey = { ordered: true, concurrency: 0, rate: undefined };
    simulation.limit("a", { concurrency: 0, rate: undefined, weight: 1, perKey });
    await simulation.quiesce();
    const first = await submit("a", { concurrencyKey: "k", deadlineMs: 1_000 });
    const next = await submit("a", { concurrencyKey: "k" });
    expect([first, next].map(isRunning)).toEqual([true, false]);
    if (cause === "deadline") await advance(1_100);
    // A dead task would hold its key.
    simulation.cancel(first);
    await advance(0);
    expect([first, next].map(isRunning)).toEqual([false, false]);
    return [first, next];
  }

  async function advance(ms: number): Promise<void> {
    await simulation.advance(ms);
    await simulation.quiesce();
  }

  test("is released when the worker reports that the handler has returned", async () => {
    const [first, next] = await endFirstAttempt();
    const { holds, recall } = simulation.leader;

    holds.handleConfirmation("n1", recall.index - 1, []);
    holds.handleConfirmation("n1", recall.index, [first]);
    holds.handleConfirmation("n2", recall.index, []);
    await advance(500);
    expect(isRunning(next)).toBe(false);

    holds.handleConfirmation("n1", recall.index, []);
    await advance(0);
    expect(isRunning(next)).toBe(true);
  });

  test("stays held under a new leader, which logs its release", async () => {
    simulation.aborted = new AbortedAttempts(simulation.queues);
    const [, next] = await endFirstAttempt();
    await simulation.changeLeader(0);
    await advance(500);
    expect(isRunning(next)).toBe(false);

    simulation.leader.holds.handleConfirmation("n1", simulation.leader.recall.index, []);
    await advance(0);
    expect(isRunning(next)).toBe(true);
    expect(simulation.aborted.toSnapshot()).toEqual([]);
  });

  test("is released at the time limit if the handler never returns", async () => {
    const [, next] = await endFirstAttempt();

    await advance(KEY_HOLD_MS - 1_500);
    expect(isRunning(next)).toBe(false);
    await advance(1_500);
    expect(isRunning(next)).toBe(true);
  });
});
