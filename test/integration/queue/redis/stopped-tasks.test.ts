// Tests that "Needs attention" finds stopped tasks behind the newest dead ones.
import { expect, test } from "vitest";
import { STOPPED_ERROR } from "../../../../src/contract/workflow/journal.js";
import { deadTaskProblems } from "../../../../src/queue/leader/attention/problems.js";
import { StoppedTasks } from "../../../../src/queue/leader/attention/stopped-tasks.js";
import { EMPTY_KEYRING } from "../../../../src/security/encryption/keyring.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  dead,
  finish,
  retry,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

let log: AppliedLog;
withFreshRedis((_, freshLog) => void (log = freshLog));

async function addDead(ids: readonly string[], name: string, message: string): Promise<void> {
  await log.append([submit(...ids), assign(ids)]);
  const value = { error: { name, message, stack: "" }, timedOut: false };
  const outcome = { $case: "dead", value } as const;
  await log.append(finish(...ids.map((id) => ({ ...dead(id, log.lastIndex), outcome }))));
}

test("a stopped task is reported behind more dead tasks than one report examines, until it is retried", async () => {
  await addDead(["old"], STOPPED_ERROR, 'step "a: b" has failed: retry the task');
  for (let batch = 0; batch < 12; batch += 1) {
    const ids = Array.from({ length: 1_000 }, (_, at) => `new-${batch}-${at}`);
    await addDead(ids, "Error", "it broke");
  }
  const stopped = new StoppedTasks(log.reader, EMPTY_KEYRING);
  const newest = await deadTaskProblems(log.reader, EMPTY_KEYRING, AT_MS);

  expect(newest).toMatchObject({ stoppedIds: [], partial: true });
  await expect
    .poll(() => stopped.problems(newest))
    .toMatchObject([
      { taskId: "old", message: '1 task of type "process" stopped: step "a: b" has failed' },
    ]);
  await log.append(retry("old"));
  expect(await stopped.problems(newest)).toEqual([]);
});
