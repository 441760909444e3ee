// Tests that with wrong clocks, timers still fire, no data is removed and the skew is reported.
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import type { TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const DAY_MS = 86_400_000;

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterEach(async () => {
  for (const id of mesh.nodes.keys()) mesh.clocksOf(id).aheadMs = 0;
  await mesh.waitUntilHealthy();
});
afterAll(() => mesh.close(), 60_000);

const submit = (task: Readonly<Record<string, unknown>>) =>
  mesh.http.expectOk<TaskView>("POST", "/tasks", { type: "note", ...task });
const runTask = async (task: Readonly<Record<string, unknown>>): Promise<TaskView> =>
  mesh.http.waitUntilFinished((await submit(task)).id);
/** The absolute distance of a time from now, in milliseconds. */
const distanceMs = (time: string): number => Math.abs(Date.parse(time) - Date.now());

/** Checks that delays, deadlines, rate limits and schedules still work. */
async function expectTimersWork(name: string): Promise<void> {
  const cron = { cron: "* * * * * *", task: { type: "note", queue: name } };
  await mesh.http.expectOk("PUT", `/schedules/${name}`, cron);
  await mesh.http.expectOk("PUT", `/queues/${name}-rate`, { rate: { count: 1, perMs: 200 } });
  const [delayed, dead, ...rateLimited] = await Promise.all([
    runTask({ delayMs: 500 }),
    runTask({ delayMs: 60, deadlineMs: 400, type: "hold", data: { ms: 60_000 } }),
    ...Array.from({ length: 3 }, () => runTask({ queue: `${name}-rate` })),
  ]);
  expect(delayed.status).toBe("completed");
  expect(dead.status).toBe("dead");
  expect(rateLimited.map(({ status }) => status)).toEqual(["completed", "completed", "completed"]);
  for (const { createdAt, finishedAt } of [delayed, dead, ...rateLimited]) {
    expect(distanceMs(createdAt)).toBeLessThan(60_000);
    expect(distanceMs(finishedAt ?? "")).toBeLessThan(60_000);
  }
  await waitFor("the schedule has fired twice", async () => {
    const { fired } = await mesh.http.expectOk<{ fired: number }>("GET", `/schedules/${name}`);
    return fired >= 2;
  });
  await mesh.http.expectOk("DELETE", `/schedules/${name}`);
}

describe("a leader whose clock is set", () => {
  test("400 days ahead loses no task or key, delays nothing and is reported", async () => {
    const leader = await mesh.leader();
    const retained = await runTask({ idempotencyKey: "kept" });
    mesh.clocksOf(leader).aheadMs = 400 * DAY_MS;

    await mesh.waitUntilDegraded(new RegExp(`the clock of node ${leader} is 400 days ahead`));
    await expectTimersWork("ahead");

    mesh.clocksOf(leader).aheadMs = 0;
    await mesh.waitUntilHealthy();
    await expectTimersWork("right-again");
    expect(await mesh.http.task(retained.id)).toMatchObject({ status: "completed" });
    expect((await submit({ idempotencyKey: "kept" })).id).toBe(retained.id);
  });

  test("a minute back delays nothing", async () => {
    mesh.clocksOf(await mesh.leader()).aheadMs = -60_000;

    await expectTimersWork("back");
  });
});

describe("a node whose clock is wrong", () => {
  test("uses the other nodes' clocks when it becomes leader", async () => {
    const next = await mesh.follower();
    mesh.clocksOf(next).aheadMs = 400 * DAY_MS;
    await mesh.waitUntilDegraded(new RegExp(`the clock of node ${next} is 400 days ahead`));
    await mesh.http.expectOk("POST", "/cluster/transfer", { to: next });

    await expectTimersWork("elected");
    await mesh.waitUntilDegraded(new RegExp(`the clock of node ${next} is 400 days ahead`));
  });

  test("has its tasks' finish times corrected to log time, so that they are retained", async () => {
    mesh.clocksOf(await mesh.follower()).aheadMs = -400 * DAY_MS;

    const tasks = await Promise.all(Array.from({ length: 12 }, () => runTask({})));

    for (const { finishedAt } of tasks) expect(distanceMs(finishedAt ?? "")).toBeLessThan(60_000);
  });
});
