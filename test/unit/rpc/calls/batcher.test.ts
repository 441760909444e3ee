import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { Batcher, type BatcherOptions, type Failed } from "../../../../src/rpc/calls/batcher.js";
import { MeshRejection, unavailable } from "../../../../src/rpc/calls/mesh-rejection.js";

const KIB = 1_024;
const numbers = (count: number) => Array.from({ length: count }, (_, at) => at);
const codeOf = (outcome: number | Failed) =>
  typeof outcome === "number" ? "accepted" : (outcome.error as MeshRejection).problem.code;
const codes = (outcomes: readonly (number | Failed)[]) => new Set(outcomes.map(codeOf));

interface Call {
  items: number[];
  respond: (creditBytes?: number) => void;
  reject: (error: Error) => void;
}

function setUp(options: Partial<BatcherOptions<number, number>> = {}) {
  const calls: Call[] = [];
  const batcher = new Batcher<number, number>({
    dataBytesOf: () => 0,
    send: (items) =>
      new Promise((resolve, reject) => {
        const respond = (creditBytes?: number) => resolve({ outcomes: items, creditBytes });
        calls.push({ items, respond, reject });
      }),
    ...options,
  });
  /** Settles the calls in flight, and returns how many items they had. */
  const settle = async (action: (call: Call) => void) => {
    await nextTurn();
    await nextTurn();
    const inFlight = calls.splice(0);
    inFlight.forEach(action);
    return inFlight.reduce((sum, { items }) => sum + items.length, 0);
  };
  return { batcher, settle };
}

test("the number of items in flight follows the credit, and outcomes keep their order", async () => {
  const { batcher, settle } = setUp();
  const outcomes = batcher.add(numbers(1_000));

  const inFlight: number[] = [];
  for (const credit of [32, 400, 4_096, 4_096]) {
    inFlight.push(await settle(({ respond }) => respond(credit * KIB)));
  }

  expect(inFlight).toEqual([256, 32, 400, 312]);
  expect(await outcomes).toEqual(numbers(1_000));
});

test("an item that is larger than the credit is sent alone", async () => {
  const { batcher, settle } = setUp({ dataBytesOf: () => 1_000 * KIB });
  void batcher.add(numbers(3));
  expect(await settle(({ respond }) => respond(KIB))).toBe(1);
  expect(await settle(({ respond }) => respond(KIB))).toBe(1);
});

test("items that wait too long are not sent, but a started batch is finished", async () => {
  vi.useFakeTimers({ toFake: ["performance"] });
  onTestFinished(() => void vi.useRealTimers());
  const { batcher, settle } = setUp({ maxWaitMs: 100 });
  const started = batcher.add(numbers(300));
  const waiting = batcher.add(numbers(5));
  await nextTurn();
  vi.advanceTimersByTime(101);

  await settle(({ respond }) => respond());
  expect(await settle(({ respond }) => respond())).toBe(44);

  expect(codes(await started)).toEqual(new Set(["accepted"]));
  expect(codes(await waiting)).toEqual(new Set(["overloaded"]));
});

test("items that expire behind a lost call report the outage, not overload", async () => {
  vi.useFakeTimers({ toFake: ["performance"] });
  onTestFinished(() => void vi.useRealTimers());
  const { batcher, settle } = setUp({ maxWaitMs: 100, maxCallsInFlight: 1 });
  void batcher.add(numbers(1));
  await nextTurn();
  vi.advanceTimersByTime(1);
  const waiting = batcher.add(numbers(1));
  vi.advanceTimersByTime(101);

  await settle(({ reject }) => reject(unavailable("outcome_unknown", "lost")));

  expect(codes(await waiting)).toEqual(new Set(["no_leader"]));
});

test("items behind a lost call fail as not accepted, without waiting for their own retries", async () => {
  const { batcher, settle } = setUp();
  const outcomes = batcher.add(numbers(1_000));

  await settle(({ reject }) => reject(unavailable("outcome_unknown", "lost")));

  expect(codes((await outcomes).slice(0, 256))).toEqual(new Set(["outcome_unknown"]));
  expect(codes((await outcomes).slice(256))).toEqual(new Set(["no_leader"]));
});

test("the items of an aborted caller are not sent", async () => {
  const { batcher, settle } = setUp();
  const outcomes = batcher.add([1], AbortSignal.abort("left"));
  expect(await settle(() => undefined)).toBe(0);
  expect(await outcomes).toEqual([{ $case: "failed", error: "left" }]);
});

test("the batcher has capacity again once the waiting items fit the credit", async () => {
  const { batcher, settle } = setUp();
  const onCapacity = vi.fn();
  void batcher.add(numbers(700));
  void batcher.waitForCapacity().then(onCapacity);

  await settle(({ respond }) => respond(256 * KIB));
  expect(onCapacity).not.toHaveBeenCalled();
  await settle(() => undefined);
  expect(onCapacity).toHaveBeenCalledOnce();
});

test("a rate limit delays the calls of a split batch, and rejects a lone call", async () => {
  const problem = { code: "rate_limited", message: "", field: "", httpStatus: 429, logTimeMs: 0 };
  let calls = 0;
  const batcher = new Batcher<number, number>({
    dataBytesOf: () => 0,
    send: (outcomes) =>
      (calls += 1) % 2 === 1
        ? Promise.reject(new MeshRejection({ ...problem, retryAfterMs: 1 }))
        : Promise.resolve({ outcomes }),
  });

  expect(codes(await batcher.add([1]))).toEqual(new Set(["rate_limited"]));
  expect(await batcher.add(numbers(1_000))).toEqual(numbers(1_000));
});
