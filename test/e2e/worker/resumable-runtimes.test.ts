// Tests that every handler runtime lets a suspended run wake its task, continue in place and drain.
import { MessageChannel } from "node:worker_threads";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { HandlerRunner } from "../../../src/sdk/worker/handler-runner.js";
import { WatchedAttempts } from "../../../src/worker/protocol/watched-attempts.js";
import { WakeSender } from "../../../src/worker/agent/handler-calls.js";
import type { ExecutorOptions } from "../../../src/worker/attempts/executor/executor.js";
import type { SuspendedRun } from "../../../src/worker/attempts/executor/handler-place.js";
import type { TaskHandler } from "../../../src/worker/attempts/handler.js";
import type { StoredStep } from "../../../src/worker/attempts/steps/step-log.js";
import type { AttemptCommand, AttemptEvent } from "../../../src/worker/protocol/messages.js";
import {
  MAX_RECENT_SUSPENSIONS,
  RecentSuspensions,
} from "../../../src/worker/protocol/hosted-attempts.js";
import { SharedCell } from "../../../src/worker/protocol/shared-cell.js";
import { hostHarness } from "../../support/worker/host-harness.js";
import {
  assignmentOf,
  type Harness,
  harnessWith,
  deferred,
  registryOfUser,
} from "../../support/worker/support.js";

/** A native timer that fires only after the run has been suspended, however slow the machine is. */
const AFTER_SUSPENSION = `new Promise((resolve) => {
  const timer = setInterval(() => ctx.isSuspended && (clearInterval(timer), setTimeout(resolve, 100)), 20);
})`;
const HANDLERS = `{
  races: async (task, ctx) => {
    const startedBy = ctx.fence;
    await Promise.race([ctx.waitForEvent("never"), ${AFTER_SUSPENSION}]);
    await ctx.step("after", () => console.log("continued"));
    return { startedBy, finishedBy: ctx.fence };
  },
  waits: (task, ctx) => ctx.waitForEvent("never"),
  loops: async (task, ctx) => {
    for (let n = 0; ; n += 1) await ctx.step("step " + n, () => new Promise((resolve) => setTimeout(resolve, 5)));
  },
  holds: (task, { signal }) => signal.aborted || new Promise((resolve) => signal.addEventListener("abort", resolve)),
  "exits later": (task, ctx) => { ${AFTER_SUSPENSION}.then(() => process.exit(1)); return ctx.waitForEvent("never"); },
  "throws later": (task, ctx) => { ${AFTER_SUSPENSION}.then(() => setTimeout(() => { throw new Error("loose"); })); return ctx.waitForEvent("never"); },
  exits: () => process.exit(1),
}`;
const moduleOf = (thread: boolean): string =>
  `export default Object.fromEntries(Object.entries(${HANDLERS}).map(([type, handler]) => [type, { handler, thread: ${thread} }]));`;
const { default: inlineHandlers } = (await import(
  `data:text/javascript,${encodeURIComponent(`const console = { log() {} }; export default ${HANDLERS}`)}`
)) as { readonly default: Record<string, TaskHandler> };

type OpenRuntime = (options: Partial<ExecutorOptions>) => Promise<Harness> | Harness;

const openApplication: OpenRuntime = (options) => {
  const { port1, port2 } = new MessageChannel();
  onTestFinished(() => port1.close());
  const cell = new SharedCell();
  cell.leaseUntilMs = Number.MAX_SAFE_INTEGER;
  const host = new WatchedAttempts((batch) => port1.postMessage(batch), cell);
  const runner = new HandlerRunner({
    handlers: new Map(Object.entries(inlineHandlers)),
    cell,
    slots: 2,
    send: (batch) => port2.postMessage(batch),
  });
  port1.on("message", (batch: AttemptEvent[]) => batch.forEach((event) => host.handle(event)));
  port2.on("message", (batch: (AttemptCommand | { kind: "ping" })[]) => {
    for (const command of batch) {
      if (command.kind === "ping") host.handle({ kind: "pong" });
      else runner.handleCommand(command);
    }
  });
  const handlers = registryOfUser(
    Object.keys(inlineHandlers).map((type) => [type, { thread: false }]),
  );
  return harnessWith({}, { ...options, handlers, places: { host } });
};

const RUNTIMES = {
  "the node's thread": (options) => harnessWith(inlineHandlers, options),
  "a host thread": (options) => hostHarness(moduleOf(false), {}, options),
  "a host process": (options) => hostHarness(moduleOf(false), { isolation: "process" }, options),
  "a pool thread": (options) => hostHarness(moduleOf(true), {}, options),
  "the application's thread": openApplication,
} satisfies Record<string, OpenRuntime>;

