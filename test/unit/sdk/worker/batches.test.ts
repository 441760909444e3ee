import { expect, expectTypeOf, test } from "vitest";
import { fakeContext, runBatch } from "taskmesh/testing";
import { type BatchHandler, createWorker, defineTasks, task, workflow } from "taskmesh/worker";

const nodes = ["127.0.0.1:1"];
const handler = (): undefined => undefined;

test.each([
  [{ a: { batch: { size: 0 }, handler } }, "handlers.a.batch.size must be a whole number from 1"],
  [{ a: { batch: { size: 1_001 }, handler } }, "from 1 to 1000"],
  [{ a: { batch: { size: 2, waitMs: -1 }, handler } }, "handlers.a.batch.waitMs must be"],
  [{ a: { batch: { size: 2, wait: 1 }, handler } }, "waitMs"],
  [{ a: { batch: { size: 2 }, handler, thread: true } }, "thread"],
  [{ a: { batch: 2, handler } }, "handlers.a must be a function, or { batch: { size }, handler }"],
  [{ a: null }, "handlers.a must be a function"],
  [{ a: { batch: { size: 2 }, handler: workflow(handler) } }, "cannot be a workflow"],
  [{ "*": { batch: { size: 2 }, handler } }, "cannot take batches"],
  [{ a: { batch: { size: 501 }, handler } }, "set concurrency.types.a"],
])("createWorker rejects %j", (handlers, message) => {
  expect(() => createWorker({ nodes, concurrency: 20, handlers } as never)).toThrow(message);
});

test("setConcurrency rejects more slots than the batches allow", () => {
  const worker = createWorker({ nodes, handlers: { a: { batch: { size: 1_000 }, handler } } });

  expect(() => worker.setConcurrency(11)).toThrow("at most 10000");
});

test("defineTasks types the data and the outcomes", () => {
  const tasks = defineTasks({ count: task<{ text: string }, number>(), store: task<string>() });
  const batch = { size: 2 };
  createWorker({
    nodes,
    tasks,
    handlers: {
      count: {
        batch,
        handler: (list) => list.map(({ data }) => data.text.length || new Error("empty")),
      },
      store: {
        batch,
        handler: async (list) => {
          await Promise.resolve();
          expectTypeOf(list[0]?.data).toEqualTypeOf<string | undefined>();
        },
      },
    },
  });
  expectTypeOf<() => number[]>().toExtend<BatchHandler<unknown, number>>();
  expectTypeOf<() => string[]>().not.toExtend<BatchHandler<unknown, number>>();
  expectTypeOf(handler).not.toExtend<BatchHandler<unknown, number>>();
});

test("runBatch returns each task's outcome, and the contexts record what the tasks report", async () => {
  const contexts = [fakeContext(), fakeContext()];
  const invalid = new Error("invalid");
  const dates: BatchHandler<number> = async (tasks, context) => {
    await context.limits.block("llm", 1.5);
    for (const { data, stream } of tasks) stream(data);
    return tasks.map(({ data }) => (data < 0 ? invalid : new Date(data)));
  };

  expect(await runBatch(dates, [0, -1], contexts)).toEqual(["1970-01-01T00:00:00.000Z", invalid]);
  expect(contexts.map(({ streamed }) => streamed)).toEqual([[0], [-1]]);
  expect(contexts[0]?.blocked).toEqual({ llm: 2 });
});

test.each<[string, BatchHandler, string]>([
  ["returns too few outcomes", () => [1], "returned a list of 1 for a batch of 2"],
  ["returns no list", () => ({}) as never, "returned no list"],
  ["reorders its tasks", (tasks) => (tasks as unknown[]).reverse(), "read only"],
  [
    "catches its snooze",
    (_, context) => {
      expect(() => context.snooze(5)).toThrow();
    },
    "snoozed for 5 ms",
  ],
])("runBatch throws if the handler %s", async (_, batchHandler, message) => {
  await expect(runBatch(batchHandler, [1, 2])).rejects.toThrow(message);
});
