// What the CLI shows of stopped and failed workflows, and how it continues them.
import { createWorker, NonRetryableError } from "taskmesh/worker";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import type { AttentionJson } from "../../../src/contract/resources/attention.js";
import { buildCli, cli } from "../../support/built-cli.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { StoppingOrders } from "../../support/stopping-orders.js";

let mesh: TestMesh;
let orders: StoppingOrders;

beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ nodes: 1 });
  orders = await StoppingOrders.start(mesh.http, mesh.addressOf("n1"));
}, 240_000);
afterAll(async () => {
  await orders.stop();
  await mesh.close();
});

const run = (...args: string[]) => cli([...args, "--url", mesh.http.url]);

async function output(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await run(...args);
  expect(code, stderr).toBe(0);
  return stdout;
}

async function stoppedIds(): Promise<(string | null)[]> {
  const { problems } = await mesh.http.expectOk<AttentionJson>("GET", "/attention");
  return problems.filter(({ kind }) => kind === "stopped").map(({ taskId }) => taskId);
}

test("a stopped child is shown with its step, key and remedy, and its resolution continues its parent", async () => {
  const parent = await orders.run("checkout");
  const [child] = await mesh.http
    .tasksOf("default", "dead")
    .then((tasks) => tasks.filter(({ type }) => type === "order"));
  const id = child?.id ?? "";

  for (const command of ["task", "why", "steps"]) {
    const text = await output(command, id);
    expect(text).toContain(`stopped at: charge\n  idempotency key: ${orders.chargeKeys[0]}\n`);
    expect(text).toContain(`taskmesh resolve ${id} 'charge'`);
  }
  expect(await output("tasks")).toMatch(/order +dead \(stopped\)[^]*checkout +dead \(stopped\)/);
  expect(await output("dead-letters")).toMatch(/order +default +stopped/);
  expect(await output("why", parent.id)).toMatch(new RegExp(`stopped: .*${id}`));
  expect(await output("attention")).toContain('1 task of type "order" stopped: step "charge"');
  expect(await stoppedIds()).toEqual([id]);

  expect(await output("resolve", id, "--not-done", "--dry-run")).toBe(
    'would resolve "charge" as not done\nThe rollback continues, and runs no undo for this step.\n',
  );
  expect(await output("resolve", id, "--done", "--value", '"ch_1"')).toContain(
    "calls the step's undo",
  );
  await expect
    .poll(() => mesh.http.task(parent.id))
    .toMatchObject({ error: { name: "ChildFailedError" } });
  expect(orders.effects).toEqual(["reserve", "refund ch_1", "release"]);
  await expect.poll(stoppedIds).toEqual([]);
  expect(await output("steps", id)).toMatch(/reserve +run +undone +function/);
  expect(await run("resolve", id, "--done")).toMatchObject({
    code: 1,
    stderr: expect.stringContaining("only a stopped task can be resolved") as unknown,
  });
});

test.each([
  [[], "specify --done or --not-done"],
  [["--not-done", "--value", "1"], "cannot be used with"],
  [["--done", "--value", "ch_1"], "quote a string"],
])("resolve rejects %j", async (flags, message) => {
  expect(await run("resolve", "ID", ...flags)).toMatchObject({
    code: 2,
    stderr: expect.stringContaining(message) as unknown,
  });
});

test("why gives the retry that the mesh accepts", async () => {
  const worker = createWorker({
    nodes: mesh.addressOf("n1"),
    stopOnSignals: false,
    handlers: {
      payout: async ({ data: alerts }, ctx) => {
        try {
          await ctx.step("pay", () => Promise.reject(new NonRetryableError("no funds")));
        } finally {
          if (alerts === true) await ctx.step("alert", () => true);
        }
      },
    },
  });
  await worker.start();
  onTestFinished(() => worker.stop());

  for (const [data, flags] of [
    [false, ""],
    [true, " --from-step 'pay'"],
  ] as const) {
    const { id } = await mesh.http.submit({ type: "payout", data });
    await mesh.http.waitUntilFinished(id);
    const text = await output("why", id);
    expect(text).toContain('step "pay" failed');
    expect(text).toContain(`run: taskmesh retry ${id}${flags}\n`);
    expect((await run("retry", id)).code).toBe(data ? 1 : 0);
  }
});

test("a task that is cancelled after a final step names the effects that it keeps", async () => {
  const worker = createWorker({
    nodes: mesh.addressOf("n1"),
    stopOnSignals: false,
    handlers: {
      parcel: async ({ data: ships }, ctx) => {
        await ctx.step("charge", () => "ch_1", { undo: () => true });
        if (ships === true) await ctx.step("ship", () => true, { final: true });
        await ctx.waitForEvent("delivered");
      },
    },
  });
  await worker.start();
  onTestFinished(() => worker.stop());

  for (const ships of [true, false]) {
    const { id } = await mesh.http.submit({ type: "parcel", data: ships });
    await expect.poll(() => output("why", id)).toContain('"delivered"');
    await output("cancel", id);
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "cancelled" });
    for (const command of ["why", "task"])
      expect(await output(command, id)).toContain(
        ships ? 'a final step has completed, so it has not undone "charge"' : "its undos have run",
      );
  }
});
