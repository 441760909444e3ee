// Commands that submit, run and change tasks, queues and schedules.
import fc from "fast-check";
import { expect } from "vitest";
import type { BatchView } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import {
  taskChoice,
  command,
  type Draft,
  draft,
  pick,
  queueName,
  rarely,
  specOf,
} from "./command.js";
import { type Action, isFinished, type QueueRules, type Spec, type Task } from "./reference.js";
import type { World } from "./world.js";

const eventName = fc.constantFrom("a", "b");
const SCHEDULE_NAMES = ["s", "t:u"];
const scheduleName = fc.constantFrom(...SCHEDULE_NAMES);

interface StoredSchedule {
  readonly owner?: string | null;
  readonly pausedByOperator?: boolean;
}

export function pickRunning(world: World, at: number): Task | undefined {
  return pick(
    world.model.tasks(({ phase }) => phase === "running"),
    at,
  );
}

export async function performAction(world: World, task: Task, action: Action): Promise<void> {
  task.actions.push(action);
  world.worker.instruct(task, world);
  await world.settle();
}

/** Avoids the parent-child combinations that could deadlock, which the guide lists as exceptions. */
function childSpec(world: World, parent: Task, taskDraft: Draft): Spec {
  const isOrdered = parent.spec.queue === world.name("ordered");
  const queue = isOrdered ? "ordered" : taskDraft.queue;
  const spec = specOf(world, { ...taskDraft, queue, idempotencyKey: undefined });
  const keyOwner = world.model.keyOwner(spec.uniqueKey);
  const mayAdopt =
    // The model does not count the descendants of adopted tasks.
    !world.model.isInAwaitedTree(parent) &&
    queue !== "ordered" &&
    keyOwner !== parent &&
    (keyOwner?.children.length ?? 0) === 0;
  const siblings = world.model.tasks((one) => one.parent === parent.n);
  return {
    ...spec,
    key: parent.spec.key ?? (isOrdered ? undefined : spec.key),
    uniqueKey: mayAdopt && (keyOwner?.spec.after.length ?? 0) === 0 ? spec.uniqueKey : undefined,
    after: [...new Set(taskDraft.after.flatMap((at) => pick(siblings, at)?.n ?? []))],
  };
}

export async function submit(
  world: World,
  taskDraft: Draft,
  overrides: Partial<Spec> = {},
): Promise<Task | undefined> {
  const [n, spec] = [world.nextNumber(), { ...specOf(world, taskDraft), ...overrides }];
  const { status, body } = await world.call("submitTask", { body: world.submission(n, spec) });
  const expected = world.model.submit(n, spec);
  expect(status, JSON.stringify(body)).toBe(expected.status);
  if (status === 201) {
    world.ids.set(n, body.id);
    world.eventsFrom.set(n, body["durability"].index);
  }
  expect(body.id).toBe(expected.task && world.id(expected.task));
  return expected.task;
}

async function submitChildren(
  world: World,
  parent: Task,
  children: Draft[],
  waits: boolean,
): Promise<void> {
  for (const child of children) {
    const spec = childSpec(world, parent, child);
    await performAction(world, parent, { kind: "child", n: world.nextNumber(), spec });
  }
  if (!waits) return;
  parent.autopilot = "complete";
  await performAction(world, parent, { kind: "children" });
}

/** The next occurrence is a second away. Its unique key makes later ones skip. */
async function fireSchedule(world: World, taskDraft: Draft, occurrences: number): Promise<void> {
  const noOptions = {
    after: [],
    delayed: undefined,
    idempotencyKey: undefined,
    unserved: undefined,
  };
  const spec = specOf(world, { ...taskDraft, ...noOptions, autopilot: undefined, uniqueKey: "u" });
  const [n, path] = [world.nextNumber(), [world.name("every-second")]];
  await world.expectOk("putSchedule", {
    path,
    body: { cron: "* * * * * *", task: world.submission(n, spec) },
  });
  await waitFor(
    "the schedule fires",
    async () => (await world.expectOk("getSchedule", { path }))["fired"] >= occurrences,
  );
  const isCreated = world.model.submit(n, spec).status === 201;
  const last = await world.expectOk("deleteSchedule", { path });
  await world.settle();
  const skipped = last["fired"] - (isCreated ? 1 : 0);
  expect(last).toMatchObject({
    lastTaskId: isCreated ? world.ids.get(n) : null,
    skipped,
    lastSkippedAt: skipped === 0 ? null : last["lastFiredAt"],
  });
}

