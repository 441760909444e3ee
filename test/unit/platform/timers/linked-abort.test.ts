// Tests that a linked controller follows its sources, and leaves nothing in them.
import { getEventListeners } from "node:events";
import { setImmediate as nextTurn } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { expect, test } from "vitest";
import { linkedAbortController } from "../../../../src/platform/timers/linked-abort.js";

test("every linked controller aborts with the reason of the first source that does", () => {
  const [first, second] = [new AbortController(), new AbortController()];
  const controllers = [1, 2, 3].map(() => linkedAbortController(first.signal, second.signal));
  expect(controllers.some(({ signal }) => signal.aborted)).toBe(false);
  second.abort("closed");
  first.abort("cancelled");
  expect(controllers.map(({ signal }): unknown => signal.reason)).toEqual(Array(3).fill("closed"));
});

test("a source that has already aborted aborts the controller", () => {
  const sources = [new AbortController().signal, AbortSignal.abort("closed")];
  expect(linkedAbortController(...sources).signal.reason).toBe("closed");
});

test("a source has no listener once its last controller has aborted", () => {
  const { signal } = new AbortController();
  for (const controller of [1, 2].map(() => linkedAbortController(signal))) controller.abort();
  expect(getEventListeners(signal, "abort")).toEqual([]);
});

test("a source has one listener, and retains only the controllers that have not aborted", async () => {
  const { signal } = new AbortController();
  const references = Array.from({ length: 100 }, (_, at) => {
    const controller = linkedAbortController(signal);
    if (at >= 20) controller.abort("finished");
    return new WeakRef(controller);
  });
  await nextTurn();
  setFlagsFromString("--expose-gc");
  runInNewContext("gc()");
  expect(references.filter((reference) => reference.deref() !== undefined)).toHaveLength(20);
  expect(getEventListeners(signal, "abort")).toHaveLength(1);
  expect(signal.aborted).toBe(false);
});
