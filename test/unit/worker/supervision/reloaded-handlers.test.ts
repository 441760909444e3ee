// Tests reloading a user's module while attempts are running.
import { writeFile } from "node:fs/promises";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { hostHarness } from "../../../support/worker/host-harness.js";

/** `hold` runs until the file named by its data exists, and returns the code version that it started with. */
const moduleSource = (name: string, extraHandlers = ""): string => `
import { existsSync } from "node:fs";
const later = () => new Promise((resolve) => setTimeout(resolve, 5));
export default {
  which: () => ${JSON.stringify(name)},
  apart: { thread: true, handler: () => ${JSON.stringify(name)} },
  hold: async (task, ctx) => {
    ctx.progress(1);
    while (!existsSync(task.data)) await later();
    return ${JSON.stringify(name)};
  },
  ${extraHandlers}
};`;

const resultOf = (name: string) => ({ $case: "result", value: JSON.stringify(name) });

describe.each(["thread", "process"] as const)("a handler host that is a %s", (isolation) => {
  test("reloads new code while running attempts continue with the old code", async () => {
    const folder = await mkdtemp(join(tmpdir(), "taskmesh-renewed-"));
    onTestFinished(() => rm(folder, { recursive: true, force: true }));
    const userModule = join(folder, "handlers.mjs");
    await writeFile(userModule, moduleSource("first"));
    const harness = await hostHarness("", { isolation, userModule });
    const releaseFile = join(folder, "go on");
    harness.start("hold", { dataJson: JSON.stringify(releaseFile) });
    await harness.waitUntilRunning();
    expect(await harness.outcome("apart", { taskId: "apart 1" })).toEqual(resultOf("first"));

    await writeFile(userModule, moduleSource("second", "added: () => 1,"));
    await harness.host.reload();

    expect(await harness.outcome("which")).toEqual(resultOf("second"));
    expect(await harness.outcome("apart", { taskId: "apart 2" })).toEqual(resultOf("second"));
    expect(await harness.outcome("added")).toEqual({ $case: "result", value: "1" });
    expect(harness.reports.map(({ taskId }) => taskId)).not.toContain("hold");
    await writeFile(releaseFile, "");
    expect(await harness.waitForOutcome("hold")).toEqual(resultOf("first"));
  });

  test("keeps the old code if the new code fails to load", async () => {
    const folder = await mkdtemp(join(tmpdir(), "taskmesh-renewed-"));
    onTestFinished(() => rm(folder, { recursive: true, force: true }));
    const userModule = join(folder, "handlers.mjs");
    await writeFile(userModule, moduleSource("first"));
    const harness = await hostHarness("", { isolation, userModule });

    await writeFile(userModule, "export default {\n  broken,\n};");

    await expect(harness.host.reload()).rejects.toThrow(`broken is not defined (${userModule}:2)`);
    expect(await harness.outcome("which")).toEqual(resultOf("first"));
    expect(harness.logged).toEqual([]);
  });
});

test("a waiting task is handed back if the new code lacks its type", async () => {
  const folder = await mkdtemp(join(tmpdir(), "taskmesh-renewed-"));
  onTestFinished(() => rm(folder, { recursive: true, force: true }));
  const userModule = join(folder, "handlers.mjs");
  await writeFile(userModule, moduleSource("first", "leaves: () => 1,"));
  const harness = await hostHarness("", { userModule }, { slots: 1 });
  harness.start("hold", { dataJson: JSON.stringify(join(folder, "go on")) });
  await harness.waitUntilRunning();
  harness.start("leaves");

  await writeFile(userModule, moduleSource("second"));
  await harness.host.reload();

  await vi.waitFor(() => expect(harness.reports).toHaveLength(1));
  expect(await harness.waitForOutcome("leaves")).toEqual({
    $case: "handedBack",
    value: 'the node has no handler for type "leaves"',
  });
  await writeFile(join(folder, "go on"), "");
});
