// Tests that every handler runtime reports a suspended run that continues, and drains between steps.
import { MessageChannel } from "node:worker_threads";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { FactType } from "../../../src/gen/mesh/v1/workflow.js";
import { HandlerRunner } from "../../../src/sdk/worker/handler-runner.js";
import { WatchedAttempts } from "../../../src/worker/protocol/watched-attempts.js";
import type { ExecutorOptions } from "../../../src/worker/attempts/executor/executor.js";
import type { LateFact } from "../../../src/worker/attempts/executor/handler-place.js";
import type { TaskHandler } from "../../../src/worker/attempts/handler.js";
import type { AttemptCommand, AttemptEvent } from "../../../src/worker/protocol/messages.js";
import { SharedCell } from "../../../src/worker/protocol/shared-cell.js";
import { hostHarness } from "../../support/worker/host-harness.js";
import {
  assignmentOf,
  type Harness,
  harnessWith,
  registryOfUser,
} from "../../support/worker/support.js";

/** A native timer that fires only after the run has been suspended, however slow the machine is. */
const AFTER_SUSPENSION = `new Promise((resolve) => {
  const timer = setInterval(() => ctx.isSuspended && (clearInterval(timer), setTimeout(resolve, 100)), 20);
})`;
const HANDLERS = `{
  races: (task, ctx) => Promise.race([ctx.waitForEvent("never"), ${AFTER_SUSPENSION}]),
  loops: async (task, ctx) => {
    for (let n = 0; ; n += 1) await ctx.step("step " + n, () => new Promise((resolve) => setTimeout(resolve, 5)));
  },
}`;
const moduleOf = (thread: boolean): string =>
  `export default Object.fromEntries(Object.entries(${HANDLERS}).map(([type, handler]) => [type, { handler, thread: ${thread} }]));`;
const { default: inlineHandlers } = (await import(
  `data:text/javascript,${encodeURIComponent(`export default ${HANDLERS}`)}`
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
  const requests: string[] = [];
  const late: LateFact[] = [];
  const { executor, reports } = await open({
    handleRequest: (_, { kind }) => (requests.push(kind), Promise.resolve({ kind: "recorded" })),
    recordLate: (fact) => late.push(fact),
  });
  onTestFinished(() => executor.stop(0));
  const start = (type: string, fence: number): void =>
    executor.run(assignmentOf(type, { taskId: type, fence }));
  const outcome = (fence: number) =>
    waitUntil(() => {
      const report = reports.find((one) => one.fence === fence);
      expect(report).toBeDefined();
      return report?.outcome;
    });
  return { executor, requests, late, start, outcome };
}

function waitUntil<Value>(check: () => Value): Promise<Value> {
  return vi.waitFor(check, { timeout: 10_000, interval: 10 });
}

describe.each(Object.entries(RUNTIMES))("a run in %s", (_name, open: OpenRuntime) => {
  test("sends a stop under its old fence if it continues after it was suspended", async () => {
    const { start, outcome, late } = await openRuntime(open);
    start("races", 1);
    expect(await outcome(1)).toMatchObject({ $case: "suspended" });
    await waitUntil(() =>
      expect(late).toMatchObject([{ taskId: "races", fence: 1, fact: { type: FactType.STOPPED } }]),
    );
  });

  test("hands its task back between steps when the worker drains", async () => {
    const { executor, start, outcome, requests } = await openRuntime(open);
    start("loops", 1);
    await waitUntil(() => expect(requests).toContain("record"));
    await executor.stop(60_000);
    expect(await outcome(1)).toMatchObject({ $case: "suspended" });
  });
});
