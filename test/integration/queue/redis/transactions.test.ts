// Tests what transactions and queries mean, on Redis alone.
import { describe, expect, it } from "vitest";
import type { TaskRange } from "../../../../src/gen/mesh/v1/query.js";
import { KeyScope, TaskState, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import type { WatchTasksResponse } from "../../../../src/gen/mesh/v1/task_service.js";
import {
  OnChildFailure,
  type Transaction,
  type TransactionResult,
} from "../../../../src/gen/mesh/v1/transaction.js";
import { RedisApplier } from "../../../../src/queue/redis/apply/applier.js";
import { EventReader, EventsGone } from "../../../../src/queue/redis/event-reader.js";
import { VariableQuota } from "../../../../src/queue/leader/requests/variable-quota.js";
import { defineTransaction, Footprint } from "../../../../src/queue/task/define-transaction.js";
import {
  changes as change,
  childOf,
  conditions as is,
  ending,
  idOf,
  outcomes,
  placements,
  queries,
  taskRef,
  transaction,
} from "../../../support/transactions.js";
import { AT_MS, definition, promote, submit } from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";
import { contextAt, QUEUE, transact, TransactionLog } from "./transaction-log.js";

const { PENDING, DELAYED, COMPLETED, DEAD, CANCELLED, PARKED, WAITING_FOR_CHILDREN } = TaskState;
const MEBIBYTE = 1_048_576;
const PREFIX = "01K0000000000001";
const WAITS = placements.park({ forChildren: true });

let mesh: TransactionLog;
withFreshRedis((redis, log) => (mesh = new TransactionLog({ redis, log })));

const eventReader = () => new EventReader({ redis: mesh.store.redis, keys: mesh.store.log.keys });
const range = (count: number): number[] => Array.from({ length: count }, (_, n) => n);

describe("conditions", () => {
  it("apply all changes or none, and a failure returns the current values", async () => {
    await mesh.run([change.list(1), change.set("k", "old")]);
    const changes = [change.list(2), change.delete(idOf(1)), change.set("k", "new")];

    const conditions = [is.task(idOf(1)), is.not(is.variable("k")), is.task(idOf(9))];
    const { applied, found } = await mesh.run(changes, { conditions });
    expect(applied).toBe(false);
    expect(found).toMatchObject([
      { state: PENDING, value: "1" },
      { value: "old" },
      { revision: 0 },
    ]);
    expect([await mesh.listed(PENDING), await mesh.variables()]).toEqual([[1], { k: "old" }]);

    const [task, variable] = found.map(({ revision }) => ({ revision }));
    await mesh.run(changes, { conditions: [is.task(idOf(1), task), is.variable("k", variable)] });
    expect([await mesh.listed(PENDING), await mesh.variables()]).toEqual([[2], { k: "new" }]);
  });

  it("on any task see the earlier changes of their entry", async () => {
    const ifPending = (tag: number) =>
      change.branch([is.anyTask(PENDING)], [change.reportVariable("k", tag)]);
    const { reports } = await mesh.run([
      ...[ifPending(1), change.list(1), change.list(2), ifPending(2)],
      ...[change.cancel(idOf(2)), ifPending(3), change.cancel(idOf(1)), ifPending(4)],
    ]);
    expect(reports.map(({ tag }) => tag)).toEqual([2, 3]);
  });

  it.each([0, 5])("let a batch of ends share one write, with %i tasks waiting", async (waiting) => {
    await mesh.run(range(20 + waiting).map((n) => change.list(n)));
    const asks = [change.branch([is.anyTask(PENDING)], [change.reportVariable("k")])];
    const ends = [];
    for (const n of range(20))
      ends.push(
        transaction(QUEUE, asks, ending(idOf(n), await mesh.start(n), outcomes.completed("1"))),
      );
    await mesh.store.redis.config("RESETSTAT");

    const results = await mesh.apply(transact(ends));

    expect(results.flatMap(({ reports }) => reports)).toHaveLength(waiting === 0 ? 0 : 20);
    expect(await mesh.store.redis.info("commandstats")).toContain("cmdstat_mset:calls=1,");
  });

  it("test every field", async () => {
    await mesh.run([
      change.list(1, { placement: WAITS }),
      change.list(2, { parentage: childOf(idOf(1)) }, { uniqueKey: "u", keyScope: KeyScope.QUEUE }),
      change.set("link", taskRef(idOf(2))),
      change.set("count", 5, { ttlMs: 10 }),
    ]);
    for (const [condition, holds] of [
      [is.task({ link: "link", states: [PENDING] }), true],
      [is.task({ uniqueKey: "u", states: [DEAD] }), false],
      [is.task({ uniqueKey: "u" }), true],
      [is.task({ id: idOf(1), queue: "other" }), false],
      [is.task(idOf(1), { blocked: true }), true],
      [is.task(idOf(2), { blocked: true }), false],
      [is.task(idOf(2), { otherParentThan: taskRef(idOf(1)) }), false],
      [is.task(idOf(2), { otherParentThan: taskRef(idOf(3)) }), true],
      [is.variable("count", { atLeast: 5 }), true],
      [is.variable("count", { atLeast: 6 }), false],
      [is.variable("count", { permanent: true }), false],
      [is.variable("link", { linksTo: "2", permanent: true }), true],
      [is.variable("count", { linksTo: "5" }), false],
      [is.anyTask(DEAD, WAITING_FOR_CHILDREN), true],
      [is.anyTask(DELAYED, PARKED), false],
    ] as const) {
      const { applied } = await mesh.run([], { conditions: [condition] });
      expect(applied, JSON.stringify(condition)).toBe(holds);
    }
    mesh.atMs += 10;
    expect((await mesh.run([], { conditions: [is.variable("count")] })).applied).toBe(false);
  });

  it("on a prefix hold until one of its variables is written, deleted or expires", async () => {
    mesh.store.log.version = 9;
    await mesh.run([change.set("a/1", "1"), change.set("a/2", "1", { ttlMs: 10 })]);
    const holdsAfter = async (...changes: Transaction["changes"]): Promise<boolean> => {
      const { variables } = await mesh.query(queries.variables({ key: "a/" }));
      const revision = Math.max(0, ...variables.map((one) => one.revision));
      await mesh.run(changes);
      const conditions = [is.variable("a/", { prefixCount: variables.length, revision })];
      mesh.atMs += 2;
      return (await mesh.run([], { conditions })).applied;
    };

    expect(await holdsAfter(change.set("a", "1"), change.set("b/1", "1"))).toBe(true);
    expect(await holdsAfter(change.set("a/3", "1"))).toBe(false);
    expect(await holdsAfter(change.set("a/3"), change.set("a/4", "1"))).toBe(false);
    expect(await holdsAfter(change.set("a/4"))).toBe(false);
    expect(await holdsAfter()).toBe(false);
    expect(await holdsAfter(change.set("c", "1"))).toBe(true);
    mesh.store.log.version = 8;
    expect(await holdsAfter()).toBe(false);
  });

  it("of a branch see earlier changes, and an exit skips only the enclosing list", async () => {
    const tag = (n: number) => change.reportVariable("k", n);
    const { reports } = await mesh.run([
      change.branch([is.variable("k")], [tag(1)], true),
      change.set("k", "v"),
      change.branch([], [change.branch([is.variable("k")], [tag(2)], true), tag(3)]),
      tag(4),
    ]);
    expect(reports.map((report) => report.tag)).toEqual([2, 4]);
  });

  it.each([
    ["variable", change.set("k", "a"), change.reportVariable("k"), change.set("k", "b")],
    ["counter", change.increment("k"), change.reportVariable("k"), change.increment("k")],
    ["task", change.list(1), change.reportTask(idOf(1)), change.edit(idOf(1), { data: "2" })],
  ])("notice that a %s changed after a report in the same entry", async (kind, ...changes) => {
    const [write, report, overwrite] = changes;
    const [first] = await mesh.apply(
      transact([transaction(QUEUE, [write, report])]),
      transact([transaction(QUEUE, [overwrite])]),
    );
    const unchangedSince = ({ revision } = { revision: 0 }) => ({
      conditions: [
        kind === "task" ? is.task(idOf(1), { revision }) : is.variable("k", { revision }),
      ],
    });

    const { applied, found } = await mesh.run([], unchangedSince(first?.reports[0]));
    expect(applied).toBe(false);
    expect((await mesh.run([], unchangedSince(found[0]))).applied).toBe(true);
  });

  it("can match the revision of an unlisted completed task", async () => {
    await mesh.run([change.submit({ id: idOf(1) })]);
    await mesh.finish(1, outcomes.completed("1"));
    const conditions = [is.task(idOf(1), { revision: (await mesh.task(1))?.revision })];

    expect((await mesh.run([], { conditions })).applied).toBe(true);
  });
});

describe("counters", () => {
  const numbered = change.submit({ id: PREFIX }, { numbered: true });

  it("number tasks, and a variable that is not a counter rejects the transaction", async () => {
    await mesh.run([change.set("text", "words"), change.set("n", 32)]);
    expect((await mesh.run([change.increment("n"), numbered])).number).toBe(33);
    const { rejected } = await mesh.run([change.increment("n"), change.increment("text")]);

    expect(rejected?.field).toBe("increment.key");
    expect(await mesh.variables()).toEqual({ n: "33", text: "words" });
    expect((await mesh.query(queries.range({ state: PENDING }))).tasks).toMatchObject([
      { externalId: "33", task: { id: `${PREFIX}0000000011` } },
    ]);
  });

  it.each([Number.MAX_SAFE_INTEGER, -Number.MAX_SAFE_INTEGER, "9".repeat(30)])(
    "stay safe integers and give valid IDs, starting from %s",
    async (start) => {
      const amount = Math.sign(Number(start)) * Number.MAX_SAFE_INTEGER;
      const changes = [change.set("n", start), change.increment("n", { amount }), numbered];

      expect(Number.isSafeInteger((await mesh.run(changes)).number)).toBe(true);
      const { tasks } = await mesh.query(queries.range({ state: PENDING }));
      expect(tasks[0]?.task?.id).toMatch(/^\w{26}$/);
    },
  );
});

describe("a session", () => {
  const call = (sequence: number, settledThrough = 0) =>
    transact([transaction(QUEUE, [change.increment("n")])], {
      ...{ session: "s", sequence, settledThrough },
    });

  it("applies each call once for 15 minutes, and ignores a call that was given up", async () => {
    const numbers = async (...calls: ReturnType<typeof call>[]) =>
      (await mesh.apply(...calls)).map(({ number }) => number);

    expect(await numbers(call(1), call(2), call(1))).toEqual([1, 2, 1]);
    expect(await numbers(call(4, 3), call(3), call(4, 3))).toEqual([3, 0, 3]);
    mesh.atMs += 899_999;
    expect(await numbers(call(4, 3))).toEqual([3]);
    mesh.atMs += 1;
    expect(await numbers(call(4, 3))).toEqual([4]);
  });

  it("is separate for each scope, but continues one from before the upgrade", async () => {
    const numberIn = async (session: string) => {
      const transactions = [transaction(QUEUE, [change.increment("n")])];
      return (await mesh.apply(transact(transactions, { session, sequence: 1 })))[0]?.number;
    };

    expect([await numberIn("old"), await numberIn("old\tmail")]).toEqual([1, 1]);
    expect([await numberIn("new\tmail"), await numberIn("new\tpay")]).toEqual([2, 3]);
    expect([await numberIn("new\t"), await numberIn("new\tmail")]).toEqual([4, 2]);
  });

  it("repeats a rejection by the leader, although the resend is valid", async () => {
    const transactions = [{ queue: "", conditions: [], ending: undefined, changes: [] }];
    await mesh.apply(transact([], { session: "s", sequence: 1, transactions }));

    expect(await mesh.apply(call(1))).toMatchObject([
      { applied: false, rejected: { code: "overloaded" } },
    ]);
  });
});

describe("ending an attempt", () => {
  it.each([
    [outcomes.completed("7"), { state: COMPLETED, task: { result: "7" } }],
    [outcomes.dead("boom"), { state: DEAD, task: { error: { message: "boom" } } }],
    [outcomes.failed("boom"), { state: DELAYED, task: { attempts: 1 } }],
    [undefined, { state: PENDING, task: { attempts: 0 } }],
  ])("applies once, and only with its fence: %j", async (outcome, expected) => {
    await mesh.run([change.list(1)]);
    const fence = await mesh.start(1);
    const end = async (withFence: number, text: string) =>
      (await mesh.run([change.set("k", text)], ending(idOf(1), withFence, outcome))).applied;

    const applied = [
      await end(fence - 1, "stale"),
      await end(fence, "ok"),
      await end(fence, "again"),
    ];
    expect(applied).toEqual([false, true, false]);
    expect(await mesh.task(1)).toMatchObject(expected);
    expect(await mesh.variables()).toEqual({ k: "ok" });
  });

  it("is the only way to change a running task", async () => {
    await mesh.run([change.list(1)]);
    await mesh.start(1);
    const edit = change.edit(idOf(1), { data: "2", priority: 0, placement: placements.back });
    await mesh.run([edit, change.cancel(idOf(1)), change.delete(idOf(1))]);

    const task = { status: TaskStatus.RUNNING, data: "1", priority: 5 };
    expect(await mesh.task(1)).toMatchObject({ task });
  });
});

describe("listed tasks", () => {
  it("are ordered by rank and placement, and can run again", async () => {
    await mesh.run([
      ...[change.list(1, { rank: 10 }), change.list(2, { rank: 9 }), change.list(3)],
      change.list(4, { placement: placements.front }),
      change.list(5, { placement: placements.at(AT_MS + 5) }),
    ]);
    expect(await mesh.listed(PENDING)).toEqual([4, 3, 2, 1]);

    await mesh.finish(4, outcomes.completed("1"));
    mesh.atMs += 5;
    await mesh.apply(promote(10));
    await mesh.run([
      change.edit(idOf(2), { rank: 10 }),
      change.edit(idOf(4), { rank: 10, placement: placements.front }),
      change.edit(idOf(3), { placement: placements.back }),
    ]);
    expect(await mesh.listed(PENDING)).toEqual([5, 3, 4, 1, 2]);
  });

  it("have distinct places if one is listed later", async () => {
    const unlisted = submit(definition(idOf(1)), definition(idOf(2)));
    await mesh.apply(unlisted, transact([transaction(QUEUE, [change.list(3)])]));
    await mesh.run([change.edit(idOf(2), { externalId: "2" })]);

    const pending = await mesh.store.log.reader.pendingHeads([{ queue: QUEUE, priority: 5 }], 9);
    expect(new Set(pending.map(({ place }) => place)).size).toBe(3);
    expect(await mesh.listed(PENDING)).toEqual([2, 3]);
  });

  it("cannot have a concurrency or debounce key", async () => {
    await mesh.run([
      change.submit({ id: idOf(1), concurrencyKey: "k" }),
      change.submit({ id: idOf(2), debounce: { key: "k", delayMs: 0 } }),
      ...[1, 2].map((n) => change.edit(idOf(n), { externalId: String(n) })),
    ]);
    expect(await mesh.listed(PENDING)).toEqual([]);
  });

  it("are trimmed by count and age, oldest first, with their variables", async () => {
    for (const n of range(5)) {
      await mesh.run([change.list(n), change.set({ owner: taskRef(idOf(n)), key: "k" }, "v")]);
      mesh.atMs += 10;
      await mesh.finish(n, outcomes.completed("1"));
    }
    await mesh.run([change.trim({ state: COMPLETED, keep: 0, limit: 1 })]);
    expect(await mesh.listed(COMPLETED)).toEqual([1, 2, 3, 4]);
    await mesh.run([change.trim({ state: COMPLETED, keep: 3, ageMs: 20 })]);
    expect(await mesh.listed(COMPLETED)).toEqual([3, 4]);
    await mesh.run([change.list(0)]);
    expect(await mesh.variables(0)).toEqual({});
  });
});

describe("a parent", () => {
  const family = (onFailure = OnChildFailure.UNSPECIFIED, placement = WAITS) =>
    mesh.run([
      change.list(0, { placement }),
      ...[1, 2].map((n) => change.list(n, { parentage: childOf(idOf(0), { onFailure }) })),
    ]);

  it("wakes with its children's results, and a child that runs again blocks again", async () => {
    await family();
    await mesh.finish(1, outcomes.completed('"one"'));
    expect(await mesh.task(0)).toMatchObject({ state: WAITING_FOR_CHILDREN, blockers: 1 });
    await mesh.run([change.edit(idOf(1), { placement: placements.back })]);
    expect([(await mesh.task(0))?.blockers, await mesh.variables(0)]).toEqual([2, {}]);
    const blocking = await mesh.query(queries.range({ blocking: taskRef(idOf(0)) }));
    expect(blocking.tasks.map(({ externalId }) => externalId)).toEqual(["1", "2"]);

    for (const n of [1, 2]) await mesh.finish(n, outcomes.completed(String(n)));
    await mesh.run([change.delete(idOf(1))]);
    expect(await mesh.task(0)).toMatchObject({ state: PENDING, blockers: 0 });
    expect(await mesh.variables(0)).toEqual({ "result/1": "1", "result/2": "2" });
  });

  it.each([
    [OnChildFailure.UNSPECIFIED, 2, WAITING_FOR_CHILDREN, DELAYED],
    [OnChildFailure.UNBLOCK, 1, WAITING_FOR_CHILDREN, DELAYED],
    [OnChildFailure.WAKE, 1, PENDING, DELAYED],
    [OnChildFailure.START, 1, PENDING, PENDING],
  ])("follows failure policy %i", async (policy, blockers, ifParked, ifDelayed) => {
    for (const [placement, state] of [
      [WAITS, ifParked],
      [placements.at(AT_MS + 1_000), ifDelayed],
    ] as const) {
      await family(policy, placement);
      await mesh.finish(1, outcomes.dead("boom"));
      expect(await mesh.task(0)).toMatchObject({ state, blockers });
      expect(await mesh.variables(0)).toEqual(blockers === 2 ? {} : { "error/1": '"boom"' });
      await mesh.run(range(3).map((n) => change.delete(idOf(n))));
    }
  });

  it("that is held waits for its release, and then for its delay", async () => {
    await family(undefined, placements.park({ held: true, delayMs: 50 }));
    await mesh.run([change.cancel(idOf(1)), change.edit(idOf(2), { detaches: true })]);
    expect(await mesh.task(0)).toMatchObject({ state: PARKED, blockers: 0 });

    await mesh.run([change.edit(idOf(0), { placement: placements.release })]);
    expect(await mesh.task(0)).toMatchObject({ state: DELAYED, task: { runAtMs: AT_MS + 50 } });
  });

  it("is deleted with its last child if the deletion cascades", async () => {
    await family();
    await mesh.run([change.delete(idOf(1), true)]);
    expect(await mesh.task(0)).toMatchObject({ blockers: 1 });
    await mesh.run([change.delete(idOf(2), true)]);
    expect(await mesh.task(0)).toBeUndefined();
  });

  it("is not blocked by a child that was already cancelled", async () => {
    await mesh.run([change.list(0, { placement: WAITS }), change.list(1), change.cancel(idOf(1))]);
    await mesh.run([change.edit(idOf(1), { parentage: childOf(idOf(0)) })]);

    expect([await mesh.listed(PENDING), await mesh.listed(CANCELLED)]).toEqual([[0], [1]]);
  });
});

describe("a query", () => {
  async function slice(fields: Partial<TaskRange>): Promise<number[]> {
    const found: number[] = [];
    let cursor: Buffer = Buffer.alloc(0);
    do {
      const page = await mesh.query(queries.range({ state: PENDING, ...fields, cursor }));
      found.push(...page.tasks.map(({ externalId }) => Number(externalId)));
      cursor = page.cursor;
    } while (cursor.length > 0);
    return found;
  }

  it("slices like an array, in both directions and any page size", async () => {
    await mesh.run(range(7).map((n) => change.list(n, { rank: n })));
    const positions = [-9, -3, -1, 0, 2, 9];
    for (const reversed of [false, true]) {
      const all = reversed ? range(7).toReversed() : range(7);
      for (const start of positions) {
        for (const end of positions) {
          const expected = all.slice(start, end === -1 ? undefined : end + 1);
          expect(await slice({ start, end, reversed, limit: 2 })).toEqual(expected);
        }
      }
    }
    expect(await slice({ minRank: 2, maxRank: 4 })).toEqual([2, 3, 4]);
    const counted = await mesh.query(queries.range({ state: PENDING, minRank: 1, limit: 0 }));
    expect(counted).toMatchObject({ count: 6, tasks: [] });
  });

  it("continues after a task that was deleted, and splits large responses", async () => {
    const data = JSON.stringify("x".repeat(800_000));
    await mesh.run(range(5).map((n) => change.list(n, {}, { data })));
    const { tasks, cursor } = await mesh.query(queries.range({ state: PENDING }));
    await mesh.run([change.delete(idOf(0)), change.delete(idOf(2))]);
    const rest = await mesh.query(queries.range({ state: PENDING, cursor }));

    const ids = [tasks, rest.tasks].map((page) => page.map(({ externalId }) => externalId).join());
    expect(ids).toEqual(["0,1,2", "3,4"]);
  });

  it("selects by time, pages variables and counts unlisted tasks", async () => {
    await mesh.run([
      ...[3, 1, 2].map((n) => change.list(n, { placement: placements.at(AT_MS + n) })),
      ...["a1", "a2", "a3", "b"].map((key) => change.set(key, key)),
      ...[change.submit({}), change.list(4)],
    ]);
    expect(await slice({ state: DELAYED, beforeMs: AT_MS + 3 })).toEqual([1, 2]);
    expect(await mesh.query(queries.variables({ key: "a", after: "a1", limit: 1 }))).toMatchObject({
      ...{ count: 3, nextAfter: "a2", variables: [{ key: "a2" }] },
    });
    const unlisted = await mesh.query({ kind: { $case: "unlisted", value: TaskStatus.PENDING } });
    expect(unlisted.count).toBe(1);
  });
});

describe("limits", () => {
  it("close a queue to new variables by count or size, until some are deleted", async () => {
    const { reader } = mesh.store.log;
    const limits = { perQueue: 3, bytesPerQueue: 1_000 };
    let nowMs = 0;
    const quota = new VariableQuota(reader, () => (nowMs += 1_000), limits);
    const check = () => Promise.resolve(QUEUE).then((queue) => quota.check(queue));
    const isAccepted = () =>
      check().then(
        () => true,
        () => false,
      );
    const owned = { owner: taskRef(idOf(1)), key: "k" };

    for (const [changes, expected] of [
      [
        [change.list(1), change.set(owned, "v"), change.set("a", "v"), change.increment("n")],
        false,
      ],
      [[change.delete(idOf(1))], true],
      [[change.set("a", "x".repeat(1_000))], false],
      [[change.set("a", "v")], true],
    ] as const) {
      await mesh.run([...changes]);
      await expect.poll(isAccepted, { interval: 5 }).toBe(expected);
    }
    await mesh.run([change.set("a"), change.set("n")]);
    expect(await reader.queuesOverQuota({ perQueue: 0, bytesPerQueue: 0 })).toEqual([]);
  });

  it("keep only the newest 64 MiB of large events", async () => {
    const notice = change.publish("x".repeat(MEBIBYTE));
    for (let entry = 0; entry < 10; entry += 1) await mesh.run(range(8).map(() => notice));

    await expect(eventReader().read({ index: 1, position: 0 })).rejects.toThrow(EventsGone);
    // Each entry has slightly more than 8 MiB, so seven fit.
    expect(await eventReader().oldestIndex()).toBe(4);
  });

  it("keep the newest large results outside the events, and then read the task's", async () => {
    const resultOf = (n: number): string => JSON.stringify(String(n).repeat(2 * MEBIBYTE - 2));
    const { redis, log } = mesh.store;
    const applier = new RedisApplier({ redis, keys: log.keys, maxEventBytes: () => 17 * MEBIBYTE });
    Object.assign(log, { applier });
    const notices: WatchTasksResponse[] = [];
    for (const n of range(10)) {
      await mesh.run([change.list(n)]);
      const changes = [change.publish("done", { subject: taskRef(idOf(n)), withResult: true })];
      if (n > 0) changes.push(change.delete(idOf(n)));
      await mesh.run(
        changes,
        ending(idOf(n), await mesh.start(n), outcomes.completed(resultOf(n))),
      );
      const [record] = await eventReader().read({ index: mesh.store.log.lastIndex, position: 0 });
      notices.push(...record.changes.filter(({ notice }) => notice === "done"));
    }

    expect(notices.map(({ details }) => details?.result)).toEqual(range(10).map(() => ""));
    const isRetained = async (n: number) =>
      (await eventReader().largeResultOf(notices[n])) === resultOf(n);
    expect(await Promise.all([0, 1, 2, 9].map(isRetained))).toEqual([true, false, true, true]);
  });

  it("limit what one call copies into its results and notices", async () => {
    const large = JSON.stringify("x".repeat(MEBIBYTE - 2));
    await mesh.run([change.list(1), change.set("k", large)]);
    await mesh.finish(1, outcomes.completed(large));
    const notice = change.publish("done", { subject: taskRef(idOf(1)), withResult: true });

    const { reports } = await mesh.run(range(40).map(() => change.reportVariable("k")));
    expect(reports.filter(({ value }) => value === large)).toHaveLength(24);
    expect(reports.at(-1)).toMatchObject({ value: "", omitsValue: true });
    await mesh.run(range(40).map(() => notice));
    const [record] = await eventReader().read({ index: mesh.store.log.lastIndex, position: 0 });
    expect(record?.changes).toHaveLength(40);
    expect(record?.changes.filter(({ details }) => details?.result === large).length).toBe(24);
  });
});

describe("a change for each task", () => {
  const [DELETE, REPORT] = [change.delete({}), change.reportTask({})];
  const reportedBy = ({ reports }: TransactionResult) => reports.map(({ value }) => Number(value));

  it("pages in order, and skips other types and the tasks that arrive later", async () => {
    await mesh.run(range(5).map((n) => change.list(n, {}, n === 1 ? { type: "other" } : {})));
    const pages: number[][] = [];
    for (let cursor: Buffer | undefined = Buffer.alloc(0); cursor !== undefined;) {
      const page = change.each({ state: PENDING, limit: 2, cursor }, [REPORT, DELETE]);
      const result = await mesh.run([page, change.list(10 + pages.length)]);
      pages.push(reportedBy(result));
      ({ cursor } = result);
    }

    expect(pages).toEqual([[0], [2, 3], [4]]);
    expect(await mesh.listed(PENDING)).toEqual([1, 10, 11, 12]);
  });

  it("sees the earlier changes of its transaction, and stops at its total", async () => {
    const submissions = [2, 1, 0, 1].map((rank, n) => change.list(n, { rank }));
    const each = change.each({ state: PENDING, minRank: 1, total: 2 }, [REPORT]);

    expect(reportedBy(await mesh.run([...submissions, each]))).toEqual([1, 3]);
  });

  it("can page backward through a separate list, and cover every type", async () => {
    const own = (n: number) =>
      change.list(n, { list: "own" }, { type: `type-${n}`, requires: ["own"] });
    await mesh.run([own(0), change.list(1), own(2), own(3)]);
    const pages: number[][] = [];
    for (let cursor: Buffer | undefined = Buffer.alloc(0); cursor !== undefined;) {
      const fields = { state: PENDING, list: "own", type: "", reversed: true, limit: 2, cursor };
      const result = await mesh.run([
        change.each(fields, [REPORT, DELETE]),
        own(10 + pages.length),
      ]);
      pages.push(reportedBy(result));
      ({ cursor } = result);
    }

    expect(pages).toEqual([[3, 2], [0]]);
    expect(await mesh.listed(PENDING)).toEqual([1, 10, 11]);
  });

  it("can test stamps, which an entry of version 8 does not store", async () => {
    mesh.store.log.version = 8;
    await mesh.run([change.list(0, { stamp: 1 })]);
    mesh.store.log.version = 9;
    await mesh.run([undefined, 0, 5, 6].map((stamp, n) => change.list(n + 1, { stamp })));
    const ifOld = change.branch([is.task({}, { maxStamp: 5 })], [REPORT]);

    expect(reportedBy(await mesh.run([change.each({ state: PENDING }, [ifOld])]))).toEqual([2, 3]);
  });

  it("records the attempt after which it runs a task again", async () => {
    await mesh.run([
      change.list(1),
      change.list(2, { placement: placements.finished(AT_MS, "dead", "") }),
    ]);
    await mesh.finish(1, outcomes.dead("boom"));
    const rerun = change.edit({}, { placement: placements.back });
    await mesh.run([
      change.each({ state: DEAD }, [change.branch([is.task({}, { started: true })], [rerun])]),
    ]);

    const found = await mesh.task(1);
    expect(found).toMatchObject({ state: PENDING, rerunAfter: found?.task?.fence });
    expect(found?.task?.attempts).toBe(1);
    expect(await mesh.task(2)).toMatchObject({ state: DEAD, rerunAfter: undefined });
  });

  it("counts its changes once for each task", () => {
    const each = change.each({ state: PENDING, limit: 50 }, [change.publish("1234"), DELETE]);
    const footprint = new Footprint();

    defineTransaction(transaction(QUEUE, [each]), contextAt(AT_MS), footprint);
    expect(footprint).toMatchObject({ items: 101, bytes: 200, closedQueues: new Set([QUEUE]) });
  });
});

describe("an invalid transaction", () => {
  const attempt = ending(idOf(1), 1);
  const nested = range(9).reduce((inner) => change.branch([], [inner]), change.set("k"));
  const adopted = (fields: object) => change.list(1, { parentage: childOf(idOf(2), fields) });
  const cases: [field: string, fields: Partial<Transaction> | Transaction["changes"][0]][] = [
    ["queue", { queue: "" }],
    ["queue", change.cancel({ id: idOf(1), queue: "a\u0005b" })],
    ["changes", { kind: undefined }],
    ["branch", nested],
    ["conditions", { ...attempt, conditions: [is.variable("k")] }],
    ["attempt.taskId", ending("x", 1)],
    ["attempt.completed", ending(idOf(1), 1, outcomes.completed("{"))],
    ["attempt.dead", ending(idOf(1), 1, outcomes.dead("x".repeat(65_537)))],
    ["condition.kind", { conditions: [{ negated: false, kind: undefined }] }],
    ["condition.anyTask", { conditions: [is.anyTask(TaskState.UNSPECIFIED)] }],
    ["condition.variable", { conditions: [is.variable("")] }],
    ["condition.prefixCount", { conditions: [is.variable("k", { prefixCount: 1_001 })] }],
    ["cancel", change.cancel({})],
    ["delete.task.id", change.delete("short")],
    ["submit.request.id", change.submit({ id: idOf(1) }, { numbered: true })],
    ["submit.request", change.submit({ after: [idOf(1)] })],
    ["submit.request", change.submit({ idempotencyKey: "k" })],
    ["submit.request", change.list(1, {}, { concurrencyKey: "k" })],
    ["submit.externalId", change.submit({}, { rank: 1 })],
    ["submit.externalId", change.list(1, { externalId: "" })],
    ["submit.rank", change.list(1, { rank: 10_000_000 })],
    ["submit.placement", change.list(1, { placement: placements.release })],
    ["submit.placement.runAtMs", change.list(1, { placement: placements.at(2 ** 50) })],
    ["submit.parentage.onFailure", adopted({ onFailure: 4 })],
    ["submit.parentage", adopted({ resultKey: "\u0001\u0001" })],
    ["data", change.submit({ data: "{" })],
    ["priority", change.edit(idOf(1), { priority: 10 })],
    ["edit.task", change.edit({ link: "k" }, { data: "1" })],
    ["each", { ...attempt, changes: [change.each({ state: DEAD }, [])] }],
    ["each.state", change.each({}, [])],
    ["each.limit", change.each({ state: DEAD, limit: 1_001 }, [])],
    ["each.list", change.each({ state: DEAD, list: "a:b\n" }, [])],
    ["each.total", change.each({ state: DEAD, total: 0 }, [])],
    ["each.changes", change.each({ state: DEAD }, [change.branch([], [change.set("k", "v")])])],
    ["each.changes", change.each({ state: DEAD }, [change.each({ state: DEAD }, [])])],
    ["resets", { resets: "rate", conditions: [is.variable("k")] }],
    ["resets", { resets: "speed" }],
    ["trim.state", change.trim({ state: PENDING })],
    ["trim.limit", change.trim({ state: DEAD, limit: 0 })],
    ["set.text", change.set("k", "\u0001")],
    ["set.ttlMs", change.set("k", "v", { ttlMs: 0 })],
    ["publish.subject", change.publish("t", { withResult: true })],
    ["publish.subject", change.publish("t", { subject: taskRef({ id: idOf(1), queue: "b" }) })],
  ];

  it.each(cases)("names the field %s (%#)", (field, fields) => {
    const invalid = transaction(QUEUE, [], "kind" in fields ? { changes: [fields] } : fields);
    expect(() => transact([invalid])).toThrow(expect.objectContaining({ field }));
  });
});

describe("a task that is submitted as finished", () => {
  const dead = placements.finished(AT_MS - 5, "dead", "boom");

  it("keeps its time and outcome, frees its unique key, and can run again", async () => {
    const large = JSON.stringify("x".repeat(100_000));
    await mesh.run([
      change.list(1, { placement: placements.finished(AT_MS + 9, "completed", "1") }),
      change.list(2, { placement: placements.finished(AT_MS - 9, "completed", large) }),
      change.list(3, { placement: dead }, { uniqueKey: "k" }),
      change.list(4, {}, { uniqueKey: "k" }),
    ]);
    expect([await mesh.listed(COMPLETED), await mesh.listed(PENDING)]).toEqual([[2, 1], [4]]);
    expect((await mesh.task(1))?.task).toMatchObject({ finishedAtMs: AT_MS, result: "1" });
    expect((await mesh.task(2))?.task).toMatchObject({ finishedAtMs: AT_MS - 9, result: large });
    expect((await mesh.task(3))?.task).toMatchObject({ attempts: 0, error: { message: "boom" } });

    await mesh.run([change.edit(idOf(2), { placement: placements.back })]);
    expect(await mesh.listed(PENDING)).toEqual([4, 2]);
  });

  it("blocks its parent only if it is dead and has no policy for that", async () => {
    const wakes = childOf(idOf(1), { onFailure: OnChildFailure.WAKE });
    await mesh.run([
      change.list(1, { placement: WAITS }),
      change.list(2, { placement: dead, parentage: childOf(idOf(1)) }),
      change.list(3, { placement: dead, parentage: wakes }),
    ]);
    expect(await mesh.task(1)).toMatchObject({ state: WAITING_FOR_CHILDREN, blockers: 1 });
  });

  it("cannot be numbered, and an edit cannot finish a task", async () => {
    const numbered = change.submit({ id: PREFIX }, { numbered: true, placement: dead });
    await expect(mesh.run([numbered])).rejects.toThrow("cannot finish a numbered task");
    const edit = change.edit(idOf(1), { placement: dead });
    await expect(mesh.run([edit])).rejects.toThrow("cannot finish a task");
  });
});
