// Tests the order in which a bulk action pages through tasks, and which tasks its cursor covers.
import { afterEach, expect, it } from "vitest";
import {
  AttemptOutcome,
  OnDependencyFailure,
  type TaskDefinition,
  TaskStatus,
} from "../../../../src/gen/mesh/v1/task.js";
import { type BulkQuery, PLAN_LIMITS } from "../../../../src/queue/redis/search/bulk-selector.js";
import { TaskReader } from "../../../../src/queue/redis/reader.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  dead,
  definition,
  finish,
  retry,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

let log: AppliedLog;
let newReader: () => TaskReader;
withFreshRedis((redis, fresh) => {
  log = fresh;
  newReader = () => new TaskReader({ redis, keys: fresh.keys });
});
const DEFAULT_LIMITS = { ...PLAN_LIMITS };
afterEach(() => void Object.assign(PLAN_LIMITS, DEFAULT_LIMITS));

const { SCHEDULED, PENDING, RUNNING, DEAD, CANCELLED } = TaskStatus;
const ORDERED_KEY = { queue: "ordered", concurrencyKey: "k" };
const childOf = (parent: string) => ({ parent, joinsParent: true });
const dependsOn = (
  id: string,
  onDependencyFailure: OnDependencyFailure = OnDependencyFailure.RUN,
) => ({
  after: [id],
  onDependencyFailure,
  holdsDependencies: true,
});

async function submitAll(tasks: Record<string, Partial<TaskDefinition>>): Promise<void> {
  await log.append(submit(...Object.entries(tasks).map(([id, fields]) => definition(id, fields))));
}

async function awaitChildren(taskId: string): Promise<void> {
  await log.append(assign([taskId]));
  const suspension = { sleeps: [], events: [], retries: [], childIds: [], children: true };
  const attempt = { taskId, fence: log.lastIndex, cause: "", runAtMs: 0, suspension };
  await log.append({
    $case: "release",
    value: { releases: [{ ...attempt, reason: AttemptOutcome.SUSPENDED }] },
  });
}

function query(action: "cancel" | "retry", overrides: Partial<BulkQuery> = {}): BulkQuery {
  const statuses = action === "cancel" ? [SCHEDULED, PENDING, RUNNING] : [DEAD, CANCELLED];
  return {
    action,
    filter: { statuses, types: ["process"] },
    withDescendants: false,
    limit: 1,
    cursor: "",
    nowMs: AT_MS,
    waitLimitMs: Infinity,
    isOrdered: (queue) => queue === "ordered",
    ...overrides,
  };
}

/** Applies every page, and returns the IDs in order. */
async function applyAllPages(first: BulkQuery, reader = () => log.reader): Promise<string> {
  const all: string[] = [];
  for (let cursor: string | undefined = first.cursor; cursor !== undefined;) {
    const { ids, nextCursor } = await reader().bulk.page({ ...first, cursor });
    expect(ids.length).toBeLessThanOrEqual(first.limit);
    if (ids.length > 0)
      await log.append(first.action === "cancel" ? cancel(...ids) : retry(...ids));
    all.push(...ids);
    cursor = nextCursor;
  }
  return all.join(" ");
}

const CONDITIONS = [
  ["one plan", DEFAULT_LIMITS.tasks, () => log.reader],
  ["plans of two tasks", 2, () => log.reader],
  ["a new leader for each page", DEFAULT_LIMITS.tasks, () => newReader()],
] as const;

it.each(CONDITIONS)(
  "cancels waiting tasks before the tasks that they wait for, even through tasks outside the filter, with %s",
  async (_, tasks, reader) => {
    PLAN_LIMITS.tasks = tasks;
    await submitAll({ root: ORDERED_KEY, next: ORDERED_KEY, dependent: dependsOn("root") });
    await submitAll({
      middle: { ...childOf("root"), type: "other" },
      leaf: childOf("middle"),
      plain: {},
    });
    const placement = { late: false, ordered: false, parentOrdered: true };
    await submitAll({ sibling: { ...childOf("root"), placement, type: "other" } });
    await awaitChildren("middle");

    expect(await applyAllPages(query("cancel"), reader)).toMatch(
      /^plain (next dependent|dependent next) root leaf$/,
    );
  },
);

