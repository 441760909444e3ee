// Tests the invariants that hold under every balancing policy, for any nodes and tasks.
import * as fc from "fast-check";
import { describe, expect, test, vi } from "vitest";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { seededRandom } from "../../../../src/rpc/links/link-table.js";
import { createPolicy } from "../../../../src/queue/balancing/policies.js";
import {
  POLICY_NAMES,
  type Candidate,
  canRunTask,
  servesQueue,
} from "../../../../src/queue/balancing/policy.js";
import { QueueOrder } from "../../../../src/queue/pending/queue-order.js";
import { PendingSet } from "../../../../src/queue/pending/pending-set.js";
import { matchTasks } from "../../../../src/queue/leader/scheduler/matching.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import type { QueuedRequirements } from "../../../../src/queue/balancing/policy.js";
import { NOW_MS, pendingTask, taskReport, workerHello } from "../../../support/queue-fixtures.js";

const TYPES = ["process", "mail"];
const LABELS = ["gpu", "eu", "ssd"];
const QUEUES = ["letters", "reports"];
const MAX_TASKS = 30;

const node = fc.record({
  concurrency: fc.integer({ min: 1, max: 6 }),
  labels: fc.subarray(LABELS),
  types: fc.subarray(TYPES),
  /** Empty means all queues. */
  queues: fc.subarray(QUEUES),
  standing: fc.constantFrom("active", "active", "active", "draining", "gone", "unleased"),
  /** Durations of the node's attempts, long enough that no slots are held back. */
  tookMs: fc.array(fc.integer({ min: 60, max: 5_000 }), { maxLength: 25 }),
});
const task = fc.record({
  type: fc.constantFrom(...TYPES),
  requires: fc.subarray(LABELS),
  queue: fc.constantFrom(...QUEUES),
});
const round = fc.record({
  tasks: fc.array(task, { maxLength: MAX_TASKS }),
  /** Number of running attempts that finish before this round. */
  ended: fc.nat(20),
});
const settings = fc.record({
  weights: fc.constant(
    new Map([
      ["n0", 5],
      ["gpu", 3],
    ]),
  ),
  affinity: fc.constant(new Map([["mail", ["eu"]]])),
});

const canRun = (worker: Candidate, { type, requires, queue }: QueuedRequirements): boolean =>
  servesQueue(worker, queue) && canRunTask(worker, type, requires);

test.each(POLICY_NAMES)("the config accepts %s", (policy) => {
  expect(configSchema.parse({ balancer: { policy } }).balancer.policy).toBe(policy);
});

describe.each(POLICY_NAMES)("under %s", (policyName) => {
  test("no node exceeds its slots or gets a task it cannot run, and no runnable task waits for a free slot", async () => {
    await fc.assert(
      fc.property(
        fc.array(node, { minLength: 1, maxLength: 6 }),
        fc.array(round, { minLength: 1, maxLength: 5 }),
        settings,
        fc.integer(),
        (nodes, rounds, policySettings, seed) => {
          const policy = createPolicy(
            { policy: policyName, ...policySettings },
            seededRandom(seed),
          );
          const workers = new WorkerDirectory(1_000, 0, 0);
          nodes.forEach(
            ({ concurrency, labels, types, queues, standing: state, tookMs: durationsMs }, at) => {
              const id = `n${at}`;
              workers.attach(workerHello(id, { concurrency, labels, types, queues }), 0, 0);
              if (state !== "unleased") workers.recordGrant(id, 0);
              for (const ms of durationsMs) {
                const report = { ...taskReport("t", 1), finishedAtMs: NOW_MS + ms };
                workers.recordReport(id, types[0] ?? "mail", report);
              }
              if (state === "draining") workers.drain(id);
              if (state === "gone") workers.detach(id);
            },
          );
          workers.updateStatistics();
          const pending = new PendingSet();
          const waiting = new Map<string, QueuedRequirements>();
          const running: string[] = [];
          let index = 0;
          for (const { tasks, ended: finishedCount } of rounds) {
            for (const id of running.splice(0, finishedCount)) workers.adjustRunning(id, -1);
            for (const requirements of tasks) {
              index += 1;
              pending.add(pendingTask(`t${index}`, index, requirements), index);
              waiting.set(`t${index}`, requirements);
            }

            const { assigns } = matchTasks(pending, workers, policy, 1_000, NOW_MS);

            for (const { nodeId, assignments } of assigns) {
              const worker = workers.get(nodeId);
              expect(nodes[Number(nodeId.slice(1))]?.standing).toBe("active");
              for (const { taskId, ...requirements } of assignments) {
                expect(worker !== undefined && canRun(worker, requirements)).toBe(true);
                expect(waiting.delete(taskId)).toBe(true);
                running.push(nodeId);
              }
            }
            for (const { id, hello } of workers.all()) {
              const assigned = running.filter((one) => one === id).length;
              expect(assigned).toBeLessThanOrEqual(hello.concurrency);
            }
            for (const { worker } of workers.offers(policy)) {
              for (const [id, requirements] of waiting) {
                expect(
                  canRun(worker, requirements),
                  `${id} is waiting although ${worker.id} has a free slot`,
                ).toBe(false);
              }
            }
          }
        },
      ),
    );
  });
});

