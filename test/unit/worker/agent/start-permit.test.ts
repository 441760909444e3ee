// The worker's side of start permits, and timeouts in ordered keys.
import { afterEach, describe, expect, onTestFinished, test, vi } from "vitest";
import {
  KEY_HOLD_MS,
  MAX_PERMIT_MS,
  PERMIT_MS,
  UNSTARTED,
} from "../../../../src/contract/worker-protocol.js";
import { StartPermit } from "../../../../src/worker/agent/start-permit.js";
import { Attempt } from "../../../../src/worker/attempts/executor/attempt.js";
import type { TaskHandler } from "../../../../src/worker/attempts/handler.js";
import { hostHarness } from "../../../support/worker/host-harness.js";
import { assignmentOf, harnessWith, turns } from "../../../support/worker/support.js";

afterEach(() => {
  vi.useRealTimers();
});

const HANDLERS = `
const note = (_, { progress }) => { progress(1); return "ran"; };
export default { note, apart: { thread: true, handler: note } };`;

test.each([
  ["a host thread", "thread", "note"],
  ["a host process", "process", "note"],
  ["a pool thread", "thread", "apart"],
] as const)(
  "in %s, tasks wait for a permit, and only recalled ones are handed back",
  async (_, isolation, type) => {
    const harness = await hostHarness(HANDLERS, { isolation });
    const { executor, host } = harness;
    await vi.waitFor(() => expect(host.hasFreeSlot).toBe(true));
    const lapsed = Promise.withResolvers();
    // The permit lapses after the executor has checked it, and before the host receives the attempt.
    const startSpy = vi.spyOn(Attempt.prototype, "start").mockImplementation(function (
      this: Attempt,
    ) {
      startSpy.mockRestore();
      executor.permit(0);
      this.start();
      lapsed.resolve(undefined);
    });
    onTestFinished(() => startSpy.mockRestore());
    harness.start(type, { taskId: "recalled" });
    harness.start(type, { taskId: "kept" });
    await lapsed.promise;
    expect(executor.counts()).toMatchObject({ running: 1, waiting: 1 });

    await executor.recall(({ taskId }) => taskId === "recalled");
    executor.permit(Infinity);

    expect(await harness.waitForOutcome("recalled")).toEqual({
      $case: "handedBack",
      value: UNSTARTED,
    });
    expect(await harness.waitForOutcome("kept")).toEqual({ $case: "result", value: '"ran"' });
    expect(harness.progress).toEqual([1]);
  },
);

test("a worker with consistently slow round trips requests a longer permit, and one that stalled once does not", () => {
  const permit = new StartPermit();
  const needed = [5_000, 0, 1_000, 1_000, 60_000, 60_000].map((roundTripMs) => {
    permit.recordGrant({ recallIndex: 0 }, 0, roundTripMs);
    return permit.neededMs;
  });

  expect(needed).toEqual([PERMIT_MS, PERMIT_MS, PERMIT_MS, 2_500, 2_500, MAX_PERMIT_MS]);
});

describe("a timeout in an ordered key", () => {
  async function timeOut() {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] });
    const returned = Promise.withResolvers();
    const signals: AbortSignal[] = [];
    const stubborn: TaskHandler = (_, { signal }) => {
      signals.push(signal);
      return returned.promise;
    };
    const { executor, reports } = harnessWith({ stubborn });
    executor.run(assignmentOf("stubborn", { timeoutMs: 100, keepsSlot: true }));
    await turns();
    await vi.advanceTimersByTimeAsync(100 + KEY_HOLD_MS - 1);
    expect([signals[0]?.aborted, reports]).toEqual([true, []]);
    return { returned, reports };
  }

  test.each(["the handler returns", "the limit passes"])("is reported when %s", async (event) => {
    const { returned, reports } = await timeOut();

    if (event === "the handler returns") returned.resolve("too late");
    else await vi.advanceTimersByTimeAsync(1);
    await turns();

    expect(reports).toMatchObject([{ outcome: { value: { timedOut: true } } }]);
  });
});
