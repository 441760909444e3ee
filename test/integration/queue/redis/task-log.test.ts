// Tests task logs, which are stored outside the Raft log, limited in size and removed with their task.
import type { Redis } from "ioredis";
import { describe, expect, it } from "vitest";
import type { TaskLogLine } from "../../../../src/gen/mesh/v1/task_log.js";
import { InvalidCursor } from "../../../../src/queue/redis/errors.js";
import { type LogPage, LogReader } from "../../../../src/queue/redis/log-reader.js";
import { LogWriter } from "../../../../src/queue/redis/apply/background-writes.js";
import { waitFor } from "../../../support/wait-for.js";
import {
  type AppliedLog,
  assign,
  dead,
  drop,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

let log: AppliedLog;
let redis: Redis;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

const line = (message: string, attempt = 1): TaskLogLine => ({
  atMs: 1_750_000_000_000,
  attempt,
  level: "info",
  message,
  fields: '{"a":1}',
});

const read = (taskId: string, limit = 1_000, cursor = "", attempt?: number): Promise<LogPage> =>
  new LogReader({ redis, keys: log.keys }).read(taskId, { attempt, limit, cursor });

const messages = ({ lines }: LogPage): string[] => lines.map(({ message }) => message);

/** Writes the lines followed by a marker, and waits until the marker is stored. */
async function write(taskId: string, lines: readonly TaskLogLine[], fence = 0): Promise<void> {
  const before = await redis.xlen(log.keys.log("mark"));
  const writer = new LogWriter({ redis, keys: log.keys });
  writer.enqueue([
    { taskId, fence, lines },
    { taskId: "mark", fence, lines: [line("mark")] },
  ]);
  await waitFor(
    "the marker is stored",
    async () => (await redis.xlen(log.keys.log("mark"))) > before,
  );
}

describe("a task's log", () => {
  it("is written although a single batch overflows the buffer", async () => {
    await log.append([submit("a")]);
    const lines = Array.from({ length: 1_000 }, () => line("x".repeat(5_000)));

    new LogWriter({ redis, keys: log.keys }).enqueue([{ taskId: "a", fence: 1, lines }]);

    await expect.poll(async () => (await read("a")).lines.length).toBeGreaterThan(0);
  });

  it("returns lines unchanged, in pages, for all attempts or one", async () => {
    await log.append([submit("a", "mark")]);
    await write("a", [line("one"), line("two"), line("three", 2)]);
    await write("a", [line("four", 2)]);

    const first = await read("a", 3);
    expect(first.lines[0]).toEqual(line("one"));
    expect(messages(first)).toEqual(["one", "two", "three"]);
    const rest = await read("a", 3, first.nextCursor);
    expect([messages(rest), rest.nextCursor]).toEqual([["four"], ""]);
    expect(messages(await read("a", 1_000, "", 2))).toEqual(["three", "four"]);
    expect(messages(await read("b"))).toEqual([]);
    await expect(read("a", 1, "elsewhere")).rejects.toThrow(InvalidCursor);
  });

  it("accepts lines before Redis has applied the assignment", async () => {
    await log.append(submit("mark"));
    await write("a", [line("the first")], 2);

    await log.append([submit("a"), assign(["a"])]);

    expect(messages(await read("a"))).toEqual(["the first"]);
  });

  it("keeps the newest thousand lines", async () => {
    await log.append([submit("a", "mark")]);
    for (const part of [0, 1, 2]) {
      await write(
        "a",
        Array.from({ length: 500 }, (_, at) => line(String(part * 500 + at))),
      );
    }

    const retained = messages(await read("a"));

    expect([retained.length, retained[0], retained.at(-1)]).toEqual([1_000, "500", "1499"]);
  });

  it("keeps the newest 64 KiB", async () => {
    await log.append([submit("a", "mark")]);
    const lines = Array.from({ length: 40 }, (_, at) => line(`${at} ${"x".repeat(4_000)}`));
    await write("a", lines.slice(0, 25));
    await write("a", lines.slice(25));

    const retained = messages(await read("a"));

    expect(retained.length).toBe(16);
    expect(retained.at(-1)).toBe(lines.at(-1)?.message);
  });

  it("is removed with its task, and not written for a missing task", async () => {
    await log.append([submit("a", "mark"), assign(["a"])]);
    await write("a", [line("one")]);
    await log.append(finish(dead("a", 1)));
    await log.append(drop("a"));
    await write("a", [line("too late")]);

    expect(await redis.exists(log.keys.log("a"))).toBe(0);
  });
});
