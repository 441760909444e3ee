// Tests the order of starts when the backlog is much larger than the leader's memory.
import { ulid } from "ulid";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import type { PerKeyLimits } from "../../../../src/gen/mesh/v1/queue.js";
import type { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import type { TaskReport } from "../../../../src/gen/mesh/v1/worker_service.js";
import { NO_LIMITS } from "../../../../src/queue/state/queue-table.js";
import { submission } from "../../../support/queue-fixtures.js";
import { ScriptedLeader, withRedis } from "./scripted-leader.js";

const HOUR_MS = 3_600_000;
let simulation: ScriptedLeader;

withRedis();
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  simulation = new ScriptedLeader();
});
afterEach(async () => {
  await simulation.close();
  vi.useRealTimers();
  expect(simulation.violations).toEqual([]);
});

async function submit(count: number, fields: Partial<SubmitTaskRequest> = {}): Promise<string[]> {
  const ids = Array.from({ length: count }, () => ulid());
  for (const id of ids) simulation.submit(submission({ id, queue: "a", ...fields }));
  await simulation.quiesce();
  return ids;
}

async function runningTasks(afterMs = 0): Promise<string[]> {
  await simulation.quiesce();
  await simulation.advance(afterMs);
  await simulation.quiesce();
  return Array.from(simulation.table.tasks(), ({ assignment }) => assignment.taskId);
}

/** Completes the task of a one-slot worker `count` times, and returns the tasks that start. */
async function nextStarts(count: number): Promise<string[]> {
  const started: string[] = [];
  for (let n = 0; n < count; n += 1) {
    await simulation.quiesce();
    simulation.report(0);
    started.push(...(await runningTasks()));
  }
  return started;
}

function limitKeys(rule: Partial<PerKeyLimits>): Promise<void> {
  const perKey = { concurrency: 0, rate: undefined, ordered: false, ...rule };
  simulation.limit("a", { ...NO_LIMITS, perKey });
  return simulation.quiesce();
}

async function loseLeaderAndRedis(): Promise<void> {
  await simulation.quiesce();
  await simulation.wipeRedis();
  await simulation.changeLeader(0);
  await simulation.quiesce();
}

function failure(retryable: boolean): TaskReport["outcome"] {
  const error = { name: "Error", message: "failed", stack: "" };
  return { $case: "failure", value: { error, retryable, timedOut: false } };
}

function keyOf(id: string): string | undefined {
  return simulation.model.tasks.byId.get(id)?.definition.concurrencyKey;
}

describe("a backlog", () => {
  test.each([{ type: "slow" }, { requires: ["gpu"] }])(
    "of %j does not block other tasks after a leader change",
    async (requirements) => {
      simulation.capabilities.set("busy", { types: ["slow", "process"], labels: ["gpu"] });
      simulation.attach("busy", 1);
      simulation.attach("idle", 5);
      await submit(50, requirements);
      await loseLeaderAndRedis();

      const [id] = await submit(1);

      expect(await runningTasks(200)).toContain(id);
    },
  );

  test.each([{ priority: 9 }, { queue: "b" }])(
    "that is an hour old gives the next slot to %j",
    async (fields) => {
      await submit(50);
      simulation.clocks.advance(HOUR_MS);
      await simulation.advance(0);
      simulation.attach("n1", 1);
      await nextStarts(12);

      const ids = await submit(1, fields);

      expect(await nextStarts(1)).toEqual(ids);
    },
  );

  test("with more labels than the leader tracks runs when a worker arrives", async () => {
    for (let n = 0; n < 30; n += 1) await submit(1, { requires: [`host-${n}`] });
    const ids = await submit(2, { requires: ["last"] });
    simulation.capabilities.set("n1", { types: ["process"], labels: ["last"] });
    simulation.attach("n1");

    expect(await runningTasks(1_100)).toEqual(ids);
  });
});

