// Tests restoring a snapshot into an empty or stale Redis. The final state must match the snapshot, even if the
// restore is interrupted.
import * as fc from "fast-check";
import type { Redis } from "ioredis";
import { describe, expect, it } from "vitest";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { PARTIALLY_UPDATED } from "../../../../src/queue/redis/apply/applied-value.js";
import { type AuditFinding, RedisAudit } from "../../../../src/queue/redis/audit.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { AppliedIndexMismatch, RestoreInterrupted } from "../../../../src/queue/redis/errors.js";
import { QueueReader } from "../../../../src/queue/redis/queue-reader.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import {
  assign,
  completed,
  dead,
  definition,
  entry,
  expire,
  finish,
  operate,
  retry,
  settle,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { taskOf } from "./fresh-redis.js";
import { randomLog } from "./random-log.js";
import { type LoggedRedis, stateOf, withTwoRedis } from "./stored-content.js";

const freshRedis = withTwoRedis();
const neverAborted = new AbortController().signal;

async function piecesOf({ redis, log }: LoggedRedis, maxItemsPerPiece = 2): Promise<DumpPiece[]> {
  const dump = await RedisDump.begin({ redis, keys: log.keys, maxItemsPerPiece });
  const pieces: DumpPiece[] = [];
  if (dump !== undefined) for await (const piece of dump.pieces()) pieces.push(piece);
  return pieces;
}

function restore(
  { redis, log }: LoggedRedis,
  content: Iterable<DumpPiece> | AsyncIterable<DumpPiece>,
  { index = 10, foundIndex = 0, leaderTerm = 5, hasCompletedTasks = false } = {},
): Promise<void> {
  const source = { index, term: 1, content, hasCompletedTasks };
  const options = { foundIndex, leaderTerm, signal: neverAborted };
  return new RedisRestorer(redis, log.keys).restore(source, options);
}

/** Wraps a client so that script call number `call` fails, before or after it executes. */
function failingAtCall(redis: Redis, call: number, failsAfterExecution: boolean): Redis {
  let calls = 0;
  return new Proxy(redis, {
    get(target, name) {
      if (name !== "callBuffer") return Reflect.get(target, name) as unknown;
      return async (...args: Parameters<Redis["callBuffer"]>): Promise<unknown> => {
        const breaks = calls++ === call;
        if (breaks && !failsAfterExecution) throw new Error("connection lost");
        const reply = await target.callBuffer(...args);
        if (breaks) throw new Error("connection lost");
        return reply;
      };
    },
  });
}

/** Returns the audit's findings. */
async function auditFindings({ redis, log }: LoggedRedis): Promise<AuditFinding[]> {
  const findings: AuditFinding[] = [];
  const audit = new RedisAudit({
    redis,
    keys: log.keys,
    onFinding: (finding) => findings.push(finding),
  });
  await audit.checkAll(neverAborted);
  await audit.checkCounts(neverAborted);
  return findings;
}

async function dumpAllKeys(redis: Redis): Promise<Map<string, string>> {
  const keys = (await redis.keys("*")).sort();
  const values = await Promise.all(keys.map((key) => redis.dumpBuffer(key)));
  return new Map(keys.map((key, i) => [key, values[i]?.toString("hex") ?? ""]));
}

/** Appends ten entries that create tasks in various states, with large data and an idempotency key. */
async function seedTasks(original: LoggedRedis): Promise<void> {
  const { log } = original;
  const large = definition("large", { data: JSON.stringify("large".repeat(500)) });
  const keyed = definition("keyed", { idempotencyKey: "k" });
  await log.append(submit("a", "b", "c", "d", large, keyed));
  await log.append(submit(definition("later", { runAtMs: 9_000_000_000_000 })));
  await log.append(assign(["a", "b", "c"]));
  await log.append(finish(completed("a", 3), dead("b", 3)));
  for (let index = 5; index <= 10; index++) await log.append(submit(`more${index}`));
}

