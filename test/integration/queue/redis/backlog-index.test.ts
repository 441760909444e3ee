// Tests the indexes through which the scheduler reads the backlog.
import type { Redis } from "ioredis";
import { expect, test, vi } from "vitest";
import { AppliedIndexMismatch } from "../../../../src/queue/redis/errors.js";
import { entry } from "../../../support/queue/redis/applied-log.js";
import { lineName } from "../../../../src/queue/task/backlog-query.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  dead,
  definition,
  failed,
  finish,
  promote,
  retry,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

let redis: Redis;
let log: AppliedLog;
withFreshRedis((...fresh) => {
  [redis, log] = fresh;
});

const line = lineName(definition(""));

async function scan(ordered: boolean, afterKey = ""): Promise<unknown[]> {
  const query = { line, ordered, flows: [], scan: { afterKey, limit: 10 } };
  const { scanned } = await log.reader.readLine(query);
  return scanned.map(({ key, tasks, hasMore }) => [key, tasks[0]?.id, hasMore]);
}

test("lists each line once, whatever the definitions contain", async () => {
  const tasks = [
    definition("a", { requires: [], priority: 0 }),
    definition("b", { requires: [], data: JSON.stringify("é".repeat(400)) }),
    definition("c", { timeoutMs: 362 }), // 362 encodes to the same bytes as the concurrency key's tag.
    definition("d", { requires: ["gpu", "ü".repeat(100)] }),
    definition("e", {
      type: "process:2",
      concurrencyKey: "k",
      metadata: { a: "b" },
      deadlineMs: 9e9,
    }),
  ];
  await log.append(submit(...tasks, "f"));
  const names = tasks.map(lineName);

  expect(await log.reader.pendingLines("", 3)).toEqual(names.slice(0, 3));
  expect(await log.reader.pendingLines(line, 3)).toEqual(names.slice(3));
  expect(await scan(false)).toEqual([]);
});

test("reads a key in submission order, across sequences of different lengths", async () => {
  for (let n = 9; n > 0; n -= 1) await log.append(submit(`t${n}`));
  const read = async (afterSequence: number) => {
    const flows = [{ key: "", afterSequence, limit: 7 }];
    return (await log.reader.readLine({ line, ordered: false, flows })).flows[0];
  };

  const first = await read(-1);

  expect(first?.tasks.map(({ id }) => id).join(" ")).toBe("t9 t8 t7 t6 t5 t4 t3");
  expect(first?.hasMore).toBe(true);
  expect(await read(first?.tasks.at(-1)?.sequence ?? 0)).toMatchObject({
    tasks: [{ id: "t2" }, { id: "t1" }],
    hasMore: false,
  });
});

test("scans keys that are prefixes of each other", async () => {
  const longKey = "ü".repeat(100);
  const keys = ["a", "a b", "a", longKey, undefined];
  await log.append(
    submit(...keys.map((concurrencyKey, n) => definition(`t${n}`, { concurrencyKey }))),
  );

  expect(await scan(false)).toEqual([
    ["a", "t0", true],
    ["a b", "t1", false],
    [longKey, "t3", false],
  ]);
  expect(await scan(false, "a b")).toEqual([[longKey, "t3", false]]);
});

test("scans each key once, however many tasks it has", async () => {
  const counts = Array.from({ length: 60 }, (_, n) => [1, 1, 2, 1, 1, 20, 1][n % 7] ?? 1);
  const tasks = counts.flatMap((length, k) =>
    Array.from({ length }, (_, n) => definition(`${k}.${n}`, { concurrencyKey: `k${100 + k}` })),
  );
  await log.append(submit(...tasks));
  const expected = counts.map((count, k) => [`k${100 + k}`, `${k}.0`, count > 1]);

  for (let k = 0; k <= counts.length; k += 1) {
    expect(await scan(false, k === 0 ? "" : `k${99 + k}`)).toEqual(expected.slice(k, k + 10));
  }
});

test("the first task of an ordered key blocks the key until it finishes, and again when it is retried", async () => {
  const key = { queue: "default", key: "k" };
  await log.append(
    submit(
      definition("a", { concurrencyKey: "k", priority: 0 }),
      definition("b", { concurrencyKey: "k" }),
    ),
  );
  await log.append(assign(["a"]));
  await log.append(finish(failed("a", log.lastIndex, AT_MS)));
  expect(await log.reader.keyHeads([key])).toMatchObject([{ task: { id: "a" }, isPending: false }]);
  expect(await scan(true)).toEqual([["k", undefined, false]]);

  await log.append([promote(10), assign(["a"])]);
  expect((await log.append(finish(dead("a", log.lastIndex)))).releasedKeys).toEqual([key]);
  expect(await scan(true)).toEqual([["k", "b", false]]);

  await log.append(retry("a"));
  expect(await log.reader.keyHeads([key])).toMatchObject([{ task: { id: "a" }, isPending: true }]);

  await log.append(cancel("a", "b"));
  expect(await redis.exists(`${log.keys.prefix}backlog`, `${log.keys.prefix}key-order`)).toBe(0);
});

test.each(["missing", "outdated"])(
  "resumes the conversion of an index that an earlier release left %s",
  async (indexState) => {
    const names = [`${log.keys.prefix}backlog`, `${log.keys.prefix}backlog:applied`];
    await log.append(submit("gone"));
    for (const name of names) await redis.copy(name, `${name}:old`);
    await log.append([
      submit("a", "b", "c", "d", "e", definition("f", { queue: "z" })),
      cancel("gone"),
    ]);
    for (const name of names)
      await (indexState === "missing" ? redis.del(name) : redis.rename(`${name}:old`, name));
    await redis.set(log.keys.applied, "2 1 2");

    // The check for damage takes one step, and then the first lane is indexed.
    const beforeStep = vi.fn().mockReturnValueOnce(1).mockReturnValueOnce(1);
    beforeStep.mockImplementation(() => expect.fail("interrupted"));
    await expect(log.applier.convert(beforeStep)).rejects.toThrow("interrupted");
    const early = [entry(3, [submit("early")])];
    await expect(log.applier.apply(early)).rejects.toThrow(AppliedIndexMismatch);
    expect(await log.applier.convert(() => undefined)).toBe(true);
    expect(await log.applier.convert(() => undefined)).toBe(false);

    await log.append([submit("g"), cancel("a", "d")]);
    expect(await log.reader.pendingLines("", 9)).toHaveLength(2);

    const flows = [{ key: "", afterSequence: -1, limit: 9 }];
    const page = await log.reader.readLine({ line, ordered: false, flows });
    expect(page.flows[0]?.tasks.map(({ id }) => id)).toEqual(["b", "c", "e", "g"]);
  },
);
