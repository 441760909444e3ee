// Tests that two tenants, or two applications, on one mesh never get or change each other's work.
import { Redis } from "ioredis";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { type Client, connect, type DeadTask, type SubmitOptions } from "taskmesh/client";
import { createWorker, defineTasks, task, type WorkerOptions } from "taskmesh/worker";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const LATER = { delayMs: 3_600_000 };
const REUSED = { code: "key_reused", message: expect.stringContaining("keyScope") as string };

interface OpenApi {
  paths: Record<string, { get?: { parameters?: { in: string; name: string }[] } }>;
}

let mesh: TestMesh;
let client: Client;
let nodes: string;

beforeAll(async () => {
  mesh = await startMesh({ nodes: 1, tasks: { acceptUnknownTypes: true } });
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  nodes = mesh.addressOf("n1");
  client = await connect({ nodes });
});
afterEach(() => client.cancelMany({ all: true }));
afterAll(() => client.close().finally(() => mesh.close()), 60_000);

async function startWorker(options: Partial<WorkerOptions>) {
  const quiet = { nodes, stopOnSignals: false, log: () => undefined };
  const worker = createWorker({ ...quiet, ...options } as WorkerOptions);
  onTestFinished(() => worker.stop());
  await worker.start();
  return worker;
}

const KEYS: Record<string, (key: string) => SubmitOptions> = {
  idempotencyKey: (key) => ({ idempotencyKey: key, ...LATER }),
  uniqueKey: (key) => ({ uniqueKey: key, ...LATER }),
  "debounce.key": (key) => ({ debounce: { key, ...LATER } }),
};
const ACME = { concurrencyKey: "acme" };
const BOLT = { concurrencyKey: "bolt" };

describe.each(Object.entries(KEYS))("the same %s", (field, keyed) => {
  test("of another tenant is rejected, and changes nothing", async () => {
    const first = await client.submit("invoice", "acme's", { ...keyed("1001"), ...ACME });

    for (const other of [BOLT, {}]) {
      const error = await client
        .submit("invoice", "bolt's", { ...keyed("1001"), ...other })
        .catch((thrown: unknown) => thrown as Error);
      expect(error).toMatchObject({ ...REUSED, field });
      expect((error as Error).message).not.toMatch(new RegExp(`acme|${first.id}`));
    }
    expect((await client.get(first.id)).data).toBe("acme's");
    expect((await client.submit("invoice", 2, { ...keyed("1001"), ...ACME })).id).toBe(first.id);
  });

  test("goes to one of many tenants that race for it", async () => {
    const other = await connect({ nodes });
    onTestFinished(() => other.close());
    const submit = (n: number) =>
      (n % 2 ? client : other).submit("invoice", n, { ...keyed("raced"), concurrencyKey: `t${n}` });

    const settled = await Promise.allSettled(Array.from({ length: 20 }, (_, n) => submit(n)));

    const accepted = settled.flatMap((one, n) =>
      one.status === "fulfilled" ? [[one.value.id, n] as const] : [],
    );
    expect(accepted).toHaveLength(1);
    const [id = "", n] = accepted[0] ?? [];
    expect(await client.get(id)).toMatchObject({ data: n, concurrencyKey: `t${n}` });
  });

  test("rejects a whole atomic batch", async () => {
    await client.submit("invoice", 1, { ...keyed("stored"), ...ACME });
    const item = (key: string, tenant: object) => ({
      type: "invoice",
      data: 2,
      ...keyed(key),
      ...tenant,
    });
    const plain = { type: "bystander", data: null, ...LATER };

    for (const items of [[item("stored", BOLT)], [item("new", ACME), item("new", BOLT)]]) {
      const batch = client.submitMany([plain, ...items], { atomic: true });
      await expect(batch).rejects.toMatchObject({
        code: "key_reused",
        field: `items.${items.length}.${field}`,
      });
    }
    expect(await client.find({ type: "bystander" })).toBeUndefined();
  });

  test("is shared if keyScope asks for that", async () => {
    const options = { ...keyed("shared"), keyScope: "queue" } as const;
    const first = await client.submit("invoice", 1, { ...options, ...ACME });

    expect((await client.submit("invoice", 2, { ...options, ...BOLT })).id).toBe(first.id);
  });
});