it("cancels the successors of a waiting parent, then the parent, then the children in its key", async () => {
  const placement = { late: false, ordered: true, parentOrdered: true };
  const child = { ...ORDERED_KEY, ...childOf("parent"), placement };
  await submitAll({ parent: ORDERED_KEY, next: ORDERED_KEY, one: child, two: child });
  await awaitChildren("parent");

  expect(await applyAllPages(query("cancel"))).toBe("next parent two one");
});

it("cancels the running task of a key after an older one that was retried", async () => {
  await submitAll({ retried: ORDERED_KEY, running: ORDERED_KEY, last: ORDERED_KEY });
  await log.append([cancel("retried"), assign(["running"]), retry("retried")]);

  expect(await applyAllPages(query("cancel"))).toBe("last retried running");
});

it("cancels the tasks that wait for a descendant before the ancestor that cancels that descendant", async () => {
  await submitAll({ adopter: {}, root: {}, child: { ...childOf("root"), type: "other" } });
  await submitAll({ waiter: { ...dependsOn("child"), ...childOf("adopter"), type: "other" } });
  await awaitChildren("adopter");

  expect(await applyAllPages(query("cancel", { withDescendants: true }))).toBe("adopter root");
});

it.each(CONDITIONS)(
  "retries a key in order and children before their parent, with %s",
  async (_, tasks, reader) => {
    PLAN_LIMITS.tasks = tasks;
    const child = { ...ORDERED_KEY, ...childOf("a") };
    await submitAll({
      a: ORDERED_KEY,
      b: ORDERED_KEY,
      c: ORDERED_KEY,
      a1: child,
      a2: child,
      last: dependsOn("c"),
    });
    await log.append(cancel("a", "b", "c", "a1", "a2", "last"));

    expect(await applyAllPages(query("retry"), reader)).toBe("a1 a2 a b c last");
  },
);

it("retries a dependent before its dependency if it requires that dependency to succeed", async () => {
  await submitAll({ first: {}, second: dependsOn("first", OnDependencyFailure.CANCEL) });
  await log.append(cancel("first", "second"));

  expect(await applyAllPages(query("retry"))).toBe("second first");
});

it("excludes tasks that failed after the first page, even if the plan is lost", async () => {
  await submitAll({ a: ORDERED_KEY, b: ORDERED_KEY, running: {} });
  await log.append(cancel("a", "b"));
  const first = query("retry");
  const { ids, nextCursor = "" } = await log.reader.bulk.page(first);
  await log.append(retry(...ids));
  await log.append(assign(["a", "running"]));
  await log.append(finish(dead("a", log.lastIndex), dead("running", log.lastIndex)), AT_MS + 1);

  expect(ids).toEqual(["a"]);
  expect(await applyAllPages(query("retry", { cursor: nextCursor }), newReader)).toBe("b");
});

it("does not follow a plan that was made for another filter", async () => {
  await submitAll({ a: ORDERED_KEY, b: ORDERED_KEY });
  const { nextCursor = "" } = await log.reader.bulk.page(query("cancel"));
  const filter = { statuses: [PENDING], queues: ["mail"] };

  expect(nextCursor).not.toBe("");
  expect(await applyAllPages(query("cancel", { filter, cursor: nextCursor }))).toBe("");
});

it("continues from the cursor of an older release", async () => {
  await submitAll({ a: {}, b: {}, c: {} });
  const { nextCursor = "" } = await log.reader.listIds({ limit: 1 });

  expect(await applyAllPages(query("cancel", { cursor: nextCursor }))).toBe("b a");
});
