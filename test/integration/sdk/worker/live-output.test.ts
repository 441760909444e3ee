// Tests that live output arrives or shows a gap, however a handler produces it, and that its readers can leave.
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import type { Client, StreamItem } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import { type Handler, type HandlerContext, workflow } from "taskmesh/worker";

const AT_ONCE = { maxAttempts: 2, backoff: { type: "fixed", delayMs: 0 } } as const;

let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  mesh = await startTestMesh({ acceptUnknownTypes: true });
  client = await mesh.connect();
}, 120_000);
afterEach(() => mesh.reset());
afterAll(() => mesh.stop());

/** What a reader that follows `restarted` has in the end. */
async function outputOf(handler: Handler): Promise<unknown[]> {
  await mesh.startWorker({ log: () => undefined, handlers: { write: handler } });
  const handle = await client.submit("write", null, { maxAttempts: 1 });
  await handle.result();
  let kept: StreamItem[] = [];
  for await (const item of client.stream(handle.id)) {
    if (item.restarted)
      kept = kept.filter(({ type, step }) => type === "gap" || step !== item.step);
    if (item.type === "chunk" || item.type === "gap") kept.push(item);
  }
  return kept.map((item) => (item.type === "chunk" ? item.chunk : "gap"));
}

/** Opens a socket whose listener streams each line that is echoed. Returns a function that sends one. */
async function openEcho(ctx: HandlerContext): Promise<(line: string) => Promise<void>> {
  const server = createServer((peer) => peer.pipe(peer)).listen(0, "127.0.0.1");
  await once(server, "listening");
  const socket: Socket = connect((server.address() as { port: number }).port, "127.0.0.1");
  closers.push(() => [socket.end(), server.close()]);
  const lines = createInterface(socket).on("line", (line) => ctx.stream(line));
  return async (line) => {
    socket.write(`${line}\n`);
    await once(lines, "line");
  };
}
const closers: (() => unknown)[] = [];
afterEach(() => closers.splice(0).forEach((close) => close()));

test("a listener that an earlier step has opened writes for the running step", async () => {
  const handler = workflow(async (_, ctx) => {
    let say: Awaited<ReturnType<typeof openEcho>>;
    await ctx.step("open", async () => (say = await openEcho(ctx))("one"));
    await ctx.step("second", () => say("two"));
    await ctx.step("third", () => say("three"));
  });

  expect(await outputOf(handler)).toEqual(["one", "two", "three"]);
});

test.each(["opener", "other"])(
  "parallel steps that share a listener get a gap if the %s is retried",
  async (failing) => {
    const opened = Promise.withResolvers<Awaited<ReturnType<typeof openEcho>>>();
    const otherSpoke = Promise.withResolvers<void>();
    const tries = new Set<string>();
    const failOnce = (name: string): void => {
      if (name === failing && tries.size < tries.add(name).size) throw new Error("flaky");
    };
    const handler = workflow(async (_, ctx) => {
      const opener = async () => {
        const say = await openEcho(ctx);
        opened.resolve(say);
        await otherSpoke.promise;
        await say("opener");
        failOnce("opener");
      };
      const other = async () => {
        await (
          await opened.promise
        )("other");
        failOnce("other");
        otherSpoke.resolve();
      };
      await Promise.all([ctx.step("opener", opener, AT_ONCE), ctx.step("other", other, AT_ONCE)]);
    });

    expect(await outputOf(handler)).toContain("gap");
  },
);

test("parallel steps that write for themselves need no gap for a retry", async () => {
  let failures = 0;
  const handler = workflow(async (_, ctx) => {
    const write = (name: string) => async () => {
      ctx.stream(name);
      await client.queues.get("default");
      ctx.stream(name);
      if (name === "b" && (failures += 1) === 1) throw new Error("flaky");
    };
    await Promise.all(["a", "b"].map((name) => ctx.step(name, write(name), AT_ONCE)));
  });

  expect((await outputOf(handler)).toSorted()).toEqual(["a", "a", "b", "b"]);
});

test("a reader can join text that was sliced through its characters", async () => {
  const text = "Hi 😀 there 👍🏽";
  const output = await outputOf((_, ctx) => {
    for (const size of [1, 4]) {
      for (let at = 0; at < text.length; at += size) {
        const slice = text.slice(at, at + size);
        ctx.stream(slice);
        ctx.stream({ role: "model", delta: slice });
      }
    }
  });

  expect(output.filter((one) => typeof one === "string").join("")).toBe(text + text);
  expect(output.map((one) => (one as { delta?: string }).delta ?? "").join("")).toBe(text + text);
});

test.each(["stream", "watch"] as const)(
  "%s stops when its Readable is destroyed while it waits",
  async (method) => {
    const { id } = await client.submit("quiet", null, { delayMs: 3_600_000 });
    const items = method === "stream" ? client.stream(id) : client.watch({ ids: [id] });
    const readable = Readable.from(items).resume();
    onTestFinished(() => void readable.destroy());
    await (method === "stream" ? once(readable, "data") : client.get(id));

    await once(readable.destroy(), "close");

    expect(readable.errored).toBeNull();
  },
);
