// Tests schedules on a real mesh. Each occurrence creates exactly one task, even across leader changes.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { ProblemView, TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

interface ScheduleView {
  readonly name: string;
  readonly cron: string;
  readonly timezone: string;
  readonly task: Record<string, unknown>;
  readonly paused: boolean;
  readonly misfire: string;
  readonly nextAt: string | null;
  readonly lastTaskId: string | null;
  readonly lastTaskAt: string | null;
  readonly lastFiredAt: string | null;
  readonly fired: number;
  readonly skipped: number;
}
interface ScheduleList {
  readonly schedules: readonly ScheduleView[];
  readonly nextCursor: string | null;
}

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

const cronSchedule = (cron: string, queue: string) => ({ cron, task: { type: "process", queue } });
const putSchedule = (name: string, body: unknown) =>
  mesh.http.call<ScheduleView & ProblemView>("PUT", `/schedules/${name}`, body);
const getSchedule = (name: string) => mesh.http.expectOk<ScheduleView>("GET", `/schedules/${name}`);
const deleteSchedule = (name: string) =>
  mesh.http.call<ScheduleView & ProblemView>("DELETE", `/schedules/${name}`);
const postAction = (name: string, action: "pause" | "resume") =>
  mesh.http.call<ScheduleView & ProblemView>("POST", `/schedules/${name}/${action}`);