describe("keys", () => {
  test.each(["process", "other"])("take turns with a new key of type %s", async (type) => {
    simulation.capabilities.set("n1", { types: ["process", "other"], labels: [] });
    simulation.attach("n1", 1);
    await submit(50, { concurrencyKey: "big" });
    await loseLeaderAndRedis();
    await submit(2, { concurrencyKey: "new", type });

    expect((await nextStarts(4)).map(keyOf)).toEqual(["big", "new", "big", "new"]);
  });

  test("take turns when there are more than fit in memory", async () => {
    for (let n = 0; n < 12; n += 1) await submit(4, { concurrencyKey: `k${n}` });
    await loseLeaderAndRedis();
    simulation.attach("n1", 1);

    for (let round = 0; round < 3; round += 1) {
      expect(new Set((await nextStarts(12)).map(keyOf)).size).toBe(12);
    }
  });

  test("are not starved by a stream of ascending keys", async () => {
    const earlyIds = await submit(3, { concurrencyKey: "a" });
    for (let n = 100; n < 140; n += 1) {
      await submit(1, { concurrencyKey: `order-${n}` });
      if (n === 106) simulation.attach("n1", 1);
      await nextStarts(1);
    }

    expect(earlyIds.map((id) => simulation.model.tasks.byId.get(id)?.attempts)).toEqual([1, 1, 1]);
  });

  test("keep their concurrency limit after losing the leader and Redis", async () => {
    await limitKeys({ concurrency: 2 });
    simulation.attach("n1", 50);
    for (let n = 0; n < 8; n += 1) await submit(5, { concurrencyKey: `k${n}` });
    await submit(5);
    await loseLeaderAndRedis();

    expect(await runningTasks()).toHaveLength(8 * 2 + 5);
    expect(await nextStarts(1)).toHaveLength(8 * 2 + 5);
  });

  test("keep their rate limit after losing the leader and Redis", async () => {
    await limitKeys({ rate: { count: 1, perMs: 500, burst: 1 } });
    simulation.attach("n1", 50);
    for (let n = 0; n < 8; n += 1) await submit(5, { concurrencyKey: `k${n}` });
    await loseLeaderAndRedis();

    expect(await runningTasks(400)).toHaveLength(8);
    expect(await runningTasks(200)).toHaveLength(16);
  });
});

describe("an ordered key", () => {
  const key = { concurrencyKey: "account" };

  test("keeps the order of an existing backlog across priorities and a retry", async () => {
    const ids = [...(await submit(3, key)), ...(await submit(3, { ...key, priority: 9 }))];
    await limitKeys({ ordered: true });
    simulation.attach("n1", 5);
    expect(await runningTasks()).toEqual([ids[0]]);

    simulation.report(0, failure(true));
    await loseLeaderAndRedis();

    expect(await runningTasks()).toEqual([]);
    expect(await runningTasks(2_000)).toEqual([ids[0]]);
    expect(await nextStarts(5)).toEqual(ids.slice(1));
  });

  test("waits for a delayed or dead head, but not for a cancelled one", async () => {
    await limitKeys({ ordered: true });
    simulation.attach("n1", 5);
    const [delayed = ""] = await submit(1, { ...key, delayMs: HOUR_MS });
    const [first, second] = await submit(2, key);
    expect(await runningTasks(200)).toEqual([]);

    simulation.cancel(delayed);
    expect(await runningTasks()).toEqual([first]);
    simulation.report(0, failure(false));
    expect(await runningTasks(200)).toEqual([]);
    simulation.cancel(first ?? "");
    expect(await runningTasks()).toEqual([second]);
  });

  test("returns a manually retried task to its original position", async () => {
    await limitKeys({ ordered: true });
    const [first = ""] = await submit(1, key);
    const later = await submit(2, { ...key, priority: 9 });
    simulation.cancel(first);
    await simulation.quiesce();
    simulation.retry(first);
    await simulation.quiesce();
    simulation.attach("n1", 5);

    expect(await runningTasks()).toEqual([first]);
    expect(await nextStarts(2)).toEqual(later);
  });

  test("releases its backlog when the rule is removed", async () => {
    await limitKeys({ ordered: true });
    simulation.attach("n1", 20);
    const ids = await submit(10, key);
    await limitKeys({});

    expect(await runningTasks()).toEqual(ids);
  });
});
