// Tests reloading a user's module while attempts are running.
import { writeFile } from "node:fs/promises";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { hostBench } from "../host-bench.js";

/** `hold` runs until the file named by its data exists, and returns the code version that it started with. */
const version = (name: string, more = ""): string => `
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
  ${more}
};`;

const resultOf = (name: string) => ({ $case: "result", value: JSON.stringify(name) });

describe.each(["thread", "process"] as const)("a handler host that is a %s", (isolation) => {
  test("reloads new code while running attempts continue with the old code", async () => {
    const folder = await mkdtemp(join(tmpdir(), "taskmesh-renewed-"));
    onTestFinished(() => rm(folder, { recursive: true, force: true }));
    const userModule = join(folder, "handlers.mjs");
    await writeFile(userModule, version("first"));
    const bench = await hostBench("", { isolation, userModule });
    const mark = join(folder, "go on");
    bench.start("hold", { dataJson: JSON.stringify(mark) });
    await bench.running();
    expect(await bench.outcome("apart", { taskId: "apart 1" })).toEqual(resultOf("first"));

    await writeFile(userModule, version("second", "added: () => 1,"));
    await bench.host.renew();

    expect(await bench.outcome("which")).toEqual(resultOf("second"));
    expect(await bench.outcome("apart", { taskId: "apart 2" })).toEqual(resultOf("second"));
    expect(await bench.outcome("added")).toEqual({ $case: "result", value: "1" });
    expect(bench.reports.map(({ taskId }) => taskId)).not.toContain("hold");
    await writeFile(mark, "");
    expect(await bench.ended("hold")).toEqual(resultOf("first"));
  });

  test("keeps the old code if the new code fails to load", async () => {
    const folder = await mkdtemp(join(tmpdir(), "taskmesh-renewed-"));
    onTestFinished(() => rm(folder, { recursive: true, force: true }));
    const userModule = join(folder, "handlers.mjs");
    await writeFile(userModule, version("first"));
    const bench = await hostBench("", { isolation, userModule });

    await writeFile(userModule, "export default {\n  broken,\n};");

    await expect(bench.host.renew()).rejects.toThrow(`broken is not defined (${userModule}:2)`);
    expect(await bench.outcome("which")).toEqual(resultOf("first"));
    expect(bench.logged).toEqual([]);
  });
});

test("a waiting task is handed back if the new code lacks its type", async () => {
  const folder = await mkdtemp(join(tmpdir(), "taskmesh-renewed-"));
  onTestFinished(() => rm(folder, { recursive: true, force: true }));
  const userModule = join(folder, "handlers.mjs");
  await writeFile(userModule, version("first", "leaves: () => 1,"));
  const bench = await hostBench("", { userModule }, { slots: 1 });
  bench.start("hold", { dataJson: JSON.stringify(join(folder, "go on")) });
  await bench.running();
  bench.start("leaves");

  await writeFile(userModule, version("second"));
  await bench.host.renew();

  await vi.waitFor(() => expect(bench.reports).toHaveLength(1));
  expect(await bench.ended("leaves")).toEqual({
    $case: "handedBack",
    value: 'the node has no handler for type "leaves"',
  });
  await writeFile(join(folder, "go on"), "");
});
