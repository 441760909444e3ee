// Damages each kind of key, and makes every kind of call before a scan can find it. A call must fail, or do exactly what
// it does on intact data.
import { isDeepStrictEqual } from "node:util";
import type { Redis } from "ioredis";
import { expect, test } from "vitest";
import { KeyScope, TaskState, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { TaskRelation } from "../../../../src/gen/mesh/v1/task_family.js";
import { isRedisFailure } from "../../../../src/queue/redis/errors.js";
import { OperationReader } from "../../../../src/queue/redis/operation-reader.js";
import { QueueReader } from "../../../../src/queue/redis/queue-reader.js";
import { VariableReader } from "../../../../src/queue/redis/variable-reader.js";
import { lineName } from "../../../../src/queue/task/backlog-query.js";
import * as command from "../../../support/queue/redis/applied-log.js";
import { changes, conditions, idOf, queries } from "../../../support/transactions.js";
import { everyVariable } from "../../../support/variables.js";
import { call, child, DAMAGES, GUARDED_KINDS, keysOf, step, storeState } from "./every-key-kind.js";
import { withFreshRedis } from "./fresh-redis.js";
import { QUEUE, TransactionLog } from "./transaction-log.js";

const { AT_MS, definition, submit } = command;
const LATER_MS = AT_MS + 10_000;
const LINE = lineName(definition("p"));
const LISTED_KEY = { uniqueKey: "job-2", keyScope: KeyScope.QUEUE };
const STATUSES = ["PENDING", "SCHEDULED", "RUNNING", "COMPLETED", "DEAD", "CANCELLED"] as const;
const operation = (kind: command.CommandKind) => command.operate("new", LATER_MS + 1, kind);

const ENTRIES: Record<string, command.CommandKind> = {
  "resent submission": submit("p", "d"),
  "submission with keys": submit(
    definition("n1", { idempotencyKey: "i" }),
    definition("n2", { uniqueKey: "u" }),
  ),
  "debounced submission": submit(definition("n", { debounce: { key: "b", delayMs: 5 } })),
  dependent: submit(definition("n", { after: ["c"], holdsDependencies: true })),
  adoption: submit(child("n", "r", { uniqueKey: "u", adoptsDuplicate: true })),
  assignment: command.assign(["p"]),
  step: step("r", "one"),
  result: command.finish(command.completed("r", 1)),
  cancel: operation(command.cancel("p")),
  "resent cancel": command.operate("op", AT_MS + 60_000, command.cancel("x")),
  retry: operation(command.retry("d")),
  drop: operation(command.drop("plain-dead")),
  promote: command.promote(10),
  settle: command.settle(4),
  expire: command.expire(5, { status: TaskStatus.DEAD, endedBeforeMs: LATER_MS, maxCount: 0 }),
  "resent transaction": call(1, changes.increment("counter")),
  increment: call(2, changes.increment("counter")),
  "job ID": call(
    2,
    changes.branch(
      [conditions.not(conditions.task({ uniqueKey: "job" }))],
      [changes.list(3, {}, { uniqueKey: "job", keyScope: KeyScope.QUEUE })],
    ),
  ),
  "listed key": call(2, changes.list(3, { externalId: "2" }, LISTED_KEY)),
  "submission with a listed key": submit(definition("n", LISTED_KEY)),
  condition: call(
    2,
    changes.branch([conditions.anyTask(TaskState.PENDING)], [changes.publish("a")]),
  ),
  trim: call(2, changes.trim({ state: TaskState.COMPLETED, keep: 0 })),
};

let redis: Redis;
let log: command.AppliedLog;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});

