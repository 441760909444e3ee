// Tests the client against a real three-node mesh, including node failures.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { type Client, connect, type Task } from "../../../../src/sdk/client/index.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";

let mesh: TestMesh;
let client: Client;
beforeAll(async () => {
  mesh = await startMesh();
  client = await connect({ nodes: mesh.addressOf("n1"), timeoutMs: 20_000 });
});
afterAll(async () => {
  await client.close();
  await mesh.close();
});

async function collect<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const found: Item[] = [];
  for await (const item of items) found.push(item);
  return found;
}

describe("a task", () => {
  test("returns its result by handle or by id", async () => {
    const handle = await client.submit("process", "hi", { queue: "results" });

    const result = await handle.result();

    expect(result.output).toContain("hi");
    expect(await client.handle("process", handle.id).result()).toEqual(result);
    expect(await client.wait(handle.id)).toMatchObject({ status: "completed", result });
  });

  test.each([255, 256, 510, 511, 50_000])(
    "preserves a payload of %i two-byte characters",
    async (size) => {
      const data = "é".repeat(size);
      const { id } = await client.submit("process", data, { queue: "sizes" });

      expect(await client.wait(id)).toMatchObject({
        data,
        result: { output: `Processed: ${data}` },
      });
    },
  );

  test("has the same JSON as over HTTP", async () => {
    const { id } = await client.submit("process", "hi", { queue: "looks", priority: "high" });
    const seen = await client.wait(id);

    expect(JSON.parse(JSON.stringify(seen))).toEqual(await mesh.http.task(id));
  });

  test("that is dead or cancelled rejects its result with the task and the reason", async () => {
    const failing = await client.submit("fail", { times: 9 }, { maxAttempts: 1 });
    const held = await client.submit("hold", { ms: 60_000 });
    const cancelled = expect(held.result()).rejects.toMatchObject({ code: "cancelled" });

    await client.cancel(held.id);

    await cancelled;
    await expect(failing.result()).rejects.toMatchObject({
      name: "TaskFailedError",
      code: "dead",
      task: { id: failing.id, attempts: 1 },
    });
    expect(await client.retry(failing.id)).toMatchObject({ id: failing.id, attempts: 0 });
  });

  test("keeps running after a wait for it times out", async () => {
    const { id } = await client.submit("hold", { ms: 60_000 });

    const waiting = client.wait(id, { timeoutMs: 100 });

    await expect(waiting).rejects.toMatchObject({ code: "timed_out" });
    expect((await client.cancel(id)).status).toBe("cancelled");
  });
});

describe("node discovery", () => {
  test.each([
    ["through a gateway", () => ({ gateway: mesh.http.url })],
    ["in the registry", () => ({ registry: { url: mesh.redis.url, mesh: "test" } })],
  ])("works %s, and the nodes are then called directly", async (_method, discovery) => {
    const found = await connect(discovery());

    const handle = await found.submit("process", "hi", { queue: "found" });

    expect((await handle.result()).output).toContain("hi");
    await found.close();
  });

  test("fails with a clear error if the mesh name is wrong", async () => {
    const connecting = connect({ registry: mesh.redis.url, timeoutMs: 1_500 });

    await expect(connecting).rejects.toMatchObject({ code: "no_node" });
    await expect(connecting).rejects.toThrow("has no nodes of a mesh called taskmesh");
  });
});

describe("tasks", () => {
  test("are listed across all pages", async () => {
    const count = 250;
    const outcomes = await client.submitMany(
      Array.from({ length: count }, () => ({ type: "note", data: null, queue: "many" })),
    );

    const listed = await collect(client.list({ queue: "many", order: "oldest" }));

    const ids = outcomes.map(({ handle }) => handle?.id);
    expect(listed.map(({ id }: Task) => id).sort()).toEqual(ids.sort());
  });
});

