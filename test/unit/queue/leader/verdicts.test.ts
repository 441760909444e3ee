// Tests that a caller receives the outcome of its own entry, or learns that it is unknown.
import { expect, test, vi } from "vitest";
import { Verdicts } from "../../../../src/queue/leader/redis-pipeline/verdicts.js";
import { emptyOutcome } from "../../../support/queue/redis/applied-log.js";

/** The verdict on a command that commits at index 5, while Redis reports the given entries. */
function verdictAfter(indexes: readonly number[], isReached: boolean) {
  const verdicts = new Verdicts(() => Promise.resolve(isReached));
  verdicts.record(emptyOutcome(1));
  const verdict = verdicts.of(Promise.resolve(5));
  for (const index of indexes) verdicts.record(emptyOutcome(index));
  return verdict;
}

test("a verdict has the outcomes from the proposal to the commit", async () => {
  expect(await verdictAfter([4, 5, 6], true)).toMatchObject({
    ...{ index: 5, isApplied: true, outcome: { index: 5 } },
    outcomes: [{ index: 4 }, { index: 5 }],
  });
});

test("another entry's outcome does not replace a lost one", async () => {
  expect(await verdictAfter([4, 6], true)).toMatchObject({ isApplied: true, outcome: undefined });
});

test("a slow Redis leaves the verdict unknown, except for the entries that it applied", async () => {
  expect(await verdictAfter([4], false)).toMatchObject({
    ...{ isApplied: false, outcome: undefined },
    outcomes: [{ index: 4 }],
  });
});

test("a lost proposal rejects without waiting for Redis", async () => {
  const reached = vi.fn(() => Promise.resolve(true));
  await expect(new Verdicts(reached).of(Promise.reject(new Error("lost")))).rejects.toThrow("lost");
  expect(reached).not.toHaveBeenCalled();
});

test.each([
  [1_000_000, false],
  [16_000_000, true],
])("a command of %i bytes outlasts two timeouts: %s", async (bytes, isApplied) => {
  let waits = 0;
  const verdicts = new Verdicts(() => Promise.resolve((waits += 1) > 2));
  expect(await verdicts.of(Promise.resolve(5), undefined, bytes)).toMatchObject({ isApplied });
});
