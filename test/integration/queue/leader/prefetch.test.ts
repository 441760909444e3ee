// Tests the leader's side of prefetch: which workers get credit for which tasks, and when a recall completes.
import { ulid } from "ulid";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import {
  PERMIT_MS,
  attemptStartedBy,
  UNSTARTED,
} from "../../../../src/contract/worker-protocol.js";
import { AttemptOutcome } from "../../../../src/gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { AssignmentTable } from "../../../../src/queue/state/assignment-table.js";
import { submission, turns, workerHello } from "../../../support/queue-fixtures.js";
import { ScriptedLeader, withRedis } from "./scripted-leader.js";

const CREDIT = 3;
const ONE_AT_A_TIME = { concurrency: 1, rate: undefined, weight: 1 };
let simulation: ScriptedLeader;

withRedis();
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  simulation = new ScriptedLeader();
  simulation.prefetch = CREDIT;
});
afterEach(async () => {
  await simulation.close();
  vi.useRealTimers();
  expect(simulation.violations).toEqual([]);
});

async function submit(
  count: number,
  overrides: Partial<SubmitTaskRequest> = {},
): Promise<string[]> {
  const ids = Array.from({ length: count }, () => ulid());
  for (const id of ids) simulation.submit(submission({ id, queue: "a", ...overrides }));
  await simulation.quiesce();
  return ids;
}

async function finish(count: number): Promise<void> {
  for (let done = 0; done < count; done += 1) {
    simulation.report(0);
    await simulation.quiesce();
  }
}

/** Attaches a one-slot worker that finishes five tasks of a backlog. Returns the ids of the remaining tasks. */
async function attachBusyWorker(
  remaining = 15,
  overrides: Partial<SubmitTaskRequest> = {},
): Promise<string[]> {
  simulation.attach("n1", 1);
  await simulation.quiesce();
  const ids = await submit(5 + remaining, overrides);
  await finish(5);
  return ids.slice(5);
}

const assignedTo = (nodeId = "n1"): string[] =>
  Array.from(simulation.table.ofNode(nodeId), ({ assignment }) => assignment.taskId);

describe("credit", () => {
  test("grows to the worker's maximum, and only one task counts as running", async () => {
    const ids = await attachBusyWorker();

    expect(assignedTo()).toEqual(ids.slice(0, 1 + CREDIT));
    expect(simulation.table.busySlotsOf("n1")).toBe(1);
  });

  test.each<[string, () => unknown, Partial<SubmitTaskRequest>?]>([
    ["a worker that does not announce prefetch support", () => (simulation.prefetch = 0)],
    ["a concurrency limit", () => simulation.limit("a", { ...ONE_AT_A_TIME, concurrency: 50 })],
    [
      "a rate limit",
      () =>
        simulation.limit("a", {
          concurrency: 0,
          weight: 1,
          rate: { count: 99, perMs: 1, burst: 99 },
        }),
    ],
    ["an imminent deadline", () => undefined, { deadlineMs: 1_000 }],
  ])("is zero with %s", async (_, prepare, overrides) => {
    prepare();
    const ids = await attachBusyWorker(15, overrides);

    expect(assignedTo()).toEqual(ids.slice(0, 1));
    expect(simulation.prefetched).toEqual([]);
  });

  test.each([
    { prefetch: false },
    { losses: { maxLosses: 1, maxLapses: 9, delayMs: 0, maxDelayMs: 0 } },
  ])("is zero with the settings %j", async (settings) => {
    simulation.settings = settings;
    await simulation.changeLeader(0);

    await attachBusyWorker();

    expect(assignedTo()).toHaveLength(1);
  });

  test("is zero for a worker that finishes too few tasks to need all its slots", async () => {
    simulation.attach("n1", 6);
    await simulation.quiesce();
    await submit(20);

    await finish(3);

    expect(assignedTo()).toHaveLength(6);
  });

  test.each([
    [{ concurrency: 2 }, 2],
    [{ ordered: true }, 1],
    [{ rate: { count: 99, perMs: 1, burst: 99 } }, 1],
  ])("stays within the per-key rule %j", async (rule, count) => {
    const perKey = { concurrency: 0, rate: undefined, ordered: false, ...rule };
    simulation.limit("a", { ...ONE_AT_A_TIME, concurrency: 0, perKey });

    const ids = await attachBusyWorker(15, { concurrencyKey: "tenant" });

    expect(assignedTo()).toEqual(ids.slice(0, count));
  });

  test("is used only after every free slot", async () => {
    await attachBusyWorker(1);
    simulation.attach("n2", 2);

    const ids = await submit(3);

    expect(assignedTo("n2")).toEqual(ids.slice(0, 2));
    expect(assignedTo().at(-1)).toBe(ids[2]);
  });

  test("expires when the worker stops finishing tasks", async () => {
    await attachBusyWorker(1);
    await simulation.advance(500);

    await submit(3);

    expect(assignedTo()).toHaveLength(1);
  });

  test("goes to an urgent task first", async () => {
    await attachBusyWorker();
    const [urgent] = await submit(1, { priority: 9 });

    await finish(1);

    expect(assignedTo().at(-1)).toBe(urgent);
  });

  test.each([
    ["a long type", { type: "long" }],
    ["a type that has not been measured", { type: "new" }],
    ["a limited queue", { queue: "b" }],
  ])("does not starve an urgent task of %s, which gets a real slot", async (_, overrides) => {
    await attachBusyWorker();
    simulation.limit("b", ONE_AT_A_TIME);
    const types = [...workerHello("n1").types, "long", "new"];
    const { serviceTimes } = simulation.leader.attach(
      workerHello("n1", { concurrency: 1, prefetch: CREDIT, types }),
    );
    while (serviceTimes.meanMs("long") === undefined) serviceTimes.record("long", 500, true);
    simulation.grant("n1");
    const [urgent] = await submit(1, { priority: 9, ...overrides });

    await finish(1 + CREDIT);

    expect(assignedTo()[0]).toBe(urgent);
    expect(simulation.prefetched).not.toContain(urgent);
  });
});

