import { expect, test } from "vitest";
import { wakeEventOf } from "../../../../src/contract/input/request-limits.js";
import { Assignment, type Command, CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import { AttemptOutcome } from "../../../../src/gen/mesh/v1/task.js";
import { recoveredState } from "../../../../src/node/recovery/recovered-state.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { type Entry, logIndex, term } from "../../../../src/raft/index.js";

const NOW_MS = Date.UTC(2026, 0, 1);
const WORKER_STARTED_AT_MS = NOW_MS - 1_000;

function entry(index: number, kind: Command["kind"]): Entry {
  const data = CommandBatch.encode({ atMs: NOW_MS, commands: [{ kind }] }).finish();
  return { index: logIndex(index), term: term(1), kind: "command", data };
}

test("after a recovery, no worker holds a running task or a suspended run", async () => {
  const emptyAssignment = Assignment.decode(new Uint8Array());
  const assignments = ["running", "suspended"].map((taskId) => ({ ...emptyAssignment, taskId }));
  const release = {
    ...{ taskId: "suspended", fence: 2, reason: AttemptOutcome.SUSPENDED, cause: "", runAtMs: 0 },
    suspension: {
      sleeps: [],
      events: [wakeEventOf(2)],
      retries: [],
      childIds: [],
      children: false,
    },
    workerStartedAtMs: WORKER_STARTED_AT_MS,
  };
  const log = [
    entry(1, { $case: "activateVersion", value: { version: 4 } }),
    entry(2, { $case: "assign", value: { nodeId: "worker", assignments } }),
    entry(3, { $case: "release", value: { releases: [release] } }),
  ];
  const salvage = { last: { index: 3, term: 1 }, snapshot: undefined, entries: () => [log] };

  const { index, content } = await recoveredState(salvage, { nowMs: NOW_MS, knownIndex: 0 });

  const machine = new QueueMachine();
  await machine.restore({ index: logIndex(index) }, content);
  expect(machine.table.size).toBe(0);
  // No live process matches, so the leader replays the task.
  expect(machine.suspensions.get("suspended")?.process.startedAtMs).toBeLessThan(0);
  expect(machine.recoveredIndex).toBe(index);
  expect(machine.snapshotNeededAt).toBeGreaterThan(index);
});
