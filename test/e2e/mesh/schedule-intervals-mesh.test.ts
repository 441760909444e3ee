// Intervals, limits, "run now" and sync on a mesh of real nodes, over HTTP, gRPC and the SDK.
import { randomUUID } from "node:crypto";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { ScheduleJson, ScheduleSyncJson } from "../../../src/contract/resources/schedule.js";
import type { SchedulePage } from "../../../src/contract/resources/responses.js";
import type { TaskJson } from "../../../src/contract/resources/task.js";
import { PutScheduleRequest } from "../../../src/gen/mesh/v1/schedule_service.js";
import { SubmitTaskRequest } from "../../../src/gen/mesh/v1/task_service.js";
import { type Client, connect } from "../../../src/sdk/client/index.js";
import type { ProblemView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const HOUR_MS = 3_600_000;
const task = { type: "process", data: "x" };
const yearly = { cron: "@yearly", task };
const LIMITS = { startAt: "2090-01-01T00:00:00.000Z", endAt: "2091-01-01T00:00:00.000Z", limit: 7 };

let mesh: TestMesh;
let client: Client;
beforeAll(async () => {
  mesh = await startMesh();
  client = await connect({ nodes: mesh.addressOf("n1"), timeoutMs: 50_000 });
});
afterAll(async () => {
  await client.close();
  await mesh.close();
});

/** Resends the call while the mesh is unavailable: leaders change on a busy machine. */
function call<T>(method: string, path: string, body?: unknown, key: string = randomUUID()) {
  return waitFor(
    `${method} ${path}`,
    async () => {
      const response = await mesh.http.call<T>(method, path, body, { "idempotency-key": key });
      return response.status !== 503 && response;
    },
    45_000,
  );
}

async function expectOk<T>(method: string, path: string, body?: unknown): Promise<T> {
  const response = await call<T>(method, path, body);
  expect(response.status, JSON.stringify(response.body)).toBeLessThan(300);
  return response.body;
}

const putSchedule = (name: string, body: unknown) =>
  expectOk<ScheduleJson>("PUT", `/schedules/${name}`, body);
const getSchedule = (name: string) => expectOk<ScheduleJson>("GET", `/schedules/${name}`);
const statusOf = async (name: string) => (await call("GET", `/schedules/${name}`)).status;
const sync = (owner: string, schedules: unknown, takeOver?: boolean) =>
  call<ScheduleSyncJson & ProblemView>("POST", "/schedules/sync", {
    owner,
    schedules,
    takeOver,
  });

function waitForSchedule(
  name: string,
  matches: (schedule: ScheduleJson) => boolean,
): Promise<ScheduleJson> {
  return waitFor(
    `schedule ${name}`,
    async () => {
      const schedule = await getSchedule(name);
      return matches(schedule) && schedule;
    },
    45_000,
  );
}

async function runNow(name: string, key: string): Promise<{ status: number; task: TaskJson }> {
  const { status, body } = await call<TaskJson>("POST", `/schedules/${name}/run`, undefined, key);
  return { status, task: body };
}

describe("an interval", () => {
  test("fires exactly `limit` times, in phase, through edits and a lost leader", async () => {
    const definition = { everyMs: 150, limit: 16, task: { ...task, queue: "limited" } };
    const { nextAt } = await putSchedule("app:limited", definition);
    await waitForSchedule("app:limited", ({ fired }) => fired >= 2);
    await putSchedule("app%3Alimited", definition);
    await putSchedule("app:limited", {
      ...definition,
      task: { ...definition.task, data: "edited" },
    });
    const leader = await mesh.leader();
    await mesh.stopNode(leader);
    await mesh.startNode(leader);
    await mesh.ready(3);

    const last = await waitForSchedule("app:limited", ({ finished }) => finished);

    expect(last).toMatchObject({ cron: null, fired: 16, remaining: 0, nextAt: null });
    expect(await putSchedule("app:limited", definition)).toMatchObject({
      finished: true,
      fired: 16,
    });
    const tasks = await waitFor("all 16 tasks are listed", async () => {
      const page = await expectOk<{ tasks: TaskJson[] }>("GET", "/tasks?queue=limited");
      return page.tasks.length >= 16 && page.tasks;
    });
    const offsets = tasks.map(({ runAt }) => Date.parse(runAt) - Date.parse(nextAt ?? ""));
    expect(offsets.sort((a, b) => a - b)).toEqual(Array.from({ length: 16 }, (_, n) => n * 150));

    await putSchedule("app:limited", { ...definition, limit: 17 });
    expect((await waitForSchedule("app:limited", ({ finished }) => finished)).fired).toBe(17);
  });

  test("keeps its phase through a pause, and a new interval causes no extra run", async () => {
    await putSchedule("hourly", { everyMs: HOUR_MS, task });
    const { nextAt, lastFiredAt } = await waitForSchedule("hourly", ({ fired }) => fired === 1);

    await expectOk("POST", "/schedules/hourly/pause");
    expect(await expectOk("POST", "/schedules/hourly/resume")).toMatchObject({ nextAt });
    const slower = await putSchedule("hourly", { everyMs: 2 * HOUR_MS, task });
    expect(Date.parse(slower.nextAt ?? "")).toBe(Date.parse(lastFiredAt ?? "") + 2 * HOUR_MS);
  });

  test("restarts its count when startAt changes", async () => {
    for (const count of [1, 2]) {
      await putSchedule("once", { everyMs: HOUR_MS, startAt: Date.now() + 20, limit: 1, task });
      expect((await waitForSchedule("once", ({ finished }) => finished)).fired).toBe(count);
    }
  });

  test("is finished, not rejected, if its endAt has passed", async () => {
    const expired = await putSchedule("ended", {
      everyMs: 1_000,
      endAt: "2020-01-01T00:00Z",
      task,
    });

    expect(expired).toMatchObject({ finished: true, nextAt: null, fired: 0 });
  });

  test.each([
    [{}, "cron"],
    [{ cron: "@daily", everyMs: 1_000 }, "everyMs"],
    [{ everyMs: 99 }, "everyMs"],
    [{ everyMs: 1_000, limit: 0 }, "limit"],
    [{ everyMs: 1_000, startAt: "tomorrow" }, "startAt"],
    [{ everyMs: 1_000, timezone: "Mars/X" }, "timezone"],
    [{ everyMs: 1_000, startAt: LIMITS.endAt, endAt: LIMITS.startAt }, "endAt"],
  ])("rejects %j", async (timing, field) => {
    const { body } = await call("PUT", "/schedules/bad", { ...timing, task });

    expect(body).toMatchObject({ status: 422, field });
  });
});

describe("an edit", () => {
  const options = { keyScope: "queue", retention: { completedMs: 5, deadMs: null } };
  const fullDefinition = {
    everyMs: HOUR_MS,
    ...LIMITS,
    task: { ...task, uniqueKey: "u", ...options },
  };

  test("changes nothing if it sends back what was read", async () => {
    const stored = await putSchedule("full", fullDefinition);

    expect(stored).toMatchObject({ ...fullDefinition, nextAt: LIMITS.startAt, remaining: 7 });
    expect(await putSchedule("full", stored)).toEqual(stored);
    await client.schedules.put("full", await client.schedules.get("full"));
    expect(await getSchedule("full")).toEqual(stored);
  });

  test("over gRPC keeps the timing that it omits", async () => {
    await putSchedule("old", fullDefinition);
    const template = { ...SubmitTaskRequest.decode(Buffer.alloc(0)), type: "process", data: "1" };
    const request = { ...PutScheduleRequest.decode(Buffer.alloc(0)), name: "old", task: template };

    await new Promise((resolve, reject) => {
      mesh
        .at("n1")
        .schedules.putSchedule(request, (error, response) =>
          error === null ? resolve(response) : reject(error),
        );
    });

    expect(await getSchedule("old")).toMatchObject({
      ...fullDefinition,
      task: { data: 1 },
    });
    expect(await putSchedule("old", yearly)).toMatchObject({
      ...LIMITS,
      cron: "@yearly",
      everyMs: null,
    });
  });

  test("removes a field with null over HTTP, and by omitting it in the SDK", async () => {
    await putSchedule("cleared", fullDefinition);

    expect(await putSchedule("cleared", { ...fullDefinition, limit: null })).toMatchObject({
      ...LIMITS,
      limit: null,
    });
    const replaced = await client.schedules.put("cleared", yearly);
    expect(replaced).toMatchObject({ everyMs: null, startAt: null, endAt: null });
    expect(replaced.task).not.toHaveProperty("retention");
  });
});

describe("run now", () => {
  test("submits one task for a paused schedule, even if it is resent to another leader", async () => {
    const stored = await putSchedule("manual", { ...yearly, paused: true, limit: 1 });

    const first = await runNow("manual", "one");
    await mesh.http.waitUntilFinished(first.task.id);
    await call("POST", "/cluster/transfer", {});

    expect(first).toMatchObject({ task: { ...task, schedule: "manual" } });
    expect(await runNow("manual", "one")).toMatchObject({
      status: 200,
      task: { id: first.task.id },
    });
    const handle = await client.schedules.run("manual");
    expect(handle.id).not.toBe(first.task.id);
    expect(await handle.result()).toEqual({ output: "Processed: x" });
    const after = await getSchedule("manual");
    expect(after.runs.map(({ taskId }) => taskId)).toEqual([handle.id, first.task.id]);
    expect({ ...after, runs: [] }).toEqual(stored);
  });

  test("returns the task that holds the unique key", async () => {
    await expectOk("POST", "/queues/held/pause");
    await putSchedule("unique", { ...yearly, task: { ...task, queue: "held", uniqueKey: "held" } });

    const runs = await Promise.all([runNow("unique", "a"), runNow("unique", "b")]);

    expect(runs[0].task.id).toBe(runs[1].task.id);
    expect(await client.schedules.run("unique")).toMatchObject({
      id: runs[0].task.id,
      created: false,
    });
    expect((await runNow("unknown", "a")).status).toBe(404);
  });
});

describe("sync", () => {
  test("creates, updates and deletes the owner's schedules, and keeps their progress", async () => {
    const unchanged = { everyMs: HOUR_MS, limit: 5, task };
    await putSchedule("by-hand", yearly);
    await client.schedules.sync("other", { "other:a": yearly });
    await client.schedules.sync("shop", {
      "shop:kept": unchanged,
      "shop:edited": { ...yearly, limit: 2 },
      "shop:stale": yearly,
    });
    await waitForSchedule("shop:kept", ({ fired }) => fired === 1);
    const paused = await expectOk("POST", "/schedules/shop:kept/pause");

    const { body } = await sync("shop", {
      "shop:kept": unchanged,
      "shop:edited": yearly,
      "shop:new": yearly,
    });

    expect(body).toEqual({
      owner: "shop",
      created: ["shop:new"],
      updated: ["shop:edited"],
      deleted: ["shop:stale"],
    });
    expect(await getSchedule("shop:kept")).toEqual(paused);
    expect(await putSchedule("shop:edited", yearly)).toMatchObject({ owner: "shop", limit: null });
    const page = await expectOk<SchedulePage>("GET", "/schedules?cursor=shop:edited&limit=1");
    expect(page.nextCursor).toBe("shop:kept");
    expect((await client.schedules.sync("shop", {})).deleted).toHaveLength(3);
    expect([await statusOf("by-hand"), await statusOf("other:a")]).toEqual([200, 200]);
  });

  test.each([
    [{ bad: { ...yearly, cron: "61 * * * *" } }, "schedules.bad.cron"],
    [{ bad: { ...yearly, task: { type: "nobody" } } }, "schedules.bad.task.type"],
    [{ bad: { ...yearly, limit: 0 } }, "schedules.bad.limit"],
    [{ "a b": yearly }, "schedules"],
    [{ unowned: yearly }, "schedules.unowned"],
    [{ foreign: yearly }, "schedules.foreign"],
  ])("changes nothing if it includes %j", async (schedules, field) => {
    await putSchedule("unowned", yearly);
    await sync("rival", { foreign: yearly });
    await sync("atomic", { existing: yearly });

    const { body } = await sync("atomic", { added: yearly, ...schedules });

    expect(body).toMatchObject({ status: 422, field });
    expect([await statusOf("existing"), await statusOf("added")]).toEqual([200, 404]);
  });

  test("takes effect once if it is resent", async () => {
    const body = { owner: "resent", schedules: { resent: yearly } };
    const send = () => call("POST", "/schedules/sync", body, "k");
    const first = await send();
    await sync("resent", {});

    expect((await send()).body).toEqual(first.body);
    expect(await statusOf("resent")).toBe(404);
  });

  test("takes over a schedule when asked to", async () => {
    await putSchedule("adopted", yearly);

    expect((await sync("adopter", { adopted: yearly }, true)).body.updated).toEqual(["adopted"]);
    expect((await getSchedule("adopted")).owner).toBe("adopter");
  });

  test("leaves exactly one of several concurrent declarations", async () => {
    const names = ["race:a", "race:b", "race:c", "race:d"];

    await Promise.all(names.map((name) => client.schedules.sync("race", { [name]: yearly })));

    expect((await Promise.all(names.map(statusOf))).sort((a, b) => a - b)).toEqual([
      200, 404, 404, 404,
    ]);
  });

  test("accepts 1,000 schedules and no more", async () => {
    const future = { everyMs: HOUR_MS, startAt: new Date(LIMITS.startAt), task };
    const many = Object.fromEntries(Array.from({ length: 1_000 }, (_, n) => [`many:${n}`, future]));

    expect((await sync("many", { ...many, extra: yearly })).body).toMatchObject({
      status: 422,
      field: "schedules",
    });
    expect((await client.schedules.sync("many", many)).created).toHaveLength(1_000);
    expect((await client.schedules.sync("many", {})).deleted).toHaveLength(1_000);
  });

  test("in the SDK names the invalid schedule, and rejects a Map", async () => {
    await expect(
      client.schedules.sync("sdk", { a: { ...yearly, limit: 1.5 } }),
    ).rejects.toMatchObject({ field: "schedules.a.limit" });
    await expect(client.schedules.sync("sdk", new Map() as never)).rejects.toMatchObject({
      field: "schedules",
    });
  });
});
