// Commands that check which task starts, and when: priorities, rate limits and waits for descendants.
import fc from "fast-check";
import { expect } from "vitest";
import { command, type Draft, draft, specOf } from "./command.js";
import type { QueueRules, Spec, Task } from "./reference.js";
import { HOUR_MS, type World } from "./world.js";
import { submit } from "./writes.js";

/** Only its queue's limits can keep such a task from starting. */
const RUNNABLE = {
  ...{ queue: "plain" as const, after: [], key: undefined, uniqueKey: undefined },
  ...{ idempotencyKey: undefined, unserved: undefined, delayed: undefined, autopilot: undefined },
};

async function submitRunnable(world: World, taskDraft: Draft, spec?: Partial<Spec>): Promise<Task> {
  const task = await submit(world, { ...taskDraft, ...RUNNABLE }, spec);
  await world.settle();
  return task as Task;
}

/** Returns the name of a queue that gets these limits on first use, and that no other command submits to. */
async function limitedQueue(
  world: World,
  name: string,
  body: object,
  rules: Partial<QueueRules>,
): Promise<string> {
  const queue = world.name(name);
  if (world.model.queues.has(queue)) return queue;
  await world.expectOk("limitQueue", { path: [queue], body });
  world.model.queues.set(queue, { paused: false, isOrdered: false, ...rules });
  return queue;
}

export const SCHEDULING = [
  command(
    "priorities",
    1,
    // At most two tasks share a priority, because the leader's window holds no more here.
    { draft, priorities: fc.shuffledSubarray([0, 4, 4, 5, 9, 9], { minLength: 2, maxLength: 4 }) },
    async (world, input) => {
      const queue = await limitedQueue(world, "serial", { concurrency: 1 }, { concurrency: 1 });
      const blocker = await submitRunnable(world, input.draft, { queue });
      const tasks: Task[] = [];
      for (const priority of input.priorities)
        tasks.push(
          await submitRunnable(world, input.draft, { queue, priority, autopilot: "complete" }),
        );
      world.worker.instruct(blocker, world, "complete");
      const views = (await world.settle()).filter(({ data }) => data.n > blocker.n);
      expect(
        views.toSorted((a, b) => Number(a["fence"]) - Number(b["fence"])).map(({ data }) => data.n),
        "the order of the starts",
      ).toEqual(tasks.toSorted((a, b) => b.spec.priority - a.spec.priority).map(({ n }) => n));
    },
  ),
  command(
    "rateLimited",
    4,
    { draft, burst: fc.integer({ min: 1, max: 3 }) },
    async (world, { burst, ...input }) => {
      const rate = { count: 1, perMs: HOUR_MS, burst };
      const queue = await limitedQueue(world, "metered", { rate }, { startsLeft: burst });
      // These handlers never wait, because a wait that is already satisfied may or may not cost a start.
      await submitRunnable(world, input.draft, {
        queue,
        autopilot: input.draft.autopilot ?? "fail",
      });
    },
  ),
  // Builds a line of descendants, of which only the last is still unfinished.
  command(
    "waitForDescendants",
    2,
    { draft, depth: fc.integer({ min: 2, max: 3 }) },
    async (world, input) => {
      const spec = specOf(world, { ...input.draft, ...RUNNABLE });
      let parent = await submitRunnable(world, input.draft);
      for (let level = 0; level < input.depth && parent.phase === "running"; level += 1) {
        const n = world.nextNumber();
        parent.actions.push({ kind: "child", n, spec });
        if (level === 0) parent.actions.push({ kind: "children", descendants: true });
        parent.autopilot = "complete";
        world.worker.instruct(parent, world);
        await world.settle();
        parent = world.model.task(n);
      }
    },
  ),
];
