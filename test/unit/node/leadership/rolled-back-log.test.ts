// Tests rollback detection. A new leader that lacks entries applied to Redis exits, unless it was deposed or
// has compacted them.
import { expect, test } from "vitest";
import {
  type LogRolledBack,
  withRollbackCheck,
} from "../../../../src/node/leadership/rolled-back-log.js";
import type { RedisPosition } from "../../../../src/queue/redis/apply/applied-value.js";

/** The log has entries 5 to 9 of term 2. Earlier entries were compacted. */
function applierOn(redis: () => RedisPosition, isLeader = true) {
  const rollbacks: LogRolledBack[] = [];
  const log = {
    lastIndex: () => 9,
    termAt: (index: number) => (index >= 5 && index <= 9 ? 2 : undefined),
    confirmLeadership: () => (isLeader ? Promise.resolve() : Promise.reject(new Error("deposed"))),
  };
  const applier = {
    appliedIndex: () => Promise.resolve(redis().index),
    appliedEntry: () => Promise.resolve(redis()),
    checkPermissions: () => Promise.resolve(),
    apply: () => Promise.resolve([]),
  };
  return {
    rollbacks,
    applier: withRollbackCheck(applier, log, (error) => rollbacks.push(error)),
  };
}

test.each([
  ["an entry beyond the end of the log", { index: 10, term: 2 }],
  ["an entry with a different term than the log's", { index: 8, term: 1 }],
])("a rollback is detected if Redis reflects %s", async (_, redis) => {
  const { applier, rollbacks } = applierOn(() => redis);

  await expect(applier.appliedIndex()).rejects.toThrow(
    "the data folders were restored from older copies",
  );
  expect(rollbacks).toHaveLength(1);
});

test("a deposed leader reports no rollback", async () => {
  const { applier, rollbacks } = applierOn(() => ({ index: 10, term: 3 }), false);

  await expect(applier.appliedIndex()).rejects.toThrow("deposed");
  expect(rollbacks).toEqual([]);
});

test.each([
  ["matches the log", { index: 9, term: 2 }],
  ["is empty", { index: 0, term: 0 }],
  ["is partially restored", { index: -1, term: 0 }],
  ["is behind the compacted entries", { index: 3, term: 1 }],
])("no rollback is reported if Redis %s", async (_, redis) => {
  expect(await applierOn(() => redis).applier.appliedIndex()).toBe(redis.index);
});

test("Redis is not checked again once it has matched the log", async () => {
  let redis = { index: 9, term: 2 };
  const { applier, rollbacks } = applierOn(() => redis);
  await applier.appliedIndex();

  redis = { index: 9, term: 999 };

  expect(await applier.appliedIndex()).toBe(9);
  expect(rollbacks).toEqual([]);
});
