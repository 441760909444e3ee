import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import type {
  Executor,
  ExecutorOptions,
} from "../../../../src/worker/attempts/executor/executor.js";
import type { LogLine } from "../../../../src/worker/attempts/log-line.js";
import type { ThreadPoolOptions } from "../../../../src/worker/threads/thread-pool.js";
import { loadUserTypes } from "../../../../src/worker/attempts/user-module.js";
import {
  assignmentOf,
  harnessWith,
  type Harness,
  registryOfUser,
  threadPool,
} from "../../../support/worker/support.js";

const MODULE = `
import { isMainThread } from "node:worker_threads";
const thread = (handler) => ({ handler, thread: true });
const spin = (until) => { while (!until()) Math.sqrt(2); };
export default {
  where: thread(() => ({ isMainThread })),
  context: thread(async (task, { fence, attempt, log, progress, signal }) => {
    log.info("hello", { a: 1 });
    log.error("bad");
    progress(10);
    progress(20);
    return { task, fence, attempt, aborted: signal.aborted };
  }),
  loud: thread((task, { log }) => { for (let n = 0; n < 50_000; n += 1) log.info("line " + n); }),
  forever: thread((task, { progress }) => { progress(1); spin(() => false); }),
  polite: thread(async (task, { log, progress, signal }) => {
    progress(1);
    await new Promise((resolve) => signal.addEventListener("abort", resolve));
  }),
  spinning: thread((task, ctx) => { ctx.progress(1); spin(() => ctx.signal.aborted); }),
  broken: thread(() => { throw new RangeError("too far"); }),
  final: thread(() => { throw Object.assign(new Error("no use"), { name: "NonRetryableError" }); }),
  exits: thread((task, { log }) => { log.warn("last words"); process.exit(3); }),
  hungry: thread(() => { const kept = []; for (;;) kept.push(Array.from({ length: 1_000 }, () => ({}))); }),
  "throws later": thread(() => { setTimeout(() => { throw new Error("left behind"); }, 500); }),
  kills: thread(() => process.kill(process.pid)),
  "changes timers": thread(() => {
    globalThis.setTimeout = globalThis.clearTimeout = () => { throw new Error("changed"); };
  }),
  uncaught: thread(() => new Promise(() => setTimeout(() => { throw new Error("loose"); }))),
};
`;

let folder = "";
let userModule = "";

beforeAll(async () => {
  folder = await mkdtemp(join(tmpdir(), "taskmesh-threads-"));
  userModule = join(folder, "handlers.mjs");
  await writeFile(userModule, MODULE);
});
afterAll(async () => {
  await rm(folder, { recursive: true, force: true });
});

interface ThreadHarness extends Harness {
  readonly lines: LogLine[];
  readonly progress: number[];
  /** Runs a task and returns its reported outcome. */
  outcome(type: string, overrides?: Parameters<typeof assignmentOf>[1]): Promise<unknown>;
}

async function threadHarness(
  options: Partial<ThreadPoolOptions> = {},
  executorOptions: Partial<ExecutorOptions> = {},
): Promise<ThreadHarness> {
  const lines: LogLine[] = [];
  const progress: number[] = [];
  const harness = harnessWith(
    {},
    {
      handlers: registryOfUser(await loadUserTypes(userModule)),
      places: { thread: threadPool({ userModule, ...options }) },
      line: (_assignment, line) => lines.push(line),
      progress: (_taskId, _fence, percent) => progress.push(percent ?? -1),
      ...executorOptions,
    },
  );
  onTestFinished(() => harness.executor.stop(0));
  const outcome: ThreadHarness["outcome"] = async (type, overrides) => {
    const assignment = assignmentOf(type, overrides);
    harness.executor.run(assignment);
    return vi.waitFor(
      () => {
        const report = harness.reports.find(({ taskId }) => taskId === assignment.taskId);
        expect(report).toBeDefined();
        return report?.outcome;
      },
      { timeout: 20_000 },
    );
  };
  return { ...harness, lines, progress, outcome };
}

async function startAndWait({ executor, progress }: ThreadHarness, type: string): Promise<void> {
  executor.run(assignmentOf(type));
  await vi.waitFor(() => expect(progress).toEqual([1]), { timeout: 20_000 });
}

function expectIdle({ executor }: { readonly executor: Executor }): void {
  expect(executor.counts()).toMatchObject({ running: 0, waiting: 0 });
}

