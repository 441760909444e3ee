// Tests the delays and final outcome of a task that repeatedly loses its node, using the leader's commands.
import { describe, expect, it } from "vitest";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { endingOfLoss, type Loss } from "../../../../src/queue/task/attempt-ending.js";
import { runningTask } from "../../../support/queue-fixtures.js";
import {
  type AppliedLog,
  AT_MS,
  assign,
  finish,
  promote,
  retry,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { taskOf, withFreshRedis } from "./fresh-redis.js";

const RULES = { maxLosses: 3, maxLapses: 5, delayMs: 100, maxDelayMs: 250 };

let log: AppliedLog;
let nowMs = AT_MS;

withFreshRedis((_, freshLog) => {
  log = freshLog;
  nowMs = AT_MS;
});

/** Assigns the pending task and then loses its node. Returns the resulting delay, or "dead". */
async function loseNode(loss: Loss): Promise<number | "dead"> {
  const [head] = await log.reader.pendingHeads([{ queue: "default", priority: 5 }], 1);
  if (head === undefined) throw new Error("nothing is pending");
  await log.append(assign([head.id]), nowMs);
  const { fence } = await taskOf(log, head.id);
  const { losses, lapses } = head;
  const running = runningTask(head.id, fence, { losses, lapses });
  const ending = endingOfLoss(running, loss, { losses: RULES, nowMs, random: () => 0 }, "gone");
  if (ending.kind === "finish") {
    await log.append(finish(ending.finish), nowMs);
    return "dead";
  }
  await log.append({ $case: "release", value: { releases: [ending.release] } }, nowMs);
  const waitMs = Math.max(0, ending.release.runAtMs - nowMs);
  nowMs += waitMs;
  await log.append(promote(1), nowMs);
  return waitMs;
}

async function loseNodeRepeatedly(loss: Loss, times: number): Promise<(number | "dead")[]> {
  const delaysMs: (number | "dead")[] = [];
  for (let at = 0; at < times; at += 1) delaysMs.push(await loseNode(loss));
  return delaysMs;
}

describe("a task that repeatedly loses its node", () => {
  it("is dead after maxLosses, because it may be causing the crashes", async () => {
    await log.append(submit("poison"));

    expect(await loseNodeRepeatedly("gone", RULES.maxLosses)).toEqual([0, 100, "dead"]);

    expect(await taskOf(log, "poison")).toMatchObject({
      status: TaskStatus.DEAD,
      error: {
        name: "NodeLost",
        message: expect.stringMatching(
          /^3 workers or handler hosts were lost while running it; /,
        ) as unknown,
      },
    });
  });

  it("is retried with increasing delays while leases only lapse", async () => {
    await log.append(submit("unlucky"));

    expect(await loseNodeRepeatedly("lapsed", 4)).toEqual([0, 100, 200, 250]);
    expect(await loseNodeRepeatedly("gone", 2)).toEqual([250, 250]);

    expect((await taskOf(log, "unlucky")).status).toBe(TaskStatus.PENDING);
  });

  it("is dead after maxLapses", async () => {
    await log.append(submit("blocker"));

    expect((await loseNodeRepeatedly("lapsed", RULES.maxLapses)).at(-1)).toBe("dead");

    expect((await taskOf(log, "blocker")).error?.message).toBe(
      "its worker's lease expired 5 times while it ran",
    );
  });

  it("has its counts reset by a retry", async () => {
    await log.append(submit("poison"));
    await loseNodeRepeatedly("gone", RULES.maxLosses);

    await log.append(retry("poison"), nowMs);

    expect(await loseNodeRepeatedly("lapsed", 1)).toEqual([0]);
    expect(await loseNodeRepeatedly("gone", RULES.maxLosses)).toEqual([100, 200, "dead"]);
  });
});