describe("keys", () => {
  test.each(["idempotencyKey", "uniqueKey"])(
    "the same %s in another queue is rejected",
    async (field) => {
      await client.submit("export", 1, { [field]: "2027", queue: "shop", ...LATER });
      const body = { type: "export", [field]: "2027", queue: "blog" };

      expect(await mesh.http.call("POST", "/tasks", body)).toMatchObject({
        status: 422,
        body: { code: REUSED.code, detail: REUSED.message, field },
      });
    },
  );

  test("a rejected submission does not spend its idempotency key", async () => {
    const holder = await client.submit("report", 1, { uniqueKey: "daily", ...ACME, ...LATER });
    const submit = () =>
      client.submit("report", 2, { uniqueKey: "daily", idempotencyKey: "request-7", ...BOLT });
    await expect(submit()).rejects.toMatchObject(REUSED);
    await client.cancel(holder.id);

    expect((await submit()).created).toBe(true);
  });

  test("a parent does not adopt another tenant's task", async () => {
    const holder = await client.submit("page", "acme's", { uniqueKey: "home", ...ACME, ...LATER });
    await startWorker({
      handlers: { crawl: (_, ctx) => ctx.submit("page", 1, { uniqueKey: "home" }) },
    });

    const parent = await client.wait(
      (await client.submit("crawl", null, { ...BOLT, maxAttempts: 1 })).id,
    );

    expect(parent).toMatchObject({ status: "dead", error: { message: REUSED.message } });
    expect(parent.children?.total ?? 0).toBe(0);
    expect((await client.get(holder.id)).status).toBe("scheduled");
  });

  test.each(["ctx", "client"])(
    "a successor under the task's own key is rejected, through %s",
    async (by) => {
      const options = { uniqueKey: by, maxAttempts: 1 };
      await startWorker({
        handlers: {
          poll: async (_, ctx) =>
            (await (by === "ctx" ? ctx : client).submit("poll", 2, options)).id,
        },
      });

      const { error } = await client.wait((await client.submit("poll", 1, options)).id);

      expect(error?.message).toContain("give a successor a key of its own");
    },
  );
});

describe("a filter without a value", () => {
  const first = async (items: () => AsyncIterable<unknown>) =>
    items()[Symbol.asyncIterator]().next();

  test.each([undefined, null, ""])("is rejected by the client: %j", async (missing) => {
    const value = missing as string;
    const calls = [
      ...["concurrencyKey", "queue", "type", "parent", "status", "text"].map(
        (field) => () => first(() => client.list({ [field]: value })),
      ),
      ...["queue", "type", "ids"].map(
        (field) => () => first(() => client.watch({ [field]: value })),
      ),
      ...["queue", "worker", "status"].map(
        (field) => () => first(() => client.list({ [field]: [value] })),
      ),
      () => first(() => client.watch({ ids: [value] })),
      () => first(() => client.keys.list({ queue: value })),
      () => client.keys.pause("acme", { queue: value }),
      () => client.keys.remove("acme", { queue: value }),
      () => client.keys.limit("acme", { queue: value, weight: 2 }),
    ];

    for (const call of calls) await expect(call()).rejects.toMatchObject({ code: "invalid_field" });
  });

  test("is rejected by every HTTP read", async () => {
    const { paths } = await mesh.http.expectOk<OpenApi>("GET", "/openapi.json");
    const urls = Object.entries(paths).flatMap(([path, { get }]) =>
      (get?.parameters ?? [])
        .filter((parameter) => parameter.in === "query" && !path.includes("{"))
        .map(({ name }) => `${path}?${name}=`),
    );
    const statusOf = async (url: string) => {
      const response = await fetch(mesh.http.url + url);
      await response.body?.cancel();
      return response.status === 422 ? [] : [url];
    };

    expect(urls).toContain("/tasks?concurrencyKey=");
    expect((await Promise.all(urls.map(statusOf))).flat()).toEqual([]);
  });
});

