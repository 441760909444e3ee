// Tests that a limit holds: while a handler outlives its attempt, after a 429, and against its deletion.
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import type { Client, SubmitOptions } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { waitFor } from "../../../support/wait-for.js";

const DAY_MS = 86_400_000;

let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  mesh = await startTestMesh({ acceptUnknownTypes: true });
  client = await mesh.connect();
  const version = async () =>
    ((await (await fetch(`${mesh.gateway}/cluster`)).json()) as { version: number }).version;
  await waitFor("the mesh is upgraded", async () => (await version()) === SUPPORTED_VERSION);
}, 120_000);
afterEach(() => mesh.reset());
afterAll(() => mesh.stop());

const LIMITS: Record<string, (name: string) => Promise<SubmitOptions>> = {
  "a named limit": (name) =>
    client.limits.set(name, { concurrency: 1 }).then(() => ({ uses: { [name]: 1 } })),
  "a queue": (queue) => client.queues.limit(queue, { concurrency: 1 }).then(() => ({ queue })),
  "a key": (key) =>
    client.keys.limit(key, { concurrency: 1 }).then(() => ({ concurrencyKey: key })),
};

describe.each(Object.entries(LIMITS))("a concurrency of 1 in %s", (_name, limit) => {
  test.each(["timeout", "cancellation"])(
    "waits for a handler that outlives its %s",
    async (ending) => {
      const options = {
        ...(await limit(ending)),
        maxAttempts: 1,
        timeoutMs: ending === "timeout" ? 100 : 0,
      };
      let [running, mostRunning, finished] = [0, 0, 0];
      await mesh.startWorker({
        log: () => undefined,
        handlers: {
          async slow({ id }, { signal }) {
            mostRunning = Math.max(mostRunning, (running += 1));
            if (ending === "cancellation") await client.cancel(id);
            await waitFor("it is aborted", () => signal.aborted);
            // A task that was wrongly started would run by the time that this one has.
            await (await client.submit("marker", null)).result();
            [running, finished] = [running - 1, finished + 1];
          },
          marker: () => undefined,
        },
      });

      await Promise.all([1, 2, 3].map(() => client.submit("slow", null, options)));

      await waitFor("all handlers have returned", () => finished === 3);
      expect(mostRunning).toBe(1);
    },
  );
});

test.each([
  ["seconds", () => "120", 120_000],
  ["a date", () => new Date(Date.now() + 600_000).toUTCString(), 600_000],
  ["over a day", () => "1000000", DAY_MS],
])("block and retryAfter take a Retry-After header with %s", async (_name, header, expectedMs) => {
  await client.limits.set("provider", { concurrency: 5 });
  await mesh.startWorker({
    log: () => undefined,
    handlers: {
      async call(_, ctx) {
        await ctx.limits.block("provider", header());
        ctx.retryAfter(header());
      },
    },
  });

  const { id } = await client.submit("call", null);
  await waitFor(
    "the attempt has failed",
    async () => (await client.get(id)).status === "scheduled",
  );

  for (const time of [
    (await client.limits.get("provider")).blockedUntil,
    (await client.get(id)).runAt,
  ])
    expect(Math.abs(Number(time) - Date.now() - expectedMs)).toBeLessThan(60_000);
});

test("HTTP blocks a limit for a Retry-After header", async () => {
  await client.limits.set("search", { concurrency: 5 });
  const until = new Date(Date.now() + 600_000).toUTCString();

  await fetch(`${mesh.gateway}/limits/search/block`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ retryAfter: until }),
  });

  const { blockedUntil } = await client.limits.get("search");
  expect(Math.abs(Number(blockedUntil) - Date.parse(until))).toBeLessThan(60_000);
});

test("of a deletion and a concurrent submission, only one succeeds", async () => {
  for (let round = 0; round < 20; round += 1) {
    const name = `raced${round}`;
    await client.limits.set(name, { concurrency: 1 });
    const calls = [
      () => client.submit("job", null, { uses: { [name]: 1 } }),
      () => client.limits.delete(name),
    ];

    const settled = await Promise.allSettled(
      (round % 2 ? calls : calls.toReversed()).map((call) => call()),
    );

    expect(settled.filter(({ status }) => status === "fulfilled")).toHaveLength(1);
  }
});

test("a task whose limit was deleted is not retried without it", async () => {
  await client.limits.set("former", { concurrency: 1 });
  const { id } = await client.submit("job", null, { uses: { former: 1 } });
  await client.cancel(id);
  await client.limits.delete("former");

  await expect(client.retry(id)).rejects.toMatchObject({ code: "not_retryable", field: "uses" });
  expect(await client.retryMany({ ids: [id] })).toBe(0);

  await client.limits.set("former", { concurrency: 1 });
  expect(await client.retryMany({ ids: [id] })).toBe(1);
});

test("a limit cannot be deleted while a schedule or an unfinished task uses it", async () => {
  await client.limits.set("used", { concurrency: 1 });
  const task = { type: "job", data: null, uses: { used: 1 } };
  const rejection = (text: string) => ({
    code: "not_deletable",
    message: expect.stringContaining(text) as string,
  });

  await client.schedules.put("yearly", { cron: "@yearly", task });
  await expect(client.limits.delete("used")).rejects.toMatchObject(rejection("a schedule"));
  await client.schedules.delete("yearly");
  const { id } = await client.submit("job", null, { uses: task.uses, delayMs: DAY_MS });
  await expect(client.limits.delete("used")).rejects.toMatchObject(rejection("unfinished tasks"));
  await client.cancel(id);

  await client.limits.delete("used");
});