function reads(): Record<string, () => Promise<unknown>> {
  const { reader } = log;
  const queues = new QueueReader(reader);
  const listed = new TransactionLog({ redis, log });
  const page = { limit: 3, order: "oldest", waitLimitMs: 60_000 } as const;
  const related = (id: string, relation: TaskRelation) => () =>
    reader.family.results({ id, relation, cursor: "", limit: 10 });
  return {
    ...Object.fromEntries(
      STATUSES.map((name) => [
        name,
        () => reader.listIds({ ...page, statuses: [TaskStatus[name]] }),
      ]),
    ),
    tasks: () => reader.getTasks(["p", "c", "d", "unknown"]),
    definitions: () => reader.getDefinitions(["p"]),
    states: () => reader.getStates(["s", "x"]),
    existing: () => reader.existing(["p", "unknown"]),
    "idempotency key": () => reader.idempotent(["i", "unknown"], AT_MS),
    "key owner": () => reader.uniqueKeyOwners(["u"]),
    "newest with a key": () => reader.newestWithKey([definition("n", { uniqueKey: "u" })]),
    list: () => reader.list(page),
    "list by key": () => reader.listIds({ ...page, uniqueKey: "u" }),
    "list by a listed key": () => reader.listIds({ ...page, uniqueKey: LISTED_KEY.uniqueKey }),
    "newest with a listed key": () => reader.newestWithKey([definition("n", LISTED_KEY)]),
    "query of a listed key": () => listed.query(queries.task({ uniqueKey: LISTED_KEY.uniqueKey })),
    count: () => reader.count({ statuses: [TaskStatus.DEAD], waitLimitMs: 60_000 }),
    counts: () => reader.counts(),
    journal: async () => (await reader.getJournal("c"))?.journal.calls,
    "tasks with a journal": () => reader.withJournal(["c", "p"]),
    children: related("r", TaskRelation.CHILDREN),
    descendants: related("r", TaskRelation.DESCENDANTS),
    dependencies: related("after", TaskRelation.DEPENDENCIES),
    head: () => reader.pendingHeads([{ queue: QUEUE, priority: 5 }], 5),
    lines: () => reader.pendingLines("", 10),
    line: () =>
      reader.readLine({ line: LINE, flows: [], scan: { afterKey: "", limit: 5 }, ordered: false }),
    "key head": () => reader.keyHeads([{ queue: QUEUE, key: "k" }]),
    "next start": () => reader.nextScheduledAtMs(),
    deadlines: () => reader.deadlines(LATER_MS, 10),
    retention: () => reader.finishedSets([QUEUE]),
    quota: () => reader.queuesOverQuota({ perQueue: 1, bytesPerQueue: 1 }),
    probe: () =>
      reader.probeKeys([
        { queue: QUEUE, uniqueKey: "job", id: idOf(2), otherId: "", counterKey: "id" },
      ]),
    "queue names": () => queues.names("", 10),
    "queue counts": () => queues.counts([QUEUE]),
    "tasks ahead": () => queues.tasksAhead(idOf(2), QUEUE, 5),
    operation: () => new OperationReader(reader).responseOf("op"),
    variables: () => new VariableReader(reader).read(QUEUE, [everyVariable()], AT_MS),
    "query of a job ID": () => listed.query(queries.task({ uniqueKey: "job" })),
    "query of a state": () => listed.listed(TaskState.PENDING),
    "query of variables": () => listed.variables(1),
  };
}

const COPY = `redis.call("SELECT", ARGV[2]) redis.call("FLUSHDB") redis.call("SELECT", ARGV[1])
for _, key in ipairs(redis.call("KEYS", "*")) do redis.call("COPY", key, key, "DB", ARGV[2]) end`;
const [LIVE, INTACT, DAMAGED] = [0, 1, 2];
const copy = (from: number, to: number) => redis.eval(COPY, 0, from, to);

/** What a client can learn from an entry. */
async function apply(kind: command.CommandKind, from: number): Promise<unknown> {
  const index = log.lastIndex + 1;
  try {
    const outcomes = await log.applier.apply([command.entry(index, [kind], LATER_MS, log.version)]);
    const events = await redis.xrangeBuffer(log.keys.events, index, "+");
    return [outcomes, events, await redis.getBuffer(log.keys.idempotent("\u0001new"))];
  } finally {
    await copy(from, LIVE);
  }
}

/** Returns each call, and its result on intact data. */
async function callsWithResults() {
  const calls = [];
  await copy(LIVE, INTACT);
  for (const [name, run] of Object.entries(reads()))
    calls.push({ name, run, expected: await run() });
  for (const [name, kind] of Object.entries(ENTRIES))
    calls.push({ name, run: () => apply(kind, DAMAGED), expected: await apply(kind, INTACT) });
  return calls;
}

test.for(GUARDED_KINDS)("damage to $name changes no result", async (kind) => {
  await storeState(log, kind);
  const calls = await callsWithResults();
  const position = (await redis.get(log.keys.applied)) ?? "";
  const wrong: string[] = [];
  for (const [n, key] of (await keysOf({ redis, log }, kind)).entries()) {
    for (const [problem, damage] of n === 0 ? DAMAGES : DAMAGES.slice(0, 1)) {
      await copy(INTACT, LIVE);
      await damage(redis, key);
      await copy(LIVE, DAMAGED);
      for (const { name, run, expected } of calls) {
        try {
          if (!isDeepStrictEqual(await run(), expected))
            wrong.push(`${name}, if ${key} ${problem}`);
        } catch (error) {
          if (!isRedisFailure(error)) wrong.push(`${name}, if ${key} ${problem}: ${String(error)}`);
          // The next call must also be the first to meet the damage.
          await redis.set(log.keys.applied, position);
        }
      }
    }
  }
  expect(wrong).toEqual([]);
});
