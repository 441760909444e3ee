// Tests what happens to a node's tasks once it confirms that its lease is revoked.
import { describe, expect, test } from "vitest";
import type { Finish, Release } from "../../../../src/gen/mesh/v1/command.js";
import { AttemptOutcome } from "../../../../src/gen/mesh/v1/task.js";
import { AssignmentTable } from "../../../../src/queue/state/assignment-table.js";
import { LEASE_REVOKED } from "../../../../src/contract/worker-protocol.js";
import { RunningAttempts } from "../../../../src/queue/leader/supervisor/running-attempts.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { runningTask, taskReport, workerHello } from "../../../support/queue-fixtures.js";

const REVOCATION_INDEX = 10;

/**
 * Creates a leader on which n1 runs "a", "b" and "late", and n2 runs "other". Only "late" was assigned after
 * `REVOCATION_INDEX`.
 */
function setUp() {
  const table = new AssignmentTable();
  table.restore([
    runningTask("a", 4),
    runningTask("b", REVOCATION_INDEX),
    runningTask("late", REVOCATION_INDEX + 1),
    runningTask("other", 5, { nodeId: "n2" }),
  ]);
  const workers = new WorkerDirectory(1_000, 0, 0);
  for (const id of ["n1", "n2"]) {
    workers.attach(workerHello(id), 0, 0);
    workers.recordGrant(id, 0);
  }
  const released: Release[] = [];
  const finished: Finish[] = [];
  const endedIds = new Set<string>();
  const markEnded = (taskId: string): boolean =>
    !endedIds.has(taskId) && endedIds.add(taskId).has(taskId);
  const attempts = new RunningAttempts({
    settings: {
      longLeaseMs: 1_000,
      losses: { maxLosses: 5, maxLapses: 5, delayMs: 0, maxDelayMs: 0 },
    },
    table,
    workers,
    proposer: {
      release: (one) => markEnded(one.taskId) && released.push(one) > 0,
      finish: (one) => markEnded(one.taskId) && finished.push(one) > 0,
    },
    committedLog: { appliedIndex: () => REVOCATION_INDEX + 1 },
    now: () => 1,
    random: () => 0,
    logger: { info: () => undefined, warn: () => undefined, error: () => undefined },
  });
  return { attempts, workers, released, finished };
}

describe("a node whose lease is revoked", () => {
  test("hands back only the tasks assigned up to the revocation index", () => {
    const { attempts, released, workers } = setUp();

    expect(attempts.handleRevocation("n1", REVOCATION_INDEX, [])).toBe(2);

    expect(released).toEqual([
      {
        taskId: "a",
        fence: 4,
        reason: AttemptOutcome.HANDED_BACK,
        cause: LEASE_REVOKED,
        runAtMs: 0,
      },
      {
        taskId: "b",
        fence: REVOCATION_INDEX,
        reason: AttemptOutcome.HANDED_BACK,
        cause: LEASE_REVOKED,
        runAtMs: 0,
      },
    ]);
    expect([...workers.all()].map((worker) => workers.acceptsWork(worker))).toEqual([false, true]);
  });

  test("keeps the results that it had not reported yet", () => {
    const { attempts, released, finished } = setUp();

    expect(attempts.handleRevocation("n1", REVOCATION_INDEX, [taskReport("a", 4)])).toBe(1);

    expect(finished.map(({ taskId }) => taskId)).toEqual(["a"]);
    expect(released.map(({ taskId }) => taskId)).toEqual(["b"]);
  });

  test("hands back a task whose result has a stale fence", () => {
    const { attempts, released, finished } = setUp();

    attempts.handleRevocation("n1", REVOCATION_INDEX, [taskReport("a", 3)]);

    expect(finished).toEqual([]);
    expect(released.map(({ taskId }) => taskId)).toEqual(["a", "b"]);
  });
});
