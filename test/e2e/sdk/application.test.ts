// An application's integration tests, written with `taskmesh/testing`.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { type Client, defineTasks, RefusedError, task } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import type { Handler } from "taskmesh/worker";

/** Self-contained, because its source also becomes the node's handler module. */
const orderHandler: Handler = async (_, ctx) => {
  const firstFence = await ctx.step("reserve", () => ctx.fence);
  if (firstFence === ctx.fence) ctx.snooze(1);
  await ctx.sleep("cool-off", 1);
  const approval = await ctx.waitForEvent("approval");
  const late = await ctx.waitForEvent("late", { timeoutMs: 1 });
  await ctx.submit("process", "first");
  const first = await ctx.waitForChildren();
  await ctx.submit("fail", null, { maxAttempts: 1, delayMs: 100 });
  const second = await ctx.waitForChildren();
  const results: unknown[] = [];
  for await (const { result } of first.results()) results.push(result);
  return { approval, late, results, second, attempt: ctx.attempt };
};

const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-application-"));
let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  const config = path.join(directory, "config.json");
  writeFileSync(config, JSON.stringify({ worker: { handlers: "handlers.mjs" } }));
  writeFileSync(
    path.join(directory, "handlers.mjs"),
    `const handler = ${String(orderHandler)}; export default { hosted: handler, threaded: { handler, thread: true } };`,
  );
  // The application's own settings must not reach the test mesh.
  vi.stubEnv("REDIS_URL", "not a URL");
  mesh = await startTestMesh({ config }).finally(() => vi.unstubAllEnvs());
  client = await mesh.connect({ timeoutMs: 60_000 });
  await mesh.startWorker({ handlers: { external: orderHandler }, concurrency: 1 });
});

afterAll(async () => {
  await mesh.stop();
  rmSync(directory, { recursive: true });
});

test.each(["hosted", "threaded", "external"])(
  "a job resumes within one attempt: %s",
  async (type) => {
    const job = await client.submit(type, null, { maxAttempts: 1, concurrencyKey: "acme" });

    await client.sendEvent(job.id, "approval", { by: "Ada" });

    expect(await client.sendEvent(job.id, "approval", { by: "Ada" })).toEqual({ created: false });
    expect(await job.result()).toEqual({
      approval: { by: "Ada" },
      results: [{ output: "Processed: first" }],
      second: { total: 2, completed: 1, dead: 1, cancelled: 0 },
      attempt: 1,
    });
    expect(await client.steps(job.id)).toContainEqual(
      expect.objectContaining({ name: "late", status: "timed_out" }),
    );
    const keys: unknown[] = [];
    for await (const child of client.list({ parent: job.id })) keys.push(child.concurrencyKey);
    expect(keys).toEqual(["acme", "acme"]);
  },
);

test("a task reads several pages of dependencies, submitted in parallel without a warning", async () => {
  const numbers = Array.from({ length: 1_100 }, (_, index) => index);
  const warn = vi.spyOn(process, "emitWarning");
  onTestFinished(() => warn.mockRestore());
  await mesh.startWorker({
    handlers: {
      album: async (_, ctx) => {
        const photos = await Promise.all(numbers.map((number) => ctx.submit("resize", number)));
        return (await ctx.submit("publish", null, { after: photos.map(({ id }) => id) })).id;
      },
      resize: ({ data }) => data,
      publish: async (_, ctx) => {
        const paged: unknown[] = [];
        for await (const { result } of ctx.iterateResults()) paged.push(result);
        return [paged, (await ctx.results()).map(({ result }) => result)];
      },
    },
  });

  const id = await (await client.submit("album", null)).result();

  expect(await client.handle("publish", String(id)).result()).toEqual([numbers, numbers]);
  expect(warn.mock.calls.map(([warning]) => String(warning)).join()).not.toContain("MaxListeners");
});

test("per-type defaults apply to submissions, children and schedules", async () => {
  const defaults = { queue: "mail", maxAttempts: 7, backoff: { delayMs: 5 } };
  const tasks = defineTasks({ email: task(defaults), signup: task<null, { id: string }>() });
  await mesh.startWorker({
    tasks,
    handlers: { email: () => null, signup: (_, ctx) => ctx.submit("email") },
  });
  const typedClient = await mesh.connect({ tasks, timeoutMs: 60_000 });

  const direct = await typedClient.submit("email", null, { maxAttempts: 2, queue: undefined });
  const child = await (await typedClient.submit("signup", null)).result();
  const schedule = await typedClient.schedules.put("digest", {
    cron: "@daily",
    paused: true,
    task: { type: "email", data: null },
  });

  expect(await typedClient.get(direct.id)).toMatchObject({ ...defaults, maxAttempts: 2 });
  expect(await typedClient.get(child.id)).toMatchObject(defaults);
  expect(schedule.task).toMatchObject(defaults);
});

test("middleware changes submissions and sees the original error of each attempt", async () => {
  const declined = new RangeError("declined");
  const seen: unknown[] = [];
  await mesh.startWorker({
    log: () => undefined,
    handlers: { pay: () => Promise.reject(declined) },
    middleware: [
      ({ metadata }, ctx, next) =>
        next().catch((error: unknown) => {
          seen.push([metadata["tenant"], error === declined, ctx.isLastAttempt]);
          throw error;
        }),
    ],
  });
  const tenantClient = await mesh.connect({
    timeoutMs: 60_000,
    middleware: [
      (outgoing, next) => (outgoing.data === 0 ? Promise.reject(new Error("no amount")) : next()),
      (outgoing, next) =>
        next({ ...outgoing, options: { ...outgoing.options, metadata: { tenant: "acme" } } }),
    ],
  });
  const options = { type: "pay", concurrencyKey: "a", maxAttempts: 2, backoff: { delayMs: 1 } };

  const [rejected, accepted] = await tenantClient.submitMany([
    { ...options, data: 0 },
    { ...options, data: 1 },
  ]);

  expect(rejected?.error).toBeInstanceOf(RefusedError);
  await expect(accepted?.handle?.result()).rejects.toMatchObject({ code: "dead" });
  expect(seen).toEqual([
    ["acme", true, false],
    ["acme", true, true],
  ]);
});

test("cancel cascades to descendants, and retry cascades to dependents", async () => {
  await mesh.startWorker({
    handlers: {
      plan: async (_, ctx) => (await ctx.submit("process", 1, { delayMs: 3_600_000 })).id,
    },
  });
  const parent = await client.submit("plan", null);
  const child = String(await parent.result());
  const dependent = await client.submit("process", 2, { after: [child] });

  await client.cancel(parent.id, { descendants: true });
  expect(await client.wait(dependent.id)).toMatchObject({ status: "cancelled" });
  await client.retry(child, { dependents: true });
  await client.edit(child, { delayMs: 0 });

  await expect.poll(() => client.get(dependent.id)).toMatchObject({ status: "completed" });
});

test("startTestMesh reports why the server did not start", async () => {
  const missing = path.join(directory, "missing");

  await expect(startTestMesh({ command: [missing] })).rejects.toThrow("install the server package");
  await expect(startTestMesh({ config: missing })).rejects.toThrow(missing);
});
