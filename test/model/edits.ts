// Commands that debounce, edit, find and delete tasks, and override their retention.
import fc from "fast-check";
import { expect } from "vitest";
import {
  taskChoice,
  command,
  draft,
  pageSize,
  pick,
  queueName,
  rarely,
  specOf,
} from "./command.js";
import { isFinished, type Spec } from "./reference.js";
import { dataOf, HOUR_MS } from "./world.js";

const INDEPENDENT = {
  after: [],
  uniqueKey: undefined,
  idempotencyKey: undefined,
  unserved: undefined,
};

export const EDITS = [
  command(
    "debounce",
    8,
    { draft, key: fc.constantFrom("d", "d", "e"), isLong: rarely(3, true) },
    async (world, { key, isLong, ...input }) => {
      const { model } = world;
      const n = world.nextNumber();
      const spec: Spec = {
        ...specOf(world, {
          ...input.draft,
          ...INDEPENDENT,
          delayed: isLong,
          onDependencyFailure: "run",
        }),
        debounceKey: world.name(`${input.draft.queue}-${key}`),
      };
      // The worker identifies a task by the number in its data.
      const target = model.mergeTarget(spec);
      const { status, body } = await world.call("submitTask", {
        body: {
          ...world.submission(n, { ...spec, isDelayed: false }),
          data: dataOf(target?.n ?? n, n),
          deadlineMs: undefined,
          debounce: { key: spec.debounceKey, delayMs: spec.isDelayed ? HOUR_MS : 0 },
        },
      });
      if (target === undefined) world.ids.set(n, body.id);
      expect([status, body.id]).toEqual([target ? 200 : 201, world.id(model.debounce(n, spec))]);
    },
  ),
  command(
    "edit",
    7,
    {
      at: taskChoice,
      any: rarely(5, true),
      hasData: fc.boolean(),
      priority: rarely(2, 0, 2, 8),
      isDelayed: rarely(2, false, false, true),
    },
    async (world, { at, any, hasData, priority, isDelayed }) => {
      const { model } = world;
      const task = pick(
        model.tasksIncludingRemoved().filter(({ phase }) => any ?? phase === "waiting"),
        at,
      );
      if (task === undefined) return;
      const version =
        hasData || (priority ?? isDelayed) === undefined ? world.nextNumber() : undefined;
      const delayMs = isDelayed === undefined ? undefined : Number(isDelayed) * HOUR_MS;
      const { status } = await world.call("editTask", {
        path: [world.id(task)],
        body: { data: version && dataOf(task.n, version), priority, delayMs },
      });
      expect(status).toBe(model.edit(task, { version, priority, isDelayed }));
    },
  ),
  command("delete", 3, { at: taskChoice, isBulk: fc.boolean() }, async (world, { at, isBulk }) => {
    const task = pick(world.model.tasksIncludingRemoved(), at);
    if (task === undefined) return;
    const isDeletable = !task.isRemoved && isFinished(task) && !world.model.isHeld(task);
    if (isBulk) {
      const body = { action: "delete", ids: [world.id(task)] };
      expect((await world.expectOk("changeTasks", { body })).count).toBe(Number(isDeletable));
    } else {
      const { status } = await world.call("deleteTask", { path: [world.id(task)] });
      expect(status).toBe(task.isRemoved ? 404 : isDeletable ? 200 : 409);
    }
    task.isRemoved ||= isDeletable;
  }),
  command(
    "findByKey",
    2,
    { queue: queueName, limit: pageSize },
    async (world, { queue, limit }) => {
      for (const [field, name] of [
        ["uniqueKey", "u"],
        ["debounceKey", "d"],
      ] as const) {
        const key = world.name(`${queue}-${name}`);
        const found = await world.readAllPages("listTasks", "tasks", {
          query: { [field]: key, order: "oldest", limit },
        });
        const expected = world.model.tasks(({ spec }) => spec[field] === key);
        expect(found.map(({ id }) => id)).toEqual(expected.map((task) => world.id(task)));
      }
    },
  ),
  command("submitBrief", 1, { draft }, async (world, input) => {
    const n = world.nextNumber();
    const spec = { ...specOf(world, { ...input.draft, ...INDEPENDENT }), isBrief: true };
    world.ids.set(n, (await world.expectOk("submitTask", { body: world.submission(n, spec) })).id);
    world.model.submit(n, spec);
  }),
];
