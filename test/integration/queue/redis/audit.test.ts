// Tests that the Redis audit reports nothing for valid state and detects tampering.
import * as fc from "fast-check";
import type { Redis } from "ioredis";
import { describe, expect, it } from "vitest";
import {
  type AuditFinding,
  RedisAudit,
  type StoredRunningTask,
} from "../../../../src/queue/redis/audit.js";
import { CountingLost, RedisBehind } from "../../../../src/queue/redis/errors.js";
import { RedisKeys } from "../../../../src/queue/redis/keys.js";
import {
  AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  dead,
  definition,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";
import { randomLog } from "./random-log.js";

let log: AppliedLog;
let redis: Redis;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

const keys = new RedisKeys("test");

async function audit(): Promise<{
  found: string[];
  tasks: number;
  running: readonly StoredRunningTask[];
}> {
  const findings: AuditFinding[] = [];
  const onFinding = (finding: AuditFinding): unknown => findings.push(finding);
  // Count one task per step, so that the state can change as often as possible during the count.
  const auditor = new RedisAudit({ redis, keys, onFinding, countedPerStep: 1 });
  const { signal } = new AbortController();
  const summary = await auditor.checkAll(signal);
  await auditor.checkCounts(signal);
  return { found: findings.map(({ taskId, text }) => `${taskId} ${text}`), ...summary };
}

const LARGE_RESULT = JSON.stringify("x".repeat(2_000));

/** Creates a task in each state: p pending, s scheduled, r running, c completed, d dead, x cancelled. */
const createTaskInEachState = (): Promise<unknown> =>
  log.append([
    submit("p", definition("s", { runAtMs: AT_MS + 1_000 }), "r", "c", "d", "x"),
    assign(["r", "c", "d"]),
    finish(completed("c", 1, LARGE_RESULT), dead("d", 1)),
    cancel("x"),
  ]);

describe("the audit", () => {
  it("rejects a Redis that is behind the required index", async () => {
    await createTaskInEachState();
    const auditAt = (requiredIndex: number) =>
      new RedisAudit({ redis, keys, minIndex: requiredIndex, onFinding: () => undefined }).checkAll(
        new AbortController().signal,
      );
    expect((await auditAt(1)).tasks).toBe(6);
    await expect(auditAt(2)).rejects.toThrow(RedisBehind);
  });

  it("finds no problem after any log, and lists the running tasks", async () => {
    await fc.assert(
      fc.property(randomLog, async (entries) => {
        await redis.flushall();
        const fresh = new AppliedLog(redis, "test");
        await fresh.applier.apply(entries);

        expect((await audit()).found).toEqual([]);
      }),
      { numRuns: 30 },
    );
    await redis.flushall();
    await new AppliedLog(redis, "test").append([submit("a", "b"), assign(["a"])]);
    expect(await audit()).toEqual({
      found: [],
      tasks: 2,
      running: [{ taskId: "a", nodeId: "node-1", fence: 1, changedIndex: 1 }],
    });
  });

  it("finds no wrong count while entries are being applied", async () => {
    await fc.assert(
      fc.property(randomLog, fc.nat(), async (entries, at) => {
        await redis.flushall();
        const fresh = new AppliedLog(redis, "test");
        const start = at % entries.length;
        await fresh.applier.apply(entries.slice(0, start));

        const found: AuditFinding[] = [];
        const onFinding = (finding: AuditFinding): unknown => found.push(finding);
        const auditor = new RedisAudit({ redis, keys, onFinding, countedPerStep: 1 });
        const counting = auditor.checkCounts(new AbortController().signal);
        // Each call runs between two steps of the count.
        for (const entry of entries.slice(start)) await fresh.applier.apply([entry]);
        await counting;

        expect(found).toEqual([]);
        expect(await redis.exists(`${keys.prefix}counting`, `${keys.prefix}counting:tasks`)).toBe(
          0,
        );
      }),
      { numRuns: 60 },
    );
  });

  it("restarts a count whose progress is lost, and fails if that keeps happening", async () => {
    await createTaskInEachState();
    const countWithLosses = async (losses: number): Promise<void> => {
      const client = redis.duplicate();
      const call = client.callBuffer.bind(client);
      Object.assign(client, {
        callBuffer: async (command: string, ...args: string[]) => {
          const reply = await call(command, ...args);
          // After a counting step, delete its progress.
          if (Array.isArray(reply) && losses-- > 0) await redis.del(`${keys.prefix}counting`);
          return reply;
        },
      });
      const auditor = new RedisAudit({ redis: client, keys, onFinding: () => undefined });
      await auditor.checkCounts(new AbortController().signal).finally(() => client.disconnect());
    };

    await expect(countWithLosses(1)).resolves.toBeUndefined();
    await expect(countWithLosses(9)).rejects.toThrow(CountingLost);
  });

  it("treats a mesh name literally, not as a pattern", async () => {
    const patternKeys = new RedisKeys("a[b]*");
    await redis.set(patternKeys.task("t"), "no state of ours");
    const other = new RedisAudit({ redis, keys: new RedisKeys("ab"), onFinding: () => undefined });

    expect((await other.checkAll(new AbortController().signal)).tasks).toBe(0);
  });

  it.each<[string, (r: Redis) => Promise<unknown>, string]>([
    ["a task in no list", (r) => r.zrem(keys.all, "p"), "p is missing in the set all"],
    [
      "a pending task in no lane",
      (r) => r.zrem(keys.lane("5:default"), "p"),
      "p is missing in the set pending:5:default",
    ],
    [
      "a lane that is not listed",
      (r) => r.zrem(keys.lanes, "5:default"),
      "p is pending in the lane 5:default, which is not listed",
    ],
    [
      "a task that is listed under two statuses",
      (r) => r.zadd(keys.completed, 1, "r"),
      "r is running, and listed in completed",
    ],
    [
      "a scheduled task that is missing from the due set",
      (r) => r.zrem(keys.due, "s"),
      "s is missing in the set due",
    ],
    [
      "a scheduled task that is due at another time",
      (r) => r.zadd(keys.due, 5, "s"),
      `s stands at 5 in the set due, not at ${AT_MS + 1_000}`,
    ],
    [
      "a listed task that does not exist",
      (r) => r.del(keys.task("x")),
      "x is listed in cancelled, and is no task",
    ],
    [
      "a dead task that retention would never remove",
      (r) => r.zrem(keys.endedDead, "d"),
      "d is missing in the set ended:dead",
    ],
    ["a missing result", (r) => r.del(keys.result("c")), "c has lost its result"],
    [
      "a count that is too high",
      (r) => r.zincrby(keys.counts("default"), 2, "4"),
      " 3 completed tasks are counted in the queue default, which has 1",
    ],
    [
      "a count that is missing",
      (r) => r.zrem(keys.counts("default"), "6"),
      " 0 dead tasks are counted in the queue default, which has 1",
    ],
    [
      "a count that is recorded for the wrong queue",
      (r) => r.multi().zadd(keys.queues, 0, "mail").zadd(keys.counts("mail"), 1, "1").exec(),
      " 1 scheduled tasks are counted in the queue mail, which has 0",
    ],
    [
      "a queue that is not listed",
      (r) => r.zrem(keys.queues, "default"),
      "p is of the queue default, which is not listed",
    ],
    [
      "a task state that is newer than the applied index",
      (r) => r.set(keys.applied, "0 1 0"),
      "p was changed by entry 1, past the last one applied",
    ],
  ])("finds %s", async (_, tamper, expected) => {
    await createTaskInEachState();
    expect((await audit()).found).toEqual([]);

    await tamper(redis);

    expect((await audit()).found).toContain(expected);
  });
});
