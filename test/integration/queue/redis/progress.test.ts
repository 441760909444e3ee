// Tests progress, which is stored outside the log.
import type { Redis } from "ioredis";
import { beforeEach, describe, expect, it } from "vitest";
import { AttemptOutcome } from "../../../../src/gen/mesh/v1/task.js";
import { ProgressWriter } from "../../../../src/queue/redis/apply/background-writes.js";
import { waitFor } from "../../../support/wait-for.js";
import {
  type AppliedLog,
  assign,
  cancel,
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

describe("progress of a task that is suspended", () => {
  const shown = async (): Promise<unknown> => (await taskOf(log, "a")).progress;

  async function endRun(reason = AttemptOutcome.SUSPENDED): Promise<void> {
    const { fence } = await taskOf(log, "a");
    const waits = {
      sleeps: [],
      events: [],
      retries: [],
      childIds: [],
      children: false,
      snoozeMs: 0,
    };
    const suspension = reason === AttemptOutcome.SUSPENDED ? waits : undefined;
    const releases = [{ taskId: "a", fence, reason, cause: "", runAtMs: 0, suspension }];
    await log.append({ $case: "release", value: { releases } });
  }

  beforeEach(async () => {
    await log.append([submit("a", "mark"), assign(["a", "mark"])]);
    await writeProgress(["a", 1, 41]);
  });

  it.each([
    ["outlasts more suspensions than the history holds", AttemptOutcome.SUSPENDED, 41],
    ["does not return once a lost attempt has left the history", AttemptOutcome.LOST, undefined],
  ])("%s", async (_, firstEnd, expected) => {
    await endRun(firstEnd);
    for (let run = 0; run < 25; run += 1) {
      await log.append(assign(["a"]));
      expect(await shown()).toBe(expected);
      await endRun();
      expect(await shown()).toBe(expected);
    }
  });

  it("is reset by a retry", async () => {
    await endRun();
    for (const command of [cancel("a"), retry("a"), assign(["a"])]) await log.append(command);

    expect(await shown()).toBeUndefined();
  });

  it("takes values that arrive late or early, in the order of their runs", async () => {
    await endRun();
    await log.append(assign(["a"]));
    await writeProgress(["a", 1, 42]);
    expect(await shown()).toBe(42);

    await endRun();
    await writeProgress(["a", log.lastIndex + 1, 50]);
    await writeProgress(["a", 1, 43]);
    expect(await shown()).toBe(50);
  });
});
