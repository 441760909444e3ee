// Tests handlers that modify or remove what their host depends on. They may fail the attempts in that host, but
// nothing else.
import { describe, expect, test, vi } from "vitest";
import { failureIn, hostHarness } from "../../../support/worker/host-harness.js";

const MODULE = `
import { writeSync } from "node:fs";
import { parentPort } from "node:worker_threads";
const later = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const stopped = ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", resolve));
const broken = () => { throw new Error("changed"); };
// Node.js itself lives by these two of Array.prototype.
const KEPT = ["constructor", "pop", "push"];
const breakAll = (built) => {
  const includes = Array.prototype.includes;
  for (const name of Object.getOwnPropertyNames(built)) {
    const { value } = Object.getOwnPropertyDescriptor(built, name);
    if (!includes.call(KEPT, name) && typeof value === "function") built[name] = broken;
  }
};
const say = (message) => { parentPort?.postMessage(message); process.send?.(message); };
export default {
  polite: async (task, ctx) => { ctx.progress(1); await stopped(ctx); },
  waits: async (task, ctx) => { ctx.progress(1); await later(task.data); return "its own"; },
  quick: () => ({ list: [1, { a: "b" }] }),
  fails: () => { throw new RangeError("its own"); },
  "changes Array": () => breakAll(Array.prototype),
  "changes Map": () => breakAll(Map.prototype),
  "changes JSON": () => { JSON.stringify = () => '"forged"'; JSON.parse = broken; },
  "changes Promise": () => { Promise.prototype.then = broken; },
  "changes clocks": () => {
    performance.now = () => 0;
    Date.now = () => 0;
    process.hrtime = () => [0, 0];
    process.hrtime.bigint = () => 0n;
  },
  "changes timers": () => {
    globalThis.setImmediate = broken;
    globalThis.clearImmediate = broken;
    globalThis.setTimeout = broken;
    globalThis.clearTimeout = broken;
  },
  forges: async () => {
    const result = { kind: "result", json: '"forged"' };
    for (let number = 0; number < 9; number += 1) {
      say([{ kind: "report", number, result }]);
      say([{ kind: "crashed", number, cause: "forged" }]);
    }
    for (const nonsense of [null, 1, [null], [{}], { then: 1 }]) say(nonsense);
    await later(50);
    return "done";
  },
  "closes its port": async () => { parentPort?.close(); process.disconnect?.(); await later(50); return "done"; },
  "removes listeners": async () => {
    parentPort?.removeAllListeners();
    process.removeAllListeners();
    await later(50);
    return "done";
  },
  "removes listeners and throws": () => {
    process.removeAllListeners();
    setTimeout(() => { throw new Error("loose"); });
    return later(60_000);
  },
  "throws later": (task) => { setTimeout(() => { throw new RangeError("left behind"); }, task.data); return "done"; },
  "kills itself": async () => { process.kill(process.pid, "SIGKILL"); await later(60_000); },
  "ends itself": async () => { process.kill(process.pid); await later(60_000); },
  "huge text": () => "x".repeat(300_000_000),
  "huge buffer": () => ({ of: [Buffer.alloc(300_000_000)] }),
  "huge log": (task, { log }) => {
    log.info("x".repeat(300_000_000), { of: "x".repeat(300_000_000) });
    console.log("x".repeat(300_000_000));
    return "done";
  },
  "huge error": () => { throw new Error("x".repeat(300_000_000)); },
  "writes to the pipe": () => { writeSync(3, "a line of text\\n"); return later(60_000); },
  aborts: async () => { process.abort(); await later(60_000); },
};
`;

const DONE = { $case: "result", value: '"done"' };
const QUICK = { $case: "result", value: '{"list":[1,{"a":"b"}]}' };

test("a handler that writes to its host's IPC pipe fails with a clear error", async () => {
  const harness = await hostHarness(MODULE, { isolation: "process" });

  const { error } = failureIn(await harness.outcome("writes to the pipe"));

  expect(error?.message).toMatch(/writes to the pipe .* wrote to file descriptor 3/);
  expect(await harness.outcome("quick")).toEqual(QUICK);
});

