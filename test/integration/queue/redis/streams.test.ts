// Tests the live output of tasks, which is stored outside the Raft log.
import { randomBytes } from "node:crypto";
import type { Redis } from "ioredis";
import { describe, expect, it } from "vitest";
import { STREAM_LIMITS } from "../../../../src/contract/input/stream-limits.js";
import { statusName } from "../../../../src/contract/resources/task.js";
import type { StreamItem, StreamPage } from "../../../../src/gen/mesh/v1/stream_service.js";
import { AttemptOutcome } from "../../../../src/gen/mesh/v1/task.js";
import { ProgressWriter } from "../../../../src/queue/redis/apply/background-writes.js";
import { RedisBehind } from "../../../../src/queue/redis/errors.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import { type StreamCall, StreamStore } from "../../../../src/queue/redis/stream-store.js";
import { Keyring } from "../../../../src/security/encryption/keyring.js";
import {
  AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  dead,
  definition,
  drop,
  failed,
  finish,
  release,
  retry,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { waitFor } from "../../../support/wait-for.js";
import { withFreshRedis } from "./fresh-redis.js";

let log: AppliedLog;
let redis: Redis;
let store: StreamStore;
withFreshRedis((freshRedis, freshLog) => {
  [redis, log] = [freshRedis, freshLog];
  store = new StreamStore({ redis, keys: log.keys });
});

const ANY_QUEUE: StreamCall = { minIndex: 0, queues: undefined };

const child = (id: string, parent: string, queue = "default") =>
  definition(id, { parent, joinsParent: true, queue });

/** Returns the fence. */
async function start(...ids: string[]): Promise<number> {
  await log.append(assign(ids));
  return log.lastIndex;
}

function write(taskId: string, fence: number, sequence: number, ...values: unknown[]) {
  const chunks = values.map((value) => JSON.stringify(value));
  return store.append(ANY_QUEUE, [{ taskId, fence, sequence, chunks }]);
}

async function report(taskId: string, fence: number, percent: number, data?: string) {
  new ProgressWriter({ redis, keys: log.keys }).enqueue([{ taskId, fence, percent, data }]);
  await waitFor("the progress is stored", async () =>
    (await redis.get(log.keys.progress(taskId)))?.startsWith(`${fence} ${data ? "" : percent}`),
  );
}

/** Reads as far as the stream goes. */
async function read(id: string, { after = "", descendants = false, call = ANY_QUEUE } = {}) {
  const items: StreamItem[] = [];
  for (let cursor = after; ;) {
    const [page] = (await store.read(call, [{ id, after: cursor, descendants }], false)) as [
      StreamPage,
    ];
    items.push(...page.items);
    if (page.ended || page.cursor === cursor) {
      const texts = items.map(
        (item) => (item.taskId === id ? "" : `${item.taskId}:`) + textOf(item),
      );
      return { ...page, items, texts };
    }
    cursor = page.cursor;
  }
}

function textOf({ kind, restarted }: StreamItem): string {
  if (kind?.$case === "status") return restarted ? "restarted" : statusName[kind.value];
  if (kind?.$case === "progress") return `progress ${kind.value}`;
  return kind?.$case === "chunk" ? String(JSON.parse(kind.value)) : "gap";
}

const streamKeys = () => redis.keys(`${log.keys.prefix}stream*`);

/** Checks that a reader that resumes after any item gets exactly the rest. */
async function expectResumable(id: string, descendants = false): Promise<void> {
  const { items } = await read(id, { descendants });
  for (const [at, { cursor }] of items.entries())
    expect((await read(id, { after: cursor, descendants })).items).toEqual(items.slice(at + 1));
}

describe("a task's stream", () => {
  it("has the statuses, chunks and progress since its first reader, in order", async () => {
    await log.append(submit("a"));
    expect(await read("a")).toMatchObject({ texts: ["pending"], ended: false });
    const fence = await start("a");
    await write("a", fence, 0, "x", "y");
    await report("a", fence, 40);
    await report("a", fence, 0, '{"page": 2}');
    await write("a", fence, 2, null);
    await log.append(finish(completed("a", fence)));

    expect(await read("a")).toMatchObject({
      texts: [
        "pending",
        "running",
        "x",
        "y",
        "progress 40",
        'progress {"page": 2}',
        "null",
        "completed",
      ],
      ended: true,
    });
    await expectResumable("a");
  });

  it("starts with the current status and progress if a chunk comes first", async () => {
    await log.append(submit("a"));
    const fence = await start("a");
    await report("a", fence, 10);
    await write("a", fence, 0, "x");
    await log.append(cancel("a"));

    expect((await read("a")).texts).toEqual(["running", "progress 10", "x", "cancelled"]);
  });

  it("is not stored for a task that finished without chunks or readers", async () => {
    await log.append(submit("a"));
    const fence = await start("a");
    await report("a", fence, 10);
    await log.append(finish(completed("a", fence)));

    expect(await read("a")).toMatchObject({ texts: ["completed"], ended: true });
    await expectResumable("a");
    expect(await streamKeys()).toEqual([]);
  });

  it("ignores resent chunks and stale attempts, and reports skipped chunks", async () => {
    await log.append(submit("a"));
    const stale = await start("a");
    await write("a", stale, 0, "x", "y");
    await write("a", stale, 0, "x", "y", "z");
    await write("a", stale, 1, "y");
    await log.append(release("a", stale));
    await write("a", stale, 3, "late");
    const fence = await start("a");
    await write("a", stale, 3, "late");
    await write("a", fence, 0, "x");
    await write("a", fence, 5, "y");
    await write("a", fence, 7);
    await write("unknown", fence, 0, "x");

    const { texts } = await read("a");
    expect(texts.join(" ")).toBe("running x y z pending restarted x gap y gap");
    expect(await streamKeys()).toHaveLength(3);
  });

  it("continues if a dead task is retried", async () => {
    await log.append(submit("a"));
    let fence = await start("a");
    await write("a", fence, 0, "x");
    await log.append(finish(failed("a", fence, AT_MS)));
    fence = await start("a");
    await log.append(finish(dead("a", fence)));
    const { texts, cursor: after, ended } = await read("a");
    expect([texts, ended]).toEqual([["running", "x", "scheduled", "restarted", "dead"], true]);

    await log.append(retry("a"));

    expect(await read("a", { after })).toMatchObject({ texts: ["pending"], ended: false });
    await write("a", await start("a"), 0, "y");
    expect((await read("a", { after })).texts).toEqual(["pending", "restarted", "y"]);
  });

  it("keeps its newest items, and has a gap in place of the others", async () => {
    await log.append(submit("a"));
    const fence = await start("a");
    const { cursor: after } = await read("a");
    const padding = "x".repeat(60_000);
    for (let n = 0; n < 160; n += 1) await write("a", fence, n, `${n} ${padding}`);

    const { items, texts } = await read("a");

    const numbers = texts.slice(1).map((text) => parseInt(text));
    expect(texts[0]).toBe("gap");
    expect(numbers).toEqual(numbers.map((_, at) => 160 - numbers.length + at));
    expect(numbers.length * padding.length).toBeLessThan(STREAM_LIMITS.storedBytes);
    expect(numbers.length * padding.length).toBeGreaterThan(0.8 * STREAM_LIMITS.storedBytes);
    expect((await read("a", { after })).items).toEqual(items);
    expect((await read("a", { after: items[0]?.cursor ?? "" })).items).toEqual(items.slice(1));
    const [page] = await store.read(ANY_QUEUE, [{ id: "a", after: "", descendants: false }], false);
    expect(page?.items.length).toBeLessThan(20);
  });

  it("is encrypted, and erased with its task", async () => {
    const key = { id: "k1", secret: randomBytes(32) };
    const keyring = new Keyring({
      activeKey: key,
      find: () => key,
      reportFailure: () => undefined,
    });
    store = new StreamStore({ redis, keys: log.keys, keyring });
    await log.append(submit("a"));
    const fence = await start("a");
    await write("a", fence, 0, "secret");
    await log.append(finish(dead("a", fence)));

    expect((await read("a")).texts).toEqual(["running", "secret", "dead"]);
    const stored = await redis.xrange(`${log.keys.prefix}stream:a`, "-", "+");
    expect(String(stored)).not.toContain("secret");

    await log.append(drop("a"));
    expect(await streamKeys()).toEqual([]);
    expect((await read("a")).problem?.code).toBe("not_found");
  });

  it("rejects a cursor that is malformed or belongs to another task", async () => {
    await log.append(submit("a", "b"));
    for (const after of [(await read("b")).cursor, "a.1", "a.", "1-1", `a.${"9".repeat(30)}-0`])
      expect((await read("a", { after })).problem?.code).toBe("invalid_cursor");
  });

  it("is neither read nor written outside the caller's queues", async () => {
    await log.append(submit("a"));
    const fence = await start("a");
    const call = { minIndex: 0, queues: ["def", "other"] };
    for (const sequence of [0, 1]) {
      await store.append(call, [{ taskId: "a", fence, sequence, chunks: ['"foreign"'] }]);
      expect((await read("a", { call })).problem?.code).toBe("not_found");
      await write("a", fence, sequence, "own");
    }
    expect((await read("a")).texts).toEqual(["running", "own", "own"]);
  });
});

describe("a stream with descendants", () => {
  const descendants = true;

  it("has the output of the whole branch, also for a reader that comes later", async () => {
    await log.append(submit("root"));
    const root = await start("root");
    await log.append(submit(child("a", "root"), child("silent", "root")));
    const a = await start("a", "silent");
    await log.append(submit(child("leaf", "a")));
    const leaf = await start("leaf");
    await write("leaf", leaf, 0, "x");
    await write("root", root, 0, "y");
    await write("a", a, 0, "z");
    await log.append(
      finish(completed("leaf", leaf), completed("silent", a), completed("root", root)),
    );
    await write("a", a, 1, "after the end");

    const { texts, ended } = await read("root", { descendants });

    expect([texts.join(" "), ended]).toEqual([
      "running a:running leaf:running leaf:x y a:z leaf:completed completed",
      true,
    ]);
    expect((await read("root")).texts).toEqual(["running", "y", "completed"]);
    expect((await read("a", { descendants })).texts).toContain("leaf:x");
    await expectResumable("root", descendants);
  });

  it("has each status of a descendant once, and its progress, from its first reader on", async () => {
    await log.append(submit("root"));
    await start("root");
    await read("root", { descendants });
    await log.append(submit(child("silent", "root"), child("a", "root")));
    const fence = await start("silent", "a");
    await report("a", fence, 50);
    await write("a", fence, 0, "x");
    await log.append(finish(completed("silent", fence), dead("a", fence)));
    await log.append(retry("a"));

    expect((await read("root", { descendants })).texts).toEqual([
      ...["running", "silent:pending", "a:pending", "silent:running", "a:running"],
      ...["a:progress 50", "a:x", "silent:completed", "a:dead", "a:pending"],
    ]);
    expect(await redis.exists(`${log.keys.prefix}stream:silent`)).toBe(0);
  });

  it("omits descendants outside the caller's queues, and holds no copy of their chunks", async () => {
    await log.append(submit("root"));
    await log.append(submit(child("a", "root", "private")));
    const fence = await start("a");
    await write("a", fence, 0, "secret", "secret");

    const call = { minIndex: 0, queues: ["default"] };
    expect((await read("root", { descendants, call })).texts).toEqual(["pending"]);
    await redis.del(`${log.keys.prefix}stream:a`);
    expect((await read("root", { descendants })).texts).toEqual(["pending", "a:running", "a:gap"]);
    expect(String(await redis.xrange(`${log.keys.prefix}stream:root`, "-", "+"))).not.toContain(
      "secret",
    );
  });

  it("has a gap for what a child wrote while its parent was dead", async () => {
    await log.append(submit("root"));
    const root = await start("root");
    await log.append(submit(child("a", "root")));
    const fence = await start("a");
    await write("a", fence, 0, "x");
    await log.append(finish(dead("root", root)));
    await write("a", fence, 1, "y");
    await log.append(retry("root"));
    await write("a", fence, 2, "z");

    const { texts } = await read("root", { descendants });
    expect(texts.join(" ")).toBe("running a:running a:x dead a:gap pending a:z");
  });

  it("pages through thousands of children with one short cursor", async () => {
    const ids = Array.from({ length: 3_000 }, (_, n) => `c${n}`);
    await log.append(submit("root"));
    for (let at = 0; at < ids.length; at += 1_000) {
      const page = ids.slice(at, at + 1_000);
      await log.append(submit(...page.map((id) => child(id, "root"))));
      const fence = await start(...page);
      await store.append(
        ANY_QUEUE,
        page.map((taskId) => ({ taskId, fence, sequence: 0, chunks: ["1"] })),
      );
    }

    const { texts, cursor } = await read("root", { descendants });

    expect(texts).toEqual(["pending", ...ids.flatMap((id) => [`${id}:running`, `${id}:1`])]);
    expect(cursor.length).toBeLessThan(32);
  });
});

describe("a stream in a Redis that fails", () => {
  it("has a gap for a reader whose position was lost in a failover", async () => {
    await log.append(submit("a"));
    const fence = await start("a");
    await write("a", fence, 0, "kept");
    const copies = await Promise.all(
      (await streamKeys()).map(async (key) => [key, await redis.dumpBuffer(key)] as const),
    );
    await write("a", fence, 1, "lost");
    const { cursor: after, items } = await read("a");
    for (const [key, copy] of copies) await redis.restore(key, 0, copy, "REPLACE");
    const lostAtMs = Number(/\.(\d+)/.exec(items.at(-1)?.cursor ?? "")?.[1]);
    await waitFor("the failover has taken time", () => Date.now() > lostAtMs);

    const resumed = await read("a", { after });
    await write("a", fence, 2, "next");

    expect(resumed.texts).toEqual(["gap"]);
    expect((await read("a", { after: resumed.cursor })).texts).toEqual(["gap", "next"]);
    expect((await read("a")).texts).toEqual(["running", "kept", "gap", "next"]);
  });

  it.each([
    ["has all of them", 2, "running x y completed"],
    ["lacks the last", 1, "running x gap completed"],
    ["lacks all of them", 0, "running gap completed"],
  ])("compares the reported chunks with a stream that %s", async (_, storedCount, expected) => {
    log.version = 9;
    await log.append(submit("a"));
    const fence = await start("a");
    if (storedCount > 0) await write("a", fence, 0, ...["x", "y"].slice(0, storedCount));

    await log.append(finish({ ...completed("a", fence + 1), chunkCount: 9 }));
    await log.append(finish({ ...completed("a", fence), chunkCount: 2 }));

    expect((await read("a")).texts.join(" ")).toBe(expected);
    expect(await redis.exists(log.keys.streaming)).toBe(0);
  });

  it("shows a parent the gap of a child that was released without its chunks", async () => {
    log.version = 9;
    await log.append(submit("root"));
    await start("root");
    await log.append(submit(child("a", "root")));
    const fence = await start("a");
    const returned = {
      taskId: "a",
      fence,
      reason: AttemptOutcome.HANDED_BACK,
      cause: "",
      runAtMs: 0,
    };

    await log.append({ $case: "release", value: { releases: [{ ...returned, chunkCount: 1 }] } });

    const { texts } = await read("root", { descendants: true });
    expect(texts.join(" ")).toBe("running a:running a:gap a:pending");
  });

  it("has a gap after a rebuild, unless the task started later", async () => {
    const replay = async (): Promise<void> => {
      await log.append([submit("done", "running", "later"), assign(["done", "running"])]);
    };
    await replay();
    await write("done", 1, 0, "x");
    const { cursor: after } = await read("done");
    await redis.flushall();
    const options = {
      foundIndex: 0,
      leaderTerm: 1,
      logIndex: 2,
      signal: new AbortController().signal,
    };
    await new RedisRestorer(redis, log.keys).restore({ index: 0, term: 0, content: [] }, options);
    log = new AppliedLog(redis, "test");
    await expect(read("done", { call: { ...ANY_QUEUE, minIndex: 2 } })).rejects.toThrow(
      RedisBehind,
    );
    await replay();
    await log.append(finish(completed("done", 1)));
    await start("later");

    expect((await read("done", { after })).texts).toEqual(["gap", "completed"]);
    expect((await read("done")).texts).toEqual(["gap", "completed"]);
    expect((await read("running")).texts).toEqual(["gap", "running"]);
    expect((await read("later")).texts).toEqual(["running"]);
    await expectResumable("done");
  });

  it("ends even if its keys were evicted", async () => {
    await log.append(submit("a"));
    const fence = await start("a");
    await write("a", fence, 0, "x");
    const { cursor: after } = await read("a");
    await redis.del(log.keys.streaming);
    await log.append(finish(completed("a", fence)));

    const [page] = await store.read(ANY_QUEUE, [{ id: "a", after, descendants: false }], true);

    expect([page?.items.map(textOf), page?.ended]).toEqual([["completed"], true]);
    await redis.del(`${log.keys.prefix}stream:a`);
    expect(await read("a")).toMatchObject({ texts: ["gap", "completed"], ended: true });
  });

  it("has one gap for the chunks that a full Redis dropped, and is still readable", async () => {
    await log.append(submit("a"));
    const fence = await start("a");
    await write("a", fence, 0, "x");
    await redis.config("SET", "maxmemory", 1);
    try {
      await write("a", fence, 1, "dropped");
      await write("a", fence, 2, "dropped");
      expect((await read("a")).texts).toEqual(["running", "x", "gap"]);
    } finally {
      await redis.config("SET", "maxmemory", 0);
    }
    await write("a", fence, 3, "y");
    expect((await read("a")).texts).toEqual(["running", "x", "gap", "y"]);
  });
});
