// Tests which applied index a read of totals requires of Redis.
import { expect, test } from "vitest";
import type { NodeContext } from "../../../../src/node/context/node-context.js";
import { StartIndex } from "../../../../src/node/context/start-index.js";
import { readCurrent } from "../../../../src/node/reads/catch-up.js";

/** A node that has seen Redis reach entry 10. */
function requiredIndex(startIndex: StartIndex): Promise<number> {
  const appliedWatch = { highestIndex: 10, waitFor: () => Promise.resolve(false) };
  const reader = { readAtIndex: (index: number) => Promise.resolve(index) };
  const redis = { appliedWatch, reader, state: { connected: true } };
  const node = { redis, startIndex, machine: { appliedIndex: 20 } };
  return readCurrent(node as unknown as NodeContext, () => Promise.resolve(0));
}

test("a node with an empty disk requires what a quorum first reports, and asks only until then", async () => {
  const commitIndexes = [undefined, 500, 900];
  const startIndex = new StartIndex(0, () => {
    const index = commitIndexes.shift();
    return index === undefined ? Promise.reject(new Error("no leader")) : Promise.resolve(index);
  });

  expect(await requiredIndex(startIndex)).toBe(10);
  expect(await requiredIndex(startIndex)).toBe(500);
  expect(await requiredIndex(startIndex)).toBe(500);
});

test("without a quorum, a node requires the commit index on its disk", async () => {
  const startIndex = new StartIndex(300, () => Promise.reject(new Error("no leader")));

  expect(await requiredIndex(startIndex)).toBe(300);
});
