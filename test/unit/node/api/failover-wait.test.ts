// Tests which calls a node repeats while Redis fails over.
import { expect, test, vi } from "vitest";
import { QueueError } from "../../../../src/contract/errors.js";
import type { SubmitTasksRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { FailoverWait } from "../../../../src/node/api/failover-wait.js";

const UNAVAILABLE = new QueueError("redis_unavailable", "no Redis");
const accepted = (index: number) => ({ outcome: { $case: "submitted", value: { index } } });
const refused = (code: string) => ({ outcome: { $case: "refused", value: { code } } });

test("a call is repeated until Redis is back, but not after another error", async () => {
  const call = vi.fn().mockRejectedValueOnce(UNAVAILABLE).mockResolvedValueOnce("task");
  call.mockRejectedValueOnce(new QueueError("not_found", "no task"));
  const wait = new FailoverWait(60_000);

  expect(await wait.run(call)).toBe("task");
  await expect(wait.run(call)).rejects.toThrow("no task");
});

test.each([0, 1_000])(
  "calls fail without a retry once an outage has lasted %i ms",
  async (waitMs) => {
    const call = vi.fn().mockRejectedValue(UNAVAILABLE);
    const wait = new FailoverWait(waitMs);
    await expect(wait.run(call)).rejects.toBe(UNAVAILABLE);
    call.mockClear();

    await expect(wait.run(call)).rejects.toBe(UNAVAILABLE);

    expect(call).toHaveBeenCalledOnce();
  },
);

test("only items that needed Redis and keep their key's order are submitted again", async () => {
  const items = ["a", "b", "c", "d", "e"].map((id) => ({ id, concurrencyKey: "k" }));
  const unavailable = refused("redis_unavailable");
  const submit = vi.fn();
  submit.mockResolvedValueOnce([
    unavailable,
    accepted(1),
    unavailable,
    refused("gone"),
    refused("outcome_unknown"),
  ]);
  submit.mockResolvedValueOnce([accepted(2), accepted(3)]);

  const results = await new FailoverWait(60_000).submit(
    { submit },
    { items } as SubmitTasksRequest,
    60_000,
  );

  expect(submit.mock.lastCall?.[0]).toMatchObject({
    items: [{ id: "c" }, { id: "e" }],
    resend: true,
  });
  expect(results).toEqual([unavailable, accepted(1), accepted(2), refused("gone"), accepted(3)]);
});
