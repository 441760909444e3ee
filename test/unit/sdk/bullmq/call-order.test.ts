import { createHook } from "node:async_hooks";
import { setImmediate as nextTurn } from "node:timers/promises";
import * as fc from "fast-check";
import { expect, test } from "vitest";
import { type Call, CallOrder } from "../../../../src/sdk/bullmq/call-order.js";

const CALLS = (["read", "send", "plan"] as const).flatMap((mode) =>
  [undefined, "a", "b"].map((jobId): Call => ({ mode, jobId })),
);

test.for(["queue", "worker"])(
  "no call of a %s overtakes an earlier one for its job",
  async (role) => {
    const step = fc.record({
      call: fc.constantFrom(...CALLS),
      turns: fc.nat(3),
      pauses: fc.boolean(),
    });
    await fc.assert(
      fc.property(fc.array(step, { minLength: 10 }), async (steps) => {
        const order = new CallOrder(role === "queue");
        const [started, finished] = [new Set<number>(), new Set<number>()];
        const overtaken: number[] = [];
        for (const [index, { call, turns, pauses }] of steps.entries()) {
          void order.run(call, async () => {
            for (const [earlier, { call: other }] of steps.slice(0, index).entries()) {
              const sharedMode = other.mode === call.mode ? call.mode : undefined;
              if (call.jobId === undefined || other.jobId !== call.jobId || sharedMode === "read")
                continue;
              if (!(sharedMode === "send" ? started : finished).has(earlier))
                overtaken.push(earlier);
            }
            started.add(index);
            for (let turn = 0; turn < turns; turn += 1) await nextTurn();
            finished.add(index);
          });
          if (pauses) await nextTurn();
        }
        await order.drain();
        expect([overtaken, finished.size]).toEqual([[], steps.length]);
      }),
    );
  },
);

test("the number of promises grows linearly with the number of waiting calls", async () => {
  const countPromises = async (rounds: number): Promise<number> => {
    const order = new CallOrder(true);
    let count = 0;
    const hook = createHook({ init: () => void (count += 1) }).enable();
    for (let round = 0; round < rounds; round += 1)
      for (const call of CALLS) void order.run(call, () => Promise.resolve());
    hook.disable();
    await order.drain();
    return count;
  };
  expect(await countPromises(100)).toBeLessThan(12 * (await countPromises(10)));
});
