// Tests writing to a Redis that is over its maxmemory, and choosing what to remove from it.
import type { Redis } from "ioredis";
import { afterEach, describe, expect, it, onTestFinished } from "vitest";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { byteLimit, Retention } from "../../../../src/queue/leader/redis-pipeline/retention.js";
import { auditCounts } from "../../../../src/queue/redis/audit.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  definition,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { taskOf, withFreshRedis } from "./fresh-redis.js";

const MIB = 1_048_576;
const DAY_MS = 86_400_000;
const DEFAULTS = configSchema.parse({}).retention;

let redis: Redis;
let log: AppliedLog;

withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

afterEach(async () => {
  await redis.config("SET", "maxmemory", "0");
  await redis.config("SET", "maxmemory-policy", "noeviction");
});

describe("a full Redis", () => {
  it("applies committed entries", async () => {
    await redis.config("SET", "maxmemory", "1kb");
    await expect(redis.set("other", "1")).rejects.toThrow("OOM");

    await log.append([submit("a"), cancel("a")]);

    expect(await taskOf(log, "a")).toMatchObject({ status: TaskStatus.CANCELLED });
  });

  it("can be snapshotted and restored", async () => {
    await log.append(submit(definition("a", { idempotencyKey: "key" })));
    await redis.config("SET", "maxmemory", "1kb");

    const dump = await RedisDump.begin({ redis, keys: log.keys });
    const content: DumpPiece[] = [];
    for await (const piece of dump?.pieces() ?? []) content.push(piece);
    await redis.flushall();
    const options = { foundIndex: 0, leaderTerm: 1, signal: new AbortController().signal };
    await new RedisRestorer(redis, log.keys).restore({ index: 1, term: 1, content }, options);

    expect(await taskOf(log, "a")).toMatchObject({ status: TaskStatus.PENDING });
  });

  it("removes expired idempotency keys and old events", async () => {
    for (let i = 0; i < 252; i++) {
      await log.append(submit(definition(`t${i}`, { idempotencyKey: `old-${i}` })));
    }
    await log.append(cancel("t0"));
    const nowMs = AT_MS + 200 * DAY_MS;
    // This displaces two of the expired keys.
    await log.append(submit(definition("new", { idempotencyKey: "live" })), nowMs);
    await redis.config("SET", "maxmemory", "1kb");

    const retention = new Retention({
      settings: DEFAULTS,
      now: () => nowMs,
      reader: log.reader,
      memory: { latest: await log.reader.memory() },
      proposer: {
        expire: async (value) => (await log.append({ $case: "expire", value }, nowMs)).index,
      },
    });
    retention.start();
    onTestFinished(() => retention.stop());
    await expect.poll(() => log.reader.getTask("t0")).toBeUndefined();

    expect(await redis.keys(log.keys.idempotent("*"))).toHaveLength(1);
    expect(await log.reader.idempotent(["live"], nowMs)).toEqual(new Map([["live", "new"]]));
    expect(await redis.xlen(log.keys.events)).toBe(100);
  });
});

describe.each(["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"])(
  "a full Redis with %s",
  (policy) => {
    async function fill(): Promise<void> {
      await redis.config("SET", "maxmemory-policy", policy);
      await redis.config("SET", "maxmemory", "1kb");
    }

    it("keeps a dump and its saved copies of changed tasks", async () => {
      await log.append([submit("needed", "changed"), assign(["needed"])]);
      await log.append(finish(completed("needed", 1)));
      await fill();

      const dump = await RedisDump.begin({ redis, keys: log.keys });
      await log.append(assign(["changed"]));
      const ids: string[] = [];
      for await (const piece of dump?.pieces() ?? []) {
        if (piece.kind === "tasks") ids.push(...piece.tasks.map(({ id }) => id));
      }

      expect(ids.sort()).toEqual(["changed", "needed"]);
    });

    it("can be audited", async () => {
      await log.append([submit("a", "b"), cancel("a", "b")]);
      await fill();

      const options = { redis, keys: log.keys, countedPerStep: 1 };
      expect(await auditCounts(options, new AbortController().signal)).toEqual([]);
    });
  },
);

it("an abandoned audit is removed by the next entry after its lease has expired", async () => {
  const counting = `${log.keys.prefix}counting`;
  const abandoned = auditCounts({ redis, keys: log.keys }, AbortSignal.abort());
  await expect(abandoned).rejects.toThrow("aborted");
  await log.append(submit("a"));
  expect(await redis.exists(counting)).toBe(1);
  await redis.hincrby(counting, "deadline_ms", -30_000);

  await log.append(submit("b"));

  expect(await redis.exists(counting)).toBe(0);
});

describe("the size limit", () => {
  it("finds one large task behind several pages of small ones", async () => {
    const small = Array.from({ length: 1_200 }, (_, i) => `small-${i}`);
    const data = JSON.stringify("x".repeat(MIB));
    await log.append(submit("oldest", definition("large", { data }), ...small));
    await log.append(cancel("oldest"), AT_MS + 10);
    await log.append(cancel("large"), AT_MS + 20);
    await log.append(cancel(...small), AT_MS + 30);

    expect(await log.reader.byteCutoff(TaskStatus.CANCELLED, 1.5 * MIB)).toEqual({
      endedBeforeMs: AT_MS + 21,
      tasksMeasured: 1_201,
    });
    expect(await log.reader.byteCutoff(TaskStatus.CANCELLED, 2 * MIB)).toEqual({
      endedBeforeMs: undefined,
      tasksMeasured: 1_202,
    });
  });

  it("counts data, result and log lines", async () => {
    const text = JSON.stringify("x".repeat(10_000));
    await log.append([
      submit(definition("a", { data: text })),
      assign(["a"]),
      finish(completed("a", 1, text)),
    ]);
    await redis.xadd(log.keys.log("a"), `1-${text.length}`, "line", text);
    const fits = async (bytes: number): Promise<boolean> =>
      (await log.reader.byteCutoff(TaskStatus.COMPLETED, bytes)).endedBeforeMs === undefined;

    expect([await fits(30_000), await fits(31_000)]).toEqual([false, true]);
  });

  it.each([
    [5, Infinity, 1_024],
    [79, 100, Infinity],
    [80, 100, 25],
    [96, 100, 5],
    [4, 4, 1],
  ])("with %d of %d MiB used defaults to %d MiB, except for dead letters", (used, max, limit) => {
    const memory = { usedBytes: used * MIB, maxBytes: max * MIB };
    expect(byteLimit(TaskStatus.COMPLETED, DEFAULTS, memory)).toBe(limit * MIB);
    expect(byteLimit(TaskStatus.DEAD, DEFAULTS, memory)).toBe(Infinity);
  });
});
