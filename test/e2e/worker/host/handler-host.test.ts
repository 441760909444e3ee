// Tests user handlers in a host thread or process, which isolates the node from their faults.
import { describe, expect, test, vi } from "vitest";
import { failureIn, hostHarness, startHost } from "../../../support/worker/host-harness.js";

const MODULE = `
import { execSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { isMainThread, threadId } from "node:worker_threads";
const BLOCKED = new URL("blocked", import.meta.url);
const block = (ms) => { const until = performance.now() + ms; while (performance.now() < until); };
const later = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const stopped = ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", resolve));
const counted = {};
export default {
  where: () => ({ isMainThread, threadId, pid: process.pid }),
  context: async (task, { fence, attempt, log, progress, signal }) => {
    log.info("hello", { a: 1 });
    progress(10);
    progress(20);
    return { task, fence, attempt, aborted: signal.aborted };
  },
  polite: async (task, ctx) => { ctx.progress(1); await stopped(ctx); ctx.log.info("never heard"); },
  blocks: async (task, ctx) => { ctx.progress(1); await later(1); block(task.data); return "done"; },
  "blocks at once": (task, ctx) => { ctx.progress(1); block(task.data); return "done"; },
  forever: async (task, ctx) => { ctx.progress(1); await later(1); writeFileSync(BLOCKED, ""); for (;;); },
  spinning: (task, ctx) => { ctx.progress(1); while (!ctx.signal.aborted); },
  exits: async () => { await later(1); process.exit(3); },
  uncaught: () => { setTimeout(() => { throw new RangeError("loose"); }); return later(60_000); },
  unhandled: () => { Promise.reject(new TypeError("adrift")); return later(60_000); },
  hungry: async (task, ctx) => {
    ctx.progress(1);
    await later(50);
    const kept = [];
    for (;;) kept.push(Array.from({ length: 1_000 }, () => ({})));
  },
  swells: async () => { await later(1); const one = []; for (;;) one.push(1); },
  prints: () => { console.log("to the log"); console.error("as well"); for (let n = 0; n < 5_000; n += 1) console.log(n); },
  crashes: () => execSync("kill -9 " + process.pid),
  quick: () => 1,
};
`;

const BLOCK_MS = 1_000;
/** Long compared with the stalls of a node on a busy machine. */
const LEASE_MS = 2_000;

// In a thread, V8 terminates the whole process if one allocation exceeds the remaining heap.
test("a host process protects its node from an array that outgrows the heap in one allocation", async () => {
  const harness = await hostHarness(MODULE, { isolation: "process", heapMb: 48 });

  const { error } = failureIn(await harness.outcome("swells"));

  expect(error?.message).toContain("swells (task swells) filled the heap");
  expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
});

test("a type's middleware wraps its handler", async () => {
  const harness = await hostHarness(
    "export default { sum: { handler: () => 1, middleware: [async (task, ctx, next) => (await next()) + 1] } };",
  );

  expect(await harness.outcome("sum")).toEqual({ $case: "result", value: "2" });
});