test("returned tasks keep their position, and count as neither attempts nor starts", async () => {
  const ids = await attachBusyWorker(4);

  for (const at of [1, 2, 3]) simulation.report(at, { $case: "handedBack", value: UNSTARTED });
  await simulation.quiesce();
  expect(assignedTo()).toEqual(ids.slice(0, 1));
  await finish(4);

  const table = new AssignmentTable();
  const changes = simulation.entries.flatMap(({ index, batch }) =>
    batch ? table.apply(index, batch) : [],
  );
  const starts = changes
    .flatMap((commitChange) => attemptStartedBy(commitChange)?.assignment ?? [])
    .slice(5);
  expect(starts.map(({ taskId, attempt }) => [taskId, attempt])).toEqual(ids.map((id) => [id, 1]));
});

test("a returned task is marked as resumed only if an earlier attempt may have started", async () => {
  const [first = "", second = ""] = await attachBusyWorker(2);
  const resumedOf = (id: string): boolean => simulation.table.get(id)?.assignment.resumed === true;
  const handBackBoth = async (firstReason: string): Promise<void> => {
    const fence = simulation.table.get(first)?.fence ?? 0;
    const held = assignedTo().length;
    simulation.report(0, { $case: "handedBack", value: firstReason });
    if (held > 1) simulation.report(1, { $case: "handedBack", value: UNSTARTED });
    await simulation.quiesce();
    expect(simulation.table.get(first)?.fence).toBeGreaterThan(fence);
  };

  await handBackBoth("the worker is stopping");
  expect(resumedOf(first)).toBe(true);
  await handBackBoth(UNSTARTED);
  expect(resumedOf(first)).toBe(true);
  await finish(1);
  expect(assignedTo()).toEqual([second]);
  expect(resumedOf(second)).toBe(false);
});

test("a first crash does not count against prefetched tasks, but a second one does", async () => {
  const ids = await attachBusyWorker();
  const crash = async (): Promise<AttemptOutcome[]> => {
    const before = simulation.entries.length;
    simulation.leader.attempts.releaseCrashed("n1");
    await simulation.quiesce();
    return simulation.entries
      .slice(before)
      .flatMap(({ batch }) => batch?.commands ?? [])
      .flatMap(({ kind }) => (kind?.$case === "release" ? kind.value.releases : []))
      .map(({ reason }) => reason);
  };

  expect(await crash()).toEqual(Array(1 + CREDIT).fill(AttemptOutcome.HANDED_BACK));
  await finish(1);

  expect(assignedTo()).toEqual([ids[1]]);
  expect(await crash()).toEqual([AttemptOutcome.LOST]);
});

describe.each(["pause", "limit", "cancel"])("the recall after a %s", (action) => {
  /** Commits the call. The returned function starts to wait for its recall at the current leader. */
  async function commitChange(): Promise<() => { outcome: string }> {
    const [, , id = ""] = await attachBusyWorker();
    await simulation.advance(2_000);
    if (action === "pause") simulation.pause("a", true);
    else if (action === "limit") simulation.limit("a", ONE_AT_A_TIME);
    else simulation.cancel(id);
    await simulation.quiesce();
    const index = simulation.entries.length;
    return () => {
      const { recall } = simulation.leader;
      const state = { outcome: "waiting" };
      (action === "cancel" ? recall.awaitCancelled([id], index) : recall.recallQueue("a")).then(
        () => (state.outcome = "complete"),
        () => (state.outcome = "interrupted"),
      );
      return state;
    };
  }

  test("completes when the worker confirms it", async () => {
    const state = (await commitChange())();
    const { recall } = simulation.leader;

    recall.handleConfirmation("n1", recall.index - 1);
    recall.handleConfirmation("n2", recall.index);
    await turns(2);
    expect(state.outcome).toBe("waiting");

    recall.handleConfirmation("n1", recall.index);
    await turns(2);
    expect(state.outcome).toBe("complete");
  });

  test("outlasts the permit of a frozen worker", async () => {
    const state = (await commitChange())();

    await simulation.advance(PERMIT_MS);
    expect(state.outcome).toBe("waiting");
    await simulation.advance(PERMIT_MS / 2);
    expect(state.outcome).toBe("complete");
  });

  test("outlasts the permits of the previous leader", async () => {
    const startWaiting = await commitChange();
    const first = startWaiting();
    const recallIndex = simulation.leader.recall.index;

    await simulation.changeLeader(0);
    const second = startWaiting();

    await simulation.advance(1.5 * PERMIT_MS);
    expect([first.outcome, second.outcome]).toEqual(["interrupted", "waiting"]);
    expect(simulation.leader.recall.index).toBeGreaterThanOrEqual(recallIndex);
    await simulation.advance(PERMIT_MS);
    expect(second.outcome).toBe("complete");
  });
});