describe("restoring Redis from a snapshot", () => {
  it("does not bring back a deleted task that a stale Redis still has", async () => {
    const [current, stale] = [await freshRedis(0), await freshRedis(1)];
    for (const { log } of [current, stale]) {
      await log.append([
        submit("a", "b"),
        assign(["a", "b"]),
        finish(completed("a", 1), completed("b", 1)),
      ]);
    }
    await current.log.append(
      operate("delete", Number.MAX_SAFE_INTEGER, {
        $case: "drop",
        value: { taskIds: ["a"], anyFinished: true },
      }),
    );

    await restore(stale, await piecesOf(current), {
      index: 2,
      foundIndex: 1,
      hasCompletedTasks: true,
    });

    expect([...(await stale.log.reader.existing(["a", "b"]))]).toEqual(["b"]);
  });

  it("produces the snapshot's state in an empty or lagging Redis", async () => {
    await fc.assert(
      fc.property(randomLog, fc.nat(59), fc.nat(59), async (log, to, from) => {
        const index = Math.min(to, log.length);
        const laggingIndex = Math.min(from, index);
        const original = await freshRedis(0);
        await original.log.applier.apply(log.slice(0, index));
        const content = await piecesOf(original);
        const target = await freshRedis(1);
        await target.log.applier.apply(log.slice(0, laggingIndex));
        const completedBefore = await target.redis.zrange(target.log.keys.completed, 0, "-1");

        await restore(target, content, { index, foundIndex: laggingIndex });

        const [expected, actual] = [await stateOf(original), await stateOf(target)];
        const restored = [...actual.tasks].filter(
          ([id]) => expected.tasks.has(id) || !completedBefore.includes(id),
        );
        expect(restored.sort()).toEqual([...expected.tasks].sort());
        expect([...actual.keys].sort()).toEqual([...expected.keys].sort());
        expect(await target.log.applier.appliedIndex()).toBe(index);
        expect(await target.log.reader.nextScheduledAtMs()).toBe(
          await original.log.reader.nextScheduledAtMs(),
        );
        expect(await target.log.reader.pendingQueues()).toEqual(
          await original.log.reader.pendingQueues(),
        );
        // Completed tasks stay, unless they were since removed and resubmitted.
        const retained = await target.redis.zrange(target.log.keys.completed, 0, "-1");
        const notInSnapshot = (ids: readonly string[]) =>
          ids.filter((id) => !expected.tasks.has(id));
        expect(notInSnapshot(retained)).toEqual(notInSnapshot(completedBefore));
        expect(await auditFindings(target)).toEqual([]);
        for (const key of ["deadlines", "settling"] as const) {
          const [originalSet, restored] = await Promise.all(
            [original, target].map(({ redis, log: { keys } }) =>
              redis.zrange(keys[key], 0, "-1", "WITHSCORES"),
            ),
          );
          expect(restored).toEqual(originalSet);
        }
      }),
      { numRuns: 100 },
    );
  });

  it("restores a completed task and its result if its dependent is not settled yet", async () => {
    const original = await freshRedis(0);
    const result = JSON.stringify("x".repeat(5_000));
    await original.log.append(submit("first", definition("second", { after: ["first"] })));
    await original.log.append(assign(["first"]));
    await original.log.append(finish(completed("first", 2, result)));
    const content = await piecesOf(original);
    const target = await freshRedis(1);

    await restore(target, content, { index: 3 });

    expect((await taskOf(target.log, "first")).result).toBe(result);
    expect(await target.redis.dumpBuffer(target.log.keys.task("first"))).toEqual(
      await original.redis.dumpBuffer(original.log.keys.task("first")),
    );
    await target.log.applier.apply([entry(4, [settle()])]);
    expect((await taskOf(target.log, "second")).status).toBe(TaskStatus.PENDING);
    expect(await auditFindings(target)).toEqual([]);
  });

  it("replaces a completed task with the same id, even in another queue", async () => {
    const [original, target] = [await freshRedis(0), await freshRedis(1)];
    const first = [
      entry(1, [submit("again")]),
      entry(2, [assign(["again"])]),
      entry(3, [finish(completed("again", 2, JSON.stringify("x".repeat(5_000))))]),
    ];
    await original.log.applier.apply(first);
    await target.log.applier.apply(first);
    const expireAllRule = {
      status: TaskStatus.COMPLETED,
      endedBeforeMs: 9_000_000_000_000,
      maxCount: 0,
    };
    const second = submit(definition("again", { queue: "mail" }));
    await original.log.applier.apply([entry(4, [expire(9, expireAllRule)]), entry(5, [second])]);

    await restore(target, await piecesOf(original), { index: 5, foundIndex: 3 });

    expect(await auditFindings(target)).toEqual([]);
    expect((await taskOf(target.log, "again")).result).toBeUndefined();
    const names = await new QueueReader({ redis: target.redis, keys: target.log.keys }).names(
      "",
      9,
    );
    expect(names).toEqual(["default", "mail"]);
  });

  it("lets later entries retry dead tasks and finish running attempts", async () => {
    const original = await freshRedis(0);
    await seedTasks(original);
    const content = await piecesOf(original);
    const target = await freshRedis(1);
    await restore(target, content);
    const rest = [
      entry(11, [retry("b"), finish(completed("c", 3))]),
      entry(12, [assign(["b", "large"])]),
    ];

    for (const { log } of [original, target]) await log.applier.apply(rest);

    expect([...(await stateOf(target)).tasks]).toEqual([...(await stateOf(original)).tasks]);
    expect((await target.log.reader.getTask("c"))?.status).toBe(4);
    expect((await target.log.reader.getTask("large"))?.data).toContain("largelarge");
  });

  it("can be repeated correctly after a failure at any step", async () => {
    const original = await freshRedis(0);
    await seedTasks(original);
    const content = await piecesOf(original);
    const uninterrupted = await freshRedis(1);
    await restore(uninterrupted, content);
    const expected = await dumpAllKeys(uninterrupted.redis);

    let breaks = 0;
    for (let call = 0; ; call++) {
      for (const failsAfterExecution of [false, true]) {
        const target = await freshRedis(1);
        const redis = failingAtCall(target.redis, call, failsAfterExecution);
        const first = await restore({ ...target, redis }, content).catch((error: unknown) => error);
        if (first === undefined) {
          expect(breaks).toBeGreaterThan(20);
          return;
        }
        breaks += 1;
        const foundIndex = await target.log.applier.appliedIndex();
        if (foundIndex === PARTIALLY_UPDATED) {
          const late = target.log.applier.apply([entry(1, [submit("x")])]);
          await expect(late).rejects.toMatchObject({ applied: PARTIALLY_UPDATED });
        }
        if (foundIndex !== 10) await restore(target, content, { foundIndex });
        expect(await dumpAllKeys(target.redis)).toEqual(expected);
      }
    }
  });

  it.each(["emptied", "lost its last step", "taken over by a later leader"] as const)(
    "is interrupted if Redis changed between steps: %s",
    async (change) => {
      const original = await freshRedis(0);
      await seedTasks(original);
      const content = await piecesOf(original);
      const target = await freshRedis(1);
      const interruptedContent = async function* (): AsyncGenerator<DumpPiece> {
        for (const [position, piece] of content.entries()) {
          if (position === 2 && change === "emptied") await target.redis.flushall();
          if (position === 2 && change === "lost its last step") {
            await target.redis.hincrby(target.log.keys.restoring, "step", -1);
          }
          if (position === 2 && change === "taken over by a later leader") {
            await restore(target, content, { foundIndex: PARTIALLY_UPDATED, leaderTerm: 6 });
          }
          yield piece;
        }
      };

      await expect(restore(target, interruptedContent())).rejects.toThrow(RestoreInterrupted);

      const foundIndex = await target.log.applier.appliedIndex();
      if (change !== "taken over by a later leader") await restore(target, content, { foundIndex });
      expect([...(await stateOf(target)).tasks]).toEqual([...(await stateOf(original)).tasks]);
    },
  );

  it("is rejected for a leader of an earlier term, or if entries were applied meanwhile", async () => {
    const original = await freshRedis(0);
    await seedTasks(original);
    const content = await piecesOf(original);

    await expect(restore(original, content, { foundIndex: 3 })).rejects.toThrow(RestoreInterrupted);
    await original.redis.hset(original.log.keys.restoring, "term", 7, "token", "other", "step", 0);
    const late = restore(original, content, { foundIndex: PARTIALLY_UPDATED, leaderTerm: 6 });
    await expect(late).rejects.toThrow(RestoreInterrupted);
    await expect(original.log.applier.apply([entry(11, [])])).rejects.toThrow(AppliedIndexMismatch);
  });
});
