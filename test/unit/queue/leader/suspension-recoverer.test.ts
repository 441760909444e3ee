// Tests which suspended tasks are woken when their worker is lost.
import { setImmediate as turn } from "node:timers/promises";
import { beforeEach, expect, test } from "vitest";
import { wakeEventOf } from "../../../../src/contract/input/request-limits.js";
import { Assignment, type Command } from "../../../../src/gen/mesh/v1/command.js";
import { StepKind } from "../../../../src/gen/mesh/v1/steps.js";
import { AttemptOutcome } from "../../../../src/gen/mesh/v1/task.js";
import { WorkerHello } from "../../../../src/gen/mesh/v1/worker_service.js";
import {
  REATTACH_MS,
  SuspensionRecoverer,
} from "../../../../src/queue/leader/supervisor/suspension-recoverer.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { encodeBatch } from "../../../../src/queue/state/entry-codec.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { replicatedTables } from "../../../../src/queue/state/replicated-tables.js";
import { PROVISIONAL_MS } from "../../../../src/queue/state/resumable-suspensions.js";
import { logIndex, term } from "../../../../src/raft/index.js";

const EMPTY_BYTES = new Uint8Array();
let machine: QueueMachine;
let workers: WorkerDirectory;
let recoverer: SuspensionRecoverer;
let nowMs: number;

beforeEach(() => {
  machine = new QueueMachine();
  nowMs = 1_000_000;
  elect();
  attach(1);
});

function append(kind: NonNullable<Command["kind"]>): number {
  const index = logIndex(machine.appliedIndex + 1);
  const { data } = encodeBatch({ atMs: nowMs, commands: [{ kind }] });
  machine.apply([{ index, term: term(1), kind: "command", data }]);
  return index;
}

const woken: string[] = [];

function wake(runs: readonly { taskId: string; fence: number }[]): void {
  const steps = runs.map(({ taskId, fence }) => ({
    taskId,
    fence: 0,
    kind: StepKind.EVENT,
    name: wakeEventOf(fence),
    value: "null",
  }));
  append({ $case: "recordSteps", value: { steps } });
}

function elect(): void {
  workers = new WorkerDirectory(1_000, 0, 0);
  recoverer = new SuspensionRecoverer({
    suspensions: machine.suspensions,
    workers,
    previousTermEndMs: machine.lastAtMs,
    now: () => nowMs,
    wake: (runs) => {
      woken.push(...runs.map(({ taskId }) => taskId));
      wake(runs);
      return Promise.resolve();
    },
  });
}

function attach(startedAtMs: number): void {
  workers.attach({ ...WorkerHello.decode(EMPTY_BYTES), nodeId: "n1", startedAtMs }, 0, 0);
}

function assign(taskId: string): number {
  const assignments = [{ ...Assignment.decode(EMPTY_BYTES), taskId }];
  return append({ $case: "assign", value: { nodeId: "n1", assignments } });
}

function suspend(taskId: string, fence = assign(taskId)): void {
  const suspension = {
    sleeps: [],
    events: [wakeEventOf(fence)],
    retries: [],
    childIds: [],
    children: false,
  };
  const release = { taskId, fence, reason: AttemptOutcome.SUSPENDED, cause: "", runAtMs: 0 };
  append({
    $case: "release",
    value: { releases: [{ ...release, suspension, workerStartedAtMs: 1 }] },
  });
}

/** Advances time, sweeps, and returns the tasks that were woken. */
async function sweepAfter(ms: number): Promise<string[]> {
  nowMs += ms;
  recoverer.sweep();
  await turn();
  return woken.splice(0);
}

test("only provisional suspensions are woken, once, after the worker had time to return", async () => {
  suspend("old");
  nowMs += PROVISIONAL_MS + 1;
  suspend("recent");
  suspend("resumed");
  assign("resumed");
  const fence = assign("woken early");
  wake([{ taskId: "woken early", fence }]);
  suspend("woken early", fence);
  expect(await sweepAfter(0)).toEqual([]);
  workers.detach("n1");
  expect(await sweepAfter(0)).toEqual([]);
  expect(await sweepAfter(REATTACH_MS)).toEqual(["recent"]);
  expect(await sweepAfter(REATTACH_MS)).toEqual([]);
  elect();
  expect([...(await sweepAfter(0)), ...(await sweepAfter(REATTACH_MS))]).toEqual([]);
});

test("a new leader wakes nothing if the same process attaches to it", async () => {
  suspend("a");
  elect();
  expect(await sweepAfter(0)).toEqual([]);
  attach(1);
  expect(await sweepAfter(REATTACH_MS)).toEqual([]);
});

test("a restarted worker's tasks are woken in batches, however long the mesh was down", async () => {
  for (let at = 0; at < 1_001; at += 1) suspend(String(at));
  nowMs += 10 * PROVISIONAL_MS;
  elect();
  attach(2);
  expect(await sweepAfter(0)).toHaveLength(1_000);
  expect(await sweepAfter(0)).toEqual(["1000"]);
});

test("a snapshot includes only the suspensions made since mesh version 4", async () => {
  suspend("before");
  append({ $case: "activateVersion", value: { version: 4 } });
  suspend("since");
  const saved = replicatedTables(machine).map(({ records }) => records());
  machine = new QueueMachine();
  replicatedTables(machine).forEach(({ read }, at) => read(saved[at] ?? [])());
  elect();
  attach(2);
  expect(await sweepAfter(0)).toEqual(["since"]);
});