async function runSchedule(world: World, taskDraft: Draft): Promise<void> {
  const noOptions = {
    after: [],
    delayed: undefined,
    idempotencyKey: undefined,
    unserved: undefined,
  };
  const spec = specOf(world, { ...taskDraft, ...noOptions });
  const [n, path] = [world.nextNumber(), [world.name("by-hand")]];
  const body = { everyMs: 100, paused: true, task: world.submission(n, spec) };
  await world.expectOk("putSchedule", { path, body });
  const { id } = await world.expectOk("runSchedule", { path });
  const expected = world.model.submit(n, spec);
  if (expected.status === 201) world.ids.set(n, id);
  expect(id).toBe(expected.task && world.id(expected.task));
  expect(await world.expectOk("deleteSchedule", { path })).toMatchObject({ fired: 0 });
}

async function syncSchedules(
  world: World,
  names: readonly string[],
  takeOver = false,
): Promise<void> {
  const { settings } = world.model;
  const owner = world.name("app");
  const definition = { cron: "0 0 29 2 *", task: { type: "scripted" } };
  const stored = (name: string): StoredSchedule | undefined =>
    settings.get(`schedules/${world.name(name)}`);
  const schedules = Object.fromEntries(names.map((name) => [world.name(name), definition]));
  const { status } = await world.call("syncSchedules", { body: { owner, schedules, takeOver } });
  const hasConflict = !takeOver && names.some((name) => stored(name)?.owner === null);
  expect(status).toBe(hasConflict ? 422 : 200);
  if (hasConflict) return;
  for (const name of SCHEDULE_NAMES) {
    const key = `schedules/${world.name(name)}`;
    const paused = stored(name)?.pausedByOperator === true;
    if (names.includes(name))
      settings.set(key, { ...definition, owner, paused, pausedByOperator: paused });
    else if (stored(name)?.owner === owner) settings.delete(key);
  }
}

/** @param drafts each with a choice of earlier items to depend on */
async function submitAtomic(
  world: World,
  drafts: readonly (readonly [Draft, number[]])[],
): Promise<void> {
  const numbers = drafts.map(() => world.nextNumber());
  const items = drafts.map(([one, choices], at) => {
    // The model would expire the task before the next item.
    const spec = specOf(world, { ...one, unserved: one.unserved && "forever" });
    const positions = at === 0 ? [] : choices.map((choice) => choice % at);
    const n = numbers[at] as number;
    const after = [...spec.after.map((other) => world.ids.get(other)), ...positions];
    const { onDependencyFailure } = spec;
    return {
      body: {
        ...world.submission(n, spec),
        ...(after.length > 0 && { after, onDependencyFailure }),
      },
      item: [
        n,
        { ...spec, after: [...spec.after, ...positions.map((p) => numbers[p] as number)] },
      ] as const,
    };
  });
  const { status, body } = await world.call<BatchView & { readonly field?: string }>(
    "submitTasks",
    {
      query: { atomic: true },
      body: items.map((one) => one.body),
    },
  );
  const expected = world.model.submitAtomic(items.map(({ item }) => item));
  if (!Array.isArray(expected)) {
    // It is unspecified whether the key of a removed task is noticed before the faults of earlier items.
    if (status === 410 && expected.status !== 410) return;
    expect([status, body.field?.split(".")[1]]).toEqual([
      expected.status,
      String(expected.position),
    ]);
    return;
  }
  expect(status, JSON.stringify(body)).toBe(200);
  for (const [at, task] of expected.entries()) {
    const id = body.results[at]?.task?.id as string;
    if (task.n === numbers[at]) world.ids.set(task.n, id);
    expect(id).toBe(world.id(task));
  }
}

const children = fc.array(draft, { minLength: 1, maxLength: 3 });