async function openRuntime(open: OpenRuntime) {
  const steps = new Map<string, Map<string, StoredStep>>();
  const woken: SuspendedRun[] = [];
  const lost: SuspendedRun[] = [];
  const { executor, reports } = await open({
    handleRequest: ({ taskId, fence }, request) => {
      const stored = steps.get(taskId) ?? new Map<string, StoredStep>();
      steps.set(taskId, stored);
      if (request.kind !== "record")
        return Promise.resolve({ kind: "steps", steps: [...stored.values()] });
      const step = { ...request.step, fence, position: stored.size, startedAtMs: Date.now() };
      stored.set(step.name, step as StoredStep);
      return Promise.resolve({ kind: "recorded" });
    },
  });
  onTestFinished(() => executor.stop(0));
  executor.onWake({ onWake: (run) => woken.push(run), onLost: (runs) => lost.push(...runs) });
  const start = (type: string, fence: number, resumed = false): void =>
    executor.run(assignmentOf(type, { taskId: type, fence, resumed }));
  const outcome = (fence: number) =>
    waitUntil(() => {
      const report = reports.find((one) => one.fence === fence);
      expect(report).toBeDefined();
      return report?.outcome;
    });
  return { executor, steps, woken, lost, start, outcome };
}

function waitUntil<Value>(check: () => Value): Promise<Value> {
  return vi.waitFor(check, { timeout: 10_000, interval: 10 });
}

const CONTINUED = { $case: "result", value: '{"startedBy":1,"finishedBy":9}' };

describe.each(Object.entries(RUNTIMES))("a run in %s", (_name, open: OpenRuntime) => {
  test("wakes its task after it was suspended, and continues in place", async () => {
    const { start, outcome, woken } = await openRuntime(open);
    start("races", 1);
    expect(await outcome(1)).toMatchObject({ $case: "suspended" });
    await waitUntil(() => expect(woken).toEqual([{ taskId: "races", fence: 1 }]));
    start("races", 9, true);
    expect(await outcome(9)).toEqual(CONTINUED);
  });

  test("hands its task back between steps when the worker drains", async () => {
    const { executor, start, outcome, steps } = await openRuntime(open);
    start("loops", 1);
    await waitUntil(() => expect(steps.get("loops")?.size).toBeGreaterThan(0));
    await executor.stop(60_000);
    expect(await outcome(1)).toMatchObject({ $case: "suspended" });
  });
});

describe.each(["a host thread", "a host process", "a pool thread"] as const)(
  "the exit of %s",
  (name) => {
    test.each(["exits", "exits later", "throws later"])(
      "replays its recently suspended runs, except the one that caused it: %s",
      async (culprit) => {
        const { start, outcome, lost } = await openRuntime(RUNTIMES[name]);
        start("waits", 1);
        await outcome(1);
        start(culprit, 2);
        await waitUntil(() => expect(lost).toEqual([{ taskId: "waits", fence: 1 }]));
      },
    );
  },
);

test("a woken task waits for its own pool thread, although another is available", async () => {
  const { executor, start, outcome, woken } = await openRuntime(RUNTIMES["a pool thread"]);
  start("races", 1);
  await waitUntil(() => expect(woken).toHaveLength(1));
  await outcome(1);
  start("holds", 2);
  start("races", 9, true);
  await waitUntil(() => expect(executor.counts()).toMatchObject({ running: 1, waiting: 1 }));
  executor.abort("holds", 2, "cancelled");
  expect(await outcome(9)).toEqual(CONTINUED);
});

test("the output of a continued run is attributed to its task", async () => {
  const info = vi.fn();
  const { start, outcome, woken } = await openRuntime((options) =>
    hostHarness(moduleOf(false), { logger: { info, warn: vi.fn() } }, options),
  );
  start("races", 1);
  await waitUntil(() => expect(woken).toHaveLength(1));
  start("races", 9, true);
  await outcome(9);
  expect(info).toHaveBeenCalledWith(expect.objectContaining({ taskId: "races" }), "continued");
});

test("only a limited number of suspensions from the last minute are remembered", () => {
  const recent = new RecentSuspensions();
  recent.add({ taskId: "old", fence: 1 }, 0);
  recent.add({ taskId: "new", fence: 2 }, 30_000);
  recent.add({ taskId: "resumed", fence: 3 }, 30_000);
  recent.delete("resumed");
  expect(recent.takeAll(61_000)).toEqual([{ taskId: "new", fence: 2 }]);
  for (let n = 0; n <= MAX_RECENT_SUSPENSIONS; n += 1) recent.add({ taskId: `${n}`, fence: n }, 0);
  expect(recent.takeAll(0)).toHaveLength(MAX_RECENT_SUSPENSIONS);
});

test("lost runs are replayed a few at a time", async () => {
  const gate = deferred<undefined>();
  const send = vi.fn(() => gate.promise);
  const runs = Array.from({ length: 100 }, (_, fence) => ({ taskId: "t", fence }));
  new WakeSender(send).onLost(runs);
  expect(send).toHaveBeenCalledTimes(16);
  gate.resolve(undefined);
  await waitUntil(() => expect(send).toHaveBeenCalledTimes(100));
});

test("a stopping worker sends wakes until it has stopped, and leaves replays to the leader", () => {
  const sent: [string, AbortSignal][] = [];
  const sender = new WakeSender(({ taskId }, signal) => {
    sent.push([taskId, signal]);
    return Promise.resolve();
  });
  sender.beginStop();
  sender.onLost([{ taskId: "lost", fence: 1 }]);
  sender.onWake({ taskId: "woken", fence: 2 });
  sender.stop();
  sender.onWake({ taskId: "late", fence: 3 });
  expect(sent.map(([taskId, signal]) => [taskId, signal.aborted])).toEqual([["woken", true]]);
});
