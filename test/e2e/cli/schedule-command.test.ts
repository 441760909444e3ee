// Tests `taskmesh schedule` and `taskmesh schedules` against a real mesh.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import type { ScheduleJson } from "../../../src/contract/resources/schedule.js";
import { FULL_SCHEDULE } from "../../support/full-schedule.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";
import { buildCli, cli, type ProcessResult } from "../../support/built-cli.js";

let mesh: TestMesh;
beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ nodes: 1 });
}, 240_000);
afterAll(() => mesh.close(), 60_000);

const run = (...args: string[]): Promise<ProcessResult> => cli([...args, "--url", mesh.http.url]);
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
    [["--every", "1h30m"], { cron: null, everyMs: 5_400_000 }],
    [
      ["--no-limit", "--end-at", "2095-01-01T00:00Z"],
      { limit: null, endAt: "2095-01-01T00:00:00.000Z" },
    ],
    [["--no-skip-missed"], { misfire: "once" }],
    [["--data", "null", "--queue", "other"], { task: { ...task, data: null, queue: "other" } }],
  ])("%j keeps every other field", async (options, changed) => {
    await put("full", FULL_SCHEDULE);

    expect(await schedule("full", ...options)).toMatchObject({ ...FULL_SCHEDULE, ...changed });
  });

  test("--replace resets the fields that are not specified", async () => {
    await put("replaced", FULL_SCHEDULE);
    const rejected = await run("schedule", "replaced", ...definition, "--replace");
    expect(rejected.stderr).toContain("another queue");

    expect(await schedule("replaced", ...definition, "--replace", "--take-over")).toMatchObject({
      timezone: "UTC",
      misfire: "once",
      startAt: null,
      limit: null,
      task: { uniqueKey: null, queue: "default" },
    });
  });

  test("--pause lasts until --resume, and --paused until --replace", async () => {
    await schedule("held", ...definition, "--paused");
    expect((await schedule("held", "--queue", "other")).paused).toBe(true);
    expect((await schedule("held", ...definition)).paused).toBe(true);
    expect((await schedule("held", ...definition, "--replace", "--take-over")).paused).toBe(false);

    await schedule("held", "--pause");
    expect((await schedule("held", ...definition)).paused).toBe(true);
    expect((await schedule("held", "--resume")).paused).toBe(false);
  });

  test("a new schedule needs --cron and --type", async () => {
    const { code, stderr } = await run("schedule", "new", "--paused");

    expect(code).toBe(2);
    expect(stderr).toContain("does not exist: specify --type, and --cron or --every");
  });

  test("--sync declares schedules, --run runs one, and the list shows that it has finished", async () => {
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-schedules-"));
    onTestFinished(() => rmSync(folder, { recursive: true }));
    const file = path.join(folder, "schedules.json");
    const expired = { everyMs: 90_000, endAt: "2020-01-01T00:00Z", task: { type: "process" } };
    const text = JSON.stringify({
      "app:ended": { ...expired, task: { type: "process", data: "Müller" } },
    });
    writeFileSync(file, text, "latin1");
    const rejected = await run("schedules", "--sync", file, "--owner", "app");
    expect([rejected.code, rejected.stderr]).toEqual([
      2,
      expect.stringContaining("save it in UTF-8"),
    ]);
    writeFileSync(file, `\uFEFF${text}`);

    expect((await run("schedules", "--sync", file, "--owner", "app")).stdout).toBe(
      "created app:ended\n",
    );
    expect((await run("schedule", "app:ended", "--run")).stdout).toMatch(/schedule +app:ended/);
    expect((await run("schedules")).stdout).toMatch(/^app:ended +every 1m30s .* finished/m);
  });

  test("the list separates runs from skips", async () => {
    await mesh.http.expectOk("POST", "/queues/stopped/pause");
    await put("skipping", {
      cron: "* * * * * *",
      task: { type: "process", queue: "stopped", uniqueKey: "u" },
    });
    await waitFor(
      "the schedule has skipped a run",
      async () =>
        (await mesh.http.expectOk<ScheduleJson>("GET", "/schedules/skipping")).skipped > 0,
      60_000,
    );

    const { stdout } = await run("schedules");

    expect(stdout).toMatch(/LAST RUN +RUNS +SKIPPED +OUTCOME/);
    expect(stdout).toMatch(/^skipping .* 1 +[1-9]\d* +waiting$/m);
  });
});
