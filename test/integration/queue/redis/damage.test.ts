// Damages each key that the log determines, and checks that the damage is found, reaches no snapshot and is repaired.
import * as fc from "fast-check";
import type { Redis } from "ioredis";
import { expect, test } from "vitest";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import {
  AppliedIndexMismatch,
  RedisBehind,
  RedisDamaged,
} from "../../../../src/queue/redis/errors.js";
import { KEY_KINDS } from "../../../../src/queue/redis/key-kinds.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import { RedisScrubber } from "../../../../src/queue/redis/scrubber.js";
import { AppliedLog, submit } from "../../../support/queue/redis/applied-log.js";
import { DAMAGES, GUARDED_KINDS, keysOf, storeState } from "./every-key-kind.js";
import { withFreshRedis } from "./fresh-redis.js";
import { randomLog } from "./random-log.js";
import { stateOf } from "./stored-content.js";

let log: AppliedLog;
let redis: Redis;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

const findDamage = () => new RedisScrubber({ redis, keys: log.keys }).findDamage();
const fill = () => storeState(log);

/** Positions and the event history are not part of a snapshot. */
const NOT_IN_SNAPSHOT = /(applied|events)$/;
const keyNames = async () =>
  (await redis.keys("*")).filter((key) => !NOT_IN_SNAPSHOT.test(key)).sort();

async function snapshot(): Promise<DumpPiece[]> {
  const dump = await RedisDump.begin({ redis, keys: log.keys, rejectsDamage: true });
  const pieces: DumpPiece[] = [];
  for await (const piece of dump?.pieces() ?? []) pieces.push(piece);
  return pieces;
}

test.for([...GUARDED_KINDS, KEY_KINDS.ledger])(
  "damage to $name fails the snapshot and is repaired",
  async (kind) => {
    await storeState(log, kind);
    const [content, state, keys] = [
      await snapshot(),
      await stateOf({ redis, log }),
      await keyNames(),
    ];
    // A restore keeps the keys of a completed task, so those are the harder case.
    const names = await keysOf({ redis, log }, kind);
    const key = names.find((name) => name.endsWith(":c")) ?? names[0] ?? "";
    for (const [problem, damage] of DAMAGES) {
      await damage(redis, key);

      await expect(snapshot(), problem).rejects.toThrow(RedisDamaged);

      await new RedisRestorer(redis, log.keys).restore(
        { index: log.lastIndex, term: 1, hasCompletedTasks: true, content },
        { foundIndex: -1, leaderTerm: 1, signal: new AbortController().signal },
      );
      expect(await keyNames(), problem).toEqual(keys);
      expect(await stateOf({ redis, log }), problem).toEqual(state);
      expect(await findDamage(), problem).toEqual([]);
    }
  },
);

test("the loss of the backlog's position is not taken for the write of an older release", async () => {
  await fill();
  await redis.del(log.keys.backlogApplied);
  await expect(log.append(submit("new"))).rejects.toThrow(/has lost data/);
});

test("a notice that release 0.4 did not record in the ledger is not taken for damage", async () => {
  await fill();
  await redis.zadd(log.keys.noticed, 1, "p", 1, "r");
  await redis.set(log.keys.applied, `${log.lastIndex} 1 1 - 04`);
  expect(await findDamage()).toEqual([]);

  await log.applier.convert(() => undefined);
  expect(await findDamage()).toEqual([]);
  await redis.zrem(log.keys.noticed, "p");
  expect(await findDamage()).toEqual(["the key noticed has size 1 instead of 2"]);
});

test("reads keep failing after the first one has found the damage", async () => {
  await fill();
  await redis.del(log.keys.task("d"), log.keys.dead);
  await expect(log.reader.getTask("d")).rejects.toThrow(RedisDamaged);
  await expect(log.reader.getTask("d")).rejects.toThrow(RedisDamaged);
  await expect(log.reader.getJournal("d")).rejects.toThrow(RedisDamaged);
  await expect(log.reader.counts()).rejects.toThrow(RedisDamaged);
});

test("a read fails if a whole rebuild falls between its first and last round trip", async () => {
  await log.append(submit("a"));
  await log.append(submit("b"));
  const read = log.reader.readAtIndex(2, async () => {
    await redis.flushall();
    await log.applier.apply(log.entries.slice(0, 1));
    const found = await log.reader.existing(["b"]);
    await log.applier.apply(log.entries.slice(1));
    return found;
  });
  await expect(read).rejects.toThrow(RedisBehind);
});

test("the reply to an earlier read is not taken for a rebuild", async () => {
  await log.append(submit("a"));
  await log.reader.existing(["a"]);
  // The pause makes the replies arrive together.
  await redis.client("PAUSE", 50);
  const [, , found] = await Promise.all([
    log.reader.existing(["a"]),
    log.append(submit("b")),
    log.reader.readAtIndex(2, () => log.reader.existing(["b"])),
  ]);
  expect([...found]).toEqual(["b"]);
});

test("later writes do not hide the loss of an index", async () => {
  await log.append(submit("old"));
  await redis.del(log.keys.lane("5:default"));
  await log.append(submit("new"));
  expect(await findDamage()).toEqual(["the key pending:5:default has size 1 instead of 2"]);
});

test("data without an applied position is not taken for an empty Redis", async () => {
  await fill();
  await redis.del(log.keys.applied);
  await expect(log.append(submit("new"))).rejects.toThrow(AppliedIndexMismatch);
  expect(await log.applier.appliedIndex()).toBe(-1);
});

test.for([
  ["data:p", false],
  ["steps:r", true],
] as const)(
  "finds the loss of %s in data that was written without a ledger",
  async ([name, isConverted]) => {
    await fill();
    await redis.del(`${log.keys.prefix}ledger`);
    await redis.set(log.keys.applied, `${log.lastIndex} 1 1 - 4`);
    if (isConverted) await log.applier.convert(() => undefined);
    expect(await findDamage()).toEqual([]);
    await redis.del(log.keys.prefix + name);
    expect(await findDamage()).toEqual([`the key ${name} is missing`]);
  },
);

test("data that lacks a ledger and is damaged is rebuilt instead of converted", async () => {
  await fill();
  await redis.del(`${log.keys.prefix}ledger`, `${log.keys.prefix}data:p`);
  await redis.set(log.keys.applied, `${log.lastIndex} 1 1 - 4`);

  await log.applier.convert(() => undefined);

  expect(await log.applier.appliedIndex()).toBe(-1);
});

test("finds the loss of everything but the applied position", async () => {
  await fill();
  await redis.del((await redis.keys("*")).filter((key) => key !== log.keys.applied));
  expect(await findDamage()).toEqual(["the key ledger is missing"]);
});

test("no log looks like damage", async () => {
  const property = fc.property(randomLog, async (entries) => {
    await redis.flushall();
    await log.applier.apply(entries);
    expect(await findDamage()).toEqual([]);
  });
  await fc.assert(property, { numRuns: 30 });
});

test("a replay does not mistake the last remaining task for a duplicate", async () => {
  await log.append([submit("a", "b")]);
  await redis.del((await redis.keys("*")).filter((key) => key !== log.keys.task("a")));

  await expect(new AppliedLog(redis, "test").append([submit("a", "b")])).rejects.toThrow(
    "has lost data",
  );
});

test.for([["all"], ["all", "ledger"]])(
  "a task that is lost along with %j is not reported as absent",
  async (sets) => {
    await log.append([submit("a")]);
    await redis.del(log.keys.task("a"), ...sets.map((name) => log.keys.prefix + name));

    await expect(log.reader.getTask("a")).rejects.toThrow(RedisDamaged);
  },
);