describe("a watch", () => {
  test("reports each change once and in order, even if its node restarts", async () => {
    const changes = client.watch({ queue: "watched" });
    await changes.ready();
    const seen: string[] = [];
    const reading = (async () => {
      for await (const { id, status } of changes) {
        if (status === "completed") seen.push(id);
        if (seen.length === 40) return;
      }
    })();
    const first = await client.submitMany(batch(20));
    await Promise.all(first.map(async ({ handle }) => handle?.result()));

    for (const id of await mesh.followers()) {
      await mesh.stopNode(id);
      await mesh.startNode(id);
      await mesh.ready(3);
    }
    const second = await client.submitMany(batch(20));

    await reading;
    const ids = [...first, ...second].map(({ handle }) => handle?.id);
    expect([...seen].sort()).toEqual(ids.sort());
  });

  const batch = (count: number) =>
    Array.from({ length: count }, () => ({ type: "note", data: null, queue: "watched" }) as const);
});

describe("queues and schedules", () => {
  test("a queue is limited, paused and resumed", async () => {
    expect(await client.queues.limit("mail", { rate: { count: 5, perMs: 1_000 } })).toMatchObject({
      name: "mail",
      rate: { count: 5, perMs: 1_000 },
      paused: false,
    });
    expect((await client.queues.pause("mail")).paused).toBe(true);
    expect((await client.queues.resume("mail")).paused).toBe(false);
    expect((await collect(client.queues.list())).map(({ name }) => name)).toContain("mail");
  });

  test("a schedule is created, read and deleted", async () => {
    const put = await client.schedules.put("nightly", {
      cron: "0 3 * * *",
      timezone: "Europe/Berlin",
      task: { type: "process", data: "good night" },
    });

    expect(put).toMatchObject({ name: "nightly", task: { type: "process", data: "good night" } });
    expect(await client.schedules.get("nightly")).toEqual(put);
    expect(await collect(client.schedules.list())).toEqual([put]);
    await client.schedules.delete("nightly");
    await expect(client.schedules.get("nightly")).rejects.toMatchObject({ code: "not_found" });
  });

  test("a paused schedule stays paused when it is put again", async () => {
    const definition = { cron: "@yearly", task: { type: "process", data: "" } } as const;
    await client.schedules.put("held", definition);

    const paused = await client.schedules.pause("held");

    expect(paused).toMatchObject({ paused: true, pausedByOperator: true, skipped: 0 });
    expect(await client.schedules.put("held", definition)).toEqual(paused);
    expect(await client.schedules.put("held", paused)).toEqual(paused);
    expect((await client.schedules.resume("held")).paused).toBe(false);
    await client.schedules.pause("held");
    expect((await client.schedules.put("held", { ...definition, paused: false })).paused).toBe(
      false,
    );
    await client.schedules.delete("held");
  });

  test("an invalid schedule is rejected with the name of the field", async () => {
    const putting = client.schedules.put("odd", {
      cron: "every day",
      task: { type: "process", data: "" },
    });

    await expect(putting).rejects.toMatchObject({ code: "invalid_field", field: "cron" });
  });
});

describe("during a leader failure", () => {
  test("every submission is accepted once and returns its result", async () => {
    const submitted: Promise<string>[] = [];
    const submitTimer = setInterval(() => {
      submitted.push(client.submit("process", "x", { queue: "failover" }).then(({ id }) => id));
    }, 5);
    const leader = await mesh.leader();

    mesh.kill(leader);
    await mesh.leaderAmong([...mesh.nodes.keys()]);
    clearInterval(submitTimer);

    const ids = await Promise.all(submitted);
    await Promise.all(ids.map((id) => client.handle("process", id).result()));
    const stored = await collect(client.list({ queue: "failover" }));
    expect(stored.map(({ id }) => id).sort()).toEqual([...ids].sort());
    await mesh.restart(leader);
    await mesh.ready(3);
  });

  test("calls continue if the old leader is partitioned but still responds", async () => {
    const leader = await mesh.leader();
    const others = await mesh.followers();

    mesh.faults.partition([leader], others);
    const { id } = await client.submit("process", "x");

    expect(await client.handle("process", id).result()).toBeDefined();
    mesh.faults.heal();
    await mesh.ready(3);
  });
});
