// Tests the explanations of an attempt's placement and outcome, built from the task history, the log and the
// leader.
import { describe, expect, test } from "vitest";
import { AttemptOutcome, Task, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { explainAttempts, type AttemptSources } from "../../../../src/queue/why/attempts.js";
import { stateReasons } from "../../../../src/node/leadership/task-explainer.js";
import { PROCESS_EXITED } from "../../../../src/queue/task/attempt-ending.js";
import {
  DISCONNECTED,
  LEASE_EXPIRED,
  LEASE_LOST,
  RESTARTED,
} from "../../../../src/contract/worker-protocol.js";
import { NOW_MS, workerHello } from "../../../support/queue-fixtures.js";

const NO_SOURCES: AttemptSources = {
  placementOf: () => undefined,
  termAt: (index) => (index > 5 ? 3 : undefined),
  drainOf: () => undefined,
};
const EMPTY_TASK = Task.decode(new Uint8Array());

function endReason(outcome: AttemptOutcome, error = "", sources: Partial<AttemptSources> = {}) {
  const times = { startedAtMs: NOW_MS, finishedAtMs: NOW_MS + 10 };
  const ending = { outcome, error, endedIndex: 8, stack: "" };
  const record = { attempt: 1, workerId: "n1", fence: 4, ...times, ...ending };
  const task = { ...EMPTY_TASK, type: "process", history: [record] };
  return explainAttempts(task, { ...NO_SOURCES, ...sources })[0]?.ended;
}

describe("a finished attempt", () => {
  test.each([
    ["completed", AttemptOutcome.COMPLETED, ""],
    ["failed", AttemptOutcome.FAILED, "it broke"],
    ["timed_out", AttemptOutcome.TIMED_OUT, "too long"],
    ["deadline_exceeded", AttemptOutcome.TIMED_OUT, "deadline exceeded"],
    ["cancelled", AttemptOutcome.CANCELLED, ""],
    ["lease_run_out", AttemptOutcome.LOST, LEASE_EXPIRED],
    ["node_restarted", AttemptOutcome.LOST, RESTARTED],
    ["process_exited", AttemptOutcome.LOST, PROCESS_EXITED],
    ["worker_disconnected", AttemptOutcome.HANDED_BACK, DISCONNECTED],
    ["node_lost", AttemptOutcome.LOST, ""],
    ["lease_run_out", AttemptOutcome.LAPSED, ""],
    ["lease_run_out", AttemptOutcome.HANDED_BACK, LEASE_LOST],
    ["handed_back", AttemptOutcome.HANDED_BACK, "the node is stopping"],
  ])("is reported as %s, with its index and term", (code, outcome, error) => {
    expect(endReason(outcome, error)).toMatchObject({ code, index: 8, term: 3, atMs: NOW_MS + 10 });
  });

  test.each([
    [
      "the node stopped before the handler finished",
      "the worker stopped before the handler finished",
    ],
    [
      "the node stood still for longer than its lease",
      "the worker stalled for longer than its lease",
    ],
  ])("translates the wire reason %j", (wire, shown) => {
    expect(endReason(AttemptOutcome.HANDED_BACK, wire)?.message).toBe(
      `n1 handed it back: ${shown}`,
    );
    expect(endReason(AttemptOutcome.FAILED, wire)?.message).toContain(wire);
  });

  test("is attributed to a drain only if the drain was decided while it ran", () => {
    const codeFor = (atMs: number) =>
      endReason(AttemptOutcome.HANDED_BACK, "", {
        drainOf: () => ({ nodeId: "n1", startedAtMs: 0, atMs }),
      })?.code;

    expect(codeFor(NOW_MS + 5)).toBe("node_drained");
    expect(codeFor(NOW_MS - 5)).toBe("handed_back");
  });
});

describe("the choice of a node", () => {
  const task = { ...EMPTY_TASK, type: "process", requires: ["gpu"], status: TaskStatus.RUNNING };
  const running = { ...task, attempts: 1, workerId: "n1", fence: 9 };
  const node = (id: string, freeSlots: number, labels: string[]) => ({
    id,
    hello: workerHello(id, { labels }),
    freeSlots,
    running: 4 - freeSlots,
    relativeServiceTime: 1,
  });
  const placedAmong = (...considered: ReturnType<typeof node>[]) =>
    explainAttempts(running, {
      ...NO_SOURCES,
      placementOf: () => ({ index: 9, atMs: NOW_MS, policy: "weighted", assigned: 1, considered }),
    })[0];

  test("lists the eligible nodes and the policy", () => {
    const eligible = [node("n1", 3, ["gpu"]), node("n2", 1, ["gpu"])];

    expect(placedAmong(...eligible, node("n3", 4, []))).toMatchObject({
      term: 3,
      ended: undefined,
      placed: {
        code: "chosen_by_policy",
        message: "the policy weighted chose n1: n1 3 of 4 free, n2 1 of 4 free",
        atMs: NOW_MS,
        nodes: [
          { id: "n1", freeSlots: 3, running: 1, concurrency: 4, relativeServiceTime: 1 },
          { id: "n2", freeSlots: 1 },
        ],
      },
    });
  });

  test("is only_candidate if just one node was eligible", () => {
    expect(placedAmong(node("n1", 1, ["gpu"]), node("n2", 4, []))?.placed).toMatchObject({
      code: "only_candidate",
      nodes: [{ id: "n1" }],
    });
  });

  test("by an earlier leader is unknown, except for its index and, until compaction, its term", () => {
    expect(explainAttempts(running, NO_SOURCES)[0]).toMatchObject({
      workerId: "n1",
      fence: 9,
      term: 3,
      placed: { code: "placement_unknown" },
    });
    expect(explainAttempts({ ...running, fence: 4 }, NO_SOURCES)[0]?.term).toBe(0);
  });
});

describe("a task's state", () => {
  const error = (name: string) => ({ name, message: "m", stack: "" });

  test.each([
    ["completed", { status: TaskStatus.COMPLETED }],
    ["attempts_exhausted", { status: TaskStatus.DEAD, attempts: 3, maxAttempts: 3 }],
    ["deadline_exceeded", { status: TaskStatus.DEAD, error: error("DeadlineExceeded") }],
    ["cancelled", { status: TaskStatus.CANCELLED }],
    ["dependency_failed", { status: TaskStatus.CANCELLED, error: error("DependencyFailed") }],
  ])("is reported as %s, with the entry that finished it", (code, fields) => {
    const end = { index: 8, term: 3 };

    expect(stateReasons({ ...EMPTY_TASK, ...fields }, [], end)).toMatchObject([{ code, ...end }]);
  });
});
