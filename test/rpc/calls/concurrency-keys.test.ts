// Tests how callers send submissions that have concurrency keys.
import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import { SubmitTaskResponse } from "../../../src/gen/mesh/v1/task_service.js";
import { withVersionCheck } from "../../../src/rpc/calls/version-support.js";
import { type SendBatch, SubmissionBatcher } from "../../../src/rpc/calls/submission-batcher.js";
import { submissionOf } from "../../../src/rpc/calls/submission.js";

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

test("an older mesh receives only the items without a key", async () => {
  const fullOutcome = {
    $case: "submitted",
    value: SubmitTaskResponse.decode(new Uint8Array()),
  } as const;
  const send = vi.fn<SendBatch>().mockResolvedValue({
    results: [{ outcome: fullOutcome }, { outcome: { $case: "like", value: 0 } }],
  });
  const items = [item("keyed", "a"), item("first"), item("second")];

  const { results } = await withVersionCheck(send, () => Promise.resolve(false))(items, "me");

  expect(send.mock.calls).toEqual([[items.slice(1), "me"]]);
  expect(results.map(({ outcome }) => outcome)).toMatchObject([
    { $case: "refused", value: { code: "not_upgraded", field: "concurrencyKey" } },
    fullOutcome,
    { $case: "like", value: 1 },
  ]);
});
