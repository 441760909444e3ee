// Commands that debounce, edit, find, delete and resend tasks, and override their retention.
import fc from "fast-check";
import { decodeTime } from "ulid";
import { expect } from "vitest";
import { callMesh } from "../../support/mesh-calls.js";
import { submission } from "../../support/queue-fixtures.js";
import { waitFor } from "../../support/wait-for.js";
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
import { isFinished, type Spec, type Task } from "./reference.js";
import { dataOf, HOUR_MS } from "./world.js";
import { performAction, pickRunning, submit } from "./writes.js";

/** Safely within the two minutes for which a submission may be resent. */
const RESEND_MS = 90_000;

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
    await submit(world, { ...input.draft, after: [], unserved: undefined }, { isBrief: true });
  }),
  command("editSuspended", 2, { at: taskChoice }, async (world, { at }) => {
    const { model, worker } = world;
    const task = pickRunning(world, at);
    const run = task && worker.idle.get(task.n)?.run;
    if (task === undefined || run === undefined || model.successors(task).length > 0) return;
    const [version, path] = [world.nextNumber(), [world.id(task)]];
    const name = `edit-${version}`;
    await performAction(world, task, { kind: "event", name, isRaced: true });
    await world.expectOk("editTask", { path, body: { data: dataOf(task.n, version) } });
    Object.assign(task, { version, autopilot: "complete" });
    worker.interrupt(run);
    await waitFor(
      "the run wakes its task",
      async () => (await world.expectOk("getTask", { path })).status !== "scheduled",
    );
    await world.expectOk("sendEvent", { path: [...path, name], body: { version } });
    model.sendEvent(task, name, { version });
  }),
  // The response to an earlier submission was lost. Whatever has happened since, its resend changes nothing.
  command("resend", 4, { at: taskChoice, any: rarely(3, true) }, async (world, { at, any }) => {
    const isResendable = (one: Task): boolean =>
      one.parent === undefined && world.ids.has(one.n) && (any ?? one.isRemoved);
    const task = pick(world.model.tasksIncludingRemoved().filter(isResendable), at);
    if (task === undefined || Date.now() - decodeTime(world.id(task)) > RESEND_MS) return;
    const { queue, uniqueKey = "", debounceKey: key } = task.spec;
    const item = submission({
      ...{ id: world.id(task), type: "scripted", data: JSON.stringify(dataOf(task.n)) },
      ...{ queue, uniqueKey, debounce: key === undefined ? undefined : { key, delayMs: 0 } },
    });
    const { results } = await waitFor("the call succeeds", () =>
      callMesh(world.mesh, "submitTasks", { items: [item], resend: true, brief: true }),
    );
    expect(results[0]?.outcome?.value).toMatchObject({ created: false, task: { id: item.id } });
  }),
];