describe.each(["thread", "process"] as const)("in a host that is a %s", (isolation) => {
  test.each([
    "changes Array",
    "changes Map",
    "changes JSON",
    "changes Promise",
    "changes clocks",
    "changes timers",
  ])("a handler that %s does not affect the host", async (type) => {
    const harness = await hostHarness(MODULE, { isolation, maxBlockMs: 5_000 });
    harness.start("waits", { dataJson: "300" });
    await harness.waitUntilRunning();

    expect(await harness.outcome(type)).toEqual({ $case: "result", value: "null" });

    expect(await harness.waitForOutcome("waits")).toEqual({ $case: "result", value: '"its own"' });
    expect(await harness.outcome("quick")).toEqual(QUICK);
    expect(failureIn(await harness.outcome("fails")).error).toMatchObject({ message: "its own" });
    expect(harness.logged).toEqual([]);
  });

  test.each(["forges", "closes its port", "removes listeners"])(
    "a handler that %s does not affect the node or other tasks",
    async (type) => {
      const harness = await hostHarness(MODULE, { isolation, maxBlockMs: 5_000 });
      harness.start("waits", { dataJson: "300" });
      await harness.waitUntilRunning();

      expect(await harness.outcome(type)).toEqual(DONE);

      expect(await harness.waitForOutcome("waits")).toEqual({
        $case: "result",
        value: '"its own"',
      });
      expect(await harness.outcome("quick")).toEqual(QUICK);
      expect(harness.logged).toEqual([]);
    },
  );

  test("concurrent results of hundreds of megabytes fail only their own tasks", async () => {
    const harness = await hostHarness(MODULE, { isolation });
    const types = ["huge text", "huge buffer", "huge text", "huge buffer"];
    types.forEach((type, index) => harness.start(type, { taskId: `t${index}` }));
    harness.start("huge log");
    harness.start("huge error");

    for (const index of types.keys()) {
      const { error, retryable } = failureIn(await harness.waitForOutcome(`t${index}`));
      expect([error?.name, retryable]).toEqual(["UnusableResult", false]);
      expect(error?.message).toContain("bytes of JSON; the maximum is");
    }
    expect(await harness.waitForOutcome("huge log")).toEqual(DONE);
    expect(failureIn(await harness.waitForOutcome("huge error")).error?.message).toContain(
      "300000000",
    );
    expect(await harness.outcome("quick")).toEqual(QUICK);
  });

  test("an error thrown after a handler returns is attributed to it, not to other tasks", async () => {
    const harness = await hostHarness(MODULE, { isolation });
    harness.start("polite");
    await harness.waitUntilRunning();

    expect(await harness.outcome("throws later", { dataJson: "100" })).toEqual(DONE);

    expect(await harness.waitForOutcome("polite")).toMatchObject({
      $case: "handedBack",
      value: expect.stringMatching(
        /throws later \(task throws later\).* after its attempt finished.*left behind/,
      ) as unknown,
    });
    expect(await harness.outcome("quick")).toEqual(QUICK);
  });

  test.each([
    ["kills itself", /kills itself \(task kills itself\) called process.kill\(.*; return or throw/],
    ["ends itself", /ends itself \(task ends itself\) called process.kill\(.*; return or throw/],
    ["aborts", /aborts \(task aborts\) called process.abort\(\); return or throw/],
    [
      "removes listeners and throws",
      /removes listeners and throws .* threw an uncaught exception.*loose/,
    ],
  ])(
    "a handler that %s fails only its own task, with the reason",
    async (type, expectedMessage) => {
      const harness = await hostHarness(MODULE, { isolation });
      harness.start("polite");
      await harness.waitUntilRunning();

      const { error } = failureIn(await harness.outcome(type));

      expect(error?.message).toMatch(expectedMessage);
      expect(await harness.waitForOutcome("polite")).toMatchObject({ $case: "handedBack" });
      expect(await harness.outcome("quick")).toEqual(QUICK);
      await vi.waitFor(() => expect(harness.host.hasFreeSlot).toBe(true));
    },
  );
});
