// Damages each key that the log determines, and checks that the damage is found, reaches no snapshot and is repaired.
import fc from "fast-check";
import type { Redis } from "ioredis";
import { expect, test } from "vitest";
import { StepKind } from "../../../../src/gen/mesh/v1/steps.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { AppliedIndexMismatch, RedisDamaged } from "../../../../src/queue/redis/errors.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import { RedisScrubber } from "../../../../src/queue/redis/scrubber.js";
import { variableWrite } from "../../../support/variables.js";
import {
  AppliedLog,
  assign,
  AT_MS,
  type CommandKind,
  completed,
  dead,
  definition,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";
import { randomLog } from "./random-log.js";
import { stateOf } from "./stored-content.js";

let log: AppliedLog;
let redis: Redis;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

const LARGE = JSON.stringify("x".repeat(3_000));
/** Positions and the event history are not part of a snapshot. */
const NOT_IN_SNAPSHOT = /(applied|events)$/;

const findDamage = () => new RedisScrubber({ redis, keys: log.keys }).findDamage();
const keyNames = async () =>
  (await redis.keys("*")).filter((key) => !NOT_IN_SNAPSHOT.test(key)).sort();

function step(taskId: string, name: string): CommandKind {
  const steps = [{ taskId, fence: 1, kind: StepKind.RUN, name, value: "1" }];
  return { $case: "recordSteps", value: { steps } };
}

async function fill(): Promise<void> {
  const write = variableWrite({ changes: [{ key: "k", value: "v" }] });
  await log.append([
    submit(
      definition("p", { data: LARGE, idempotencyKey: "i", concurrencyKey: "k" }),
      definition("s", { runAtMs: AT_MS + 1_000, uniqueKey: "u", deadlineAtMs: AT_MS + 9_000 }),
      definition("c", { data: LARGE }),
      "r",
      "d",
    ),
    assign(["r", "c", "d"]),
    step("r", "one"),
    step("c", "one"),
    finish(completed("c", 1, LARGE), dead("d", 1)),
    { $case: "writeVariables", value: { writes: [{ id: "w", queue: "default", write }] } },
  ]);
}

async function snapshot(): Promise<DumpPiece[]> {
  const dump = await RedisDump.begin({ redis, keys: log.keys, rejectsDamage: true });
  const pieces: DumpPiece[] = [];
  for await (const piece of dump?.pieces() ?? []) pieces.push(piece);
  return pieces;
}

async function removePart(key: string): Promise<unknown> {
  const type = await redis.type(key);
  if (type === "hash") return redis.hdel(key, "usage");
  return type === "zset" ? redis.zpopmin(key) : redis.set(key, "");
}

test.for<[string, (key: string) => Promise<unknown>]>([
  ["is missing", (key) => redis.del(key)],
  ["has the wrong type", (key) => redis.multi().del(key).rpush(key, "other").exec()],
  ["has lost a part", removePart],
])("any key that %s fails the snapshot and is restored", async ([, damage]) => {
  await fill();
  const [content, state, keys] = [
    await snapshot(),
    await stateOf({ redis, log }),
    await keyNames(),
  ];
  for (const key of keys) {
    await damage(key);

    await expect(snapshot(), key).rejects.toThrow(RedisDamaged);

    await new RedisRestorer(redis, log.keys).restore(
      { index: 1, term: 1, hasCompletedTasks: true, content },
      { foundIndex: -1, leaderTerm: 1, signal: new AbortController().signal },
    );
    expect(await keyNames(), key).toEqual(keys);
    expect(await stateOf({ redis, log }), key).toEqual(state);
    expect(await findDamage(), key).toEqual([]);
  }
});

test.for<[string, CommandKind]>([
  ["steps:r", step("r", "two")],
  ["idempotent:i", submit(definition("new", { idempotencyKey: "i" }))],
  ["unique:u", submit(definition("new", { uniqueKey: "u" }))],
  ["task:d", submit("d")],
])("an entry is not applied on top of the lost key %s", async ([name, command]) => {
  await fill();
  await redis.del(log.keys.prefix + name);
  await expect(log.append(command)).rejects.toThrow(/has lost data/);
  expect(await log.applier.appliedIndex()).toBe(-1);
});

test("later writes do not hide the loss of an index", async () => {
  await fill();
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
  async ([name, isAdopted]) => {
    await fill();
    await redis.del(`${log.keys.prefix}ledger`);
    await redis.set(log.keys.applied, "1 1 1 - 4");
    if (isAdopted) await log.append(submit("new"));
    expect(await findDamage()).toEqual([]);
    await redis.del(log.keys.prefix + name);
    expect(await findDamage()).toEqual([`the key ${name} is missing`]);
  },
);

test("finds the loss of everything but the applied position", async () => {
  await fill();
  await redis.del((await redis.keys("*")).filter((key) => key !== log.keys.applied));
  expect(await findDamage()).toEqual(["the key ledger is missing"]);
});

test("no log looks like damage", async () => {
  const property = fc.asyncProperty(randomLog, async (entries) => {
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