describe.each(["thread", "process"] as const)("a handler host that is a %s", (isolation) => {
  test("runs handlers outside the node with their context, and delivers logs and progress first", async () => {
    const harness = await hostHarness(MODULE, { isolation });

    const where = await harness.outcome("where");
    const context = await harness.outcome("context", { fence: 12, attempt: 3, dataJson: "[1]" });

    const { isMainThread, pid } = JSON.parse((where as { readonly value: string }).value) as {
      readonly isMainThread: boolean;
      readonly pid: number;
    };
    expect({ isMainThread, isOurs: pid === process.pid }).toEqual({
      isMainThread: isolation === "process",
      isOurs: isolation === "thread",
    });
    expect(JSON.parse((context as { readonly value: string }).value)).toEqual({
      task: {
        id: "context",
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
    ]);
  });

  test("forwards an abort, and ignores the handler's later output", async () => {
    const harness = await hostHarness(MODULE, { isolation });
    harness.start("polite");
    await harness.waitUntilRunning();

    expect(harness.executor.abort("polite", 7, "cancelled")).toBe(true);

    expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
    expect(harness.lines).toEqual([]);
    expect(harness.reports).toHaveLength(1);
  });

  test.each(["blocks", "blocks at once"])(
    "tolerates a handler that %s without stalling the node, and reports its type",
    async (type) => {
      const harness = await hostHarness(MODULE, { isolation });
      harness.start(type, { dataJson: `${BLOCK_MS}` });
      await harness.waitUntilRunning();

      const builtinOutcome = await harness.outcome("process", { taskId: "in the node" });

      expect(builtinOutcome).toMatchObject({ $case: "result" });
      expect(harness.reports.map(({ taskId }) => taskId)).toEqual(["in the node"]);
      expect(await harness.waitForOutcome(type)).toEqual({ $case: "result", value: '"done"' });
      const [blocking] = harness.host.status().blockingTypes;
      expect(blocking).toMatchObject({ type, count: 1 });
      expect(harness.logged.join()).toContain("thread: true");
    },
  );

  test("is restarted if it blocks for too long, and the attempt fails with the reason", async () => {
    const harness = await hostHarness(MODULE, { isolation, maxBlockMs: 300 });

    const { error, retryable } = failureIn(await harness.outcome("forever"));

    expect(error?.name).toBe("HandlerHostEnded");
    expect(error?.message).toMatch(
      /^forever \(task forever\) blocked its thread for \d+ ms; give it `thread: true`$/,
    );
    expect(retryable).toBe(true);
    expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
  });

  test("is terminated only once a handler that blocks it is aborted", async () => {
    const harness = await hostHarness(MODULE, { isolation, abortGraceMs: 200 });
    harness.start("forever");
    await harness.waitUntilBlocked();
    harness.start("quick", { taskId: "unheard" });
    harness.executor.abort("forever", 7, "lease-lost");
    const queuedOutcome = await harness.waitForOutcome("unheard");
    await vi.waitFor(() => expect(harness.logged.join()).toContain("blocked its thread"), {
      timeout: 10_000,
    });

    // If the host was already known to be unresponsive, as on a busy machine, the task waited for the next
    // host.
    expect(["handedBack", "result"]).toContain(queuedOutcome?.$case);
    expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
    expect(harness.reports.map(({ taskId }) => taskId)).toEqual(["unheard", "quick"]);
  });

  test("restarts after process.exit, fails that attempt and hands back the others", async () => {
    const harness = await hostHarness(MODULE, { isolation });
    harness.start("polite");
    await harness.waitUntilRunning();

    const { error, retryable } = failureIn(await harness.outcome("exits"));

    expect(error?.message).toBe(
      "exits (task exits) called process.exit(3); return or throw instead",
    );
    expect(retryable).toBe(true);
    expect(await harness.waitForOutcome("polite")).toEqual({
      $case: "handedBack",
      value: "the handler host exited: exits (task exits) called process.exit(3)",
    });
    expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
  });

  test.each([
    ["uncaught", "RangeError", /threw an uncaught exception: loose; await or catch/],
    ["unhandled", "TypeError", /caused an unhandled promise rejection: adrift; await/],
  ])("restarts after an %s error, which fails its attempt", async (type, name, message) => {
    const harness = await hostHarness(MODULE, { isolation });
    harness.start("polite");
    await harness.waitUntilRunning();

    const { error } = failureIn(await harness.outcome(type));

    expect(error).toMatchObject({ name, message: expect.stringMatching(message) as unknown });
    expect(error?.stack).toContain("handlers.mjs");
    expect(await harness.waitForOutcome("polite")).toMatchObject({ $case: "handedBack" });
    expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
  });

  test("fails only the attempt that fills its heap", async () => {
    const harness = await hostHarness(MODULE, { isolation, heapMb: 48 });

    const { error } = failureIn(await harness.outcome("hungry"));

    expect(error?.message).toContain("hungry (task hungry) filled the heap");
    expect(error?.message).toContain("nodes.heapMb");
    expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
  });

  test(
    "reports every attempt as lost if one of several fills its heap",
    { timeout: 60_000 },
    async () => {
      const harness = await hostHarness(MODULE, { isolation, heapMb: 48 });
      harness.start("polite");
      await harness.waitUntilRunning();

      const lost = await harness.outcome("hungry");

      expect(lost).toMatchObject({
        $case: "lost",
        value: expect.stringMatching(/while running polite, hungry: filled the heap/) as unknown,
      });
      expect(await harness.waitForOutcome("polite")).toEqual(lost);
    },
  );

  test("forwards console output to the node's log, up to a limit", async () => {
    const harness = await hostHarness(MODULE, { isolation });
    await harness.outcome("prints");

    await vi.waitFor(() => expect(harness.logged).toContain("to the log"));
    expect(harness.logged).toContain("as well");
    expect(harness.logged.length).toBeLessThan(2_000);
  });

  test("waits for aborted handlers before it stops with its node", async () => {
    const harness = await hostHarness(MODULE, { isolation });
    harness.start("polite");
    await harness.waitUntilRunning();

    await harness.executor.stop(0);

    expect(harness.reports).toMatchObject([{ outcome: { $case: "handedBack" } }]);
    expect(harness.logged).toEqual([]);
  });

  test("hands back its attempts if its node's lease expires", async () => {
    const harness = await hostHarness(MODULE, { isolation });
    harness.start("polite");
    await harness.waitUntilRunning();

    harness.host.setLease(100);

    expect(await harness.waitForOutcome("polite")).toMatchObject({
      $case: "handedBack",
      value: expect.stringContaining("lease") as unknown,
    });
  });

  test("keeps its attempts if it was blocked while its node renewed the lease", async () => {
    const harness = await hostHarness(MODULE, { isolation });
    const renewalTimer = setInterval(() => harness.host.setLease(LEASE_MS), 50);
    const outcome = await harness.outcome("blocks", { dataJson: `${LEASE_MS + BLOCK_MS}` });
    clearInterval(renewalTimer);

    expect(outcome).toEqual({ $case: "result", value: '"done"' });
  });
});

describe("a handler host whose module", () => {
  test.each([
    ["does not load", "throw new Error('broken inside');", "failed_to_load", "broken inside"],
    ["has no types", "export default 5;", "not_an_object", "must be an object"],
    [
      "exits the host",
      "process.exit(4);",
      "failed_to_load",
      "exited while loading it: called process.exit(4)",
    ],
  ])("%s is rejected with the reason", async (_name, source, code, text) => {
    await expect(startHost(source)).rejects.toMatchObject({
      name: "UserModuleError",
      code,
      message: expect.stringContaining(text) as unknown,
    });
  });

  test("blocks for 13 s while loading, as on an overloaded machine, still starts", async () => {
    const block = "Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 13_000);";
    await expect(startHost(`${block} export default { slow: () => 1 };`)).resolves.toBeDefined();
  });
});

describe("a handler host", () => {
  test("delivers an abort to a handler that never yields", async () => {
    const harness = await hostHarness(MODULE);
    harness.start("spinning");
    await harness.waitUntilRunning();
    harness.executor.abort("spinning", 7, "cancelled");

    expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
  });

  test("fails the running attempt if its process is killed", async () => {
    const harness = await hostHarness(MODULE, { isolation: "process" });

    const { error } = failureIn(await harness.outcome("crashes"));

    expect(error?.message).toContain("its process was killed by SIGKILL");
    expect(await harness.outcome("quick")).toEqual({ $case: "result", value: "1" });
  });

  test("that keeps exiting restarts with backoff, hands back its tasks and reports why", async () => {
    const harness = await hostHarness(MODULE);
    const problems: string[] = [];
    harness.host.onStatusChange(() => {
      const { isUnavailable, problem } = harness.host.status();
      if (isUnavailable && !problems.includes(problem)) {
        problems.push(problem);
        harness.start("quick", { taskId: `held ${problems.length}` });
      }
    });

    for (const taskId of ["a", "b", "c"]) {
      await vi.waitFor(() => expect(harness.host.hasFreeSlot).toBe(true), { timeout: 20_000 });
      await harness.outcome("exits", { taskId });
    }

    expect(problems).toEqual(
      ["b", "c"].map(
        (id, index) =>
          `the handler host has exited ${index + 2} times in a row, the last time because exits (task ${id}) called process.exit(3)`,
      ),
    );
    for (const taskId of ["held 1", "held 2"]) {
      expect(await harness.waitForOutcome(taskId)).toMatchObject({ $case: "handedBack" });
    }
    expect(await harness.outcome("process")).toMatchObject({ $case: "result" });
    await vi.waitFor(() => expect(harness.host.status().isUnavailable).toBe(false), {
      timeout: 20_000,
    });
    expect(await harness.outcome("quick", { taskId: "again" })).toMatchObject({ $case: "result" });
  });
});
