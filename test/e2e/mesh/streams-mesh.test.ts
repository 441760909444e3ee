// Tests live output from a handler to the SDK, server-sent events and the CLI, with tokens and with faults.
import { ulid } from "ulid";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { type Client, connect, type StreamItem } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";
import type { AppendChunksRequest } from "../../../src/gen/mesh/v1/stream_service.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { buildCli, cli } from "../../support/built-cli.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { collect, StreamingTasks, valueOf } from "../../support/streaming-tasks.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
let client: Client;
let tasks: StreamingTasks;

async function attach(token?: string): Promise<void> {
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  const connection = { nodes: [...mesh.nodes.keys()].map((id) => mesh.addressOf(id)), token };
  tasks = new StreamingTasks(connection);
  await tasks.worker.start();
  client = await connect(connection);
}

async function close(): Promise<void> {
  await Promise.all([client.close(), tasks.worker.stop()]);
  await mesh.close();
}

describe("live output", () => {
  const tokens = new TestTokens();
  const mailToken = tokens.add("mail", "operate:mail");
  const readToken = tokens.add("reader", "read");

  beforeAll(async () => {
    mesh = await startMesh({ nodes: 1, tokens, access: { hidePayloads: true } });
    await attach(tokens.admin);
  });
  afterAll(() => close().finally(() => tokens.remove()), 60_000);

  const get = (path: string, headers = {}) =>
    fetch(mesh.http.url + path, {
      headers: { authorization: `Bearer ${tokens.admin}`, ...headers },
    });

  async function finishedTask(...chunks: unknown[]): Promise<string> {
    const { id } = await client.submit("stream", null);
    const attempt = await tasks.attemptOf(id);
    attempt.write(...chunks);
    attempt.complete();
    await client.wait(id);
    return id;
  }

  test("reaches a reader that came before the task started, and shows a retry", async () => {
    await client.queues.pause("held");
    const backoff = { type: "fixed", delayMs: 0 } as const;
    const { id } = await client.submit("stream", null, { queue: "held", backoff });
    const reader = collect(client.stream(id));
    await reader.reach("pending");
    await client.queues.resume("held");
    const first = await tasks.attemptOf(id);
    first.write("a");
    await reader.reach("a");
    first.progress(50);
    await waitFor("the progress has arrived", () => reader.items.at(-1)?.type === "progress");
    first.write(null);
    first.fail();
    const second = await tasks.attemptOf(id);
    second.write({ b: 1 });
    second.complete();

    expect((await reader.ended).filter((value) => value !== "pending")).toEqual([
      ...["running", "a", { progress: 50 }, null, "scheduled"],
      ...["restarted", { b: 1 }, "completed"],
    ]);
    expect(reader.items.at(-2)).toEqual({
      ...{ type: "chunk", taskId: id, attempt: 2, step: "", restarted: true, chunk: { b: 1 } },
      cursor: expect.any(String) as unknown,
    });
  });

  test("continues without repeats or a restart when a workflow resumes", async () => {
    const worker = createWorker({
      nodes: mesh.addressOf("n1"),
      token: tokens.admin,
      stopOnSignals: false,
      handlers: {
        flow: async (_, ctx) => {
          ctx.stream("before");
          await ctx.step("first", () => ctx.stream("step"));
          await ctx.waitForEvent("go");
          ctx.stream("after");
        },
      },
    });
    await worker.start();
    onTestFinished(() => worker.stop());
    const { id } = await client.submit("flow", null);
    const reader = collect(client.stream(id));
    await reader.reach("scheduled");

    await client.sendEvent(id, "go");

    expect((await reader.ended).filter((value) => value !== "pending")).toEqual([
      ...["running", "before", "step", "scheduled"],
      ...["running", "after", "completed"],
    ]);
  });

  test("has exactly the output that counted, for a reader that follows `restarted`", async () => {
    const runs = { snoozer: 0, step: 0, flow: 0 };
    const backoff = { type: "fixed", delayMs: 0 } as const;
    const worker = createWorker({
      ...{ nodes: mesh.addressOf("n1"), token: tokens.admin, stopOnSignals: false },
      log: () => undefined,
      handlers: {
        snoozer: (_, ctx) => {
          if (++runs.snoozer === 3) return;
          ctx.stream("discarded");
          ctx.snooze(0);
        },
        unsteady: async (_, ctx) => {
          ctx.stream("top");
          await ctx.step("a", () => ctx.stream("A"));
          ctx.stream("between");
          const tryB = (): void => {
            for (const part of "xy") ctx.stream(`${part}${runs.step}`);
            if (++runs.step === 1) throw new Error("the step broke");
          };
          await ctx.step("b", tryB, { backoff });
          ctx.stream(`end${runs.flow}`);
          if (++runs.flow === 1) throw new Error("the run broke");
        },
      },
    });
    await worker.start();
    onTestFinished(() => worker.stop());
    const outputOf = async (type: string): Promise<unknown[]> => {
      let kept: StreamItem[] = [];
      for await (const item of client.stream((await client.submit(type, null, { backoff })).id)) {
        if (item.restarted) kept = kept.filter(({ step }) => step !== item.step);
        if (item.type === "chunk") kept.push(item);
      }
      return kept.map(valueOf);
    };

    expect(await outputOf("snoozer")).toEqual([]);
    expect(await outputOf("unsteady")).toEqual(["top", "A", "between", "x1", "y1", "end1"]);
  });

  test("serves more readers than one call holds, and ends each on its own", async () => {
    const submitted = await Promise.all(
      Array.from({ length: 120 }, () => client.submit("stream", null)),
    );
    const attempts = await Promise.all(submitted.map(({ id }) => tasks.attemptOf(id)));
    const readers = submitted.map(({ id }) => collect(client.stream(id)));
    const stop = new AbortController();
    const aborted = collect(client.stream(submitted[0]?.id ?? "", { signal: stop.signal }));
    await expect(collect(client.stream(ulid())).ended).rejects.toMatchObject({ code: "not_found" });
    await aborted.reach("running");
    stop.abort(new Error("left"));
    await expect(aborted.ended).rejects.toThrow("left");

    for (const [n, attempt] of attempts.entries()) {
      attempt.write(n, -n - 1);
      attempt.complete();
    }

    expect(await Promise.all(readers.map(({ ended }) => ended))).toEqual(
      readers.map((_, n) => ["running", n, -n - 1, "completed"]),
    );
  });

  test("is served as server-sent events, which resume and then tell the browser to stop", async () => {
    const id = await finishedTask("a\nb", { c: 1 });
    const path = `/tasks/${id}/stream`;
    const itemsIn = (text: string) =>
      Array.from(text.matchAll(/^id: (.+)\ndata: (.+)$/gm), ([, cursor, data = ""]) => {
        const item = JSON.parse(data) as StreamItem;
        expect(item.cursor).toBe(cursor);
        return item;
      });

    const text = await (await get(path)).text();

    const items = itemsIn(text);
    expect(items.map(valueOf)).toEqual(["running", "a\nb", { c: 1 }, "completed"]);
    expect(text).toMatch(/event: end\ndata: \{\}\n\n$/);
    const resumed = await get(`${path}?after=${items[0]?.cursor}`, {
      "last-event-id": items[1]?.cursor,
    });
    expect(itemsIn(await resumed.text())).toEqual(items.slice(2));
    expect((await get(path, { "last-event-id": items[3]?.cursor })).status).toBe(204);
    expect(await (await get(`${path}?after=1`)).json()).toMatchObject({ code: "invalid_cursor" });
    await client.delete(id);
    expect((await get(path)).status).toBe(404);
  });

  test("is printed by the CLI", { timeout: 300_000 }, async () => {
    buildCli();
    const id = await finishedTask("Hel", "lo\u001b", { c: 1 });
    const run = (...args: string[]) =>
      cli(["stream", id, "--url", mesh.http.url, "--token", tokens.admin, ...args]);

    const [plain, json] = await Promise.all([run(), run("--json")]);

    expect(plain).toMatchObject({
      code: 0,
      stdout: 'Hello\\u001b\n{"c":1}\n',
      stderr: "[running]\n[completed]\n",
    });
    const items = json.stdout
      .trim()
      .split("\n")
      .map((line) => JSON.parse(line) as StreamItem);
    expect(items.map(valueOf)).toEqual(["running", "Hel", "lo\u001b", { c: 1 }, "completed"]);
  });

  test("respects scoped tokens and hidden payloads", async () => {
    const { id } = await client.submit("stream", { child: "reports" }, { queue: "mail" });
    const parent = await tasks.attemptOf(id);
    const childId = (await client.find({ queue: "reports" }))?.id ?? "";
    const child = await tasks.attemptOf(childId);
    const own = collect(client.stream(id, { descendants: true }));
    child.write("secret");
    await own.reach("secret");
    child.progress({ secret: true });
    await waitFor("the progress has arrived", () => own.items.at(-1)?.type === "progress");
    child.complete();
    await own.reach("completed");
    parent.write("mail");
    parent.complete();
    await own.ended;
    const readAs = async (token: string, taskId: string) => {
      const other = await connect({ nodes: mesh.addressOf("n1"), token });
      onTestFinished(() => other.close());
      const reader = collect(other.stream(taskId, { descendants: true }));
      return reader.ended.then(() => reader.items);
    };

    expect((await readAs(mailToken, id)).map(valueOf)).toEqual(["running", "mail", "completed"]);
    await expect(readAs(mailToken, childId)).rejects.toMatchObject({ code: "not_found" });
    const hidden = (await readAs(readToken, id)).filter(({ type }) => type !== "status");
    expect(hidden.map(valueOf)).toEqual(["(hidden)", { progress: "(hidden)" }, "(hidden)"]);
    expect(hidden.every(({ payloadHidden }) => payloadHidden)).toBe(true);
  });

  test.each([
    [["{"], "must be JSON texts"],
    [[JSON.stringify("x".repeat(65_535))], "at most 65536 bytes each"],
    [Array.from({ length: 1_001 }, () => "1"), "split the call"],
  ])("rejects invalid chunks (%#)", async (chunks, message) => {
    const request: AppendChunksRequest = {
      attempts: [{ taskId: ulid(), fence: 1, sequence: 0, chunks }],
    };
    const error = await new Promise((resolve) =>
      mesh.at("n1").streams.appendChunks(request, resolve),
    );
    expect(String(error)).toContain(message);
  });
});

