// `taskmesh schedule` and `taskmesh schedules` against a real mesh.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { ScheduleJson } from "../../src/contract/resources/schedule.js";
import { FULL_SCHEDULE } from "../support/full-schedule.js";
import { startMesh, type TestMesh } from "../support/start-mesh.js";
import { waitFor } from "../support/wait-for.js";
import { buildCli, cli, type Ended } from "./built-cli.js";

let mesh: TestMesh;
beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ nodes: 1 });
}, 240_000);
afterAll(() => mesh.close(), 60_000);

const run = (...args: string[]): Promise<Ended> => cli([...args, "--url", mesh.http.url]);
const put = (name: string, body: object): Promise<ScheduleJson> =>
  mesh.http.expectOk("PUT", `/schedules/${name}`, body);

async function schedule(...args: string[]): Promise<ScheduleJson> {
  const { code, stdout, stderr } = await run("schedule", ...args, "--json");
  expect(code, stderr).toBe(0);
  return JSON.parse(stdout) as ScheduleJson;
}

describe("taskmesh schedule", { timeout: 120_000 }, () => {
  const { task } = FULL_SCHEDULE;
  const definition = ["--cron", "@yearly", "--type", "process"];

  test.each([
    [definition, { cron: "@yearly" }],
    [["--timezone", "UTC"], { timezone: "UTC" }],
    [["--no-skip-missed"], { misfire: "once" }],
    [["--data", "null", "--queue", "other"], { task: { ...task, data: null, queue: "other" } }],
  ])("%j keeps every other field", async (options, changed) => {
    await put("full", FULL_SCHEDULE);

    expect(await schedule("full", ...options)).toMatchObject({ ...FULL_SCHEDULE, ...changed });
  });

  test("--replace resets the fields that are not specified", async () => {
    await put("full", FULL_SCHEDULE);

    expect(await schedule("full", ...definition, "--replace")).toMatchObject({
      timezone: "UTC",
      misfire: "once",
      task: { uniqueKey: null, queue: "default" },
    });
  });

  test("--pause lasts until --resume, and --paused until the next definition", async () => {
    await schedule("held", ...definition, "--paused");
    expect((await schedule("held", "--queue", "other")).paused).toBe(true);
    expect((await run("schedule", "held", ...definition)).stderr).toContain("was resumed");

    await schedule("held", "--pause");
    expect((await schedule("held", ...definition)).paused).toBe(true);
    expect((await schedule("held", "--resume")).paused).toBe(false);
  });

  test("a new schedule needs --cron and --type", async () => {
    const { code, stderr } = await run("schedule", "new", "--paused");

    expect(code).toBe(2);
    expect(stderr).toContain("does not exist: specify --cron and --type");
  });

  test("the list separates runs from skips", async () => {
    await mesh.http.expectOk("POST", "/queues/stopped/pause");
    await put("skipping", {
      cron: "* * * * * *",
      task: { type: "process", queue: "stopped", uniqueKey: "u" },
    });
    await waitFor(
      "a skip",
      async () =>
        (await mesh.http.expectOk<ScheduleJson>("GET", "/schedules/skipping")).skipped > 0,
      60_000,
    );

    const { stdout } = await run("schedules");

    expect(stdout).toMatch(/LAST RUN +RUNS +SKIPPED/);
    expect(stdout).toMatch(/^skipping .* 1 +[1-9]\d*$/m);
  });
});