describe("a node's relative slowness", () => {
  function directoryWith(
    durationsMs: Readonly<Record<string, number>>,
    attempts: number,
  ): WorkerDirectory {
    const workers = new WorkerDirectory(1_000, 0, 0);
    for (const [id, ms] of Object.entries(durationsMs)) {
      workers.attach(workerHello(id), 0, 0);
      for (let at = 0; at < attempts; at += 1) {
        workers.recordReport(id, "process", { ...taskReport("t", 1), finishedAtMs: NOW_MS + ms });
      }
    }
    workers.updateStatistics();
    return workers;
  }
  const slownessOf = (workers: WorkerDirectory) =>
    [...workers.all()].map(({ serviceTimes }) =>
      Number(serviceTimes.slowness("process").toFixed(2)),
    );

  test("is rounded to steps, so that noise has no effect", () => {
    expect(slownessOf(directoryWith({ a: 100, b: 140, c: 80, d: 470, e: 60 }, 20))).toEqual([
      1, 1, 1, 4, 0.71,
    ]);
  });

  test("is capped, so that a slow node still gets some tasks", () => {
    expect(slownessOf(directoryWith({ a: 100, b: 100, c: 100_000 }, 20))).toEqual([1, 1, 8]);
  });

  test("is not inferred from a few attempts or a few milliseconds", () => {
    expect(slownessOf(directoryWith({ a: 100, b: 400 }, 19))).toEqual([1, 1]);
    expect(slownessOf(directoryWith({ a: 0, b: 0, c: 1 }, 50))).toEqual([1, 1, 1]);
  });

  test("is not improved by fast failures, but is worsened by slow ones", () => {
    const workers = directoryWith({ a: 100, b: 100, c: 100 }, 20);
    const failure = { error: undefined, retryable: true, timedOut: false };
    const failed = taskReport("t", 1, { $case: "failure", value: failure });
    for (let at = 0; at < 200; at += 1) {
      workers.recordReport("b", "process", failed);
      workers.recordReport("c", "process", { ...failed, finishedAtMs: NOW_MS + 470 });
    }
    workers.updateStatistics();

    expect(slownessOf(workers)).toEqual([1, 1, 4]);
  });

  test("applies to types that the node has not run yet", () => {
    const workers = directoryWith({ a: 100, b: 100, c: 470 }, 20);

    expect(workers.get("c")?.serviceTimes.slowness("mail")).toBe(4);
  });
});

test("the free slots of a worker for other types do not make a round examine every queue", () => {
  const policy = createPolicy(configSchema.parse({}).balancer, seededRandom(1));
  const workers = new WorkerDirectory(1_000, 0, 0);
  for (const type of TYPES) {
    workers.attach(workerHello(type, { concurrency: 2, types: [type] }), 0, 0);
    workers.recordGrant(type, 0);
  }
  const pending = new PendingSet();
  for (let index = 1; index <= 100; index += 1)
    pending.add(pendingTask(`t${index}`, index, { type: "mail", queue: `q${index}` }), index);
  const skips = vi.spyOn(QueueOrder.prototype, "skipFirst");

  const { assigns } = matchTasks(pending, workers, policy, 1_000, NOW_MS);

  expect(assigns).toMatchObject([{ nodeId: "mail", assignments: [{}, {}] }]);
  expect(skips).not.toHaveBeenCalled();
  skips.mockRestore();
});
