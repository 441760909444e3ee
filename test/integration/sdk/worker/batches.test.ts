import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import type { Client, SubmitOptions } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import {
  type BatchHandler,
  type BatchOptions,
  type BatchTask,
  defineTasks,
  NonRetryableError,
  task,
  type WorkerOptions,
} from "taskmesh/worker";
import { waitFor } from "../../../support/wait-for.js";

/** A batch that is not full does not start within a test. */
const LONG_WAIT_MS = 60_000;

let mesh: TestMesh;
let client: Client;
/** Each test has a type and a queue of its own. */
let type = "";
let calls: number[][] = [];

beforeAll(async () => {
  mesh = await startTestMesh({ acceptUnknownTypes: true });
  client = await mesh.connect();
}, 120_000);
afterEach(() => mesh.reset());
afterAll(() => mesh.stop());

function useType(name: string): void {
  type = name;
  calls = [];
}

function startWorker(
  batch: BatchOptions,
  handler: BatchHandler<number> = (tasks) => tasks.map(({ data }) => data * 2),
  options: Partial<Pick<WorkerOptions, "concurrency" | "middleware" | "handlers" | "log">> = {},
) {
  const recording: BatchHandler = (tasks, context) => {
    calls.push(tasks.map(({ data }) => Number(data)));
    return handler(tasks as readonly BatchTask<number>[], context);
  };
  const handlers = { ...options.handlers, [type]: { batch, handler: recording } };
  return mesh.startWorker({ log: () => undefined, ...options, handlers });
}

function submit(count: number, options: SubmitOptions = {}) {
  const numbers = Array.from({ length: count }, (_, number) => number);
  return Promise.all(
    numbers.map((number) => client.submit(type, number, { queue: type, ...options })),
  );
}

async function finished(handles: readonly { id: string; result(): Promise<unknown> }[]) {
  await Promise.allSettled(handles.map((handle) => handle.result()));
  return Promise.all(handles.map(({ id }) => client.get(id)));
}

async function untilStatus(handles: readonly { id: string }[], status: string): Promise<void> {
  await waitFor(`the tasks are ${status}`, async () => {
    const tasks = await Promise.all(handles.map(({ id }) => client.get(id)));
    return tasks.every((one) => one.status === status);
  });
}

async function why(handle: { id: string } | undefined) {
  const response = await fetch(`${mesh.gateway}/tasks/${handle?.id}/why`);
  return (await response.json()) as {
    reasons: { code: string }[];
  };
}

const sizes = (): number[] => calls.map((call) => call.length);

describe("filling", () => {
  test.each([0, LONG_WAIT_MS])("a backlog fills batches, with a waitMs of %i", async (waitMs) => {
    useType(`backlog-${waitMs}`);
    const handles = await submit(750);
    await startWorker({ size: 250, waitMs }, undefined, { concurrency: 2 });

    const results = await Promise.all(handles.map((handle) => handle.result()));

    expect(results).toEqual(handles.map((_, number) => number * 2));
    expect(sizes()).toEqual([250, 250, 250]);
  });

  test("single submissions fill one batch, however many workers are idle", async () => {
    useType("trickle");
    await Promise.all([1, 2].map(() => startWorker({ size: 3, waitMs: LONG_WAIT_MS })));
    const handles = [await client.submit(type, 1), await client.submit(type, 2)];
    await untilStatus(handles, "running");

    const { reasons } = await why(handles[0]);
    await finished([...handles, await client.submit(type, 3)]);

    expect(reasons).toContainEqual(
      expect.objectContaining({ code: "batch_filling", count: 2, limit: 3 }),
    );
    expect(calls).toEqual([[1, 2, 3]]);
  });

  test("a batch that is not full starts after waitMs", async () => {
    useType("partial");
    await startWorker({ size: 50, waitMs: 20 });

    expect(await (await client.submit(type, 21)).result()).toBe(42);
  });

  test("a batch uses one of the slots that other types use", async () => {
    useType("slots");
    const gate = Promise.withResolvers<undefined>();
    const handles = await submit(6);
    const handlers = { single: () => "ran" };
    await startWorker({ size: 3 }, () => gate.promise, { concurrency: 2, handlers });
    await waitFor("both batches run", () => calls.length === 2);

    const single = await client.submit("single", null);
    const { reasons } = await why(single);
    gate.resolve(undefined);

    expect(reasons[0]?.code).toBe("no_free_slot");
    expect(await single.result()).toBe("ran");
    expect((await finished(handles)).map(({ result }) => result)).toEqual(Array(6).fill(null));
  });
});

