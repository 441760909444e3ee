// Tests the leader's entry proposer. Its speculative state must match what is committed, and no caller may wait
// forever.
import { describe, expect, test } from "vitest";
import type { CommandBatch, Release } from "../../../../src/gen/mesh/v1/command.js";
import { AttemptOutcome } from "../../../../src/gen/mesh/v1/task.js";
import { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import {
  attemptGuard,
  ChildWithdrawn,
} from "../../../../src/queue/leader/requests/parent-attempts.js";
import { stepsOf } from "../../../../src/queue/state/operation-steps.js";
import { AssignmentTable } from "../../../../src/queue/state/assignment-table.js";
import { leastLoadedPolicy } from "../../../../src/queue/balancing/policies.js";
import { QueueGates } from "../../../../src/queue/controls/queue-gates.js";
import { CoalescingTrigger } from "../../../../src/queue/leader/scheduler/coalescing-trigger.js";
import { EntryProposer } from "../../../../src/queue/leader/scheduler/entry-proposer.js";
import { SpeculativeState } from "../../../../src/queue/leader/scheduler/speculative-state.js";
import { OperationTable } from "../../../../src/queue/state/operation-table.js";
import { PendingSet } from "../../../../src/queue/pending/pending-set.js";
import { PromotionClock } from "../../../../src/queue/leader/scheduler/promotion-clock.js";
import { Placements } from "../../../../src/queue/why/placements.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import {
  cancellation,
  ManualLog,
  NOW_MS,
  stateOf,
  taskDefinition,
  turns,
  workerHello,
} from "../../../support/queue-fixtures.js";

/** A release of task "a", which entry 1 assigned. */
const releaseOf = (reason: Release["reason"], runAtMs = 0): Release => {
  return { taskId: "a", fence: 1, reason, cause: "", runAtMs };
};

function createProposer() {
  const table = new AssignmentTable();
  const workers = new WorkerDirectory(1_000, 0, 500);
  const log = new ManualLog();
  const lost: string[] = [];
  const gates = new QueueGates();
  const promotions = new PromotionClock(
    () => NOW_MS,
    () => undefined,
  );
  const pending = new PendingSet({ gate: gates });
  const speculativeState = new SpeculativeState({
    ...{ table, workers, gates, pending, promotions },
    operations: new OperationTable(),
  });
  const proposalTrigger = new CoalescingTrigger(() => void proposer.propose());
  const proposer: EntryProposer = new EntryProposer({
    ...{ log, speculativeState, pending, workers, promotions, proposalTrigger },
    policy: leastLoadedPolicy(),
    placements: new Placements(),
    now: () => NOW_MS,
    onLost: (reason) => lost.push(reason),
  });
  const attach = (nodeId: string, concurrency = 4) => {
    const worker = workers.attach(
      workerHello(nodeId, { concurrency }),
      speculativeState.runningOn(nodeId),
      0,
    );
    workers.recordGrant(nodeId, 0);
    return worker;
  };
  /** Commits the oldest pending proposal and returns its command kinds. */
  const commit = async () => {
    const entry = log.take();
    if (entry === undefined) throw new Error("nothing was proposed");
    for (const { batch } of stepsOf(entry.batch, () => true)) {
      speculativeState.committed(table.apply(entry.index, batch));
    }
    entry.resolve();
    await turns(1);
    return entry.batch.commands.map(({ kind }) => kind?.$case);
  };
  const running = (nodeId: string) => workers.get(nodeId)?.running;
  return { proposer, table, workers, log, lost, attach, commit, running, speculativeState };
}

/** Creates a proposer with the first attempt of task "a" running on "n1". */
async function createProposerWithRunningTask() {
  const harness = createProposer();
  harness.attach("n1");
  void harness.proposer.submit([taskDefinition("a")]);
  await turns();
  await harness.commit();
  return harness;
}

const completed = (taskId: string, fence: number) => ({
  taskId,
  fence,
  startedAtMs: NOW_MS,
  finishedAtMs: NOW_MS,
  outcome: { $case: "completed", value: "1" } as const,
});

