// Tests how Redis applies, reads, dumps and restores variables and notices.
import { readFileSync } from "node:fs";
import { beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { KeyScope, TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import {
  VariableOutcome,
  type VariablePage,
  type VariableSelector,
} from "../../../src/gen/mesh/v1/variable.js";
import { RedisConnection } from "../../../src/platform/redis/connection.js";
import { LogWriter } from "../../../src/queue/redis/apply/background-writes.js";
import { type DumpPiece, RedisDump } from "../../../src/queue/redis/dump.js";
import { EventReader } from "../../../src/queue/redis/event-reader.js";
import { EventTail } from "../../../src/queue/redis/event-tail.js";
import { RedisRestorer } from "../../../src/queue/redis/restorer.js";
import { VariableReader } from "../../../src/queue/redis/variable-reader.js";
import {
  everyVariable,
  variableSelector,
  variableWrite,
  type WriteFields,
} from "../../support/variables.js";
import {
  assign,
  AT_MS,
  cancel,
  completed,
  definition,
  expire,
  finish,
  type Kind,
  operate,
  submit,
} from "./applied-log.js";
import { type LoggedRedis, stateOf, withTwoRedis } from "./stored-content.js";

const { WRITTEN, CONDITION_FAILED, NO_TASK } = VariableOutcome;
const MIB = 1_048_576;
const EXPIRE_COMPLETED = expire(100, {
  status: TaskStatus.COMPLETED,
  endedBeforeMs: Number.MAX_SAFE_INTEGER,
  maxCount: 0,
});

const fresh = withTwoRedis();
let one: LoggedRedis;
beforeEach(async () => {
  one = await fresh(0);
});

function writing(writes: readonly WriteFields[], queue = "default"): Kind {
  const all = writes.map((fields, at) => ({ id: `w${at}`, queue, write: variableWrite(fields) }));
  return { $case: "writeVariables", value: { writes: all } };
}

async function write(fields: WriteFields, atMs = AT_MS): Promise<VariableOutcome | undefined> {
  return (await one.log.append(writing([fields]), atMs)).variableWrites?.[0]?.[1];
}

function read(selectors: readonly VariableSelector[], nowMs = AT_MS): Promise<VariablePage[]> {
  const reader = new VariableReader({ redis: one.redis, keys: one.log.keys });
  return reader.read("default", selectors, nowMs);
}

async function values(taskId = "", nowMs = AT_MS): Promise<Record<string, string>> {
  const [page] = await read([everyVariable(taskId)], nowMs);
  return Object.fromEntries(page?.variables.map(({ key, value }) => [key, value]) ?? []);
}

async function submitCompleted(id: string): Promise<void> {
  await one.log.append([submit(id), assign([id]), finish(completed(id, one.log.lastIndex + 1))]);
}

/** @param meanwhile runs after the dump has begun, and before any of it is read */
async function dumped(meanwhile?: () => Promise<unknown>): Promise<DumpPiece[]> {
  const dump = await RedisDump.begin({ redis: one.redis, keys: one.log.keys });
  await meanwhile?.();
  const pieces: DumpPiece[] = [];
  for await (const piece of dump?.pieces() ?? []) pieces.push(piece);
  return pieces;
}

/** Loads a dump into the second Redis, and replays the log after it. */
async function rebuilt(other: LoggedRedis, content: DumpPiece[], index: number): Promise<void> {
  await new RedisRestorer(other.redis, other.log.keys).restore(
    { index, term: 1, content, hasCompletedTasks: true },
    { found: other.log.lastIndex, leaderTerm: 1, signal: new AbortController().signal },
  );
  await other.log.applier.apply(one.log.entries.slice(index));
}

describe("a write", () => {
  test("is atomic, and takes effect only if every condition holds", async () => {
    const create = { conditions: [{ key: "a", revision: 0 }], changes: [{ key: "a", value: "1" }] };
    const { variableWrites } = await one.log.append(writing([create, create]));
    expect(variableWrites).toEqual([
      ["w0", WRITTEN],
      ["w1", CONDITION_FAILED],
    ]);
    const revision = 16_384;
    expect(await read([variableSelector({ key: "a" })])).toEqual([
      { variables: [{ key: "a", value: "1", revision }], count: 0 },
    ]);

    const changes = [{ key: "a" }, { key: "b", value: "" }];
    for (const broken of [{ key: "a", revision: revision + 1 }, { key: "missing" }]) {
      expect(await write({ conditions: [{ key: "a" }, broken], changes })).toBe(CONDITION_FAILED);
    }
    expect(await values()).toEqual({ a: "1" });
    expect(await write({ conditions: [{ key: "a", revision }], changes })).toBe(WRITTEN);
    expect(await values()).toEqual({ b: "" });
  });

  test("is rejected if an owner is missing or in another queue", async () => {
    await one.log.append(submit(definition("foreign", { queue: "other" })));
    for (const taskId of ["missing", "foreign"]) {
      const changes = ["", taskId].map((owner) => ({ taskId: owner, key: "a", value: "1" }));
      expect(await write({ changes })).toBe(NO_TASK);
    }
    expect(await values()).toEqual({});
  });

  test("publishes its notices in log order, and only if it takes effect", async () => {
    await one.log.append([submit("a"), writing([{ notices: ["first", ""] }])]);
    await write({ conditions: [{ key: "missing" }], notices: ["never"] });
    await one.log.append(cancel("a"));

    const reader = new EventReader({ redis: one.redis, keys: one.log.keys });
    const changes = (await reader.read({ index: 1, position: 0 })).flatMap((r) => r.changes);
    expect(changes.map(({ id, queue, notice }) => [id, queue, notice])).toEqual([
      ["a", "default", undefined],
      ["", "default", "first"],
      ["", "default", ""],
      ["a", "default", undefined],
    ]);
  });
});

test("a variable expires on time, and later writes reclaim its memory", async () => {
  await write({ changes: [{ key: "a", value: "1", ttlMs: 100 }] });
  await write({ changes: [{ key: "a", value: "2", ttlMs: 900, keepsTtl: true }] }, AT_MS + 50);

  const [page] = await read([variableSelector({ key: "a" })], AT_MS + 99);
  expect(page?.variables).toMatchObject([{ value: "2", ttlMs: 1 }]);
  expect(await values("", AT_MS + 100)).toEqual({});
  expect(await write({ conditions: [{ key: "a" }] }, AT_MS + 99)).toBe(WRITTEN);
  expect(await write({ conditions: [{ key: "a" }] }, AT_MS + 100)).toBe(CONDITION_FAILED);

  await write({ changes: [{ key: "b", value: "1" }] }, AT_MS + 100);
  expect(await read([everyVariable()])).toMatchObject([{ count: 1 }]);
  expect((await stateOf(one)).keys.size).toBe(1);
});

describe("a read", () => {
  test("pages and counts by prefix, within one queue and one owner", async () => {
    await one.log.append(submit("task"));
    const changes = ["a", "p/1", "p/2", "p/😀", "q"].map((key) => ({ key, value: key }));
    await write({ changes: [...changes, { taskId: "task", key: "p/owned", value: "1" }] });
    await one.log.append(writing([{ changes }], "default2"));
    const prefix = (key: string, fields: Partial<VariableSelector> = {}): VariableSelector =>
      variableSelector({ key, isPrefix: true, ...fields });

    const pages = await read([
      prefix("p/", { limit: 2 }),
      prefix("p/", { limit: 2, after: "p/2" }),
      ...["", "q", "b", "z"].map((key) => prefix(key)),
      prefix("", { taskId: "task" }),
    ]);

    expect(pages.map((p) => [p.variables.map(({ key }) => key), p.count, p.nextAfter])).toEqual([
      [["p/1", "p/2"], 3, "p/2"],
      [["p/😀"], 3, undefined],
      ...[5, 1, 0, 0, 1].map((count) => [[], count, undefined]),
    ]);
  });

  test("stops after 2 MiB", async () => {
    for (const key of ["a", "b", "c"]) await write({ changes: [{ key, value: "x".repeat(MIB) }] });

    const pages = await read([everyVariable(), everyVariable()]);

    expect(pages.map(({ variables, nextAfter }) => [variables.length, nextAfter])).toEqual([
      [2, "b"],
    ]);
  });
});

test.each<[string, Kind]>([
  [
    "deletion",
    operate("delete", AT_MS + 1, { $case: "drop", value: { taskIds: ["a"], anyFinished: true } }),
  ],
  ["retention", EXPIRE_COMPLETED],
])("%s removes the variables of a task, and no others", async (_, removal) => {
  await submitCompleted("a");
  await one.log.append(submit("b"));
  await write({ changes: ["a", "b", ""].map((taskId) => ({ taskId, key: "k", value: "1" })) });

  await one.log.append(removal);

  expect([await values("a"), await values("b"), await values()]).toEqual([
    {},
    { k: "1" },
    { k: "1" },
  ]);
  expect(await one.redis.keys(one.log.keys.idempotent("\u0005*"))).toHaveLength(2);
});

describe("a snapshot", () => {
  test("replaces the variables of a stale Redis, with their revisions and expiries", async () => {
    const stale = await fresh(1);
    const first = writing([{ changes: [{ key: "deleted", value: "1" }] }]);
    for (const { log } of [one, stale]) await log.append([submit("a"), first]);
    const kept = { taskId: "a", key: "owned", value: "1", ttlMs: 500 };
    await write({ changes: [{ key: "deleted" }, kept, { key: "changed", value: "1" }] });
    const conditions = [{ key: "changed", revision: 2 * 16_384 }];
    const change = () => write({ conditions, changes: [{ key: "changed", value: "2" }] });

    await rebuilt(stale, await dumped(change), 2);

    expect(await stateOf(stale)).toEqual(await stateOf(one));
    one = stale;
    expect([await values(), await values("a")]).toEqual([{ changed: "2" }, { owned: "1" }]);
    expect(await read([everyVariable()])).toMatchObject([{ count: 1 }]);
  });

  test("leaves no variable behind if its owner is removed during the dump", async () => {
    await submitCompleted("a");
    await write({ changes: [{ taskId: "a", key: "k", value: "1" }] });
    const other = await fresh(1);

    await rebuilt(other, await dumped(() => one.log.append(EXPIRE_COMPLETED)), 2);

    expect(await stateOf(other)).toEqual({ tasks: new Map(), keys: new Map() });
  });

  test("has many small variables in a piece, but only one large one", async () => {
    const changes = Array.from({ length: 600 }, (_, at) => ({ key: `k${at}`, value: "1" }));
    await write({ changes });
    // The size of a scan varies with the hash seed of Redis.
    expect((await dumped()).length).toBeLessThanOrEqual(3);

    for (const key of ["a", "b", "c"]) await write({ changes: [{ key, value: "x".repeat(MIB) }] });
    const large = (await dumped()).map((piece) =>
      piece.kind === "keys" ? piece.keys.filter(({ value }) => value.length > MIB).length : 0,
    );
    expect(large.filter((count) => count > 0)).toEqual([1, 1, 1]);
  });
});

test("a unique key matches the newest task of its scope among those of many queues", async () => {
  const keyed = (id: string, queue: string) =>
    definition(id, { queue, uniqueKey: "k", keyScope: KeyScope.QUEUE });
  for (const id of ["old", "new"]) await one.log.append([submit(keyed(id, "mail")), cancel(id)]);
  await one.log.append(submit(...Array.from({ length: 250 }, (_, n) => keyed(`t${n}`, `q${n}`))));

  const asked = [keyed("x", "mail"), keyed("y", "q249"), keyed("z", "unused")];

  expect(Object.fromEntries(await one.log.reader.newestWithKey(asked))).toEqual({
    x: "new",
    y: "t249",
  });
});

describe("appended log lines", () => {
  const append = (messages: readonly string[], keep?: number): Promise<number> => {
    const line = { atMs: AT_MS, attempt: 0, level: "info", fields: "" };
    const lines = messages.map((message) => ({ ...line, message }));
    return new LogWriter(one.redis, one.log.keys).append("a", lines, keep);
  };
  beforeEach(() => one.log.append(submit("a")).then(() => undefined));

  test("are trimmed to `keep`", async () => {
    expect(await append(["1", "2", "3"])).toBe(3);
    expect(await append(["4"], 2)).toBe(2);
    expect(await append([], 0)).toBe(0);
    expect(await append(["5"])).toBe(1);
  });

  test("keep the log writable if encryption makes one larger than the whole log", async () => {
    expect(await append(["x".repeat(66_000)])).toBe(1);
    expect(await append(["next"])).toBe(1);
  });
});

test("a node keeps only a few MiB of notices in memory", async () => {
  const { host = "", port = 0 } = one.redis.options;
  const endpoint = { url: `redis://${host}:${port}` };
  const connect = () => new RedisConnection({ endpoint, commandTimeoutMs: 10_000, name: "tail" });
  const tail = new EventTail({ keys: one.log.keys, commandTimeoutMs: 10_000, connect });
  onTestFinished(() => tail.close());
  tail.open();
  await expect.poll(() => tail.from({ index: 1, position: 0 })).toEqual([]);

  const notices = Array.from({ length: 64 }, () => "x".repeat(16_384));
  for (let count = 0; count < 6; count++) await write({ notices });

  await expect.poll(() => tail.from({ index: 6, position: 0 })?.length).toBe(1);
  expect(tail.from({ index: 1, position: 0 }) === undefined).toBe(true);
});

test("only permitted Redis commands are used, on keys of the mesh's cluster slot", async () => {
  await one.redis.config("RESETSTAT");
  await write({ changes: [{ key: "{other}", value: "1" }], notices: ["hello"] });
  await read([everyVariable()]);
  await one.log.reader.newestWithKey([definition("a", { uniqueKey: "k" })]);

  const stats = await one.redis.info("commandstats");
  const permitted = readFileSync("src/platform/redis/scripts/access.lua", "utf8").toLowerCase();
  const used = Array.from(stats.matchAll(/cmdstat_([a-z]+)/g), ([, name = ""]) => name);
  const others = used.filter((name) => !permitted.includes(`{ "${name}"`));
  expect(others.filter((name) => !/^(eval|evalsha|config|info)$/.test(name))).toEqual([]);
  expect((await one.redis.keys("*")).filter((key) => !key.startsWith("{tm:test}:"))).toEqual([]);
});
