// Tests dependencies and children in the replicated state: retries, retention, snapshots and cost.
import * as fc from "fast-check";
import { expect, it } from "vitest";
import {
  AttemptOutcome,
  OnDependencyFailure,
  type TaskDefinition,
  TaskStatus,
} from "../../../../src/gen/mesh/v1/task.js";
import {
  type ListTaskResultsResponse,
  TaskRelation,
} from "../../../../src/gen/mesh/v1/task_family.js";
import { type AuditFinding, RedisAudit } from "../../../../src/queue/redis/audit.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import { isTerminal } from "../../../../src/contract/resources/task.js";
import {
  type AppliedLog,
  assign,
  cancel,
  completed,
  dead,
  definition,
  drop,
  expire,
  finish,
  type CommandKind,
  retry as releasedRetry,
  settle,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { taskOf } from "./fresh-redis.js";
import { type LoggedRedis, withTwoRedis } from "./stored-content.js";

const { SCHEDULED, PENDING, COMPLETED, DEAD, CANCELLED } = TaskStatus;
const { CANCEL, RUN } = OnDependencyFailure;
const freshRedis = withTwoRedis();
const signal = new AbortController().signal;
const LARGE_RESULT = JSON.stringify("x".repeat(600));

const dependent = (
  id: string,
  after: string[],
  onDependencyFailure: OnDependencyFailure = CANCEL,
): TaskDefinition =>
  definition(id, {
    after,
    onDependencyFailure,
    holdsDependencies: after.length > 0 || undefined,
    keepsResults: after.length > 0 || undefined,
  });
const child = (id: string, parent: string): TaskDefinition =>
  definition(id, { parent, joinsParent: true });
const retry = (...taskIds: string[]): CommandKind => ({
  $case: "retry",
  value: { taskIds, onlyDead: false, awaitsDependencies: true },
});
const operate = (id: string, kind: CommandKind): CommandKind => ({
  $case: "operate",
  value: {
    operation: { id, expiresAtMs: 4e12, fingerprint: "" },
    command: { kind },
    note: Buffer.alloc(0),
  },
});
const cancelTree = (log: AppliedLog, root: string, ...others: string[]): CommandKind =>
  operate(`op${log.lastIndex}`, { $case: "cancel", value: { taskIds: [root, ...others], root } });
const retryTree = (id: string, descendantsReadAt: number): CommandKind => ({
  $case: "retry",
  value: { taskIds: [id], onlyDead: false, awaitsDependencies: true, descendantsReadAt },
});
const LATE_PLACEMENT = { late: true, ordered: false, parentOrdered: false };
const ORDERED_PLACEMENT = { late: false, ordered: true, parentOrdered: true };
const expireAll = (limit = 1_000): CommandKind =>
  expire(
    limit,
    ...[COMPLETED, DEAD, CANCELLED].map((status) => ({ status, endedBeforeMs: 0, maxCount: 0 })),
  );
const makeTaskIds = (count: number): string[] => Array.from({ length: count }, (_, i) => `t${i}`);
const statusOf = async (log: AppliedLog, id: string): Promise<TaskStatus | undefined> =>
  (await log.reader.getStates([id])).get(id)?.status;

/** Runs tasks in one entry. They become dead if `result` is undefined, and complete otherwise. */
async function run(log: AppliedLog, ids: string[], result?: string, limit = 500): Promise<void> {
  const fence = log.lastIndex + 1;
  const outcomes = ids.map((id) =>
    result === undefined ? dead(id, fence) : completed(id, fence, result),
  );
  await log.append([assign(ids), finish(...outcomes), settle(limit)]);
}

async function settleAll(log: AppliedLog): Promise<void> {
  while (await log.reader.isSettling()) await log.append(settle(500));
}

/** Rebuilds the second Redis from a snapshot of the first and from the entries that `duringDump` appends. */
async function rebuildFromSnapshot(
  { redis, log }: LoggedRedis,
  duringDump?: () => Promise<unknown>,
  foundIndex = 0,
): Promise<LoggedRedis> {
  const index = log.lastIndex;
  const dump = await RedisDump.begin({ redis, keys: log.keys, maxItemsPerPiece: 3 });
  await duringDump?.();
  const content: DumpPiece[] = [];
  for await (const piece of dump?.pieces() ?? []) content.push(piece);
  const restored = await freshRedis(1);
  await restored.log.applier.apply(log.entries.slice(0, foundIndex));
  await new RedisRestorer(restored.redis, log.keys).restore(
    { index, term: 1, content },
    { foundIndex, leaderTerm: 1, signal },
  );
  await restored.log.applier.apply(log.entries.slice(index));
  restored.log.entries.push(...log.entries);
  return restored;
}

/** Reads all pages. */
async function descendantsOf(
  log: AppliedLog,
  id: string,
  limit = 2,
  maxIndex?: number,
): Promise<ListTaskResultsResponse> {
  const query = { id, relation: TaskRelation.DESCENDANTS, limit, maxIndex };
  const all: ListTaskResultsResponse = { results: [], nextCursor: "", children: undefined };
  do {
    const page = await log.reader.family.results({ ...query, cursor: all.nextCursor });
    Object.assign(all, page, { results: [...all.results, ...(page?.results ?? [])] });
  } while (all.nextCursor !== "");
  return all;
}

async function auditFindings({ redis, log }: LoggedRedis): Promise<AuditFinding[]> {
  const findings: AuditFinding[] = [];
  await new RedisAudit({
    redis,
    keys: log.keys,
    onFinding: (finding) => findings.push(finding),
  }).checkAll(signal);
  return findings;
}

/** Returns the states of the tasks in `ids`, and the sets that determine what later entries do. */
async function contentOf({ redis, log }: LoggedRedis, ids: string[]): Promise<unknown> {
  const { held, releasing, settling, due, endedDead, endedCancelled } = log.keys;
  const sets = [
    held,
    releasing,
    log.keys.staleBranches,
    settling,
    due,
    endedDead,
    endedCancelled,
    `${log.keys.prefix}key-order`,
    ...(await redis.keys("*dependents:*")).sort(),
  ];
  return {
    states: await log.reader.getStates(ids),
    sets: await Promise.all(
      sets.map(async (key) => [key, await redis.zrange(key, 0, "-1", "WITHSCORES")]),
    ),
  };
}

it.each(["pay; ship", "ship; pay", "pay ship", "ship pay"])(
  "ships only after paying when retried as %s",
  async (calls) => {
    const { log } = await freshRedis(0);
    await log.append(submit("pay", dependent("ship", ["pay"])));
    await run(log, ["pay"]);
    for (const call of calls.split("; ")) await log.append([retry(...call.split(" ")), settle()]);
    expect(await taskOf(log, "ship")).toMatchObject({ status: SCHEDULED, waitsFor: ["pay"] });
    await run(log, ["pay"], "1");
    expect(await statusOf(log, "ship")).toBe(PENDING);
  },
);

it("replays the retries and removals in a log from an earlier release unchanged", async () => {
  const { log } = await freshRedis(0);
  await log.append(submit("pay", definition("ship", { after: ["pay"], parent: "pay" })));
  await run(log, ["pay"]);
  await log.append([releasedRetry("ship"), expireAll()]);
  expect([await statusOf(log, "pay"), await statusOf(log, "ship")]).toEqual([undefined, PENDING]);
});

it("keeps a needed result through retention and a wipe, and expires the others", async () => {
  const current = await freshRedis(0);
  await current.log.append(submit("a", "unrelated", dependent("b", ["a"])));
  await run(current.log, ["a", "unrelated"], LARGE_RESULT);
  await current.log.append(expireAll(1));
  expect(await statusOf(current.log, "unrelated")).toBeUndefined();
  const { log } = await rebuildFromSnapshot(current);
  expect((await taskOf(log, "a")).result).toBe(LARGE_RESULT);
  await run(log, ["b"], "1");
  await log.append(expireAll());
  expect(await statusOf(log, "a")).toBeUndefined();
});

it("holds children while their parent can be retried, and releases them in steps", async () => {
  const current = await freshRedis(0);
  await current.log.append(submit("parent", ...makeTaskIds(7).map((id) => child(id, "parent"))));
  await run(current.log, makeTaskIds(5), "1");
  await run(current.log, ["t5", "parent"]);
  const { log, redis } = await rebuildFromSnapshot(current);
  await log.append([cancel("t6"), retry("parent"), expireAll(), drop("t5")]);
  expect((await taskOf(log, "parent")).children).toEqual({
    total: 7,
    completed: 5,
    dead: 1,
    cancelled: 1,
  });
  await run(log, ["parent"], "1", 3);
  await log.append(expireAll());
  expect(await redis.zrange(log.keys.all, 0, "-1")).toEqual(makeTaskIds(7).slice(3));
});

it.each(["before", "after"])(
  "wakes a parent whose last child finishes %s the suspension",
  async (when) => {
    const current = await freshRedis(0);
    const keyed = [definition("parent"), child("a", "parent"), child("b", "parent")].map(
      (task) => ({ ...task, concurrencyKey: "k" }),
    );
    await current.log.append([submit(...keyed), assign(["parent"])]);
    await run(current.log, when === "before" ? ["a", "b"] : ["a"]);
    const suspension = { sleeps: [], events: [], retries: [], childIds: [], children: true };
    const releases = [
      {
        taskId: "parent",
        fence: 1,
        reason: AttemptOutcome.SUSPENDED,
        cause: "",
        runAtMs: 0,
        suspension,
      },
    ];
    await current.log.append({ $case: "release", value: { releases } });
    const { log } = await rebuildFromSnapshot(current);
    const head = async (): Promise<string | undefined> =>
      (await log.reader.keyHeads([{ queue: "default", key: "k" }]))[0]?.task.id;
    expect([await statusOf(log, "parent"), await head()]).toEqual(
      when === "before" ? [PENDING, "parent"] : [SCHEDULED, "b"],
    );
    await log.append(cancel("b"));
    expect([await statusOf(log, "parent"), await head()]).toEqual([PENDING, "parent"]);
  },
);

it("cancels late children after a restore, and retries those that the leader has not read", async () => {
  const current = await freshRedis(0);
  await current.log.append([submit("parent"), cancelTree(current.log, "parent")]);
  const { log } = await rebuildFromSnapshot(current);
  await log.append(
    submit({ ...child("late", "parent"), placement: LATE_PLACEMENT }, child("unflagged", "parent")),
  );
  expect([await statusOf(log, "late"), await statusOf(log, "unflagged")]).toEqual([
    CANCELLED,
    PENDING,
  ]);
  await log.append([
    retryTree("parent", 1),
    submit({ ...child("next", "parent"), placement: LATE_PLACEMENT }),
  ]);
  expect((await taskOf(log, "parent")).children).toMatchObject({ total: 3, cancelled: 0 });
});

it("keeps a result for a dead dependent until the dependent is removed", async () => {
  const current = await freshRedis(0);
  await current.log.append(submit("a", dependent("b", ["a"]), dependent("c", ["b"])));
  await run(current.log, ["a"], LARGE_RESULT);
  await run(current.log, ["b"]);
  const expireCompleted = expire(10, { status: COMPLETED, endedBeforeMs: 0, maxCount: 0 });
  await current.log.append(expireCompleted);
  const { log } = await rebuildFromSnapshot(current);
  expect((await taskOf(log, "a")).result).toBe(LARGE_RESULT);
  await log.append([drop("b"), expireCompleted]);
  expect([...(await log.reader.existing(["a", "b", "c"]))]).toEqual(["c"]);
});

it("includes a completed dependency in a snapshot that races its submission", async () => {
  const current = await freshRedis(0);
  await current.log.append(submit("a", "b"));
  await run(current.log, ["a", "b"], LARGE_RESULT);
  const restored = await rebuildFromSnapshot(current, () =>
    current.log.append(submit(dependent("x", ["a"]), dependent("y", ["b"]))),
  );
  const { log } = restored;
  expect([await statusOf(log, "x"), await statusOf(log, "y")]).toEqual([PENDING, PENDING]);
  expect((await taskOf(log, "a")).result).toBe(LARGE_RESULT);
  expect(await auditFindings(restored)).toEqual([]);
});

it.each<[string, Partial<TaskDefinition>, string]>([
  ["shares the key", {}, "leaf"],
  [
    "is in an unordered queue",
    { queue: "free", placement: { ...ORDERED_PLACEMENT, ordered: false } },
    "mid",
  ],
  ["has another ordered key", { concurrencyKey: "other" }, "next"],
  ["depends on an unrelated task", { after: ["next"], holdsDependencies: true }, "next"],
])("finds the first task of an ordered key if a grandchild %s", async (_, fields, head) => {
  const current = await freshRedis(0);
  const keyed = { concurrencyKey: "k" };
  await current.log.append(submit(definition("root", keyed), definition("next", keyed)));
  for (const task of [child("mid", "root"), child("leaf", "mid")]) {
    const suspension = { sleeps: [], events: [], retries: [], childIds: [], children: true };
    const attempt = {
      taskId: task.parent,
      fence: current.log.lastIndex + 1,
      cause: "",
      runAtMs: 0,
    };
    const releases = [{ ...attempt, reason: AttemptOutcome.SUSPENDED, suspension }];
    await current.log.append([
      assign([task.parent]),
      submit({
        ...task,
        ...keyed,
        placement: ORDERED_PLACEMENT,
        ...(task.id === "leaf" && fields),
      }),
      { $case: "release", value: { releases } },
    ]);
  }
  for (const redis of [current, await rebuildFromSnapshot(current)]) {
    const { reader } = redis.log;
    expect(await reader.keyHeads([{ queue: "default", key: "k" }])).toMatchObject([
      { task: { id: head } },
    ]);
    const [line = ""] = await reader.pendingLines("", 1);
    const { scanned } = await reader.readLine({
      line,
      ordered: true,
      flows: [],
      scan: { afterKey: "", limit: 1 },
    });
    expect(scanned[0]?.tasks.map(({ id }) => id)).toEqual(head === "mid" ? [] : [head]);
    expect(await auditFindings(redis)).toEqual([]);
  }
});

it("ends a page of results at about 2 MiB", async () => {
  const { log } = await freshRedis(0);
  await log.append(submit(...makeTaskIds(3), dependent("sum", makeTaskIds(3))));
  await run(log, makeTaskIds(3), JSON.stringify("x".repeat(1_000_000)));
  const query = { id: "sum", relation: TaskRelation.DEPENDENCIES, limit: 10 };
  const first = await log.reader.family.results({ ...query, cursor: "" });
  const second = await log.reader.family.results({ ...query, cursor: first?.nextCursor ?? "" });
  expect(first?.results.map(({ id }) => id)).toEqual(["t0", "t1"]);
  expect(second).toMatchObject({ results: [{ id: "t2" }], nextCursor: "" });
});

it("rewrites a task with many dependencies only a few times", async () => {
  const { log } = await freshRedis(0);
  const ids = makeTaskIds(2_000);
  await log.append(submit(...ids, dependent("sum", ids)));
  const versions = new Set<number | undefined>();
  while (ids.length > 20) {
    await run(log, ids.splice(0, 20), "1");
    versions.add((await log.reader.getStates(["sum"])).get("sum")?.changedIndex);
    if (ids.length === 1_500) expect((await taskOf(log, "sum")).waitsFor).toEqual(ids);
  }
  expect(versions.size).toBeLessThan(20);
  expect(await statusOf(log, "sum")).toBe(SCHEDULED);
  await run(log, ids, "1");
  expect(await statusOf(log, "sum")).toBe(PENDING);
});

it("applies the failure policy of tasks with many dependencies after a restore", async () => {
  const current = await freshRedis(0);
  const ids = makeTaskIds(150);
  await current.log.append(
    submit(...ids, dependent("strict", ids), dependent("lenient", ids, RUN)),
  );
  await run(current.log, ids.slice(0, 10), "1");
  const restored = await rebuildFromSnapshot(current);
  expect(await contentOf(restored, ids)).toEqual(await contentOf(current, ids));
  const { log } = restored;
  await run(log, ["t10"]);
  expect([await statusOf(log, "strict"), await statusOf(log, "lenient")]).toEqual([
    CANCELLED,
    SCHEDULED,
  ]);
  await log.append(retry("strict"));
  await run(log, ids.slice(11), "1");
  expect([await statusOf(log, "strict"), await statusOf(log, "lenient")]).toEqual([
    SCHEDULED,
    PENDING,
  ]);
  await log.append(retry("t10"));
  await run(log, ["t10"], "1");
  expect(await statusOf(log, "strict")).toBe(PENDING);
  expect(await auditFindings(restored)).toEqual([]);
});

const IDS = makeTaskIds(6);
const actions = fc.array(
  fc.record({
    kind: fc.constantFrom(
      "submit",
      "submit",
      "complete",
      "complete",
      "die",
      "cancel",
      "close",
      "restore",
      "retry",
      "retry",
      "settle",
      "expire",
      "drop",
    ),
    id: fc.constantFrom(...IDS),
    parent: fc.constantFrom("", "t0", ...IDS),
    after: fc.subarray(IDS, { maxLength: 2 }),
    policy: fc.constantFrom(CANCEL, RUN),
    uniqueKey: fc.constantFrom("", "", "u", "v"),
  }),
  { minLength: 20, maxLength: 60, size: "max" },
);
type Action = typeof actions extends fc.Arbitrary<(infer Item)[]> ? Item : never;

async function applyAction(log: AppliedLog, action: Action, isVersion4: boolean): Promise<unknown> {
  const { kind, id, parent, after, policy, uniqueKey } = action;
  if (kind === "complete" || kind === "die")
    return run(log, [id], kind === "die" ? undefined : LARGE_RESULT, 1);
  const existing = [...(await log.reader.existing(after))];
  const task = {
    ...dependent(id, existing, policy),
    parent,
    joinsParent: parent !== "",
    concurrencyKey: "k",
    placement: parent === "" ? undefined : { ...ORDERED_PLACEMENT, late: true },
    ...(isVersion4 && { uniqueKey, adoptsDuplicate: parent !== "", joinsAncestors: parent !== "" }),
  };
  const kinds = {
    submit: submit(task),
    cancel: cancel(id),
    close: cancelTree(log, id, ...after),
    restore: retryTree(id, 0),
    retry: retry(id, ...after),
    settle: settle(2),
    expire: expireAll(),
    drop: drop(id),
  };
  return log.append(kinds[kind]);
}

async function expectCountsMatchListings(log: AppliedLog): Promise<void> {
  for (const [id, { status }] of await log.reader.getStates(IDS)) {
    if (status === COMPLETED) continue;
    const { results, children } = await descendantsOf(log, id);
    const count = (wanted: TaskStatus): number =>
      results.filter((one) => one.status === wanted).length;
    const {
      total = 0,
      completed: completedCount = 0,
      dead: deadCount = 0,
      cancelled = 0,
    } = children ?? {};
    const allFinished = results.every((one) => isTerminal(one.status));
    expect(completedCount + deadCount + cancelled === total).toBe(allFinished);
    if (allFinished)
      expect([completedCount, deadCount, cancelled]).toEqual(
        [COMPLETED, DEAD, CANCELLED].map(count),
      );
  }
}

async function expectNoLeak(current: LoggedRedis): Promise<void> {
  expect(await auditFindings(current)).toEqual([]);
  await current.log.append(cancel(...IDS));
  // Each round removes at least one generation.
  for (const _ of IDS) await current.log.append([settle(), expireAll()]);
  expect(
    (await current.redis.keys("*")).filter((key) =>
      /:(task:|children:|dependents:|adopted:|held|releasing|stale-branches|settling|key-order)/.test(
        key,
      ),
    ),
  ).toEqual([]);
}

it("gives the same state in one batch and after a restore, and holds nothing forever", async () => {
  await fc.assert(
    fc.property(actions, fc.nat(19), fc.boolean(), async (list, laggingIndex, isVersion4) => {
      const current = await freshRedis(0);
      const { log } = current;
      for (const action of list) await applyAction(log, action, isVersion4);
      if (isVersion4) await expectCountsMatchListings(log);
      const batched = await freshRedis(1);
      await batched.log.applier.apply(log.entries);
      expect(await contentOf(batched, IDS)).toEqual(await contentOf(current, IDS));

      const restored = await rebuildFromSnapshot(
        current,
        () => log.append([cancel("t1"), settle(1)]),
        laggingIndex,
      );
      const unheld = await current.redis.zrange(log.keys.endedCompleted, 0, "-1");
      const needed = [...(await log.reader.existing(IDS))].filter((id) => !unheld.includes(id));
      expect(await contentOf(restored, needed)).toEqual(await contentOf(current, needed));

      await settleAll(log);
      const tasks = await log.reader.getTasks(IDS);
      for (const { waitsFor, onDependencyFailure } of tasks) {
        for (const id of waitsFor) {
          const { status } = await taskOf(log, id);
          expect(onDependencyFailure === RUN ? isTerminal(status) : status === COMPLETED).toBe(
            false,
          );
        }
      }
      await expectNoLeak(current);
      await expectNoLeak(restored);
    }),
    { numRuns: 25, endOnFailure: true },
  );
}, 120_000);

const sharedChild = (id: string, parent: string): TaskDefinition => ({
  ...child(id, parent),
  uniqueKey: "shared",
  adoptsDuplicate: true,
});
const childrenOf = (log: AppliedLog, id: string): Promise<unknown> =>
  log.reader.family.results({ id, relation: TaskRelation.CHILDREN, cursor: "", limit: 10 });
const submitted = (...tasks: TaskDefinition[]): CommandKind => ({
  $case: "submit",
  value: { tasks },
});

it("a second parent adopts the task that owns a unique key, and keeps it until that parent completes", async () => {
  const first = await freshRedis(0);
  await first.log.append([submit("p", "q"), assign(["p", "q"])]);
  await first.log.append(
    submitted(
      sharedChild("a", "p"),
      sharedChild("b", "q"),
      sharedChild("c", "q"),
      child("own", "q"),
    ),
  );
  await run(first.log, ["own"], "1");
  const suspension = { sleeps: [], events: [], retries: [], childIds: [], children: true };
  const releases = [
    { taskId: "q", fence: 1, reason: AttemptOutcome.SUSPENDED, cause: "", runAtMs: 0, suspension },
  ];
  await first.log.append([
    { $case: "release", value: { releases } },
    finish(completed("p", 1, "0")),
  ]);
  expect(await statusOf(first.log, "q")).toBe(SCHEDULED);
  await run(first.log, ["a"]);
  expect(await statusOf(first.log, "q")).toBe(PENDING);
  await first.log.append(retry("a"));
  await run(first.log, ["a"], "7");
  await first.log.append(expireAll());

  const restored = await rebuildFromSnapshot(first);
  for (const { log } of [first, restored]) {
    expect(await childrenOf(log, "q")).toMatchObject({
      children: { total: 2, completed: 2, dead: 0 },
      results: [{ id: "a", result: "7" }, { id: "own" }],
    });
    expect((await log.reader.getJournal("q"))?.journal.calls).toEqual([]);
  }
  const resubmitted = await first.log.append(submitted(sharedChild("c", "q")));
  expect(resubmitted.duplicates).toEqual([{ id: "c", existingId: "a" }]);
  await restored.log.applier.apply(first.log.entries.slice(-1));
  expect(await statusOf(restored.log, "c")).toBeUndefined();
  await run(first.log, ["q"], "0");
  await first.log.append(expireAll());
  expect(await statusOf(first.log, "a")).toBeUndefined();
  expect(await first.redis.keys("*adopted*")).toEqual([]);
});

it("no child is adopted if the duplicate is an ancestor or the parent's own child, or if the entry lacks the flag", async () => {
  const { log } = await freshRedis(0);
  await log.append([submitted(definition("root", { uniqueKey: "shared" })), submit("other")]);
  await log.append(
    submitted(child("mid", "root"), sharedChild("a", "mid"), sharedChild("b", "root")),
  );
  await log.append(submitted({ ...sharedChild("c", "other"), adoptsDuplicate: undefined }));
  await log.append(
    submitted(...["d", "e"].map((id) => ({ ...sharedChild(id, "root"), uniqueKey: "own" }))),
  );
  expect(await childrenOf(log, "root")).toMatchObject({
    children: { total: 2 },
    results: [{ id: "mid" }, { id: "d" }],
  });
  for (const id of ["mid", "other"]) {
    expect(await childrenOf(log, id)).toMatchObject({ children: { total: 0 }, results: [] });
  }
});

it("a parent that completes before its adopted child can be removed", async () => {
  const { log } = await freshRedis(0);
  await log.append([submitted(definition("a", { uniqueKey: "shared" })), submit("p")]);
  await log.append(submitted(sharedChild("b", "p")));
  await run(log, ["p"], "0");
  await log.append(expireAll());
  expect([await statusOf(log, "p"), await statusOf(log, "a")]).toEqual([undefined, PENDING]);
});

it("a restore does not return an adopted child to the parent that completed before it", async () => {
  const first = await freshRedis(0);
  await first.log.append([submitted(definition("a", { uniqueKey: "shared" })), submit("p")]);
  await first.log.append(submitted(sharedChild("b", "p")));
  await run(first.log, ["p"], "0");

  for (const { log } of [first, await rebuildFromSnapshot(first)])
    expect(await childrenOf(log, "p")).toMatchObject({ children: { total: 0 }, results: [] });
});

const descendant = (
  id: string,
  parent: string,
  fields: Partial<TaskDefinition> = {},
): TaskDefinition => ({
  ...child(id, parent),
  joinsAncestors: true,
  adoptsDuplicate: fields.uniqueKey !== undefined || undefined,
  ...fields,
});
const idsOf = ({ results }: ListTaskResultsResponse): string[] => results.map(({ id }) => id);

async function suspendForDescendants(log: AppliedLog, taskId: string): Promise<void> {
  const suspension = {
    sleeps: [],
    events: [],
    retries: [],
    childIds: [],
    children: true,
    descendants: true,
  };
  const release = {
    taskId,
    fence: log.lastIndex + 1,
    reason: AttemptOutcome.SUSPENDED,
    cause: "",
    runAtMs: 0,
    suspension,
  };
  await log.append([assign([taskId]), { $case: "release", value: { releases: [release] } }]);
}

/** Runs a chain of tasks. Each of `pages` except the last submits the next one and completes. */
function paginate(log: AppliedLog, pages: string[]): Promise<unknown> {
  const fence = log.lastIndex + 1;
  return log.append(
    pages.slice(1).flatMap((next, at) => {
      const page = pages[at] ?? "";
      return [
        assign([page]),
        submit(descendant(next, page)),
        finish(completed(page, fence, page.slice(1))),
      ];
    }),
  );
}

it("waits for a chain of descendants through retention and a restore, and then releases it", async () => {
  const current = await freshRedis(0);
  const pages = makeTaskIds(1_000);
  await current.log.append(submit("root", descendant("t0", "root")));
  await paginate(current.log, pages.slice(0, 500));
  await current.log.append([settle(), expireAll()]);
  await suspendForDescendants(current.log, "root");
  await paginate(current.log, pages.slice(499));
  expect(await taskOf(current.log, "root")).toMatchObject({
    status: SCHEDULED,
    suspension: { descendants: true },
  });
  // One entry updates only some of the ancestors, so the snapshot is taken midway.
  await run(current.log, ["t999"], "999", 100);
  expect(await statusOf(current.log, "root")).toBe(SCHEDULED);

  const restored = await rebuildFromSnapshot(current);
  expect(await contentOf(restored, pages)).toEqual(await contentOf(current, pages));
  const { log } = restored;
  await settleAll(log);
  expect(await statusOf(log, "root")).toBe(PENDING);
  const all = await descendantsOf(log, "root", 300);
  expect(all.children).toEqual({ total: 1_000, completed: 1_000, dead: 0, cancelled: 0 });
  expect(all.results.map(({ result }) => `t${result}`)).toEqual(pages);
  await run(log, ["root"], "0");
  await settleAll(log);
  await log.append(expireAll(2_000));
  expect(await restored.redis.keys("*:task:*")).toEqual([]);
});

it("reports no outdated counts after the retry of a deep descendant", async () => {
  const { log } = await freshRedis(0);
  await log.append(submit("root", descendant("t0", "root")));
  await paginate(log, makeTaskIds(50));
  await run(log, ["t49"]);
  const { children, index } = await descendantsOf(log, "root", 100);
  expect(children).toMatchObject({ total: 50, dead: 1 });

  await log.append(retry("t49"));
  await expect(descendantsOf(log, "root")).rejects.toMatchObject({ code: "overloaded" });
  await settleAll(log);
  await suspendForDescendants(log, "root");
  await paginate(log, ["t49", "t50"]);
  expect(await statusOf(log, "root")).toBe(SCHEDULED);
  await run(log, ["t50"], "0");
  expect(await statusOf(log, "root")).toBe(PENDING);
  expect((await descendantsOf(log, "root", 100)).children).toMatchObject({ total: 51, dead: 0 });
  expect(idsOf(await descendantsOf(log, "root", 100, index))).toEqual(makeTaskIds(50));
});

it("lists a tree depth first, and counts each adopted branch once", async () => {
  const { log } = await freshRedis(0);
  const [outer, inner] = [{ uniqueKey: "outer" }, { uniqueKey: "inner" }];
  await log.append(
    submit(
      "root",
      definition("x", outer),
      ...[descendant("a", "root"), descendant("to-x", "root", outer), descendant("b", "root")],
      ...[descendant("b1", "b"), descendant("a1", "a", inner), descendant("a2", "a")],
      ...[
        descendant("x1", "x"),
        descendant("to-a1", "root", inner),
        descendant("b-to-x", "b", outer),
      ],
    ),
  );
  await suspendForDescendants(log, "root");
  await run(log, ["a", "b", "a1", "a2", "b1"], "1");
  await run(log, ["x"]);
  await log.append(expireAll());
  expect(await statusOf(log, "root")).toBe(SCHEDULED);
  await log.append(cancel("x1"));

  expect(await statusOf(log, "root")).toBe(PENDING);
  const all = await descendantsOf(log, "root");
  expect(idsOf(all)).toEqual(["a", "a1", "a2", "x", "x1", "b", "b1"]);
  expect(all.children).toEqual({ total: 7, completed: 5, dead: 1, cancelled: 1 });
});

it("reports incomplete counts for children from before mesh version 4", async () => {
  const { log } = await freshRedis(0);
  await log.append(submit("root", child("old", "root"), descendant("new", "root")));
  expect((await descendantsOf(log, "root")).incomplete).toContain("mesh version 4");
});

/**
 * `uniqueTask` defines a task whose unique key is its ID. `adoption` defines a submission by which `parent` adopts
 * it.
 */
const uniqueTask = (id: string, fields: Partial<TaskDefinition> = {}): TaskDefinition =>
  definition(id, { uniqueKey: id, ...fields });
const adoption = (parent: string, id: string): TaskDefinition =>
  descendant(`${parent}-to-${id}`, parent, { uniqueKey: id });

it.each<[string, CommandKind[]]>([
  ["it has adopted the task", [submit(uniqueTask("a"), uniqueTask("z"), adoption("a", "z"))]],
  [
    "the cycle is longer",
    [
      submit(
        uniqueTask("a"),
        uniqueTask("b"),
        uniqueTask("z"),
        adoption("a", "b"),
        adoption("b", "z"),
      ),
    ],
  ],
  [
    "it has adopted the task's parent",
    [submit(uniqueTask("a"), uniqueTask("b"), adoption("a", "b"), descendant("z", "b"))],
  ],
  ["it depends on the task", [submit("z", { ...dependent("a", ["z"]), uniqueKey: "a" })]],
  [
    "its child depends on the task",
    [submit("z", uniqueTask("a"), descendant("b", "a", { after: ["z"] }))],
  ],
  [
    "it is an ancestor above a completed task",
    [
      submit(uniqueTask("a"), descendant("b", "a"), descendant("z", "b")),
      assign(["b"]),
      finish(completed("b", 1, "0")),
    ],
  ],
])("a task does not adopt one that may wait for it because %s", async (_, commands) => {
  const { log } = await freshRedis(0);
  await log.append(commands);

  const { duplicates } = await log.append(submit(adoption("z", "a")));

  expect(duplicates).toEqual([{ id: "z-to-a", existingId: "a" }]);
  expect(await childrenOf(log, "z")).not.toHaveProperty("incomplete", expect.any(String));
  await suspendForDescendants(log, "z");
  expect(await statusOf(log, "z")).toBe(PENDING);
});

it("adopts a task that shares an adopted child with the parent", async () => {
  const { log } = await freshRedis(0);
  await log.append(
    submit(
      uniqueTask("a"),
      uniqueTask("b"),
      uniqueTask("c"),
      adoption("a", "c"),
      adoption("b", "c"),
      adoption("a", "b"),
    ),
  );
  expect(idsOf(await descendantsOf(log, "a"))).toEqual(["c", "b"]);
});

it("reports incomplete counts to a parent that exceeds the limit on adopters", async () => {
  const { log } = await freshRedis(0);
  const parents = makeTaskIds(1_001);
  await log.append(submit(uniqueTask("a"), ...parents, ...parents.map((id) => adoption(id, "a"))));
  expect(await descendantsOf(log, "t999")).toMatchObject({ children: { total: 1 } });
  expect(await childrenOf(log, "t1000")).toHaveProperty(
    "incomplete",
    expect.stringContaining("limit"),
  );
});