describe("the proposer", () => {
  test.each([0, 1])(
    "withdraws a child that its parent's cancellation overtakes, at applied index %i",
    async (applied) => {
      const harness = createProposer();
      const { proposer, commit } = harness;
      harness.attach("n1");
      void proposer.submit([taskDefinition("a")]);
      await turns();
      if (applied === 1) await commit();
      const item = {
        ...SubmitTaskRequest.decode(new Uint8Array()),
        parent: "a",
        parentFence: 1,
        requiresParentAttempt: true,
      };
      const guard = attemptGuard({ ...harness, committedLog: { appliedIndex: () => applied } }, [
        item,
      ]);
      expect(guard?.()).toBeUndefined();

      void proposer.submit(Array.from({ length: 2_000 }, (_, n) => taskDefinition(`filler ${n}`)));
      const child = proposer.submit([taskDefinition("child")], { guard });
      void proposer.operate(cancellation("a"));

      await expect(child).rejects.toThrow(ChildWithdrawn);
    },
  );

  test("gives a large result an entry of its own, and proposes no other until it commits", async () => {
    const { proposer, commit, log } = await createProposerWithRunningTask();
    const value = JSON.stringify("x".repeat(5_000_000));

    void proposer.submit([taskDefinition("b")]);
    proposer.finish({ ...completed("a", 1), outcome: { $case: "completed", value } });
    await turns();

    expect(log.nextIndex()).toBe(3);
    expect(await commit()).toEqual(["finish"]);
    await turns();
    expect(await commit()).toEqual(["submit", "assign"]);
  });

  test("submits and assigns in one entry if a slot is free", async () => {
    const { proposer, attach, commit, table } = createProposer();
    attach("n1");

    const index = proposer.submit([taskDefinition("a")]);
    await turns();

    expect(await commit()).toEqual(["submit", "assign"]);
    expect(await index).toBe(1);
    expect(table.get("a")?.nodeId).toBe("n1");
  });

  test("never assigns a task that is cancelled in the same entry", async () => {
    const { proposer, attach, commit, table } = createProposer();
    attach("n1");

    void proposer.submit([taskDefinition("a")]);
    void proposer.operate(cancellation("a"));
    await turns();

    expect(await commit()).toEqual(["submit", "operate"]);
    expect(table.size).toBe(0);
  });

  test("reassigns a lost task immediately, unless its release has a delay", async () => {
    const { proposer, commit, table } = await createProposerWithRunningTask();

    proposer.release(releaseOf(AttemptOutcome.LOST));
    await turns();
    expect(await commit()).toEqual(["release", "assign"]);
    expect(table.get("a")?.assignment.losses).toBe(1);

    proposer.release({ ...releaseOf(AttemptOutcome.LOST, NOW_MS + 1), fence: 2 });
    await turns();
    expect(await commit()).toEqual(["release"]);
    expect(table.size).toBe(0);
  });

  test("never assigns a released task that is cancelled in the same entry", async () => {
    const { proposer, commit, table } = await createProposerWithRunningTask();

    proposer.release(releaseOf(AttemptOutcome.HANDED_BACK));
    void proposer.operate(cancellation("a"));
    await turns();
    await commit();

    expect(table.size).toBe(0);
  });

  test("never assigns a task that is released after its cancellation was proposed", async () => {
    const { proposer, attach, commit, table } = createProposer();
    attach("n1");
    void proposer.submit([taskDefinition("a")]);
    await turns();
    // The assignment and then the cancellation are in flight.
    void proposer.operate(cancellation("a"));
    await turns();
    await commit();

    // The task is released before the cancellation commits.
    proposer.release(releaseOf(AttemptOutcome.LOST));
    await turns();
    await commit();
    await commit();

    expect(table.size).toBe(0);
  });

  test("frees the slot once if a report races with an in-flight cancellation", async () => {
    const { proposer, attach, commit, running } = createProposer();
    attach("n1");
    void proposer.submit([taskDefinition("a")]);
    await turns();
    // The assignment and then the cancellation are in flight.
    void proposer.operate(cancellation("a"));
    await turns();
    await commit();

    // The attempt finishes before the cancellation commits.
    proposer.finish(completed("a", 1));
    await turns();
    await commit();
    await commit();

    expect(running("n1")).toBe(0);
  });

  test("counts slots correctly for a worker that attaches while its tasks are being released", async () => {
    const { proposer, attach, commit, running, table } = createProposer();
    table.apply(1, {
      atMs: NOW_MS,
      commands: [
        {
          kind: {
            $case: "assign",
            value: {
              nodeId: "n1",
              assignments: [
                {
                  taskId: "a",
                  type: "unknown",
                  queue: "default",
                  priority: 5,
                  sequence: 1,
                  attempt: 1,
                  maxAttempts: 3,
                  backoff: taskDefinition("a").backoff,
                  timeoutMs: 0,
                  requires: [],
                  losses: 0,
                  lapses: 0,
                  runAtMs: NOW_MS,
                  deadlineAtMs: 0,
                },
              ],
            },
          },
        },
      ],
    });

    proposer.release(releaseOf(AttemptOutcome.LOST));
    attach("n1");
    await turns();
    await commit();

    expect(table.size).toBe(0);
    expect(running("n1")).toBe(0);
  });

  test("ends an attempt once, however often it is reported", async () => {
    const { proposer } = await createProposerWithRunningTask();

    expect(proposer.finish(completed("a", 1))).toBe(true);
    expect(proposer.finish(completed("a", 1))).toBe(false);
    expect(proposer.release(releaseOf(AttemptOutcome.LOST))).toBe(false);
    expect(proposer.finish(completed("a", 7))).toBe(false);
  });

  test("refills slots only once large results have reached the log", async () => {
    const { proposer, attach, commit } = createProposer();
    attach("n1", 4);
    void proposer.submit(Array.from({ length: 8 }, (_, at) => taskDefinition(`t${at}`)));
    await turns();
    await commit();

    const outcome = { $case: "completed", value: "1".repeat(1_000_000) } as const;
    for (let at = 0; at < 4; at += 1) proposer.finish({ ...completed(`t${at}`, 1), outcome });
    await turns();

    expect(await commit()).toEqual(["finish"]);
    expect(await commit()).toEqual(["finish"]);
    expect(await commit()).toEqual(["finish", "assign"]);
  });

  test("does not forget a queue while the result of its last task waits for an entry", async () => {
    const { proposer, attach, commit, log } = createProposer();
    attach("n1");
    void proposer.submit(["a", "b"].map((id) => taskDefinition(id, { queue: id })));
    await turns();
    await commit();

    const outcome = { $case: "completed", value: "1".repeat(1_000_000) } as const;
    for (const id of ["a", "b"]) proposer.finish({ ...completed(id, 1), outcome });
    void proposer.expire({ rules: [], limit: 0, forgotten: { names: ["b", "empty"] } });
    await turns();

    expect(log.take()?.batch.commands.map(({ kind }) => kind?.value)).toMatchObject([
      { outcomes: [{ taskId: "a" }] },
      { forgotten: { names: ["empty"] } },
    ]);
  });

  test("keeps an entry of failures with long stacks within the size limit", async () => {
    const { proposer, attach, commit, log } = createProposer();
    attach("n1", 500);
    void proposer.submit(Array.from({ length: 500 }, (_, at) => taskDefinition(`t${at}`)));
    await turns();
    await commit();

    const error = { name: "Error", message: "m".repeat(4_096), stack: "s".repeat(8_192) };
    for (let at = 0; at < 500; at += 1) {
      const outcome = { $case: "dead", value: { error, timedOut: false } } as const;
      proposer.finish({ ...completed(`t${at}`, 1), outcome });
    }
    await turns();

    const outcomes = log.take()?.batch.commands[0]?.kind;
    expect(outcomes?.$case === "finish" && outcomes.value.outcomes.length).toBeLessThan(100);
  });
});

