// Tests progress, which is stored outside the log and only for the task's current fence.
import type { Redis } from "ioredis";
import { describe, expect, it } from "vitest";
import { ProgressWriter } from "../../../../src/queue/redis/apply/background-writes.js";
import { waitFor } from "../../../support/wait-for.js";
import {
  type AppliedLog,
  assign,
  dead,
  drop,
  finish,
  retry,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { taskOf, withFreshRedis } from "./fresh-redis.js";

let log: AppliedLog;
let redis: Redis;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

/** Writes the progress updates followed by a marker, and waits until the marker is stored. */
async function writeProgress(
  ...updates: readonly (readonly [string, number, number])[]
): Promise<void> {
  const writer = new ProgressWriter({ redis, keys: log.keys });
  const fence = (await taskOf(log, "mark")).fence;
  const markerPercent = Math.random() * 100;
  for (const [taskId, taskFence, percent] of [
    ...updates,
    ["mark", fence, markerPercent] as const,
  ]) {
    writer.enqueue([{ taskId, fence: taskFence, percent }]);
  }
  await waitFor(
    "the marker is stored",
    async () => (await taskOf(log, "mark")).progress === markerPercent,
  );
}

describe("progress", () => {
  it("shows a running attempt's latest value", async () => {
    await log.append([submit("a", "mark"), assign(["a", "mark"])]);

    await writeProgress(["a", 1, 10], ["a", 1, 62.5]);

    expect((await taskOf(log, "a")).progress).toBe(62.5);
  });

  it("can be written before Redis has applied the assignment", async () => {
    await log.append([submit("mark"), assign(["mark"])]);
    await writeProgress(["a", 2, 10]);

    await log.append([submit("a"), assign(["a"])]);

    expect((await taskOf(log, "a")).progress).toBe(10);
  });

  it("is dropped for a wrong fence or unknown task, but accepted after the attempt ends", async () => {
    await log.append([submit("a", "b", "mark"), assign(["a", "b", "mark"])]);
    await log.append(finish(dead("b", 1)));

    await writeProgress(["a", 7, 10], ["b", 1, 20], ["unknown", 1, 30]);

    expect((await taskOf(log, "a")).progress).toBeUndefined();
    expect((await taskOf(log, "b")).progress).toBe(20);
    expect(await redis.exists(log.keys.progress("unknown"))).toBe(0);
  });

  it("is reset for the next attempt and removed with the task", async () => {
    await log.append([submit("a", "mark"), assign(["a", "mark"])]);
    await writeProgress(["a", 1, 50]);
    await log.append(finish(dead("a", 1)));
    expect((await taskOf(log, "a")).progress).toBe(50);

    await log.append(retry("a"));
    await log.append(assign(["a"]));
    expect((await taskOf(log, "a")).progress).toBeUndefined();

    await log.append(finish(dead("a", 4)));
    await log.append(drop("a"));
    expect(await redis.exists(log.keys.progress("a"))).toBe(0);
  });
});
