// Tests the listed tasks whose unique key ends with their external ID, which are indexed and stored compactly.
import type { Redis } from "ioredis";
import { expect, it } from "vitest";
import { KeyScope, TaskState, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import type { Change } from "../../../../src/gen/mesh/v1/transaction.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import * as command from "../../../support/queue/redis/applied-log.js";
import { changes, idOf, outcomes, queries } from "../../../support/transactions.js";
import { taskOf, withFreshRedis } from "./fresh-redis.js";
import { QUEUE, TransactionLog } from "./transaction-log.js";

/** `$&` would be a pattern in a replacement string. */
const EXTERNAL_ID = "order-$&-é";
const KEY = { uniqueKey: `job:${EXTERNAL_ID}`, keyScope: KeyScope.QUEUE };
const DATA = JSON.stringify({ id: EXTERNAL_ID, again: EXTERNAL_ID, control: "\u0001" });

let redis: Redis;
let log: command.AppliedLog;
let mesh: TransactionLog;
withFreshRedis((freshRedis, freshLog) => {
  [redis, log] = [freshRedis, freshLog];
  log.version = SUPPORTED_VERSION;
  mesh = new TransactionLog({ redis, log });
});

const job = (n: number, queue = QUEUE): Change =>
  changes.list(n, { externalId: EXTERNAL_ID }, { ...KEY, queue, data: DATA });

const keyIndexes = async (): Promise<string[]> =>
  (await redis.keys("*"))
    .flatMap((key) => /:(unique|keyed|listed-keys)\b/.exec(key)?.[1] ?? [])
    .sort();

it("a task stores its external ID once, and reads back whole", async () => {
  await mesh.run([job(1)]);

  expect((await redis.get(log.keys.task(idOf(1))))?.split(EXTERNAL_ID)).toHaveLength(2);
  expect(await keyIndexes()).toEqual(["listed-keys"]);
  expect((await log.reader.getDefinitions([idOf(1)])).get(idOf(1))).toMatchObject({
    ...KEY,
    queue: QUEUE,
    data: DATA,
  });
  const found = await log.reader.listIds({
    text: `"again":"${EXTERNAL_ID}"`,
    limit: 5,
    waitLimitMs: 60_000,
  });
  expect(found.ids).toEqual([idOf(1)]);
});

it("a task of mesh version 7 has the layout of that version, and keeps its key after the upgrade", async () => {
  log.version = 7;
  await mesh.run([job(1)]);
  log.version = SUPPORTED_VERSION;
  await mesh.run([job(2)]);

  expect(await redis.get(log.keys.task(idOf(1)))).toContain(DATA);
  expect(await keyIndexes()).toEqual(["keyed", "unique"]);
  expect(await log.reader.getTask(idOf(2))).toBeUndefined();
});

it("the key makes a native submission a duplicate, and prevents the retry of another task", async () => {
  await log.append([command.submit(command.definition("old", KEY)), command.cancel("old")]);
  await mesh.run([job(1)]);

  const { duplicates } = await log.append([
    command.submit(command.definition("new", KEY)),
    command.retry("old"),
  ]);

  expect(duplicates).toEqual([{ id: "new", existingId: idOf(1) }]);
  expect((await taskOf(log, "old")).status).toBe(TaskStatus.CANCELLED);
});

it("a task is not retried while another holds its key", async () => {
  await mesh.run([job(1)]);
  await mesh.finish(1, outcomes.dead("failed"));
  await mesh.run([job(2)]);

  await log.append(command.retry(idOf(1)));

  expect(await mesh.listed(TaskState.DEAD)).toHaveLength(1);
  expect((await mesh.query(queries.task(KEY))).tasks).toMatchObject([{ task: { id: idOf(2) } }]);
});

it.each(["oldest", "newest"] as const)(
  "a search by key pages through all queues, %s first",
  async (order) => {
    await mesh.run([
      job(0, "first"),
      job(1, "a"),
      job(2, "b"),
      changes.delete({ id: idOf(0), queue: "first" }),
    ]);
    await mesh.run([job(3), job(4, "c"), job(5, "d")]);

    const ids: string[] = [];
    let cursor: string | undefined;
    do {
      const page = await log.reader.listIds({
        uniqueKey: KEY.uniqueKey,
        order,
        cursor,
        limit: 2,
        waitLimitMs: 60_000,
      });
      ids.push(...page.ids);
      cursor = page.nextCursor;
    } while (cursor !== undefined);

    expect(await redis.hvals(log.keys.listedKeys)).toEqual([idOf(3)]);
    expect(order === "oldest" ? ids : ids.toReversed()).toEqual([1, 2, 3, 4, 5].map(idOf));
  },
);

it("the commands of a call do not grow with the number of its jobs", async () => {
  const commandsFor = async (from: number, count: number): Promise<number> => {
    await redis.config("RESETSTAT");
    const jobs = Array.from({ length: count }, (_, n) => from + n);
    await mesh.run(jobs.map((n) => changes.list(n, {}, { ...KEY, uniqueKey: `job:${n}` })));
    return Number(/total_commands_processed:(\d+)/.exec(await redis.info("stats"))?.[1]);
  };
  await commandsFor(0, 10);

  expect(await commandsFor(100, 50)).toBe(await commandsFor(200, 10));
});

it("removing a task frees its key within the same call", async () => {
  await mesh.run([job(1)]);

  await mesh.run([changes.delete(idOf(1)), job(2)]);
  expect(await redis.hvals(log.keys.listedKeys)).toEqual([idOf(2)]);

  await mesh.run([changes.delete(idOf(2))]);
  expect(await keyIndexes()).toEqual([]);
});
