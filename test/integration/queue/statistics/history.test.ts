// Tests how the history is recorded, limited and read, against a real Redis.
import type { Redis } from "ioredis";
import { expect, test } from "vitest";
import { historyLines } from "../../../../src/cli/commands/tasks/history.js";
import { recentRatesOf, STATISTICS } from "../../../../src/contract/resources/statistics.js";
import type { HistoryRange } from "../../../../src/gen/mesh/v1/statistics.js";
import { HistoryRecorder } from "../../../../src/queue/statistics/history-recorder.js";
import { HistoryStore } from "../../../../src/queue/statistics/history-store.js";
import { TaskStatistics } from "../../../../src/queue/statistics/task-statistics.js";
import { taskDefinition } from "../../../support/queue-fixtures.js";
import { framesOf } from "../../../support/seed-history.js";
import { withFreshRedis } from "../redis/fresh-redis.js";

const NOW_MS = Date.parse("2030-01-31T12:00:00Z");
const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const DAY_MS = 24 * HOUR_MS;
const MAIL = { queue: "mail", type: "send" };

let redis: Redis;
let store: HistoryStore;
let maxBytes: number;
withFreshRedis((fresh) => {
  redis = fresh;
  maxBytes = Infinity;
  store = new HistoryStore(redis, "h:", () => maxBytes);
});

const read = (agoMs: number, range: Partial<HistoryRange> = {}, queue = "") =>
  store.read(
    { fromMs: NOW_MS - agoMs, toMs: 0, points: 0, breakdown: false, ...range },
    { queue, type: "" },
    NOW_MS,
  );
const known = (values: readonly number[] = []) => values.filter(Number.isFinite);

/** A node that has applied one submission per entry, a second apart. */
function nodeAfter(terms: readonly number[], queueOf = (_index: number) => "mail") {
  const statistics = new TaskStatistics(() => undefined);
  const recorder = new HistoryRecorder(statistics, store);
  for (const [at, term] of terms.entries()) {
    const atMs = NOW_MS - HOUR_MS + at * 1_000;
    const task = taskDefinition("a", { queue: queueOf(at) });
    recorder.beginEntry(at + 1, term, atMs);
    statistics.recordApplied([{ kind: "submitted", task, scheduled: false }], atMs);
  }
  recorder.close(NOW_MS);
  return recorder;
}

test("each entry is counted once, across leaders, replays and concurrent writers", async () => {
  const log = [1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2, 2];
  await nodeAfter(log.slice(0, 3)).save(NOW_MS);
  await Promise.all([nodeAfter(log).save(NOW_MS), nodeAfter(log).save(NOW_MS)]);
  await nodeAfter(log).save(NOW_MS);

  expect(known((await read(DAY_MS)).all?.submitted)).toEqual([12]);
});

test("counts are held while Redis rejects writes", async () => {
  const recorder = nodeAfter([1, 1]);
  await redis.config("SET", "maxmemory", 1);
  const saving = recorder.save(NOW_MS).finally(() => redis.config("SET", "maxmemory", 0));
  await expect(saving).rejects.toThrow(/memory/);
  await recorder.save(NOW_MS);

  expect(known((await read(DAY_MS)).all?.submitted)).toEqual([2]);
});

test("600 queues each have their own series", async () => {
  await nodeAfter(Array<number>(600).fill(1), (at) => `q${at}`).save(NOW_MS);

  const { queues } = await read(DAY_MS, { breakdown: true });

  expect(queues.map(({ submitted }) => submitted)).toEqual(Array(600).fill([1]));
});

test.each([
  [15 * MINUTE_MS, 10_000],
  [3 * HOUR_MS, MINUTE_MS],
  [DAY_MS, 10 * MINUTE_MS],
  [7 * DAY_MS, HOUR_MS],
  [90 * DAY_MS, 6 * HOUR_MS],
])(
  "the last %i ms have steps of %i ms, with the same totals, peaks and times",
  async (agoMs, stepMs) => {
    const step = { ...MAIL, atMs: NOW_MS - 10_000 };
    await store.add(framesOf([{ ...step, failed: 2, pending: 900, runMs: 1 }]), NOW_MS);
    await store.add(framesOf([{ ...step, failed: 3, pending: 4, runMs: 20 }]), NOW_MS);

    const response = await read(agoMs, {}, "mail");
    const { failed, pending, runningMs } = response.queues[0] ?? {};

    expect(response.stepMs).toBe(stepMs);
    expect([failed, pending, runningMs?.p50, runningMs?.p99].map(known)).toEqual([
      [5],
      [900],
      [1],
      [20],
    ]);
  },
);

test("steps expire after 30 days", async () => {
  await store.add(framesOf([{ ...MAIL, atMs: NOW_MS, failed: 1 }]), NOW_MS);
  await store.add([], NOW_MS + 30 * DAY_MS);
  expect(await redis.keys("h:history:*")).toHaveLength(1);
  await store.add([], NOW_MS + 31 * DAY_MS);
  expect(await redis.keys("h:history:*")).toEqual([]);
});

test("the size limit removes detail before it removes counts", async () => {
  maxBytes = 20_000;
  const hours = Array.from({ length: 160 }, (_, at) => ({
    ...MAIL,
    atMs: NOW_MS - (at + 1) * HOUR_MS,
    failed: 1,
  }));
  await store.add(framesOf(hours), NOW_MS);

  const { stepMs, all } = await read(7 * DAY_MS);
  const keys = await redis.keys("h:history:*");
  const sizes = await Promise.all(keys.map((key) => redis.memory("USAGE", key)));

  expect(sizes.map(Number).reduce((a, b) => a + b)).toBeLessThan(maxBytes);
  expect(stepMs).toBe(6 * HOUR_MS);
  expect(known(all?.failed).reduce((a, b) => a + b)).toBe(160);
});

test("recent rates cover the time that has data, and follow new writes", async () => {
  const rates = async () =>
    recentRatesOf(await read(5 * MINUTE_MS, { points: 5, breakdown: true })).get("mail");
  await store.add(
    framesOf([{ ...MAIL, atMs: NOW_MS - 70_000, completed: 60, pending: 5 }]),
    NOW_MS,
  );
  expect(await rates()).toMatchObject({ completedPerSecond: 1, pendingByMinute: [5] });
  await store.add(
    framesOf([{ ...MAIL, atMs: NOW_MS - 40_000, completed: 120, pending: 9 }]),
    NOW_MS,
  );
  expect(await rates()).toMatchObject({ completedPerSecond: 2, pendingByMinute: [5, 9] });
});

test("the CLI shows a spike and the command that lists its tasks", async () => {
  const spike = { ...MAIL, atMs: NOW_MS - 8 * HOUR_MS, failed: 1_200, died: 400, pending: 70 };
  await store.add(framesOf([spike, { ...MAIL, atMs: NOW_MS - HOUR_MS, died: 1 }]), NOW_MS);

  const lines = historyLines(STATISTICS.value(await read(DAY_MS, { points: 24 }, "mail")), {
    queue: "mail",
  });

  expect(lines[1]).toMatch(/^2030-01-31T04:00Z +0 +0 +1,200 +400 +70 /);
  expect(lines.at(-1)).toBe(
    "  taskmesh tasks --queue mail --status dead --finished-from 2030-01-31T04:00Z --finished-to 2030-01-31T05:00Z",
  );
});