describe("failures", () => {
  test("a returned error fails only its task", async () => {
    useType("errors");
    const handles = await submit(3, { maxAttempts: 2 });
    await startWorker({ size: 3 }, (tasks) =>
      tasks.map(({ data, attempt }) => {
        if (data === 1) return new NonRetryableError("invalid");
        return data === 2 && attempt === 1 ? Object.assign(new Error(), { retryAfterMs: 0 }) : data;
      }),
    );

    expect(await finished(handles)).toMatchObject([
      { status: "completed", attempts: 1 },
      { status: "dead", attempts: 1, error: { message: "invalid" } },
      { status: "completed", attempts: 2 },
    ]);
    expect(calls).toEqual([[0, 1, 2], [2]]);
  });

  const poisons = {
    throws: () => Promise.reject(new Error("poison")),
    hangs: () => new Promise<never>(() => undefined),
  };

  test.each([
    ["throws", 1],
    ["throws", 3],
    ["hangs", 3],
  ] as const)(
    "if a task %s, no task has more calls than its %i attempts",
    async (name, maxAttempts) => {
      useType(`${name}-${maxAttempts}`);
      const backoff = { type: "fixed", delayMs: 0 } as const;
      const handles = await submit(8, {
        maxAttempts,
        backoff,
        timeoutMs: name === "hangs" ? 500 : 0,
      });
      await startWorker(
        { size: 8, waitMs: LONG_WAIT_MS },
        (tasks) => (tasks.some(({ data }) => data === 5) ? poisons[name]() : undefined),
        { concurrency: 1 },
      );

      const tasks = await finished(handles);

      const callsOf = (data: unknown) => calls.filter((call) => call.includes(Number(data)));
      expect(tasks.map(({ data }) => callsOf(data).length)).toEqual(
        tasks.map(({ attempts }) => attempts),
      );
      const dead = tasks.filter(({ status }) => status === "dead").map(({ data }) => data);
      expect(dead).toEqual(maxAttempts === 1 ? [0, 1, 2, 3, 4, 5, 6, 7] : [5]);
      expect(callsOf(5).at(-1)).toHaveLength(maxAttempts === 1 ? 8 : 1);
      expect(Math.max(0, ...sizes().slice(1))).toBeLessThanOrEqual(4);
    },
  );

  test.each([
    ["an object", { count: 8 }, "no list"],
    ["a short list", [1], "a list of 1"],
  ])("returning %s repeats nothing", async (name, returned, description) => {
    useType(name.replaceAll(" ", "-"));
    const handles = await submit(8);
    await startWorker({ size: 8 }, () => returned as never);

    const error = {
      name: "UnusableResult",
      message: expect.stringContaining(description) as string,
    };
    expect(await finished(handles)).toMatchObject(
      Array(8).fill({ status: "dead", attempts: 1, error }),
    );
    expect(sizes()).toEqual([8]);
  });

  test("the result of Promise.allSettled is a list of outcomes", async () => {
    useType("settled");
    const handles = await submit(2, { maxAttempts: 1 });
    const send = (data: number) =>
      data === 0 ? Promise.resolve("sent") : Promise.reject(new Error("bounced"));
    await startWorker({ size: 2 }, (tasks) =>
      Promise.allSettled(tasks.map(({ data }) => send(data))),
    );

    expect(await finished(handles)).toMatchObject([
      { status: "completed", result: "sent" },
      { status: "dead", error: { message: "bounced" } },
    ]);
  });

  test.each([
    ["snooze", 1],
    ["retryAfter", 2],
  ] as const)("%s delays every task of the batch", async (method, attempts) => {
    useType(method);
    const handles = await submit(5);
    await startWorker({ size: 5, waitMs: LONG_WAIT_MS }, (_, context) =>
      calls.length === 1 ? context[method](10) : undefined,
    );

    expect(await finished(handles)).toMatchObject(Array(5).fill({ status: "completed", attempts }));
    expect(calls.flat()).toHaveLength(10);
  });

  test("schemas and middleware apply to each task", async () => {
    const tasks = defineTasks({ double: task({ data: z.number(), result: z.number() }) });
    const data = [1, "invalid", 2, 3];
    const handles = await Promise.all(
      data.map((one) => client.submit("double", one, { maxAttempts: 1 })),
    );
    const batches: number[][] = [];
    await mesh.startWorker({
      tasks,
      log: () => undefined,
      middleware: [async ({ data }, _, next) => (data === 3 ? 0 : Number(await next()) + 100)],
      handlers: {
        double: {
          batch: { size: 4 },
          handler: (batch) => {
            batches.push(batch.map(({ data }) => data));
            return batch.map(({ data }) => data * 2);
          },
        },
      },
    });

    expect((await finished(handles)).map(({ result }) => result)).toEqual([102, null, 104, 0]);
    expect(batches).toEqual([[1, 2]]);
  });
});

