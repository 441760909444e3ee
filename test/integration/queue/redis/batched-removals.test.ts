// Tests that the removals and trims of one script call share its writes, and still see each other's changes.
import type { Redis } from "ioredis";
import { expect, it } from "vitest";
import { TaskState } from "../../../../src/gen/mesh/v1/task.js";
import type { Change, TrimChange } from "../../../../src/gen/mesh/v1/transaction.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { seededRandom } from "../../../../src/rpc/links/link-table.js";
import { assign, AT_MS } from "../../../support/queue/redis/applied-log.js";
import {
  changes,
  conditions,
  ending,
  idOf,
  outcomes,
  placements,
  taskRef,
  transaction,
} from "../../../support/transactions.js";
import { withFreshRedis } from "./fresh-redis.js";
import { QUEUE, transact, TransactionLog } from "./transaction-log.js";

const { COMPLETED, PENDING, RUNNING } = TaskState;
const JOBS = 100;

let redis: Redis;
let mesh: TransactionLog;
withFreshRedis((freshRedis, log) => {
  redis = freshRedis;
  log.version = SUPPORTED_VERSION;
  mesh = new TransactionLog({ redis, log });
});

const numbers = (from: number, count: number): number[] =>
  Array.from({ length: count }, (_, n) => from + n);

/** Starts the jobs, and then completes them in one call. Returns how often that call ran each command. */
async function complete(
  jobs: number[],
  removal: (n: number) => Change,
): Promise<Map<string, number>> {
  mesh.atMs += 1_000;
  await mesh.run(jobs.map((n) => changes.list(n)));
  const { index: fence } = await mesh.store.log.append(assign(jobs.map(idOf)), mesh.atMs);
  const isIdle = conditions.not(conditions.anyTask(PENDING, RUNNING));
  const drained = changes.branch([isIdle], [changes.reportVariable("drained")]);
  const ends = jobs.map((n) =>
    transaction(QUEUE, [removal(n), drained], ending(idOf(n), fence, outcomes.completed("1"))),
  );
  await redis.config("RESETSTAT");
  const results = await mesh.apply(transact(ends, {}, mesh.atMs));
  const stats = await redis.info("commandstats");

  expect(results.map(({ reports }) => reports.length)).toEqual(
    jobs.map((n) => Number(n === jobs.at(-1))),
  );
  return new Map(
    [...stats.matchAll(/cmdstat_(\w+):calls=(\d+)/g)].map(([, name = "", calls]) => [
      name,
      Number(calls),
    ]),
  );
}

it.each([
  ["a count", () => changes.trim({ state: COMPLETED, keep: JOBS })],
  ["an age", () => changes.trim({ state: COMPLETED, ageMs: 500 })],
])("jobs that trim to %s share one flush", async (_, trim) => {
  await complete(numbers(0, JOBS), trim);

  const calls = await complete(numbers(JOBS, JOBS), trim);

  expect(await mesh.listed(COMPLETED)).toEqual(numbers(JOBS, JOBS));
  expect(calls.get("mset")).toBe(1);
  expect(calls.get("unlink")).toBe(1);
  expect(calls.get("zadd")).toBeLessThanOrEqual(10);
});

it("jobs that delete themselves write no record", async () => {
  const calls = await complete(numbers(0, JOBS), (n) => changes.delete(idOf(n)));

  expect(await redis.keys(mesh.store.log.keys.task("*"))).toEqual([]);
  expect(calls.get("mset")).toBeUndefined();
  expect(calls.get("zadd")).toBeLessThanOrEqual(10);
});

it("a task that takes the ID of one that its call has removed keeps its data", async () => {
  const data = (text: string) => ({ data: JSON.stringify(text.repeat(1_000)) });
  await mesh.run([changes.list(1, {}, data("old"))]);

  await mesh.run([changes.delete(idOf(1)), changes.list(1, {}, data("new"))]);

  expect(await mesh.store.log.reader.getTask(idOf(1))).toMatchObject(data("new"));
  expect(await mesh.store.log.applier.scrubber.findDamage()).toEqual([]);
});

it("a removal deletes a variable that was set after an earlier removal of its call", async () => {
  await mesh.run([changes.list(1), changes.list(2)]);

  const own = { key: "own", owner: taskRef(idOf(2)) };
  await mesh.run([changes.delete(idOf(1)), changes.set(own, "v"), changes.delete(idOf(2))]);

  expect(await redis.exists(mesh.store.log.keys.variables)).toBe(0);
});

interface Finished {
  readonly n: number;
  readonly atMs: number;
}

/** @param tasks oldest first */
function trimmed(tasks: Finished[], { keep, ageMs, limit }: Omit<TrimChange, "state">): Finished[] {
  const tooOld = ageMs === undefined ? 0 : tasks.filter(({ atMs }) => atMs <= AT_MS - ageMs).length;
  const count = Math.max(tooOld, tasks.length - (keep ?? Infinity));
  const size = Math.min(count, limit);
  return tasks.toSpliced(keep === undefined ? count - size : 0, size);
}

it.each(numbers(1, 10))(
  "the trims of log %i see the earlier changes of their call",
  async (seed) => {
    const random = seededRandom(seed);
    const below = (limit: number): number => Math.floor(random() * limit);
    let expected: Finished[] = [];
    let added = 0;
    const add = (): Change => {
      // Most tasks are newer than all others, as the jobs of a worker are.
      const task = {
        n: (added += 1),
        atMs: AT_MS - 1_000 + added - (below(8) === 0 ? below(30) : 0),
      };
      expected = [...expected, task].sort((a, b) => a.atMs - b.atMs);
      return changes.list(task.n, { placement: placements.finished(task.atMs, "completed", "1") });
    };
    const remove = (): Change => {
      const removed = added - below(20);
      expected = expected.filter(({ n }) => n !== removed);
      return changes.delete(idOf(Math.max(0, removed)));
    };
    const trim = (): Change => {
      const [keep, ageMs] = [5 + below(15), 1_000 - added + below(30)];
      const rule = { ...[{ keep }, { ageMs }, { keep, ageMs }][below(3)], limit: 1 + below(3) };
      expected = trimmed(expected, rule);
      return changes.trim({ state: COMPLETED, ...rule });
    };
    const kinds = [add, add, add, add, trim, trim, trim, remove];

    for (let call = 0; call < 25; call += 1) {
      await mesh.run(numbers(0, 1 + below(20)).map(() => (kinds[below(kinds.length)] ?? add)()));
      expect(await mesh.listed(COMPLETED)).toEqual(expected.map(({ n }) => n));
    }
  },
);
