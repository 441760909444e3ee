// Tests how callers send submissions that have concurrency keys.
import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, test } from "vitest";
import { SubmissionBatcher } from "../../../../src/rpc/calls/submission-batcher.js";
import { submissionOf } from "../../../../src/rpc/calls/submission.js";

const item = (type: string, concurrencyKey?: string) => submissionOf(type, "1", { concurrencyKey });

test("a key is in one call at a time, even if that call fails", async () => {
  const calls: string[][] = [];
  const rejections: ((error: Error) => void)[] = [];
  const batcher = new SubmissionBatcher((items) => {
    calls.push(items.map(({ type }) => type));
    return new Promise((_, reject) => void rejections.push(reject));
  });
  for (const turn of [["a1"], ["b1", "a2"], ["a3"]]) {
    for (const name of turn) void batcher.add([item(name, name[0])]);
    await nextTurn();
  }
  expect(calls).toEqual([["a1"], ["b1"]]);

  rejections[0]?.(new Error("no leader"));
  await expect.poll(() => calls).toEqual([["a1"], ["b1"], ["a2", "a3"]]);
});
