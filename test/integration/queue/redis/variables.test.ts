// Tests how Redis applies, reads, dumps and restores variables and notices.
import { readFileSync } from "node:fs";
import { beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { KeyScope, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import {
  VariableOutcome,
  type VariablePage,
  type VariableSelector,
} from "../../../../src/gen/mesh/v1/variable.js";
import { RedisConnection } from "../../../../src/platform/redis/connection.js";
import { LogWriter } from "../../../../src/queue/redis/apply/background-writes.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { EventReader } from "../../../../src/queue/redis/event-reader.js";
import { EventTail } from "../../../../src/queue/redis/event-tail.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import { VariableReader } from "../../../../src/queue/redis/variable-reader.js";
import {
  everyVariable,
  variableSelector,
  variableWrite,
  type WriteFields,
} from "../../../support/variables.js";
import {
  assign,
  AT_MS,
  cancel,
  completed,
  definition,
  expire,
  finish,
  type CommandKind,
  operate,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { type LoggedRedis, stateOf, withTwoRedis } from "./stored-content.js";

const { WRITTEN, CONDITION_FAILED, NO_TASK } = VariableOutcome;
const MIB = 1_048_576;
const EXPIRE_COMPLETED = expire(100, {
  status: TaskStatus.COMPLETED,
  endedBeforeMs: Number.MAX_SAFE_INTEGER,
  maxCount: 0,
});

const freshRedis = withTwoRedis();
let current: LoggedRedis;
beforeEach(async () => {
  current = await freshRedis(0);
});

function writeCommand(writes: readonly WriteFields[], queue = "default"): CommandKind {
  const all = writes.map((fields, at) => ({ id: `w${at}`, queue, write: variableWrite(fields) }));
  return { $case: "writeVariables", value: { writes: all } };
}

async function write(fields: WriteFields, atMs = AT_MS): Promise<VariableOutcome | undefined> {
  return (await current.log.append(writeCommand([fields]), atMs)).variableWrites?.[0]?.[1];
}

function read(selectors: readonly VariableSelector[], nowMs = AT_MS): Promise<VariablePage[]> {
  const reader = new VariableReader({ redis: current.redis, keys: current.log.keys });
  return reader.read("default", selectors, nowMs);
}

async function readValues(taskId = "", nowMs = AT_MS): Promise<Record<string, string>> {
  const [page] = await read([everyVariable(taskId)], nowMs);
  return Object.fromEntries(page?.variables.map(({ key, value }) => [key, value]) ?? []);
}

async function submitCompleted(id: string): Promise<void> {
  await current.log.append([
    submit(id),
    assign([id]),
    finish(completed(id, current.log.lastIndex + 1)),
  ]);
}

/** @param duringDump runs after the dump has begun, and before any of it is read */
async function takeDump(duringDump?: () => Promise<unknown>): Promise<DumpPiece[]> {
  const dump = await RedisDump.begin({ redis: current.redis, keys: current.log.keys });
  await duringDump?.();
  const pieces: DumpPiece[] = [];
  for await (const piece of dump?.pieces() ?? []) pieces.push(piece);
  return pieces;
}

/** Loads a dump into the second Redis, and replays the log after it. */
async function restoreAndReplay(
  target: LoggedRedis,
  content: DumpPiece[],
  index: number,
): Promise<void> {
  await new RedisRestorer(target.redis, target.log.keys).restore(
    { index, term: 1, content, hasCompletedTasks: true },
    { foundIndex: target.log.lastIndex, leaderTerm: 1, signal: new AbortController().signal },
  );
  await target.log.applier.apply(current.log.entries.slice(index));
}

describe("a write", () => {
  test("is atomic, and takes effect only if every condition holds", async () => {
    const create = { conditions: [{ key: "a", revision: 0 }], changes: [{ key: "a", value: "1" }] };
    const { variableWrites } = await current.log.append(writeCommand([create, create]));
    expect(variableWrites).toEqual([
      ["w0", WRITTEN],
      ["w1", CONDITION_FAILED],
    ]);
    const revision = 16_384;
    expect(await read([variableSelector({ key: "a" })])).toEqual([
      { variables: [{ key: "a", value: "1", revision }], count: 0 },
    ]);

    const changes = [{ key: "a" }, { key: "b", value: "" }];
    for (const unmet of [{ key: "a", revision: revision + 1 }, { key: "missing" }]) {
      expect(await write({ conditions: [{ key: "a" }, unmet], changes })).toBe(CONDITION_FAILED);
    }
    expect(await readValues()).toEqual({ a: "1" });
    expect(await write({ conditions: [{ key: "a", revision }], changes })).toBe(WRITTEN);
    expect(await readValues()).toEqual({ b: "" });
  });

  test("is rejected if an owner is missing or in another queue", async () => {
    await current.log.append(submit(definition("foreign", { queue: "other" })));
    for (const taskId of ["missing", "foreign"]) {
      const changes = ["", taskId].map((owner) => ({ taskId: owner, key: "a", value: "1" }));
      expect(await write({ changes })).toBe(NO_TASK);
    }
    expect(await readValues()).toEqual({});
  });

  test("publishes its notices in log order, and only if it takes effect", async () => {
    await current.log.append([submit("a"), writeCommand([{ notices: ["first", ""] }])]);
    await write({ conditions: [{ key: "missing" }], notices: ["never"] });
    await current.log.append(cancel("a"));

    const reader = new EventReader({ redis: current.redis, keys: current.log.keys });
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
  expect(await readValues("", AT_MS + 100)).toEqual({});
  expect(await write({ conditions: [{ key: "a" }] }, AT_MS + 99)).toBe(WRITTEN);
  expect(await write({ conditions: [{ key: "a" }] }, AT_MS + 100)).toBe(CONDITION_FAILED);

  await write({ changes: [{ key: "b", value: "1" }] }, AT_MS + 100);
  expect(await read([everyVariable()])).toMatchObject([{ count: 1 }]);
  expect((await stateOf(current)).keys.size).toBe(1);
});

describe("a read", () => {
  test("pages and counts by prefix, within one queue and one owner", async () => {
    await current.log.append(submit("task"));
    const changes = ["a", "p/1", "p/2", "p/😀", "q"].map((key) => ({ key, value: key }));
    await write({ changes: [...changes, { taskId: "task", key: "p/owned", value: "1" }] });
    await current.log.append(writeCommand([{ changes }], "default2"));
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

test.each<[string, CommandKind]>([
  [
    "deletion",
    operate("delete", AT_MS + 1, { $case: "drop", value: { taskIds: ["a"], anyFinished: true } }),
  ],
  ["retention", EXPIRE_COMPLETED],
])("%s removes the variables of a task, and no others", async (_, removal) => {
  await submitCompleted("a");
  await current.log.append(submit("b"));
  await write({ changes: ["a", "b", ""].map((taskId) => ({ taskId, key: "k", value: "1" })) });

  await current.log.append(removal);

  expect([await readValues("a"), await readValues("b"), await readValues()]).toEqual([
    {},
    { k: "1" },
    { k: "1" },
  ]);
  expect(await current.redis.keys(current.log.keys.idempotent("\u0005*"))).toHaveLength(2);
});

describe("a snapshot", () => {
  test("replaces the variables of a stale Redis, with their revisions and expiries", async () => {
    const stale = await freshRedis(1);
    const first = writeCommand([{ changes: [{ key: "deleted", value: "1" }] }]);
    for (const { log } of [current, stale]) await log.append([submit("a"), first]);
    const ownedVariable = { taskId: "a", key: "owned", value: "1", ttlMs: 500 };
    await write({ changes: [{ key: "deleted" }, ownedVariable, { key: "changed", value: "1" }] });
    const conditions = [{ key: "changed", revision: 2 * 16_384 }];
    const change = () => write({ conditions, changes: [{ key: "changed", value: "2" }] });

    await restoreAndReplay(stale, await takeDump(change), 2);

    expect(await stateOf(stale)).toEqual(await stateOf(current));
    current = stale;
    expect([await readValues(), await readValues("a")]).toEqual([{ changed: "2" }, { owned: "1" }]);
    expect(await read([everyVariable()])).toMatchObject([{ count: 1 }]);
  });

  test("leaves no variable behind if its owner is removed during the dump", async () => {
    await submitCompleted("a");
    await write({ changes: [{ taskId: "a", key: "k", value: "1" }] });
    const target = await freshRedis(1);

    await restoreAndReplay(target, await takeDump(() => current.log.append(EXPIRE_COMPLETED)), 2);

    expect(await stateOf(target)).toEqual({ tasks: new Map(), keys: new Map() });
  });

  test("packs many small variables into a piece, but only one large one", async () => {
    const changes = Array.from({ length: 600 }, (_, at) => ({ key: `k${at}`, value: "1" }));
    await write({ changes });
    // The size of a scan varies with Redis's hash seed.
    expect((await takeDump()).length).toBeLessThanOrEqual(3);

    for (const key of ["a", "b", "c"]) await write({ changes: [{ key, value: "x".repeat(MIB) }] });
    const large = (await takeDump()).map((piece) =>
      piece.kind === "keys" ? piece.keys.filter(({ value }) => value.length > MIB).length : 0,
    );
    expect(large.filter((count) => count > 0)).toEqual([1, 1, 1]);
  });

  test("reads large variables one at a time, and keeps their values as of its index", async () => {
    const keys = ["a", "b", "c"];
    for (const key of keys) await write({ changes: [{ key, value: key.repeat(MIB) }] });
    const dump = await RedisDump.begin({ redis: current.redis, keys: current.log.keys });
    const lengths: number[] = [];
    for await (const piece of dump?.pieces() ?? []) {
      if (piece.kind !== "keys") continue;
      if (lengths.length === 0) {
        expect(await current.redis.hlen(current.log.keys.dumpKeys)).toBe(1);
        await write({ changes: keys.map((key) => ({ key, value: "1" })) });
      }
      lengths.push(...piece.keys.map(({ value }) => value.length));
    }
    expect(lengths.filter((length) => length > MIB)).toHaveLength(keys.length);
  });
});

test("a unique key matches the newest task of its scope among those of many queues", async () => {
  const keyed = (id: string, queue: string) =>
    definition(id, { queue, uniqueKey: "k", keyScope: KeyScope.QUEUE });
  for (const id of ["old", "new"])
    await current.log.append([submit(keyed(id, "mail")), cancel(id)]);
  await current.log.append(
    submit(...Array.from({ length: 250 }, (_, n) => keyed(`t${n}`, `q${n}`))),
  );

  const queries = [keyed("x", "mail"), keyed("y", "q249"), keyed("z", "unused")];

  expect(Object.fromEntries(await current.log.reader.newestWithKey(queries))).toEqual({
    x: "new",
    y: "t249",
  });
});

describe("appended log lines", () => {
  const append = (messages: readonly string[], keep?: number): Promise<number> => {
    const line = { atMs: AT_MS, attempt: 0, level: "info", fields: "" };
    const lines = messages.map((message) => ({ ...line, message }));
    return new LogWriter({ redis: current.redis, keys: current.log.keys }).append("a", lines, keep);
  };
  beforeEach(() => current.log.append(submit("a")).then(() => undefined));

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
  const { host = "", port = 0 } = current.redis.options;
  const endpoint = { url: `redis://${host}:${port}` };
  const connect = () => new RedisConnection({ endpoint, commandTimeoutMs: 10_000, name: "tail" });
  const tail = new EventTail({ keys: current.log.keys, commandTimeoutMs: 10_000, connect });
  onTestFinished(() => tail.close());
  tail.open();
  await expect.poll(() => tail.recordsFrom({ index: 1, position: 0 })).toEqual([]);

  const notices = Array.from({ length: 64 }, () => "x".repeat(16_384));
  for (let count = 0; count < 6; count++) await write({ notices });

  await expect.poll(() => tail.recordsFrom({ index: 6, position: 0 })?.length).toBe(1);
  expect(tail.recordsFrom({ index: 1, position: 0 }) === undefined).toBe(true);
});

test("only permitted Redis commands are used, on keys of the mesh's cluster slot", async () => {
  await current.redis.config("RESETSTAT");
  await write({ changes: [{ key: "{other}", value: "1" }], notices: ["hello"] });
  await read([everyVariable()]);
  await current.log.reader.newestWithKey([definition("a", { uniqueKey: "k" })]);

  const stats = await current.redis.info("commandstats");
  const permitted = readFileSync("src/platform/redis/scripts/access.lua", "utf8").toLowerCase();
  const used = Array.from(stats.matchAll(/cmdstat_([a-z]+)/g), ([, name = ""]) => name);
  const unlisted = used.filter((name) => !permitted.includes(`{ "${name}"`));
  expect(unlisted.filter((name) => !/^(eval|evalsha|config|info)$/.test(name))).toEqual([]);
  expect((await current.redis.keys("*")).filter((key) => !key.startsWith("{tm:test}:"))).toEqual(
    [],
  );
});
