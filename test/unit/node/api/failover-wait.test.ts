// Tests which calls a node holds while Redis fails over, and for how long.
import { expect, onTestFinished, test, vi } from "vitest";
import { QueueError } from "../../../../src/contract/errors.js";
import {
  SubmitTaskRequest,
  type SubmitTasksRequest,
} from "../../../../src/gen/mesh/v1/task_service.js";
import {
  FailoverWait,
  MAX_HELD_BYTES,
  MAX_HELD_CALLS,
} from "../../../../src/node/api/failover-wait.js";

const UNAVAILABLE = new QueueError("redis_unavailable", "no Redis");
const NO_DEADLINE = { signal: new AbortController().signal, deadlineMs: Infinity };
const accepted = (index: number) => ({ outcome: { $case: "submitted", value: { index } } });
const refused = (code: string) => ({ outcome: { $case: "refused", value: { code } } });

function batchOf(...ids: string[]): SubmitTasksRequest {
  const empty = SubmitTaskRequest.decode(new Uint8Array());
  return { items: ids.map((id) => ({ ...empty, id })), resend: false };
}

function freezeClock(): void {
  vi.useFakeTimers({ toFake: ["performance"] });
  onTestFinished(() => void vi.useRealTimers());
}

test("a call is repeated until Redis is back, but not after another error", async () => {
  const call = vi.fn().mockRejectedValueOnce(UNAVAILABLE).mockResolvedValueOnce("task");
  call.mockRejectedValueOnce(new QueueError("not_found", "no task"));
  const wait = new FailoverWait(60_000);

  expect(await wait.run(call)).toBe("task");
  await expect(wait.run(call)).rejects.toThrow("no task");
});

test("calls fail without a retry once the outage has used up the budget", async () => {
  freezeClock();
  const call = vi.fn().mockRejectedValue(UNAVAILABLE);
  const wait = new FailoverWait(60_000);
  wait.observe("unreachable");
  vi.advanceTimersByTime(45_000);
  expect(wait.announcedMs).toBe(15_000);
  vi.advanceTimersByTime(15_000);

  await expect(wait.run(call)).rejects.toBe(UNAVAILABLE);

  expect(call).toHaveBeenCalledOnce();
  expect(wait.announcedMs).toBe(0);
});

test("a Redis that returns just in time may catch up, and only a lasting recovery renews the budget", () => {
  freezeClock();
  const wait = new FailoverWait(60_000);
  const after = (ms: number, condition: Parameters<FailoverWait["observe"]>[0]): number => {
    vi.advanceTimersByTime(ms);
    wait.observe(condition);
    return wait.announcedMs;
  };

  expect(after(0, "ready")).toBe(0);
  expect(after(0, "unreachable")).toBe(60_000);
  expect(after(59_000, "behind")).toBe(6_000);
  expect(after(1_000, "ready")).toBe(5_000);
  expect(after(1_000, "unreachable")).toBe(4_000);
  expect(after(3_000, "ready")).toBe(0);
  expect(after(0, "unreachable")).toBe(60_000);
});

test.each([
  { calls: MAX_HELD_CALLS, bytes: 1 },
  { calls: 2, bytes: MAX_HELD_BYTES / 2 },
])(
  "$calls held calls of $bytes bytes leave no room until they finish",
  async ({ calls, bytes }) => {
    const wait = new FailoverWait(60_000);
    const failOnce = () => {
      const call = (waitedMs: number) => (waitedMs === 0 ? Promise.reject(UNAVAILABLE) : "done");
      return wait.run(call, undefined, () => bytes);
    };
    const held = Array.from({ length: calls }, failOnce);

    await expect(failOnce()).rejects.toBe(UNAVAILABLE);

    expect(new Set(await Promise.all(held))).toEqual(new Set(["done"]));
    expect(await failOnce()).toBe("done");
  },
);

test("only items that needed Redis are submitted again", async () => {
  const submit = vi.fn();
  submit.mockResolvedValueOnce([
    accepted(1),
    refused("redis_unavailable"),
    refused("gone"),
    refused("outcome_unknown"),
  ]);
  submit.mockResolvedValueOnce([accepted(2), accepted(3)]);

  const results = await new FailoverWait(60_000).submit(
    { submit },
    batchOf("a", "b", "c", "d"),
    NO_DEADLINE,
  );

  expect(submit.mock.lastCall?.[0]).toMatchObject({
    items: [{ id: "b" }, { id: "d" }],
    resend: true,
  });
  expect(results).toEqual([accepted(1), accepted(2), refused("gone"), accepted(3)]);
});

test.each([
  [false, refused("redis_unavailable")],
  [true, accepted(1)],
])("a submission outlasts its timeout only on request: %s", async (waitsForRedis, result) => {
  const submit = vi.fn().mockResolvedValue([accepted(1)]);
  submit.mockResolvedValueOnce([refused("redis_unavailable")]);
  const request = { ...batchOf("a"), waitsForRedis };
  const context = { ...NO_DEADLINE, deadlineMs: Date.now() };

  expect(await new FailoverWait(60_000).submit({ submit }, request, context)).toEqual([result]);
});
