// Simulates the queue leader under random calls, commits, lost workers, elections, queue pauses and limits, and
// clock jumps. Redis goes down, loses responses and writes, and serves stale reads.
//
// No task may be lost, run twice concurrently or run after it finished. Queues and keys must keep their limits
// and order. No runnable task may wait while a slot is free, although the leader's memory holds only a few
// tasks.
import fc from "fast-check";
import { ulid } from "ulid";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import type { Command } from "../../../src/gen/mesh/v1/command.js";
import { TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import { QueueError } from "../../../src/contract/errors.js";
import { DEFER_MS } from "../../../src/queue/state/deferral.js";
import { submission, turns } from "../../support/queue-fixtures.js";
import { LEASE_MS, QUEUES, SimulatedLeader } from "../../support/simulated-leader.js";
import { FINISHED } from "../../support/task-states.js";
import { UNSTARTED } from "../../../src/contract/worker-protocol.js";

const DAY_MS = 86_400_000;
const IDS = Array.from({ length: 400 }, (_, at) => ulid(at + 1));
const failure = (retryable: boolean) =>
  ({
    $case: "failure",
    value: { error: { name: "E", message: "m", stack: "" }, retryable, timedOut: false },
  }) as const;
const OUTCOMES = [
  undefined,
  undefined,
  failure(true),
  failure(false),
  { $case: "handedBack", value: "no slot" } as const,
  { $case: "handedBack", value: "restarted" } as const,
  { $case: "handedBack", value: UNSTARTED } as const,
];

type Step = (leader: SimulatedLeader, nextId: () => string) => void | Promise<void>;
const at = fc.nat(50);

const submit = fc
  .record({
    count: fc.integer({ min: 1, max: 6 }),
    priority: fc.constantFrom(5, 5, 9),
    queue: fc.constantFrom("a", "a", "a", "b"),
    delayMs: fc.constantFrom(undefined, undefined, undefined, 30),
    deadlineMs: fc.constantFrom(undefined, undefined, undefined, 40, 400),
    uniqueKey: fc.constantFrom("", "", "", "u1", "u2"),
    need: fc.constantFrom<{ type?: string; requires?: string[] }>(
      {},
      {},
      {},
      { type: "slow" },
      { requires: ["gpu"] },
    ),
    keys: fc.constantFrom(0, 0, 1, 2, 9),
  })
  .map(({ count, need: requirements, keys, ...rest }): Step => (leader, nextId) => {
    for (let sent = 0; sent < count; sent += 1) {
      const concurrencyKey = keys === 0 ? undefined : `k${leader.requests.length % keys}`;
      leader.submit(submission({ id: nextId(), concurrencyKey, ...requirements, ...rest }));
    }
  });
const queue = fc.constantFrom(...QUEUES);
const limits = fc.record({
  concurrency: fc.constantFrom(0, 1, 3),
  rate: fc.constantFrom(
    undefined,
    { count: 1, perMs: 40, burst: 0 },
    { count: 3, perMs: 100, burst: 2 },
  ),
  weight: fc.constantFrom(0, 5),
  perKey: fc.constantFrom(
    { concurrency: 0, rate: undefined, ordered: false },
    { concurrency: 1, rate: undefined, ordered: false },
    { concurrency: 2, rate: { count: 1, perMs: 300, burst: 1 }, ordered: false },
    { concurrency: 0, rate: undefined, ordered: true },
    { concurrency: 0, rate: { count: 1, perMs: 40, burst: 2 }, ordered: true },
  ),
});
const resend = at.map((n): Step => (leader) => {
  const request = leader.requests[n % Math.max(1, leader.requests.length)];
  if (request !== undefined) leader.submit(request, true);
});
const taskStep = (action: (leader: SimulatedLeader, id: string) => void) =>
  at.map((n): Step => (leader) => {
    const { id } = leader.requests[n % Math.max(1, leader.requests.length)] ?? {};
    if (id !== undefined) action(leader, id);
  });
const report = fc.tuple(at, fc.constantFrom(...OUTCOMES)).map(
  ([n, outcome]): Step =>
    (leader) =>
      leader.report(n, outcome),
);
const weighted = (weight: number, arbitrary: fc.Arbitrary<Step>) => ({ weight, arbitrary });
const always = (step: Step) => fc.constant(step);
const node = fc.constantFrom("n1", "n2");

/** Workers finish a run of tasks, which earns them prefetch credit for the steps that follow. */
const runBurst = queue.map((name): Step => async (leader, nextId) => {
  for (let sent = 0; sent < 16; sent += 1) leader.submit(submission({ id: nextId(), queue: name }));
  for (let round = 0; round < 6; round += 1) {
    leader.report(0);
    leader.report(1);
    await turns(4);
    leader.commit(4);
  }
});

const step = fc.oneof(
  weighted(2, runBurst),
  weighted(6, submit),
  weighted(1, resend),
  weighted(
    2,
    always((leader) => leader.checkNoIdleSlot()),
  ),
  weighted(8, report),
  weighted(
    6,
    fc.integer({ min: 1, max: 4 }).map(
      (n): Step =>
        (leader) =>
          leader.commit(n),
    ),
  ),
  weighted(
    6,
    fc.integer({ min: 1, max: 5 }).map(
      (n): Step =>
        () =>
          turns(n),
    ),
  ),
  weighted(
    2,
    taskStep((leader, id) => leader.cancel(id)),
  ),
  weighted(
    2,
    taskStep((leader, id) => leader.retry(id)),
  ),
  weighted(
    2,
    at.map(
      (n): Step =>
        (leader) =>
          leader.operateAgain(n),
    ),
  ),
  weighted(
    2,
    fc.tuple(queue, limits).map(
      ([name, queueLimits]): Step =>
        (leader) =>
          leader.limit(name, queueLimits),
    ),
  ),
  weighted(
    2,
    fc.tuple(queue, fc.boolean()).map(
      ([name, paused]): Step =>
        (leader) =>
          leader.pause(name, paused),
    ),
  ),
  weighted(
    3,
    fc.constantFrom(20, 100, 300).map(
      (ms): Step =>
        (leader) =>
          leader.advance(ms),
    ),
  ),
  weighted(
    1,
    node.map((id): Step => async (leader) => {
      leader.detach(id);
      await leader.advance(LEASE_MS * 2);
    }),
  ),
  weighted(
    1,
    node.map(
      (id): Step =>
        (leader) =>
          leader.attach(id),
    ),
  ),
  weighted(
    1,
    always((leader) => void (leader.redis.down = !leader.redis.down)),
  ),
  weighted(
    1,
    always((leader) => void (leader.redis.responsesToLose = 1)),
  ),
  weighted(
    1,
    fc.nat(6).map((n): Step => (leader) => {
      leader.redis.loseWritesAfter(Math.max(0, leader.redis.index - n));
    }),
  ),
  weighted(
    1,
    always((leader) => leader.redis.loseWritesAfter(0)),
  ),
  weighted(
    1,
    fc.nat(6).map((n): Step => ({ redis }) => {
      redis.staleReadIndex =
        redis.staleReadIndex === undefined ? Math.max(0, redis.index - n) : undefined;
    }),
  ),
  weighted(
    2,
    fc.constantFrom(400 * DAY_MS, -400 * DAY_MS, -60_000, 500, -500).map(
      (byMs): Step =>
        (leader) =>
          leader.stepClock(byMs),
    ),
  ),
  weighted(
    1,
    fc.nat(3).map(
      (keptEntries): Step =>
        (leader) =>
          leader.changeLeader(keptEntries),
    ),
  ),
);

async function run(chosenSteps: readonly Step[], prefetch: number): Promise<SimulatedLeader> {
  const leader = new SimulatedLeader();
  leader.prefetch = prefetch;
  let used = 0;
  const nextId = (): string => IDS[used++] ?? ulid();
  leader.capabilities.set("n1", { types: ["process", "slow"], labels: ["gpu"] });
  leader.attach("n1");
  leader.attach("n2", 2, 3 * LEASE_MS);
  for (const one of chosenSteps) {
    await one(leader, nextId);
    leader.checkSlots();
  }
  await leader.checkNoIdleSlot();
  await leader.settle();
  return leader;
}

describe("the queue leader", () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  test("finishes every acknowledged task, runs none twice, and responds to every call", async () => {
    let prefetched = 0;
    await fc.assert(
      fc.asyncProperty(
        fc.array(step, { minLength: 10, maxLength: 60, size: "max" }),
        fc.constantFrom(0, 3, 3),
        async (chosenSteps, prefetch) => {
          // Discard timers left by a failed run.
          vi.clearAllTimers();
          const leader = await run(chosenSteps, prefetch);
          prefetched += leader.prefetched.length;

          const unfinished = [...leader.model.tasks].filter(
            ([, { status }]) => !FINISHED.has(status),
          );
          expect(leader.violations).toEqual([]);
          expect(unfinished.map(([id, { status }]) => `${id} ${status}`)).toEqual([]);
          expect([...leader.acknowledged].filter((id) => !leader.model.tasks.has(id))).toEqual([]);
          expect([...leader.leader.workers.all()].map(({ running }) => running)).toEqual([0, 0]);
          await leader.close();
        },
      ),
      { numRuns: 250, seed: 1 },
    );
    expect(prefetched).toBeGreaterThan(50);
  });

  describe("elected while reads come from a lagging Redis server", () => {
    /** Submits a task, and returns Redis's applied index before and after. */
    async function leaderWithTask() {
      const leader = new SimulatedLeader();
      const waitForRedis = async () => {
        while (leader.redis.index < leader.entries.length) await leader.advance(DEFER_MS);
      };
      await waitForRedis();
      const before = leader.redis.index;
      leader.submit(submission({ id: ulid(1) }));
      await turns(2);
      leader.commit();
      await waitForRedis();
      return { leader, before, after: leader.redis.index };
    }

    async function electWithReadsAt(leader: SimulatedLeader, index: number): Promise<void> {
      leader.redis.staleReadIndex = index;
      await leader.changeLeader(0);
      leader.attach("n1");
      for (let round = 0; round < 5; round += 1) {
        await turns(5);
        await leader.advance(20);
        leader.commit(10);
      }
    }

    test("runs a task that Redis does not have yet", async () => {
      const { leader, before } = await leaderWithTask();

      await electWithReadsAt(leader, before);
      await leader.settle();

      expect([...leader.model.tasks.values()].map(({ status }) => status)).toEqual([
        TaskStatus.COMPLETED,
      ]);
      await leader.close();
    });

    test("does not rerun a finished task that Redis still shows as pending", async () => {
      const { leader, after } = await leaderWithTask();
      leader.attach("n1");
      await leader.settle();

      await electWithReadsAt(leader, after);
      await leader.settle();

      expect(leader.violations).toEqual([]);
      await leader.close();
    });
  });

  test("rejects cancellations and retries while too many are in flight", async () => {
    const leader = new SimulatedLeader();
    const calls = Array.from({ length: 20_001 }, (_, n) => {
      const taskIds = [ulid(n)];
      const command: NonNullable<Command["kind"]> =
        n % 2 === 0
          ? { $case: "cancel", value: { taskIds } }
          : { $case: "retry", value: { taskIds, onlyDead: false } };
      return leader.operate(command).then(
        () => "done",
        (error: unknown) => (error instanceof QueueError ? error.code : error),
      );
    });

    expect(await calls.at(-1)).toBe("overloaded");

    await leader.settle();
    expect(new Set(await Promise.all(calls.slice(0, -1)))).toEqual(new Set(["done"]));
    await leader.close();
  });
});
