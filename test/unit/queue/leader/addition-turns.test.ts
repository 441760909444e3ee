// Tests when a large addition waits for the attempts of its queue.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { AdditionTurns } from "../../../../src/queue/leader/requests/addition-turns.js";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/** The first of two additions of three tasks has just been committed, which took `commitMs`. */
async function twoAdditions({ slackMs = 500, isDrained = false, idleMs = 0, commitMs = 20 } = {}) {
  const turns = new AdditionTurns({
    pending: { isDrained: () => isDrained },
    now: Date.now,
    monotonicMs: Date.now,
    slackMs: () => slackMs,
  });
  (await turns.take("q", 1))();
  turns.recordEndedAttempt("q");
  await vi.advanceTimersByTimeAsync(idleMs);
  const committed = await turns.take("q", 3);
  let hasStarted = false;
  void turns.take("q", 3).then(() => (hasStarted = true));
  await vi.advanceTimersByTimeAsync(commitMs);
  committed();
  const hasStartedAfter = async (ms: number): Promise<boolean> => {
    await vi.advanceTimersByTimeAsync(ms);
    return hasStarted;
  };
  return { turns, hasStartedAfter };
}

test("an addition waits until its queue has ended an attempt for each task of the previous one", async () => {
  const { turns, hasStartedAfter } = await twoAdditions();
  await turns.take("other", 1);

  for (const queue of ["q", "other", "q"]) turns.recordEndedAttempt(queue);
  expect(await hasStartedAfter(0)).toBe(false);
  turns.recordEndedAttempt("q");
  expect(await hasStartedAfter(0)).toBe(true);
});

test.each([
  ["eight times the commit", 20, 160],
  ["the slack", 200, 500],
])("it waits no longer than %s", async (_, commitMs, waitMs) => {
  const { hasStartedAfter } = await twoAdditions({ commitMs });
  expect([await hasStartedAfter(waitMs - 1), await hasStartedAfter(1)]).toEqual([false, true]);
});

test.each([
  ["no node is short of CPU time", { slackMs: 0 }],
  ["the queue has no backlog", { isDrained: true }],
  ["no attempt has ended recently", { idleMs: 500 }],
])("it does not wait if %s", async (_, options) => {
  expect(await (await twoAdditions(options)).hasStartedAfter(0)).toBe(true);
});
