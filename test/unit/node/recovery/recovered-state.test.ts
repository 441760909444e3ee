import { expect, test } from "vitest";
import { Assignment, type Command, CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import { recoveredState } from "../../../../src/node/recovery/recovered-state.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { type Entry, logIndex, term } from "../../../../src/raft/index.js";

const NOW_MS = Date.UTC(2026, 0, 1);

function entry(index: number, kind: Command["kind"]): Entry {
  const data = CommandBatch.encode({ atMs: NOW_MS, commands: [{ kind }] }).finish();
  return { index: logIndex(index), term: term(1), kind: "command", data };
}

test("after a recovery, no worker holds a running task", async () => {
  const assignments = [{ ...Assignment.decode(new Uint8Array()), taskId: "running" }];
  const log = [
    entry(1, { $case: "activateVersion", value: { version: 4 } }),
    entry(2, { $case: "assign", value: { nodeId: "worker", assignments } }),
  ];
  const salvage = { last: { index: 2, term: 1 }, snapshot: undefined, entries: () => [log] };

  const { index, content } = await recoveredState(salvage, { nowMs: NOW_MS, knownIndex: 0 });

  const machine = new QueueMachine();
  await machine.restore({ index: logIndex(index) }, content);
  expect(machine.table.size).toBe(0);
  expect(machine.recoveredIndex).toBe(index);
  expect(machine.snapshotNeededAt).toBeGreaterThan(index);
});
