// Tests reading task lists, lane heads and counts.
import type { Redis } from "ioredis";
import { describe, expect, it, vi } from "vitest";
import { TaskStatus, type TaskDefinition } from "../../../../src/gen/mesh/v1/task.js";
import { InvalidCursor, RedisBehind } from "../../../../src/queue/redis/errors.js";
import { encodeCursor, type ListQuery } from "../../../../src/queue/redis/search/task-list.js";
import { MAX_HEAD_TASKS } from "../../../../src/queue/redis/reader.js";
import {
  AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  dead,
  definition,
  expire,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

let redis: Redis;
let log: AppliedLog;

withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

/** Returns the ids on each page, following the cursor to the end. */
async function listPages(query: ListQuery): Promise<string[][]> {
  const found: string[][] = [];
  let cursor: string | undefined;
  do {
    const page = await log.reader.list({ ...query, cursor });
    found.push(page.tasks.map(({ id }) => id));
    cursor = page.nextCursor;
  } while (cursor !== undefined);
  return found;
}

async function submitMany(count: number, overrides: (i: number) => Partial<TaskDefinition>) {
  const tasks = Array.from({ length: count }, (_, i) => definition(`t${i}`, overrides(i)));
  await log.append(submit(...tasks));
}

describe("list", () => {
  it("returns the newest first, in pages, with no empty last page", async () => {
    await log.append(submit("a", "b"));
    await log.append(submit("c", "d", "e", "f"));
    expect(await listPages({ limit: 4 })).toEqual([
      ["f", "e", "d", "c"],
      ["b", "a"],
    ]);
    expect(await listPages({ limit: 3 })).toEqual([
      ["f", "e", "d"],
      ["c", "b", "a"],
    ]);
  });

  it("filters by status", async () => {
    await log.append([
      submit("p1", "p2", "r", "c", "d", "x", definition("s", { runAtMs: AT_MS + 1 })),
      assign(["r", "c", "d"]),
      cancel("x"),
      finish(completed("c", 1), dead("d", 1)),
    ]);
    const ids = async (status: TaskStatus) =>
      (await listPages({ statuses: [status], limit: 10 })).flat();
    expect(await ids(TaskStatus.PENDING)).toEqual(["p2", "p1"]);
    expect(await ids(TaskStatus.RUNNING)).toEqual(["r"]);
    expect(await ids(TaskStatus.COMPLETED)).toEqual(["c"]);
    expect(await ids(TaskStatus.DEAD)).toEqual(["d"]);
    expect(await ids(TaskStatus.CANCELLED)).toEqual(["x"]);
    expect(await ids(TaskStatus.SCHEDULED)).toEqual(["s"]);
    expect(await ids(TaskStatus.FAILED)).toEqual([]);
    expect((await listPages({ limit: 10 })).flat()).toHaveLength(7);
  });

  it("merges pending tasks of many queues and priorities by age", async () => {
    await submitMany(60, (i) => ({ queue: `q${i % 7}`, priority: i % 10 }));
    const all = (await listPages({ statuses: [TaskStatus.PENDING], limit: 7 })).flat();
    expect(all).toEqual(Array.from({ length: 60 }, (_, i) => `t${59 - i}`));
    const singleQueue = (
      await listPages({ statuses: [TaskStatus.PENDING], queues: ["q3"], limit: 2 })
    ).flat();
    expect(singleQueue).toEqual(["t59", "t52", "t45", "t38", "t31", "t24", "t17", "t10", "t3"]);
  });

  it("filters by type and queue", async () => {
    await submitMany(40, (i) => ({ type: i % 2 === 0 ? "even" : "odd", queue: `q${i % 4}` }));
    const found = await listPages({ types: ["even"], queues: ["q2"], limit: 4 });
    expect(found).toEqual([
      ["t38", "t34", "t30", "t26"],
      ["t22", "t18", "t14", "t10"],
      ["t6", "t2"],
    ]);
    expect((await listPages({ types: ["none"], limit: 4 })).flat()).toEqual([]);
  });

  it("limits its search time, reports its progress and still reaches a rare task", async () => {
    await submitMany(150, (i) => ({ type: i === 3 ? "rare" : "common" }));
    const rare = { types: ["rare"], limit: 10, waitLimitMs: 0 };
    expect(await listPages(rare)).toEqual([[], [], ["t3"]]);
    expect(await log.reader.list(rare)).toMatchObject({ tasks: [], searched: 64 });
  });

  it("ends a page early if it would be too large", async () => {
    const data = JSON.stringify("x".repeat(3_000_000));
    for (const id of ["a", "b", "c"]) await log.append(submit(definition(id, { data })));
    expect(await listPages({ limit: 10, maxDataBytes: data.length })).toEqual([["c", "b"], ["a"]]);
  });

  it("neither repeats nor skips a task when others change between pages", async () => {
    await submitMany(10, () => ({}));
    const first = await log.reader.list({ limit: 5, statuses: [TaskStatus.PENDING] });
    await log.append([submit("new"), assign(["t9", "t4"])]);
    const next = await log.reader.list({
      limit: 9,
      statuses: [TaskStatus.PENDING],
      cursor: first.nextCursor,
    });
    expect(next.tasks.map(({ id }) => id)).toEqual(["t3", "t2", "t1", "t0"]);
  });

  it.each(["", "x", "MTp4", `${encodeCursor(5)}A`, Buffer.from("1:05").toString("base64url")])(
    "rejects the invalid cursor %j",
    async (cursor) => {
      await expect(log.reader.list({ limit: 1, cursor })).rejects.toThrow(InvalidCursor);
    },
  );
});

describe("a read that must reflect an entry", () => {
  it("fails on a server that has not applied it", async () => {
    await log.append(submit("a"));
    const read = () => log.reader.getTask("a");
    expect((await log.reader.readAtIndex(1, read))?.id).toBe("a");
    await expect(log.reader.readAtIndex(2, read)).rejects.toThrow(RedisBehind);
    await redis.flushall();
    await expect(log.reader.readAtIndex(1, read)).rejects.toThrow(
      "reflects entry 0 and has not reached 1",
    );
    expect(await log.reader.readAtIndex(0, read)).toBeUndefined();
  });
});

describe("a task", () => {
  it("cannot be read if Redis has lost its separately stored data", async () => {
    const large = { data: JSON.stringify("large".repeat(500)) };
    await log.append(submit("small", definition("large", large)));
    await redis.del(log.keys.data("large"));
    await expect(log.reader.getDefinitions(["small", "large"])).rejects.toThrow(
      "data:large has lost",
    );
  });
});

describe("pendingHeads", () => {
  it("reads the oldest tasks of each lane", async () => {
    await submitMany(30, (i) => ({ priority: i % 3 }));
    const lanes = [
      { queue: "default", priority: 1 },
      { queue: "none", priority: 1 },
      { queue: "default", priority: 2 },
    ];
    const heads = await log.reader.pendingHeads(lanes, 3);
    expect(heads.map(({ id }) => id)).toEqual(["t1", "t4", "t7", "t2", "t5", "t8"]);
  });

  it("limits the number of tasks per read", async () => {
    await submitMany(MAX_HEAD_TASKS + 1, () => ({}));
    const head = await log.reader.pendingHeads([{ queue: "default", priority: 5 }], 1e6);
    expect(head).toHaveLength(MAX_HEAD_TASKS);
  });
});

describe("counts", () => {
  it("report the tasks per status and the pending tasks per queue", async () => {
    await submitMany(6, (i) => ({ queue: i < 4 ? "mail" : "video", priority: i }));
    await log.append([submit(definition("s", { runAtMs: AT_MS + 1 })), assign(["t4", "t5"])]);
    await log.append(finish(completed("t4", 2)));
    expect(await log.reader.counts()).toEqual({
      scheduled: 1,
      pending: 4,
      running: 1,
      completed: 1,
      dead: 0,
      cancelled: 0,
      queues: [
        { name: "default", pending: 0, paused: false },
        { name: "mail", pending: 4, paused: false },
        { name: "video", pending: 0, paused: false },
      ],
    });
    expect(await log.reader.pendingQueues()).toEqual(
      [0, 1, 2, 3].map((priority) => ({ queue: "mail", priority, pending: 1 })),
    );
  });

  it("are zero in an empty Redis", async () => {
    expect((await log.reader.counts()).queues).toEqual([]);
    expect(await log.reader.pendingQueues()).toEqual([]);
  });
});

describe("lookups by id", () => {
  it("omit unknown ids and keep the requested order", async () => {
    await log.append(submit("a", "b", definition("big", { data: `"${"y".repeat(9_000)}"` })));
    const tasks = await log.reader.getTasks(["big", "x", "a"]);
    expect(tasks.map(({ id, data }) => [id, data.length])).toEqual([
      ["big", 9_002],
      ["a", 13],
    ]);
    expect(await log.reader.existing(["a", "x", "b"])).toEqual(new Set(["a", "b"]));
    expect(await log.reader.existing([])).toEqual(new Set());
    expect([...(await log.reader.getDefinitions(["x", "b"])).keys()]).toEqual(["b"]);
  });

  it("omit a task that expires while its large result waits for a turn", async () => {
    await log.append(submit("a"));
    await log.append(assign(["a"]));
    await log.append(finish(completed("a", 2, `"${"y".repeat(9_000)}"`)));
    const rule = { status: TaskStatus.COMPLETED, endedBeforeMs: 0, maxCount: 0 };
    const run = vi.spyOn(log.reader.pacer, "run");
    run.mockImplementationOnce(async (_bytes, read) => {
      await log.append(expire(1, rule));
      return read();
    });

    expect(await log.reader.getTask("a", true)).toBeUndefined();
    expect(run).toHaveBeenCalledWith(9_002, expect.any(Function));
  });

  it("isolate meshes that share one Redis", async () => {
    await log.append(submit("a"));
    const other = new AppliedLog(redis, "other");
    expect(await other.reader.getTask("a")).toBeUndefined();
    expect(await other.reader.appliedIndex()).toBe(0);
  });
});