describe("a handler in a thread", () => {
  test("runs outside the node's main thread", async () => {
    const harness = await threadHarness();
    expect(await harness.outcome("where")).toMatchObject({ value: '{"isMainThread":false}' });
  });

  test("gets its task and context, and its logs and progress arrive before its result", async () => {
    const harness = await threadHarness();
    const outcome = await harness.outcome("context", { fence: 12, attempt: 3, dataJson: "[1]" });
    const { value } = outcome as { readonly value: string };
    expect(JSON.parse(value)).toEqual({
      task: {
        id: "t1",
        type: "context",
        data: [1],
        queue: "default",
        priority: 5,
        attempt: 3,
        metadata: {},
        createdAt: expect.any(String) as unknown,
      },
      fence: 12,
      attempt: 3,
      aborted: false,
    });
    expect(harness.progress).toEqual([10, 20]);
    expect(harness.lines).toMatchObject([
      { level: "info", message: "hello", fieldsJson: '{"a":1}' },
      { level: "error", message: "bad", fieldsJson: "" },
    ]);
  });

  test("cannot flood the node with log lines, and reports how many were dropped", async () => {
    const harness = await threadHarness();
    await harness.outcome("loud");
    expect(harness.lines.length).toBeLessThan(10_000);
    expect(harness.lines.at(-1)?.message).toMatch(/\d+ lines dropped/);
  });

  test("fails with its own error, without a retry if that is non-retryable", async () => {
    const harness = await threadHarness();
    expect(await harness.outcome("broken", { taskId: "a" })).toMatchObject({
      value: {
        error: {
          name: "RangeError",
          message: "too far",
          stack: expect.stringContaining("handlers.mjs") as unknown,
        },
        retryable: true,
      },
    });
    expect(await harness.outcome("final", { taskId: "b" })).toMatchObject({
      value: { error: { message: "no use" }, retryable: false },
    });
  });

  test.each(["polite", "spinning"])("receives an abort: %s", async (type) => {
    const harness = await threadHarness({ maxThreads: 1 });
    await startAndWait(harness, type);
    expect(harness.executor.abort("t1", 7, "cancelled")).toBe(true);
    // The grace period is a minute, so the only thread can be free only if the handler has returned.
    expect(await harness.outcome("where", { taskId: "next" })).toMatchObject({ $case: "result" });
    expect(harness.reports).toHaveLength(1);
  });

  test("that never stops is terminated, and its thread is replaced", async () => {
    const harness = await threadHarness({ maxThreads: 1, abortGraceMs: 50 });
    await startAndWait(harness, "forever");
    harness.executor.abort("t1", 7, "lease-lost");
    expectIdle(harness);
    expect(await harness.outcome("where", { taskId: "next" })).toMatchObject({ $case: "result" });
  });

  test("that never stops still times out", async () => {
    const harness = await threadHarness({ abortGraceMs: 50 });
    expect(await harness.outcome("forever", { timeoutMs: 100 })).toMatchObject({
      value: { timedOut: true },
    });
  });

  test("that exits its thread fails only its own attempt, and its last log line is kept", async () => {
    const harness = await threadHarness();
    await startAndWait(harness, "polite");
    expect(await harness.outcome("exits", { taskId: "bad" })).toMatchObject({
      value: {
        error: { name: "ThreadEnded", message: expect.stringContaining("code: 3") as unknown },
        retryable: true,
      },
    });
    expect(harness.lines.map(({ message }) => message)).toEqual(["last words"]);
    expect(harness.executor.counts()).toMatchObject({ running: 1 });
    expect(await harness.outcome("where", { taskId: "next" })).toMatchObject({ $case: "result" });
  });

  test("that runs out of memory fails only its own attempt", async () => {
    const harness = await threadHarness({ heapMb: 32 });
    expect(await harness.outcome("hungry", { taskId: "bad" })).toMatchObject({
      value: {
        error: { name: "ThreadEnded", message: expect.stringContaining("memory") as unknown },
        retryable: true,
      },
    });
    expect(await harness.outcome("where", { taskId: "next" })).toMatchObject({ $case: "result" });
  });

  test("that throws an uncaught exception fails with that error", async () => {
    const harness = await threadHarness();
    expect(await harness.outcome("uncaught")).toMatchObject({
      value: { error: { message: "loose" }, retryable: true },
    });
  });

  test("that throws after it returns is blamed, and the next task in its thread is handed back", async () => {
    const harness = await threadHarness({ maxThreads: 1 });
    await harness.outcome("throws later");
    expect(await harness.outcome("polite", { taskId: "next" })).toEqual({
      $case: "handedBack",
      value: "throws later (task t1) terminated the thread after its attempt finished: left behind",
    });
  });

  test("that signals its own process fails with the reason, without affecting the node", async () => {
    const harness = await threadHarness();
    expect(await harness.outcome("kills")).toMatchObject({
      value: {
        error: { message: expect.stringMatching(/process.kill.* signal the node/) as unknown },
      },
    });
  });

  test("that replaces the global timers does not affect the runtime", async () => {
    const harness = await threadHarness();
    expect(await harness.outcome("changes timers")).toMatchObject({ $case: "result" });
  });

  test("waits for a free thread while other tasks overtake it", async () => {
    const harness = await threadHarness({ maxThreads: 1 }, { slots: 4 });
    await startAndWait(harness, "polite");
    harness.executor.run(assignmentOf("where", { taskId: "second" }));
    await harness.outcome("process", { taskId: "other" });
    expect(harness.executor.counts()).toMatchObject({ running: 1, waiting: 1 });
    harness.executor.abort("t1", 7, "cancelled");
    await vi.waitFor(() => {
      expect(harness.reports.map(({ taskId }) => taskId)).toEqual(["other", "second"]);
    });
  });

  test("is terminated when the node stops", async () => {
    const harness = await threadHarness({ abortGraceMs: 50 });
    await startAndWait(harness, "forever");
    await harness.executor.stop(0);
    expect(harness.reports).toMatchObject([{ outcome: { $case: "handedBack" } }]);
  });
});