describe("schedules", () => {
  test("submit each occurrence once across a leadership transfer and a node failure", async () => {
    expect((await putSchedule("ticking", cronSchedule("* * * * * *", "ticking"))).status).toBe(201);
    const fired = (count: number) =>
      waitFor(
        `${count} occurrences`,
        async () => (await getSchedule("ticking")).fired >= count,
        30_000,
      );
    await fired(2);
    await mesh.http.expectOk("POST", "/cluster/transfer", {});
    await fired(4);
    const leader = await mesh.leader();
    await mesh.stopNode(leader);
    await fired(6);
    await mesh.startNode(leader);
    await mesh.ready(3);
    const deleted = await deleteSchedule("ticking");

    // Wait for another schedule to fire. By then, any stray occurrence of the deleted schedule would have fired
    // too.
    await putSchedule("after", cronSchedule("* * * * * *", "after"));
    await waitFor("others", async () => (await mesh.http.tasksOf("after")).length >= 2, 30_000);
    await deleteSchedule("after");
    const tasks = await mesh.http.tasksOf("ticking");
    const seconds = tasks.map(({ runAt }: TaskView & { runAt?: string }) =>
      Date.parse(runAt ?? ""),
    );
    seconds.sort((a, b) => a - b);
    const [first = 0] = seconds;
    expect(seconds).toEqual(seconds.map((_, at) => first + at * 1_000));
    expect(tasks.length).toBe(deleted.body.fired);
    for (const task of tasks) expect(task).toMatchObject({ schedule: "ticking" });
  });

  test("report skips and the last real task through failovers, snapshots and Redis outages", async () => {
    const task = { type: "process", queue: "unique", uniqueKey: "one" };
    await mesh.http.expectOk("POST", "/queues/unique/pause");
    const { body } = await putSchedule("unique", { cron: "* * * * * *", task });
    expect(body).toMatchObject({ task, skipped: 0, lastSkippedAt: null, lastTaskAt: null });
    const expectMoreSkips = async (tasks: number): Promise<ScheduleView> => {
      const { skipped } = await getSchedule("unique");
      const current = await waitFor(
        "two more occurrences are skipped",
        async () => {
          const schedule = await getSchedule("unique");
          return schedule.skipped >= skipped + 2 && schedule;
        },
        60_000,
      );
      expect(current.fired - current.skipped).toBe(tasks);
      expect(current).toMatchObject({ lastSkippedAt: current.lastFiredAt });
      return current;
    };
    const { lastTaskId, lastTaskAt } = await expectMoreSkips(1);
    const first = await mesh.http.task(lastTaskId ?? "");
    expect(first).toMatchObject({ status: "pending", runAt: lastTaskAt });

    // The next leader inherits occurrences that its predecessor could not resolve.
    const leader = await mesh.leader();
    await mesh.stopRedis();
    const { nextAt } = await getSchedule("unique");
    await waitFor(
      "the next occurrence has fired",
      async () => (await getSchedule("unique")).nextAt !== nextAt,
      30_000,
    );
    await mesh.stopNode(leader);
    await mesh.startNode(leader);
    await mesh.startRedis();
    await mesh.ready(3);
    expect(await expectMoreSkips(1)).toMatchObject({ lastTaskId, lastTaskAt });

    for (const { raft } of mesh.nodes.values()) {
      await waitFor("the node has taken a snapshot", async () => {
        await raft.takeSnapshot();
        return raft.snapshotIndex > 0;
      });
    }
    for (const id of ["n1", "n2", "n3"]) await mesh.stopNode(id);
    await mesh.wipeRedis();
    await Promise.all(["n1", "n2", "n3"].map((id) => mesh.startNode(id)));
    await mesh.ready(3);
    expect(await expectMoreSkips(1)).toMatchObject({ lastTaskId, lastTaskAt });

    await mesh.http.expectOk("DELETE", `/tasks/${first.id}`);
    await waitFor(
      "the schedule has submitted a new task",
      async () => (await getSchedule("unique")).lastTaskId !== lastTaskId,
      30_000,
    );
    await expectMoreSkips(2);
    const { body: last } = await deleteSchedule("unique");
    const tasks = await mesh.http.tasksOf("unique");
    expect(tasks.map(({ id }) => id).sort()).toEqual([first.id, last.lastTaskId]);
    expect(last.fired - last.skipped).toBe(2);
  }, 240_000);

  test("keep an operator's pause until it is lifted explicitly", async () => {
    const definition = cronSchedule("@yearly", "q");
    const paused = { paused: true, pausedByOperator: true, nextAt: null };
    const running = {
      paused: false,
      pausedByOperator: false,
      nextAt: expect.any(String) as string,
    };
    await putSchedule("held", definition);

    const { body: first } = await postAction("held", "pause");
    expect(first).toMatchObject(paused);
    expect((await postAction("held", "pause")).body).toEqual(first);
    expect((await putSchedule("held", definition)).body).toEqual(first);
    expect((await putSchedule("held", first)).body).toEqual(first);
    const edited = await putSchedule("held", { ...definition, cron: "0 0 2 1 *", paused: null });
    expect(edited.body).toMatchObject({ ...paused, cron: "0 0 2 1 *" });
    expect((await postAction("held", "resume")).body).toMatchObject(running);

    await postAction("held", "pause");
    expect((await putSchedule("held", { ...definition, paused: false })).body).toMatchObject(
      running,
    );
    await postAction("held", "pause");
    await deleteSchedule("held");
    expect((await putSchedule("held", definition)).body).toMatchObject(running);
    await deleteSchedule("held");
  });

  test("lift a definition's pause when a put omits paused, unless an operator paused too", async () => {
    const definition = cronSchedule("@yearly", "q");
    await putSchedule("defined", { ...definition, paused: true });
    expect((await putSchedule("defined", definition)).body.paused).toBe(false);

    await putSchedule("defined", { ...definition, paused: true });
    expect((await postAction("defined", "resume")).body.paused).toBe(false);

    await putSchedule("defined", { ...definition, paused: true });
    await postAction("defined", "pause");
    expect((await putSchedule("defined", definition)).body.paused).toBe(true);
    await deleteSchedule("defined");
  });

  test("count every task up to a pause, and submit again when resumed", async () => {
    await putSchedule("stopping", cronSchedule("* * * * * *", "stopping"));
    await waitFor(
      "an occurrence has fired",
      async () => (await getSchedule("stopping")).fired > 0,
      30_000,
    );
    const { body: paused } = await postAction("stopping", "pause");
    expect(await mesh.http.tasksOf("stopping")).toHaveLength(paused.fired);

    await postAction("stopping", "resume");

    await waitFor(
      "another",
      async () => (await getSchedule("stopping")).fired > paused.fired,
      30_000,
    );
    await deleteSchedule("stopping");
  });

  test.each(["pause", "resume"] as const)("reject a %s of an unknown name", async (action) => {
    expect((await postAction("unknown", action)).body).toMatchObject({
      status: 404,
      field: "name",
    });
    expect((await postAction("a%20b", action)).body).toMatchObject({ status: 422, field: "name" });
  });

  test("are created, replaced, listed by name and deleted", async () => {
    const nightly = {
      cron: "30 2 * * *",
      timezone: "Europe/Berlin",
      task: { type: "process", data: { report: 1 }, priority: "low", maxAttempts: 2 },
      misfire: "skip",
    };
    const created = await putSchedule("nightly", nightly);
    const repeated = await putSchedule("nightly", nightly);
    const replaced = await putSchedule("nightly", { ...nightly, paused: true });
    await putSchedule("nightly-2", cronSchedule("@daily", "q"));

    expect([created.status, repeated.status, replaced.status]).toEqual([201, 200, 200]);
    expect(created.body).toMatchObject({
      name: "nightly",
      timezone: "Europe/Berlin",
      misfire: "skip",
      fired: 0,
      lastTaskId: null,
      task: { type: "process", data: { report: 1 }, queue: "default", priority: 2, maxAttempts: 2 },
    });
    expect(repeated.body).toEqual(created.body);
    expect(replaced.body).toMatchObject({ paused: true, nextAt: null });
    const first = await mesh.http.expectOk<ScheduleList>("GET", "/schedules?limit=1");
    const rest = await mesh.http.expectOk<ScheduleList>(
      "GET",
      `/schedules?limit=9&cursor=${first.nextCursor ?? ""}`,
    );
    expect([...first.schedules, ...rest.schedules].map(({ name }) => name)).toEqual([
      "nightly",
      "nightly-2",
    ]);
    expect(rest.nextCursor).toBeNull();
    for (const name of ["nightly", "nightly-2"])
      expect((await deleteSchedule(name)).status).toBe(200);
    expect((await deleteSchedule("nightly")).body).toMatchObject({
      status: 404,
      code: "not_found",
    });
  });

  test.each([
    ["an invalid cron expression", { cron: "61 * * * *", task: { type: "process" } }, "cron"],
    ["never", { cron: "0 0 31 2 *", task: { type: "process" } }, "cron"],
    ["zone", { cron: "* * * * *", timezone: "Mars/X", task: { type: "process" } }, "timezone"],
    ["no task", { cron: "* * * * *" }, "task"],
    [
      "an unsupported task field",
      { cron: "* * * * *", task: { type: "process", delayMs: 5 } },
      "task.delayMs",
    ],
    ["after", { cron: "* * * * *", task: { type: "process", after: [] } }, "task.after"],
    [
      "an invalid task priority",
      { cron: "* * * * *", task: { type: "process", priority: 99 } },
      "task.priority",
    ],
    ["type", { cron: "* * * * *", task: { type: "nobody" } }, "task.type"],
    ["field", { cron: "* * * * *", task: { type: "process" }, colour: 1 }, "colour"],
  ])("are not stored if any field is invalid: %s", async (_, body, field) => {
    const { status, body: problem } = await putSchedule("refused", body);

    expect({ status, field: problem.field }).toEqual({ status: 422, field });
    expect((await mesh.http.call("GET", "/schedules/refused")).status).toBe(404);
  });

  test("require a valid name", async () => {
    const { status, body } = await putSchedule("a%20b", cronSchedule("@daily", "q"));

    expect({ status, field: body.field }).toEqual({ status: 422, field: "name" });
  });
});
