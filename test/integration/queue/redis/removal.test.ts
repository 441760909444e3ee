// Tests that removing finished tasks leaves none of their keys behind.
import type { Redis } from "ioredis";
import { describe, expect, it } from "vitest";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { resendKeys } from "../../../../src/queue/redis/keys.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  dead,
  definition,
  drop,
  expire,
  finish,
  retry,
  settle,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

let log: AppliedLog;
let redis: Redis;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

const LARGE_VALUE = JSON.stringify("x".repeat(2_000));
const idsWithStatus = async (status: TaskStatus) =>
  (await log.reader.list({ statuses: [status], limit: 100 })).tasks.map(({ id }) => id).sort();
/** Returns the keys that end with the task's id. */
const keysOf = async (id: string) =>
  (await redis.keys("*")).filter((key) => key.endsWith(`:${id}`));
const rule = (status: TaskStatus, endedBeforeMs: number, maxCount = 1_000) => ({
  status,
  endedBeforeMs,
  maxCount,
});

it("the IDs of removed tasks share a key until it is full, and last two minutes", async () => {
  log.version = 5;
  const ids = Array.from({ length: 702 }, (_, n) => String(n).padStart(26, "0"));
  await log.append([submit(...ids), cancel(...ids)]);
  for (const limit of [350, 350, 2])
    await log.append(expire(limit, rule(TaskStatus.CANCELLED, 0, 0)));
  const listsAt = async (atMs: number) => [
    ...(await log.reader.idempotent([...new Set(ids.flatMap(resendKeys))], atMs)).values(),
  ];

  expect(await listsAt(AT_MS + 119_999)).toEqual([
    `${ids.slice(0, 700).join(" ")} `,
    ...ids.slice(700),
  ]);
  expect(await listsAt(AT_MS + 120_000)).toEqual([]);
});

it("a rule of Expire does not count what an earlier rule has removed", async () => {
  await log.append([submit("a", "b", "c"), cancel("a", "b", "c")]);

  await log.append(expire(10, rule(TaskStatus.CANCELLED, 0, 2), rule(TaskStatus.CANCELLED, 0, 1)));

  expect(await idsWithStatus(TaskStatus.CANCELLED)).toEqual(["c"]);
});

describe("drop", () => {
  it("removes only dead tasks, with all their keys", async () => {
    await log.append([
      submit(definition("a", { data: LARGE_VALUE }), "b", "c"),
      assign(["a", "b"]),
      finish(dead("a", 1), completed("b", 1)),
    ]);

    await log.append(drop("a", "b", "c", "unknown", "a"));

    expect(await log.reader.getTask("a")).toBeUndefined();
    expect(await keysOf("a")).toEqual([]);
    expect(await idsWithStatus(TaskStatus.DEAD)).toEqual([]);
    expect((await log.reader.list({ limit: 10 })).tasks.map(({ id }) => id)).toEqual(["c", "b"]);
    expect(await log.reader.counts()).toMatchObject({ dead: 0, completed: 1, pending: 1 });
  });

  it("keeps a dead task until its dependents are settled", async () => {
    await log.append([submit("a", definition("b", { after: ["a"] })), assign(["a"])]);
    await log.append([
      finish(dead("a", 1)),
      drop("a"),
      expire(10, rule(TaskStatus.DEAD, 2 * AT_MS)),
    ]);
    expect(await idsWithStatus(TaskStatus.DEAD)).toEqual(["a"]);

    await log.append([settle(10), drop("a")]);

    expect(await idsWithStatus(TaskStatus.DEAD)).toEqual([]);
    expect((await log.reader.getTask("b"))?.status).toBe(TaskStatus.CANCELLED);
  });

  it("sees earlier changes in the same entry", async () => {
    await log.append([submit("a", "b"), assign(["a", "b"]), finish(dead("a", 1), dead("b", 1))]);

    await log.append([retry("a"), drop("a", "b"), submit("b")]);

    expect(await idsWithStatus(TaskStatus.PENDING)).toEqual(["a", "b"]);
    expect(await log.reader.counts()).toMatchObject({ dead: 0, pending: 2 });
  });
});

describe("expire", () => {
  const completionAt = (id: string, fence: number, finishedAtMs: number) => ({
    ...completed(id, fence, LARGE_VALUE),
    finishedAtMs,
  });
  async function completeTasksAt(...times: readonly number[]): Promise<void> {
    const names = times.map((_, i) => `t${i}`);
    await log.append([submit(...names), assign(names)]);
    await log.append(finish(...times.map((ms, i) => completionAt(`t${i}`, 1, AT_MS + ms))));
  }

  it("removes tasks that finished before the cutoff, with their large results", async () => {
    await completeTasksAt(30, 10, 20);

    await log.append(expire(10, rule(TaskStatus.COMPLETED, AT_MS + 20)));

    expect(await idsWithStatus(TaskStatus.COMPLETED)).toEqual(["t0", "t2"]);
    expect(await keysOf("t1")).toEqual([]);
  });

  it("removes the earliest finished tasks beyond maxCount", async () => {
    await completeTasksAt(30, 10, 20, 40);

    await log.append(expire(10, rule(TaskStatus.COMPLETED, 0, 1)));

    expect(await idsWithStatus(TaskStatus.COMPLETED)).toEqual(["t3"]);
  });

  it("removes at most its limit across all rules, and continues in the next command", async () => {
    await completeTasksAt(10, 20, 30);
    await log.append([submit("c"), cancel("c")]);
    const rules = [rule(TaskStatus.COMPLETED, AT_MS + 99), rule(TaskStatus.CANCELLED, AT_MS + 99)];

    await log.append(expire(2, ...rules));
    expect(await idsWithStatus(TaskStatus.COMPLETED)).toEqual(["t2"]);
    await log.append(expire(2, ...rules));

    expect(await redis.keys("*:task:*")).toEqual([]);
    expect(await log.reader.finishedSets()).toEqual(
      [TaskStatus.COMPLETED, TaskStatus.DEAD, TaskStatus.CANCELLED].map((status) => ({
        status,
        count: 0,
        oldestMs: undefined,
      })),
    );
  });

  it("never removes a retried or unfinished task", async () => {
    await log.append([submit("a", "b"), cancel("a")]);
    await log.append([retry("a"), expire(9, rule(TaskStatus.CANCELLED, AT_MS + 99))]);

    expect(await idsWithStatus(TaskStatus.PENDING)).toEqual(["a", "b"]);
  });

  it("counts a task that was retried and cancelled in one entry only as cancelled", async () => {
    await log.append([submit("a"), assign(["a"]), finish(dead("a", 1))]);
    await log.append([retry("a"), cancel("a")]);

    const finishedCounts = (await log.reader.finishedSets()).map(({ status, count }) => [
      status,
      count,
    ]);
    expect(finishedCounts).toContainEqual([TaskStatus.DEAD, 0]);
    expect(finishedCounts).toContainEqual([TaskStatus.CANCELLED, 1]);
  });

  it("keeps an idempotency key until its window ends", async () => {
    await log.append([submit(definition("a", { idempotencyKey: "k" })), cancel("a")]);
    await log.append(expire(9, rule(TaskStatus.CANCELLED, AT_MS + 99)));

    const resubmitted = await log.append(submit(definition("b", { idempotencyKey: "k" })));

    expect(resubmitted.duplicates).toEqual([{ id: "b", existingId: "a" }]);
  });
});