export const WRITES = [
  command("submit", 12, { draft }, async (world, input) => {
    await submit(world, input.draft);
  }),
  command(
    "submitBatch",
    5,
    { drafts: fc.array(draft, { minLength: 1, maxLength: 4 }) },
    async (world, { drafts }) => {
      const items = drafts.map((one) => [world.nextNumber(), specOf(world, one)] as const);
      const body = items.map(([n, spec]) => world.submission(n, spec));
      const { results } = await world.expectOk<BatchView>("submitTasks", { body });
      for (const [at, [n, spec]] of items.entries()) {
        const { status, task } = world.model.submit(n, spec);
        // It is unspecified whether a removed dependency or a key of the same batch is noticed first.
        const isAmbiguous =
          status === 200 &&
          items.some(([other]) => other === task?.n) &&
          spec.after.some((one) => world.model.task(one).isRemoved);
        if (isAmbiguous && results[at]?.error?.status === 422) continue;
        if (status === 201) world.ids.set(n, results[at]?.task?.id as string);
        expect(results[at]).toMatchObject(
          task ? { task: { id: world.id(task) } } : { error: { status } },
        );
      }
    },
  ),
  command(
    "submitAtomic",
    5,
    {
      drafts: fc.array(fc.tuple(draft, fc.array(fc.nat(3), { maxLength: 2 })), {
        minLength: 1,
        maxLength: 4,
      }),
    },
    (world, { drafts }) => submitAtomic(world, drafts),
  ),
  command("submitFamily", 5, { draft, children }, async (world, input) => {
    const parent = await submit(world, { ...input.draft, after: [], autopilot: undefined });
    await world.settle();
    if (parent?.phase === "running") await submitChildren(world, parent, input.children, true);
  }),
  command(
    "children",
    5,
    { at: taskChoice, children, waits: fc.boolean() },
    async (world, input) => {
      const task = pickRunning(world, input.at);
      if (task !== undefined) await submitChildren(world, task, input.children, input.waits);
    },
  ),
  command("step", 5, { at: taskChoice }, async (world, { at }) => {
    const task = pickRunning(world, at);
    if (task !== undefined) await performAction(world, task, { kind: "step" });
  }),
  command(
    "wait",
    4,
    { at: taskChoice, name: eventName, sleeps: rarely(5, true) },
    async (world, { at, name, sleeps }) => {
      const task = pickRunning(world, at);
      if (
        task === undefined ||
        task.actions.some((one) => one.kind === "event" && one.name === name)
      )
        return;
      await performAction(world, task, sleeps ? { kind: "sleep" } : { kind: "event", name });
    },
  ),
  command(
    "end",
    10,
    {
      at: taskChoice,
      ending: fc.constantFrom(...(["complete", "complete", "fail", "reject", "snooze"] as const)),
    },
    (world, { at, ending }) => {
      const task = pickRunning(world, at);
      if (task !== undefined) world.worker.instruct(task, world, ending);
    },
  ),
  command(
    "sendEvent",
    5,
    { at: taskChoice, name: eventName, toSuspended: fc.boolean() },
    async (world, { at, name, toSuspended }) => {
      const task = pick(
        world.model.tasksIncludingRemoved().filter((one) => one.isSuspended || !toSuspended),
        at,
      );
      if (task === undefined) return;
      const value = { event: world.nextNumber() };
      const { status, body } = await world.call("sendEvent", {
        path: [world.id(task), name],
        body: value,
      });
      expect({ status, created: body["created"] }).toEqual(
        world.model.sendEvent(task, name, value),
      );
    },
  ),
  command(
    "cancel",
    6,
    { at: taskChoice, descendants: fc.boolean() },
    async (world, { at, descendants }) => {
      const task = pick(world.model.tasksIncludingRemoved(), at);
      if (task === undefined) return;
      const { status } = await world.call("cancelTask", {
        path: [world.id(task)],
        query: { descendants },
      });
      expect(status).toBe(task.isRemoved ? 404 : isFinished(task) && !descendants ? 409 : 200);
      if (status !== 200) return;
      if (descendants) world.model.cancelWithDescendants([task]);
      else world.model.cancel([task]);
    },
  ),
  command(
    "retry",
    7,
    { at: taskChoice, dependents: fc.boolean(), any: rarely(5, true) },
    async (world, { at, dependents, any }) => {
      const { model } = world;
      const task = pick(
        model.tasksIncludingRemoved().filter((one) => any ?? model.isRetryable(one)),
        at,
      );
      if (task === undefined) return;
      const relatives = dependents ? model.cancelledWith(task) : [];
      const keys = [task, ...relatives].flatMap(({ spec }) => spec.uniqueKey ?? []);
      // It is unspecified which of two relatives gets their unique key.
      if (new Set(keys).size < keys.length) return;
      const { status } = await world.call("retryTask", {
        path: [world.id(task)],
        query: { dependents },
      });
      expect(status).toBe(task.isRemoved ? 404 : model.isRetryable(task) ? 200 : 409);
      if (status === 200) model.retry([task], relatives);
    },
  ),
  command(
    "pause",
    4,
    { queue: queueName, paused: rarely(3, true) },
    async (world, { queue, paused = false }) => {
      await world.expectOk(paused ? "pauseQueue" : "resumeQueue", { path: [world.name(queue)] });
      (world.model.queues.get(world.name(queue)) as QueueRules).paused = paused;
    },
  ),
  command(
    "limit",
    3,
    {
      queue: queueName,
      concurrency: rarely(2, 1, 2, 3),
      keyConcurrency: rarely(2, 1, 2),
      weight: fc.integer({ min: 1, max: 3 }),
    },
    async (world, { queue, concurrency, keyConcurrency, weight }) => {
      const rules = world.model.queues.get(world.name(queue)) as QueueRules;
      const rate = { count: 1_000 * weight, perMs: 1_000, burst: 1_000 };
      const perKey = rules.isOrdered
        ? undefined
        : keyConcurrency === undefined
          ? null
          : { concurrency: keyConcurrency };
      const body = { concurrency, rate, perKey };
      const path = [world.name(queue)];
      await world.expectOk("limitQueue", { path, body });
      await world.expectOk("updateQueue", { path, body: { weight } });
      Object.assign(rules, { concurrency, keyConcurrency });
      world.model.settings.set(`queues/${world.name(queue)}`, { rate, weight });
    },
  ),
  command(
    "putSchedule",
    2,
    { name: scheduleName, hour: fc.nat(3), paused: rarely(2, true, false) },
    async (world, { name, hour, paused }) => {
      const key = `schedules/${world.name(name)}`;
      const body = {
        cron: `0 ${hour} 29 2 *`,
        timezone: "Europe/Berlin",
        task: { type: "scripted", priority: hour },
        paused,
      };
      const { status } = await world.call("putSchedule", { path: [world.name(name)], body });
      expect(status).toBe(world.model.settings.has(key) ? 200 : 201);
      const before: StoredSchedule = world.model.settings.get(key) ?? {};
      const pausedByOperator = before.pausedByOperator === true && paused !== false;
      world.model.settings.set(key, {
        owner: before.owner ?? null,
        ...body,
        paused: paused ?? pausedByOperator,
        pausedByOperator,
      });
    },
  ),
  command(
    "pauseSchedule",
    2,
    { name: scheduleName, resumes: rarely(3, true) },
    async (world, { name, resumes = false }) => {
      const key = `schedules/${world.name(name)}`;
      const before = world.model.settings.get(key);
      const { status } = await world.call(resumes ? "resumeSchedule" : "pauseSchedule", {
        path: [world.name(name)],
      });
      expect(status).toBe(before === undefined ? 404 : 200);
      if (before === undefined) return;
      world.model.settings.set(key, { ...before, paused: !resumes, pausedByOperator: !resumes });
    },
  ),
  command("runSchedule", 1, { draft }, (world, input) => runSchedule(world, input.draft)),
  command(
    "syncSchedules",
    1,
    { names: fc.subarray(SCHEDULE_NAMES), takeOver: rarely(2, true) },
    (world, { names, takeOver }) => syncSchedules(world, names, takeOver),
  ),
  command("deleteSchedule", 1, { name: scheduleName }, async (world, { name }) => {
    const { status } = await world.call("deleteSchedule", { path: [world.name(name)] });
    expect(status).toBe(world.model.settings.delete(`schedules/${world.name(name)}`) ? 200 : 404);
  }),
  command(
    "fireSchedule",
    1,
    { draft, occurrences: fc.integer({ min: 1, max: 2 }) },
    (world, input) => fireSchedule(world, input.draft, input.occurrences),
  ),
  command(
    "expire",
    2,
    { status: fc.constantFrom(...(["completed", "completed", "dead", "cancelled"] as const)) },
    async (world, { status }) => {
      // The in-process nodes share this object, so this is a change of their configuration.
      const limits = world.mesh.config.retention[status];
      const { maxCount } = limits;
      world.model.expire(status);
      limits.maxCount = 0;
      try {
        // Retention sleeps until the log grows.
        await world.expectOk("pauseQueue", { path: ["unused"] });
        await world.settle();
      } finally {
        limits.maxCount = maxCount;
      }
    },
  ),
];
