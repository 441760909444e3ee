// Commands that compare what the mesh reports with the model.
import fc from "fast-check";
import { expect, vi } from "vitest";
import { EventClient } from "../../support/event-client.js";
import { taskChoice, command, pageSize, pick, queueName, rarely } from "./command.js";
import { isFinished, type Status, type Task } from "./reference.js";
import type { World } from "./world.js";

const STATUSES: Status[] = ["scheduled", "pending", "running", "completed", "dead", "cancelled"];

async function inspectTask(world: World, task: Task, limit: number): Promise<void> {
  const { model } = world;
  const path = [world.id(task)];
  const { status, body } = await world.call("getTask", {
    path,
    query: { consistency: "linearizable" },
  });
  expect(status).toBe(task.isRemoved ? 404 : 200);
  if (task.isRemoved) return;
  expect(body).toMatchObject(world.expected(task));

  const steps = await world.readAllPages("listTaskSteps", "steps", { path });
  const committed = task.outcomes.filter((_, at) => task.actions[at]?.kind === "step");
  expect(
    steps.filter(({ name }) => /^action/.test(name)).flatMap(({ value }) => value ?? []),
  ).toEqual(committed);

  const results = async (relation: string) =>
    (
      await world.readAllPages("listTaskResults", "results", {
        path,
        query: { of: relation, limit },
      })
    ).map((one) => [one.id, one.status]);
  const stateOf = (one: Task) => [world.id(one), one.isRemoved ? "gone" : model.status(one)];
  expect(await results("dependencies")).toEqual(task.spec.after.map((n) => stateOf(model.task(n))));
  if (task.phase !== "completed") {
    expect(Object.fromEntries(await results("children"))).toEqual(
      Object.fromEntries(task.children.map((n) => stateOf(model.task(n)))),
    );
  }

  const { lines } = await world.expectOk("listTaskLogs", { path });
  expect(lines.filter(({ message }: { message: string }) => message !== `task ${task.n}`)).toEqual(
    [],
  );

  const { reasons } = await world.expectOk("whyTask", { path });
  if (model.status(task) === "pending") {
    expect(reasons.map(({ code }: { code: string }) => code)).toContain(model.obstacle(task));
  }
}

async function inspectEvents(world: World, task: Task, from: number): Promise<void> {
  const id = world.id(task);
  const events = new EventClient(world.url("watchEvents", { query: { id, from } }));
  try {
    await vi.waitFor(() => expect(events.statusesOf(id).at(-1)).toBe(world.model.status(task)));
    expect(events.statusesOf(id).slice(0, -1)).not.toContain("completed");
  } finally {
    events.close();
  }
}

export async function inspectSettings(world: World): Promise<void> {
  const { model } = world;
  for (const [name, { paused, concurrency = null, keyConcurrency, isOrdered }] of model.queues) {
    const count = (status: Status) =>
      model.tasks((one) => one.spec.queue === name && model.status(one) === status).length;
    const counts = Object.fromEntries(STATUSES.map((status) => [status, count(status)]));
    const perKey = isOrdered
      ? { ordered: true }
      : keyConcurrency === undefined
        ? null
        : { concurrency: keyConcurrency };
    const expected = {
      paused,
      concurrency,
      perKey,
      counts,
      ...model.settings.get(`queues/${name}`),
    };
    expect(await world.expectOk("getQueue", { path: [name] })).toMatchObject(expected);
  }
  const queues = await world.readAllPages("listQueues", "queues", { query: {} });
  expect(queues.map(({ name }) => name)).toEqual(
    expect.arrayContaining(model.tasks().map(({ spec }) => spec.queue)),
  );
  const schedules = await world.readAllPages("listSchedules", "schedules", { query: {} });
  const sequenceSchedules = schedules.filter(({ name }) => name.startsWith(world.name("")));
  const expected = [...model.settings].filter(([key]) => key.startsWith("schedules/"));
  expect(sequenceSchedules).toHaveLength(expected.length);
  expect(
    Object.fromEntries(sequenceSchedules.map((one) => [`schedules/${one["name"]}`, one])),
  ).toMatchObject(Object.fromEntries(expected));
  expect((await world.expectOk("verify"))["contradictions"]).toEqual([]);
}

export const READS = [
  command("inspectTask", 5, { at: taskChoice, limit: pageSize }, async (world, { at, limit }) => {
    const task = pick(world.model.tasksIncludingRemoved(), at);
    if (task === undefined) return;
    await inspectTask(world, task, limit);
    const from = world.eventsFrom.get(task.n);
    if (from !== undefined && isFinished(task)) await inspectEvents(world, task, from);
  }),
  command(
    "list",
    3,
    {
      queue: queueName,
      status: rarely(2, ...STATUSES),
      key: rarely(3, "k"),
      parent: rarely(4, 0, 1),
      order: fc.constantFrom("newest", "oldest"),
      limit: pageSize,
    },
    async (world, { status, key, order, limit, ...input }) => {
      const { model } = world;
      const queue = world.name(input.queue);
      const parent =
        input.parent === undefined
          ? undefined
          : pick(
              model.tasks(({ children }) => children.length > 0),
              input.parent,
            );
      const query = {
        queue,
        status,
        concurrencyKey: key,
        parent: parent && world.id(parent),
        order,
        limit,
      };
      const expected = model.tasks(
        (task) =>
          task.spec.queue === queue &&
          (status ?? model.status(task)) === model.status(task) &&
          (key ?? task.spec.key) === task.spec.key &&
          (parent === undefined || task.parent === parent.n),
      );
      const listed = (await world.readAllPages("listTasks", "tasks", { query })).map(
        ({ data }) => data.n,
      );
      expect(order === "oldest" ? listed : listed.toReversed()).toEqual(expected.map(({ n }) => n));
    },
  ),
  command("listDeadLetters", 1, { limit: pageSize }, async (world, { limit }) => {
    const dead = world.model.tasks(({ phase }) => phase === "dead");
    const query = { queue: world.queueFilter };
    const deadLetters = await world.readAllPages("listDeadLetters", "deadLetters", {
      query: { ...query, order: "oldest", limit },
    });
    expect(deadLetters.map(({ id }) => id)).toEqual(dead.map((task) => world.id(task)));
    const groups = await world.readAllPages("groupDeadLetters", "groups", { query });
    expect(groups.reduce((sum, { count }) => sum + count, 0)).toBe(dead.length);
  }),
  command("inspectSettings", 1, {}, inspectSettings),
];