describe("removing a tenant", () => {
  async function redisKeysWith(text: string): Promise<string[]> {
    const redis = new Redis(mesh.redis.url);
    onTestFinished(() => redis.disconnect());
    const names = await redis.keys("*");
    const types = await Promise.all(names.map((name) => redis.type(name)));
    const strings = names.filter((_, at) => types[at] === "string");
    const values = await redis.mgetBuffer(strings);
    return strings.filter((_, at) => values[at]?.includes(text));
  }

  test("deletes its alerts and its descendants under other keys", async () => {
    const options = { concurrencyKey: "provider", onDead: "notify", maxAttempts: 1 };
    await startWorker({
      handlers: {
        order: async ({ data }, ctx) => (await ctx.submit("charge", data, options)).id,
        charge: async ({ data }, ctx) => {
          await ctx.submit("receipt", data, { concurrencyKey: "mail", ...LATER });
          throw new Error(`declined for ${String(data)}`);
        },
        notify: ({ data }) => data,
      },
    });
    const orders = await Promise.all(
      ["cove", "dune"].map((tenant) =>
        client.submit("order", `${tenant}-secret`, { concurrencyKey: tenant }),
      ),
    );
    const alerts = () => Array.fromAsync(client.list({ type: "notify", status: "completed" }));
    await waitFor("both alerts have run", async () => (await alerts()).length === 2);
    // As retention would: the others must be found without it.
    await client.delete(orders[0]?.id ?? "");
    expect(await redisKeysWith("cove-secret")).toHaveLength(3);

    expect(await client.keys.remove("cove")).toEqual({ tasks: 3, schedules: 0 });

    // The response to a cancellation keeps a copy of its task until the erasure.
    await mesh.http.expectOk("POST", "/cluster/compact");
    expect(await redisKeysWith("cove-secret")).toEqual([]);
    expect(await redisKeysWith("dune-secret")).toHaveLength(4);
  });

  test("works for a key that has limits in the most queues, which concurrent calls cannot exceed", async () => {
    const limit = (n: number) => client.keys.limit("wide", { queue: `q${n}`, concurrency: 2 });
    const settled = await Promise.allSettled(Array.from({ length: 150 }, (_, n) => limit(n)));

    expect(settled.filter(({ status }) => status === "fulfilled")).toHaveLength(100);
    expect((await client.keys.pause("wide")).paused).toBe(true);
    await client.keys.pause("wide", { queue: "another" });
    await client.keys.remove("wide");
    expect(await client.keys.get("wide")).toMatchObject({ paused: false, queues: [] });
  });
});

describe("two applications with queues of their own", () => {
  type Setup = (
    queue: string,
    alert: string,
  ) => { worker: Partial<WorkerOptions>; options: SubmitOptions };
  const declared = (
    queue: string,
    alert: string,
    own: object,
    invoice: object = { onDead: alert },
  ) => ({
    tasks: defineTasks({ [`${queue}-job`]: task({ queue, ...invoice }), [alert]: task(own) }),
  });
  const SETUPS: Record<string, Setup> = {
    "declared in their queues": (queue, alert) => ({
      worker: declared(queue, alert, { queue }),
      options: {},
    }),
    "declared in further queues": (queue, alert) => ({
      worker: declared(queue, alert, { queue: `${queue}-ops` }),
      options: {},
    }),
    "declared without a queue": (queue, alert) => ({
      worker: declared(queue, alert, {}),
      options: {},
    }),
    "named in the submission": (queue, alert) => ({
      worker: declared(queue, alert, {}, {}),
      options: { onDead: alert },
    }),
    "on workers that list their queues": (queue, alert) => ({
      worker: { queues: [queue] },
      options: { queue, onDead: alert },
    }),
  };

  test.each(Object.entries(SETUPS).map(([name, setup], at) => [name, setup, at] as const))(
    "each get their own alerts, %s",
    async (_name, setup, at) => {
      const [alert, queues] = [`alert${at}`, [`shop${at}`, `blog${at}`]];
      const received: string[] = [];
      for (const queue of queues) {
        const handlers = {
          [`${queue}-job`]: () => Promise.reject(new Error("failed")),
          [alert]: ({ data }: { data: unknown }) =>
            void received.push(`${queue} got ${(data as DeadTask).queue}`),
        };
        await startWorker({ ...setup(queue, alert).worker, handlers });
      }

      for (const queue of Array.from({ length: 6 }, () => queues).flat())
        await client.submit(`${queue}-job`, null, {
          ...setup(queue, alert).options,
          maxAttempts: 1,
        });

      await waitFor("all alerts have run", () => received.length === 12);
      expect(new Set(received)).toEqual(new Set(queues.map((queue) => `${queue} got ${queue}`)));
    },
  );

  const cleanup = (options: SubmitOptions) => ({
    cron: "@yearly",
    task: { type: "cleanup", data: null, ...options },
  });

  test.each([{ queue: "blog" }, { queue: "shop", ...BOLT }])(
    "a put does not replace a schedule of %j",
    async (other) => {
      onTestFinished(async () => {
        await client.schedules.delete("cleanup");
      });
      await client.schedules.put("cleanup", cleanup(other));

      const put = (options = {}) =>
        client.schedules.put("cleanup", cleanup({ queue: "shop" }), options);

      await expect(put()).rejects.toMatchObject({
        field: "name",
        message: expect.stringContaining("takeOver") as string,
      });
      expect((await client.schedules.get("cleanup")).task).toMatchObject(other);
      expect((await put({ takeOver: true })).task.queue).toBe("shop");
      await put();
    },
  );

  test("a schedule cannot share its unique key with another tenant's", async () => {
    const put = (tenant: string) =>
      client.schedules.put(
        `nightly:${tenant}`,
        cleanup({ uniqueKey: "nightly", concurrencyKey: tenant }),
      );
    await put("acme");

    await expect(put("bolt")).rejects.toMatchObject({
      code: "key_reused",
      field: "task.uniqueKey",
    });
  });
});
