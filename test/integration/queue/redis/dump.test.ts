// Tests that a dump is the exact state at its index, regardless of entries applied while it is read.
import * as fc from "fast-check";
import type { Redis } from "ioredis";
import { describe, expect, it } from "vitest";
import type { CommittedEntry } from "../../../../src/queue/state/committed-entry.js";
import { RedisDump } from "../../../../src/queue/redis/dump.js";
import { DumpLost } from "../../../../src/queue/redis/errors.js";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import {
  assign,
  completed,
  definition,
  expire,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { randomLog } from "./random-log.js";
import { type StoredContent, stateOf, withTwoRedis } from "./stored-content.js";

const redisAt = withTwoRedis();
const freshRedis = (server: 0 | 1): ReturnType<typeof redisAt> => redisAt(server);

/** Reads a dump piece by piece, calling `beforeEachPiece` before each piece. */
async function readDump(
  dump: RedisDump,
  beforeEachPiece: () => Promise<void>,
): Promise<StoredContent> {
  const tasks = new Map<string, string>();
  const keys = new Map<string, string>();
  await beforeEachPiece();
  for await (const piece of dump.pieces()) {
    if (piece.kind === "keys") {
      for (const { key, value } of piece.keys) keys.set(key, Buffer.from(value).toString("hex"));
    } else {
      for (const { id, state, data } of piece.tasks) {
        expect(tasks.has(id)).toBe(false);
        tasks.set(id, Buffer.concat([state, data]).toString("hex"));
      }
    }
    await beforeEachPiece();
  }
  return { tasks, keys };
}

async function leftovers(redis: Redis): Promise<string[]> {
  return (await redis.keys("*")).filter((key) => key.includes(":dump"));
}

describe("a dump", () => {
  it("matches the state at its index byte for byte, despite concurrent entries", async () => {
    const steps = fc.array(fc.nat(6), { minLength: 1, maxLength: 10 });
    await fc.assert(
      fc.property(
        randomLog,
        fc.nat(59),
        steps,
        fc.integer({ min: 1, max: 3 }),
        async (log, position, stepSizes, maxItemsPerPiece) => {
          const index = Math.min(position, log.length);
          const source = await freshRedis(0);
          await source.log.applier.apply(log.slice(0, index));
          const reference = await freshRedis(1);
          await reference.log.applier.apply(log.slice(0, index));

          const dump = await RedisDump.begin({
            ...source,
            keys: source.log.keys,
            maxItemsPerPiece,
          });
          if (dump === undefined) throw new Error("the dump did not begin");
          let next = index;
          let turn = 0;
          const dumped = await readDump(dump, async () => {
            const count = stepSizes[turn++ % stepSizes.length] ?? 0;
            const entries: readonly CommittedEntry[] = log.slice(next, next + count);
            if (entries.length > 0) await source.log.applier.apply(entries);
            next += entries.length;
          });

          expect(dump.index).toBe(index);
          const expected = await stateOf(reference);
          // A completed task that is removed meanwhile may be omitted.
          const completedIds = await reference.redis.zrange(reference.log.keys.completed, 0, "-1");
          const remaining = await source.log.reader.getStates(completedIds);
          const atIndex = await reference.log.reader.getStates(completedIds);
          const isRemoved = (id: string) =>
            remaining.get(id)?.sequence !== atIndex.get(id)?.sequence;
          const retained = ({ tasks }: StoredContent) =>
            [...tasks].filter(([id]) => !isRemoved(id)).sort();
          expect(retained(dumped)).toEqual(retained(expected));
          expect([...dumped.keys].sort()).toEqual([...expected.keys].sort());
          expect(await leftovers(source.redis)).toEqual([]);
        },
      ),
      { numRuns: 150 },
    );
  });

  it("has each pending task as of its index, in whatever order they start meanwhile", async () => {
    const ids = Array.from({ length: 24 }, (_, i) => `t${i}`);
    const orders = fc.shuffledSubarray(ids, { minLength: 24 });
    await fc.assert(
      fc.property(orders, fc.integer({ min: 1, max: 5 }), async (order, maxItemsPerPiece) => {
        const source = await freshRedis(0);
        for (const id of ids) await source.log.append(submit(id));
        const expected = await stateOf(source);
        const dump = await RedisDump.begin({ ...source, keys: source.log.keys, maxItemsPerPiece });
        if (dump === undefined) throw new Error("the dump did not begin");

        const dumped = await readDump(dump, async () => {
          const started = order.splice(0, maxItemsPerPiece);
          if (started.length > 0) await source.log.append(assign(started));
        });

        expect([...dumped.tasks].sort()).toEqual([...expected.tasks].sort());
      }),
      { numRuns: 40 },
    );
  });

  it("has the data of a task that was finished and removed before it was read", async () => {
    const { redis, log } = await freshRedis(0);
    const data = JSON.stringify("large".repeat(1_000));
    await log.append(submit(definition("gone", { data })));
    await log.append(assign(["gone"]));
    const dump = await RedisDump.begin({ redis, keys: log.keys });
    await log.append(finish(completed("gone", 2)));
    await log.append(expire(10, { status: TaskStatus.COMPLETED, endedBeforeMs: 0, maxCount: 0 }));
    expect(await log.reader.getTask("gone")).toBeUndefined();

    const dumped = dump && (await readDump(dump, () => Promise.resolve()));

    expect(dumped?.tasks.size).toBe(1);
    expect(Buffer.from(dumped?.tasks.get("gone") ?? "", "hex").toString()).toContain(data);
  });

  it("has a completed task that is removed meanwhile, so that a replay remembers its ID", async () => {
    const { redis, log } = await freshRedis(0);
    await log.append([submit("gone"), assign(["gone"]), finish(completed("gone", 1))]);
    const dump = await RedisDump.begin({ redis, keys: log.keys });
    await log.append(expire(10, { status: TaskStatus.COMPLETED, endedBeforeMs: 0, maxCount: 0 }));

    const dumped = dump && (await readDump(dump, () => Promise.resolve()));

    expect([...(dumped?.tasks.keys() ?? [])]).toEqual(["gone"]);
  });

  it("omits completed tasks that retention removes meanwhile if it is short of memory", async () => {
    const { redis, log } = await freshRedis(0);
    const data = JSON.stringify("large".repeat(1_000));
    await log.append([submit(definition("old", { data }), "new"), assign(["old", "new"])]);
    await log.append(finish(completed("old", 1)));
    await log.append(finish({ ...completed("new", 1), finishedAtMs: 9e12 }));
    const dump = await RedisDump.begin({ redis, keys: log.keys, maxImageBytes: 10 });
    const { index } = await log.append([submit(definition("later", { data })), assign(["later"])]);
    await log.append(finish(completed("later", index)));
    await log.append(expire(10, { status: TaskStatus.COMPLETED, endedBeforeMs: 0, maxCount: 1 }));

    const dumped = dump && (await readDump(dump, () => Promise.resolve()));

    expect([...(dumped?.tasks.keys() ?? [])]).toEqual(["new"]);
  });

  it("is exclusive until its lease expires", async () => {
    const { redis, log } = await freshRedis(0);
    await log.append(submit("a"));
    const abandoned = await RedisDump.begin({ redis, keys: log.keys, leaseMs: 40 });
    expect(abandoned?.index).toBe(1);
    expect(await RedisDump.begin({ redis, keys: log.keys })).toBeUndefined();

    let dump: RedisDump | undefined;
    while (dump === undefined) dump = await RedisDump.begin({ redis, keys: log.keys });

    expect((await readDump(dump, () => Promise.resolve())).tasks.size).toBe(1);
    await expect(abandoned?.pieces().next()).rejects.toThrow(DumpLost);
  });

  it("is removed by the next entry after its lease has expired", async () => {
    const { redis, log } = await freshRedis(0);
    await log.append(submit("a"));
    await RedisDump.begin({ redis, keys: log.keys, leaseMs: 0 });

    await log.append(assign(["a"]));

    expect(await leftovers(redis)).toEqual([]);
  });

  it("is abandoned and freed if concurrent changes exceed its memory limit", async () => {
    const { redis, log } = await freshRedis(0);
    const ids = Array.from({ length: 200 }, (_, i) => `t${i}`);
    await log.append(submit(...ids));
    const dump = await RedisDump.begin({ redis, keys: log.keys, maxImageBytes: 10_000 });

    await log.append(assign(ids));

    await expect(dump?.pieces().next()).rejects.toThrow(DumpLost);
    expect(await leftovers(redis)).toEqual([]);
  });

  it.each(["emptied", "evicted images", "a lost step"] as const)(
    "fails if Redis lost part of it: %s",
    async (loss) => {
      const { redis, log } = await freshRedis(0);
      await log.append(submit("a", "b", "c"));
      const dump = await RedisDump.begin({ redis, keys: log.keys, maxItemsPerPiece: 1 });
      if (dump === undefined) throw new Error("the dump did not begin");
      await log.append(assign(["c"]));

      const reading = readDump(dump, async () => {
        if (loss === "emptied") await redis.flushall();
        if (loss === "evicted images") await redis.del(`${log.keys.prefix}dump:images`);
        if (loss === "a lost step") await redis.hset(`${log.keys.prefix}dump`, "step", 0);
      });

      await expect(reading).rejects.toThrow(DumpLost);
    },
  );
});
