// Tests how a retried call fails.
import { expect, test } from "vitest";
import { retryCall } from "../../../../src/rpc/calls/retry.js";

/** A call whose first response is lost, and whose second attempt runs `fail`. */
function callThatFails(signal: AbortSignal, fail: () => Promise<never>) {
  return retryCall({
    repeat: "none",
    retryForMs: () => 60_000,
    signal,
    attempt: ({ count }) =>
      count === 0 ? Promise.resolve({ kind: "lost", error: new Error("lost") }) : fail(),
  });
}

test("a call rejects with the error that an attempt throws", async () => {
  const error = new Error("broken");

  const call = callThatFails(new AbortController().signal, () => Promise.reject(error));

  await expect(call).rejects.toBe(error);
});

test.each([new Error("cancelled"), "cancelled"])(
  "an abort during a later attempt outranks that attempt's error, with the reason %o",
  async (reason) => {
    const abort = new AbortController();

    const call = callThatFails(abort.signal, () => {
      abort.abort(reason);
      return Promise.reject(new Error("broken"));
    });

    await expect(call).rejects.toBe(reason);
  },
);
