// Tests that long runs of calls overlap, within their limit and in order.
import { expect, test } from "vitest";
import { overlapCalls } from "../../../../src/queue/redis/overlapped-calls.js";
import { turns } from "../../../support/queue-fixtures.js";

/** Runs four calls, which finish in order. The one numbered `failing` is rejected. */
function runCalls(failing?: number) {
  const events: string[] = [];
  const replies: number[] = [];
  const send = async (item: number): Promise<number> => {
    events.push(`sent ${item}`);
    await turns(2);
    events.push(`finished ${item}`);
    if (item === failing) throw new Error(`call ${item} failed`);
    return item;
  };
  const done = overlapCalls<number>(
    async (overlap) => {
      for (const item of [1, 2, 3, 4]) await overlap(send(item));
    },
    (reply) => replies.push(reply),
  );
  return { events, replies, done };
}

test("two calls are in flight, and the replies keep their order", async () => {
  const { events, replies, done } = runCalls();
  await done;

  expect(events.slice(0, 3)).toEqual(["sent 1", "sent 2", "finished 1"]);
  expect(replies).toEqual([1, 2, 3, 4]);
});

test("a failure is thrown once the next call has finished, and nothing more is sent", async () => {
  const { events, replies, done } = runCalls(2);

  await expect(done).rejects.toThrow("call 2 failed");
  expect(events.at(-1)).toBe("finished 3");
  expect(events).not.toContain("sent 4");
  expect(replies).toEqual([1]);
});