describe("a large submission", () => {
  const tasks = (count: number, name = "t") =>
    Array.from({ length: count }, (_, at) => taskDefinition(`${name}${at}`));
  const submitted = ({ batch }: { readonly batch: CommandBatch }) => {
    const [first] = batch.commands;
    return first?.kind?.$case === "submit" ? first.kind.value.tasks.length : 0;
  };

  test("spans several entries, and resolves with the last one", async () => {
    const { proposer, log, commit } = createProposer();

    const index = proposer.submit(tasks(4_500));
    const next = proposer.submit(tasks(10, "next"));
    await turns();

    expect(log.proposed.map(submitted)).toEqual([2_000, 2_000, 510]);
    await commit();
    await commit();
    expect(await stateOf(index)).toBe("open");
    await commit();
    expect([await index, await next]).toEqual([3, 3]);
  });

  test("is proposed in small parts while tasks finish, so that their slots are not delayed", async () => {
    const { proposer, log, commit } = await createProposerWithRunningTask();

    const index = proposer.submit(tasks(250));
    proposer.finish(completed("a", 1));
    await turns();

    expect(log.proposed.map(submitted)).toEqual([100]);
    for (const size of [100, 50]) {
      await commit();
      await turns();
      expect(log.proposed.map(submitted)).toEqual([size]);
    }
    await commit();
    expect(await index).toBe(4);
  });

  test("has an unknown outcome if leadership is lost after part of it was proposed", async () => {
    const { proposer, log } = await createProposerWithRunningTask();
    proposer.finish(completed("a", 1));

    const partlyProposed = proposer.submit(tasks(150));
    const behind = proposer.submit(tasks(1, "behind"));
    await turns();
    log.failAll();

    await expect(partlyProposed).rejects.toMatchObject({ code: "outcome_unknown" });
    await expect(behind).rejects.toMatchObject({ code: "not_leader" });
  });
});

describe("a proposer whose proposal fails", () => {
  test("closes when the log rejects it, failing every caller and calling onLost once", async () => {
    const { proposer, log, lost } = createProposer();
    log.rejection = "transferring";

    const submitted = proposer.submit([taskDefinition("a")]);
    const cancelled = proposer.operate(cancellation("b"));
    await expect(submitted).rejects.toMatchObject({ code: "outcome_unknown" });
    await expect(cancelled).rejects.toMatchObject({ code: "outcome_unknown" });

    expect(lost).toHaveLength(1);
    await expect(proposer.submit([taskDefinition("c")])).rejects.toMatchObject({
      code: "not_leader",
    });
  });

  test("closes when in-flight entries are lost, and rejects the queued calls", async () => {
    const { proposer, log, lost } = createProposer();
    const waiting: Promise<number>[] = [];
    for (let entry = 0; entry < 6; entry += 1) {
      waiting.push(proposer.submit([taskDefinition(`t${entry}`)]));
      await turns(1);
    }

    log.failAll();

    const states = await Promise.all(waiting.map(stateOf));
    expect(states).toEqual(waiting.map(() => "broken"));
    expect(lost).toHaveLength(1);
  });

  test("proposes nothing more once it is closed", async () => {
    const { proposer, log } = createProposer();
    const waiting = proposer.submit([taskDefinition("a")]);

    proposer.close(new Error("over"));

    await expect(waiting).rejects.toThrow("over");
    await turns();
    expect(log.proposed).toHaveLength(0);
  });
});