describe("live output under faults", { timeout: 120_000 }, () => {
  beforeAll(async () => {
    // On a busy machine, an election outlasts the tests' usual lease, and the task would start again.
    mesh = await startMesh({ worker: { leaseMs: 30_000 } });
    await attach();
  });
  afterAll(close, 60_000);

  test("arrives once and in order while each node is replaced", async () => {
    const { id } = await client.submit("stream", null);
    const attempt = await tasks.attemptOf(id);
    const reader = collect(client.stream(id));
    let count = 0;
    const timer = setInterval(() => attempt.write(count++), 5);
    onTestFinished(() => clearInterval(timer));
    for (const node of [await mesh.leader(), ...(await mesh.followers())]) {
      await reader.reach(count + 5);
      mesh.kill(node);
      await reader.reach(count + 5);
      await mesh.restart(node);
      await mesh.waitForCommonLeader();
    }
    clearInterval(timer);
    attempt.complete();

    expect(await reader.ended).toEqual(["running", ...Array(count).keys(), "completed"]);
  });

  test("has a gap if Redis has lost only the chunks, and no other follows", async () => {
    const { id } = await client.submit("stream", null);
    const attempt = await tasks.attemptOf(id);
    attempt.write("lost");
    for await (const item of client.stream(id)) if (item.type === "chunk") break;

    // As in a failover to a replica that has the assignment, and nothing later.
    await mesh.redis.withClient(async (redis) => redis.del(await redis.keys(`*stream*:${id}`)));
    attempt.complete();
    await client.wait(id);

    expect(await collect(client.stream(id)).ended).toEqual(["running", "gap", "completed"]);
  });

  test("has a gap after Redis has lost its data, and continues", async () => {
    const { id } = await client.submit("stream", null);
    const attempt = await tasks.attemptOf(id);
    const reader = collect(client.stream(id));
    attempt.write("before");
    await reader.reach("before");

    await mesh.wipeRedis();
    attempt.write("after");
    attempt.complete();

    const values = (await reader.ended).filter((value) => value !== "running");
    expect([...new Set(values)]).toEqual(["before", "gap", "after", "completed"]);
    expect((await collect(client.stream(id)).ended)[0]).toBe("gap");
  });
});
