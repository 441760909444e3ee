// Tests that calls follow a shared signal, and leave nothing in it.
import { getEventListeners } from "node:events";
import { expect, test } from "vitest";
import { SharedSignals } from "../../../../src/platform/timers/shared-signals.js";

function joinedCalls(count: number) {
  const [signals, source] = [new SharedSignals(), new AbortController()];
  const calls = Array.from({ length: count }, () => new AbortController());
  for (const call of calls) signals.join(source.signal, call);
  return { signals, source, calls };
}

test("every call that has not left aborts with the signal's reason", () => {
  const { signals, source, calls } = joinedCalls(3);
  for (const call of calls.slice(0, 1)) signals.leave(source.signal, call);

  source.abort("closed");

  expect(calls.map(({ signal }): unknown => signal.reason)).toEqual([
    undefined,
    "closed",
    "closed",
  ]);
});

test("a signal has one listener for all calls, and none once the last has left", () => {
  const { signals, source, calls } = joinedCalls(100);
  expect(getEventListeners(source.signal, "abort")).toHaveLength(1);

  for (const call of calls) signals.leave(source.signal, call);

  expect(getEventListeners(source.signal, "abort")).toEqual([]);
});
