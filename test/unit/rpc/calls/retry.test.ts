// Tests how a retried call fails.
import { expect, test } from "vitest";
import { retryCall } from "../../../../src/rpc/calls/retry.js";

/** A call whose first response is lost, and whose second attempt runs `fail`. */
function callThatFails(signal: AbortSignal, fail: () => never) {
  return retryCall({
    repeat: "none",
    retryForMs: () => 60_000,
    signal,
    attempt: async ({ count }) =>
      count === 0 ? { kind: "lost", error: new Error("lost") } : fail(),
  });
}

test("a call rejects with the error that an attempt throws", async () => {
  const error = new Error("broken");

  const call = callThatFails(new AbortController().signal, () => {
    throw error;
  });

  await expect(call).rejects.toBe(error);
});

test.each([new Error("cancelled"), "cancelled"])(
  "an abort during a later attempt rejects the call with its reason %o, as in the first attempt",
  async (reason) => {
    const abort = new AbortController();

    const call = callThatFails(abort.signal, () => {
      abort.abort(reason);
      throw reason;
    });

    await expect(call).rejects.toBe(reason);
  },
);
