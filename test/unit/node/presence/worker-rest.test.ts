// Tests when a node's own worker rests, and what wakes it.
import { expect, test, vi } from "vitest";
import { WorkerRest } from "../../../../src/node/presence/worker-rest.js";

const IDLE_GRANT = { sequence: 1, leaseMs: 30_000, term: 1, index: 1, idleMs: 5_000 };

function createRest(mayRest = true) {
  const clock = { ms: 0 };
  const onWake = vi.fn();
  const rest = new WorkerRest({ mayRest: () => mayRest, monotonicMs: () => clock.ms });
  rest.onWake(onWake);
  return { clock, onWake, rest };
}

test("rests after three seconds without a task, and still renews every two", () => {
  const { clock, rest } = createRest();
  clock.ms = 2_999;
  expect(rest.paceRequest()).toBeUndefined();
  clock.ms = 3_000;
  expect(rest.paceRequest()).toEqual({ idle: true });
  expect(rest.handleGrant(IDLE_GRANT).idleMs).toBe(2_000);
  expect(rest.isResting).toBe(true);
});

test("wakes once for its tasks, and ignores a pause that was granted before them", () => {
  const { clock, onWake, rest } = createRest();
  clock.ms = 3_000;
  rest.handleGrant(IDLE_GRANT);
  rest.markBusy();
  rest.markBusy();
  expect(rest.handleGrant(IDLE_GRANT).idleMs).toBeUndefined();
  expect(rest.isResting).toBe(false);
  expect(onWake).toHaveBeenCalledOnce();
});

test("wakes if the leader grants no pause", () => {
  const { clock, onWake, rest } = createRest();
  clock.ms = 3_000;
  rest.handleGrant(IDLE_GRANT);
  rest.handleGrant({ ...IDLE_GRANT, idleMs: undefined });
  expect(onWake).toHaveBeenCalledOnce();
});

test("never asks for a pause if it may not rest", () => {
  const { clock, rest } = createRest(false);
  clock.ms = 60_000;
  expect(rest.paceRequest()).toBeUndefined();
});