describe("a task that waits for its batch", () => {
  async function waiting(name: string) {
    useType(name);
    const worker = await startWorker({ size: 3, waitMs: LONG_WAIT_MS });
    const handles = await submit(2);
    await untilStatus(handles, "running");
    return { worker, handles };
  }

  test.each(["pause", "stop"] as const)("returns to its queue on worker.%s()", async (method) => {
    const { worker, handles } = await waiting(`worker-${method}`);

    await worker[method]();

    await untilStatus(handles, "pending");
    expect(calls).toEqual([]);
  });

  test("returns to its queue when that is paused", async () => {
    const { handles } = await waiting("paused");

    await client.queues.pause(type);
    await untilStatus(handles, "pending");
    handles.push(await client.submit(type, 2, { queue: type }));
    await client.queues.resume(type);

    expect(await finished(handles)).toMatchObject(Array(3).fill({ attempts: 1 }));
    expect(calls).toEqual([[0, 1, 2]]);
  });

  test("is left out if it is cancelled", async () => {
    const { handles } = await waiting("cancelled");

    await client.cancel(handles[0]?.id ?? "");
    await finished([...handles, await client.submit(type, 2, { queue: type })]);

    expect(calls).toEqual([[1, 2]]);
  });
});

test("a cancellation aborts its task, and the last one aborts the batch and frees the slot", async () => {
  useType("aborted");
  const handles = await submit(2);
  const started = Promise.withResolvers<AbortSignal[]>();
  const hang: BatchHandler<number> = (tasks, { signal }) => {
    started.resolve([...tasks.map((one) => one.signal), signal]);
    return calls.length === 1 ? new Promise<never>(() => undefined) : undefined;
  };
  await startWorker({ size: 2 }, hang, { concurrency: 1 });
  const signals = await started.promise;

  await client.cancel(handles[0]?.id ?? "");
  await waitFor("the task is aborted", () => signals[0]?.aborted);
  expect(signals.map(({ aborted }) => aborted)).toEqual([true, false, false]);
  await client.cancel(handles[1]?.id ?? "");

  expect(await (await client.submit(type, 3)).result()).toBeNull();
  expect(signals.map(({ aborted }) => aborted)).toEqual([true, true, true]);
});
