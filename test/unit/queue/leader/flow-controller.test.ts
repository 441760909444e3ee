import { setImmediate as nextTurn } from "node:timers/promises";
import { describe, expect, test } from "vitest";
import type { QueueError } from "../../../../src/contract/errors.js";
import {
  FlowController,
  type ReleaseSlice,
} from "../../../../src/queue/leader/requests/flow-controller.js";

const KIB = 1_024;
const SLICE_BYTES = 128 * KIB;

type DelayOf = (slices: number) => number;

function setUp() {
  const clock = { nowMs: 0, redisLagMs: 0 };
  const flowControl = new FlowController({
    monotonicMs: () => clock.nowMs,
    redisLagMs: () => clock.redisLagMs,
  });
  const started: string[] = [];
  const running: ReleaseSlice[] = [];
  const errors: string[] = [];
  const enqueue = (sender: string, sizes: number[], timeoutMs?: number) =>
    flowControl.enqueue({ sender, timeoutMs }, sizes).forEach(
      (start, index) =>
        void start.then(
          (release) => {
            started.push(`${sender}${index}`);
            running.push(release);
          },
          (error: unknown) => errors.push(`${sender}${index} ${(error as QueueError).code}`),
        ),
    );
  /** Lets the window fill, and then commits its contents after `delayOf(slices)`. */
  const roundTrip = async (delayOf: DelayOf) => {
    for (let before = -1; before !== running.length;) {
      before = running.length;
      await nextTurn();
      await nextTurn();
    }
    const slices = running.splice(0);
    clock.nowMs += delayOf(slices.length);
    for (const release of slices) release();
    return slices.length;
  };
  const saturate = async (rounds: number, delayOf: DelayOf) => {
    let slices = 0;
    for (let round = 0; round < rounds; round += 1) {
      enqueue("a", Array<number>(slices + 8).fill(SLICE_BYTES));
      slices = await roundTrip(delayOf);
    }
    return slices;
  };
  return { flowControl, clock, started, errors, enqueue, roundTrip, saturate };
}

describe("the window", () => {
  test("settles where the commit delay meets its target", async () => {
    const { saturate } = setUp();
    const delayOf: DelayOf = (slices) => 10 * slices;

    const delayMs = delayOf(await saturate(20, delayOf));

    expect(delayMs).toBeGreaterThanOrEqual(50);
    expect(delayMs).toBeLessThanOrEqual(250);
  });

  test("shrinks when the leader slows down", async () => {
    const { flowControl, saturate } = setUp();
    await saturate(15, (slices) => 3 * slices);
    const before = flowControl.windowBytes;

    await saturate(6, (slices) => 60 * slices);

    expect(flowControl.windowBytes).toBeLessThan(before / 3);
  });

  test("grows over a slow link, whose delay does not depend on the window", async () => {
    const { saturate } = setUp();
    expect(await saturate(25, () => 200)).toBeGreaterThan(16);
  });

  test("stays small while Redis falls behind", async () => {
    const { clock, flowControl, saturate } = setUp();
    clock.redisLagMs = 2_000;
    await saturate(10, () => 1);
    expect(flowControl.windowBytes).toBe(SLICE_BYTES);
  });

  test("does not advance until Redis has caught up", async () => {
    const { clock, flowControl, started, enqueue, roundTrip } = setUp();
    clock.redisLagMs = 2_000;
    enqueue("a", [SLICE_BYTES, SLICE_BYTES]);
    await roundTrip(() => 1);
    await roundTrip(() => 1);
    expect(started).toEqual(["a0"]);

    clock.redisLagMs = 0;
    flowControl.releaseHeld();
    await roundTrip(() => 1);
    expect(started).toEqual(["a0", "a1"]);
  });

  test("advances once a second while Redis is stalled", async () => {
    const { clock, flowControl, started, enqueue, roundTrip } = setUp();
    clock.redisLagMs = 2_000;
    enqueue("a", [SLICE_BYTES, SLICE_BYTES, SLICE_BYTES]);
    await roundTrip(() => 1);
    clock.nowMs += 1_000;
    flowControl.sweep();
    await roundTrip(() => 1);
    expect(started).toEqual(["a0", "a1"]);
  });

  test("does not grow while it is mostly empty", async () => {
    const { flowControl, enqueue, roundTrip } = setUp();
    for (let round = 0; round < 50; round += 1) {
      enqueue("a", [KIB]);
      await roundTrip(() => 1);
    }
    expect(flowControl.windowBytes).toBe(SLICE_BYTES);
  });
});

test("senders take turns, and each keeps its order", async () => {
  const { started, enqueue, roundTrip } = setUp();
  enqueue("heavy", [SLICE_BYTES, SLICE_BYTES, SLICE_BYTES, SLICE_BYTES]);
  enqueue("light", [KIB]);
  while (started.length < 5) await roundTrip(() => 1_000);
  expect(started).toEqual(["heavy0", "heavy1", "light0", "heavy2", "heavy3"]);
});

test("senders that compete share the credit", () => {
  const { flowControl, enqueue } = setUp();
  const creditAlone = flowControl.creditBytes("a");
  for (const sender of ["a", "b", "c", "d"]) enqueue(sender, [SLICE_BYTES, SLICE_BYTES]);
  expect([creditAlone, flowControl.creditBytes("a")]).toEqual([2 * SLICE_BYTES, SLICE_BYTES / 2]);
});

test("a call that times out is rejected entirely, unless it has started", async () => {
  const { flowControl, clock, started, errors, enqueue, roundTrip } = setUp();
  enqueue("started", [SLICE_BYTES, SLICE_BYTES], 100);
  enqueue("waiting", [SLICE_BYTES, SLICE_BYTES], 100);
  clock.nowMs = 101;
  flowControl.sweep();
  while (started.length < 2) await roundTrip(() => 1);

  expect(started).toEqual(["started0", "started1"]);
  expect(errors).toEqual(["waiting0 overloaded", "waiting1 overloaded"]);
});

test("calls are rejected once 64 MiB is waiting", () => {
  const { enqueue } = setUp();
  enqueue("a", Array<number>(513).fill(SLICE_BYTES));
  expect(() => enqueue("b", [KIB])).toThrow(
    expect.objectContaining({ code: "overloaded", retryAfterMs: 1_000 }) as Error,
  );
});

test("waiting calls fail when the term ends", async () => {
  const { flowControl, errors, enqueue } = setUp();
  enqueue("a", [SLICE_BYTES]);
  enqueue("b", [KIB]);
  flowControl.close();
  await expect.poll(() => errors).toEqual(["b0 not_leader"]);
});

test("small transactions overtake a bulk one, up to the smallest window", async () => {
  const { flowControl, enqueue, started } = setUp();
  enqueue("bulk", [4_000 * KIB]);
  enqueue("next bulk", [4_000 * KIB]);

  for (const sender of "abcdef")
    void flowControl
      .enqueue({ sender, mayOvertake: true }, [32 * KIB])[0]
      .then(() => started.push(sender));
  await nextTurn();

  expect(started).toEqual(["bulk0", "a", "b", "c", "d"]);
});
