import { expect, test } from "vitest";
import { TypeRecorder } from "../../../../src/queue/leader/requests/type-recorder.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { replicatedTables } from "../../../../src/queue/state/replicated-tables.js";
import { MAX_REMEMBERED_TYPES } from "../../../../src/queue/state/type-table.js";
import { workerHello } from "../../../support/queue-fixtures.js";

const EXTERNAL_WORKER_ID = "app~01234567";

function recorderOf({ types: table }: QueueMachine): TypeRecorder {
  return new TypeRecorder({
    table,
    propose: (types) => {
      table.apply({ atMs: 0, commands: [{ kind: { $case: "declareTypes", value: { types } } }] });
      return Promise.resolve();
    },
  });
}

test("types reach the log, the settings and snapshots", () => {
  const machine = new QueueMachine();
  const settings = (): string => Buffer.from(machine.settings().tables).toString();
  const recorder = recorderOf(machine);

  recorder.record(workerHello(EXTERNAL_WORKER_ID, { types: ["email"] }));
  expect(recorder.has("email")).toBe(true);

  expect(settings()).toContain("email");
  const restored = new QueueMachine();
  const records = replicatedTables(machine).map((table) => table.records());
  replicatedTables(restored).forEach((table, index) => table.read(records[index] ?? [])());
  expect(restored.types.toSnapshot()).toEqual([{ name: "email", external: true }]);
});

test("the least recently declared type is evicted, unless it replaced an example handler", async () => {
  const machine = new QueueMachine();
  const recorder = recorderOf(machine);
  const rest = Array.from({ length: MAX_REMEMBERED_TYPES - 1 }, (_, index) => `t${index}`);
  recorder.record(workerHello(EXTERNAL_WORKER_ID, { types: ["process", ...rest] }));
  await expect.poll(() => machine.types.size).toBe(MAX_REMEMBERED_TYPES);

  recorder.record(workerHello(EXTERNAL_WORKER_ID, { types: ["t0", "new"] }));

  expect(["process", "t0", "t1", "t2", "new"].filter((type) => !recorder.has(type))).toEqual([
    "t1",
  ]);
});

test("the types of many queues evict each other, but no other type", async () => {
  const machine = new QueueMachine();
  const recorder = recorderOf(machine);
  recorder.record(workerHello(EXTERNAL_WORKER_ID, { types: ["report"], queues: ["reports"] }));

  for (let index = 0; index < MAX_REMEMBERED_TYPES; index += 1) {
    const queue = `q${index}`;
    await Promise.resolve();
    recorder.record(workerHello(EXTERNAL_WORKER_ID, { types: [`jobs:${queue}`], queues: [queue] }));
  }

  await expect.poll(() => recorder.names()).toHaveLength(1);
  expect(["report", "jobs:q0", "jobs:q1"].filter((type) => !recorder.has(type))).toEqual([
    "jobs:q0",
  ]);
});

test("an external worker disables the example handler, but not a node's own handler", () => {
  const recorder = recorderOf(new QueueMachine());
  const workers = new WorkerDirectory(1_000, 0, 0);
  const types = ["process", "sleep"];
  for (const hello of [
    workerHello("examples", { types, examples: { types } }),
    workerHello("own", { types, examples: { types: [] } }),
    workerHello(EXTERNAL_WORKER_ID, { types: ["process"] }),
  ]) {
    workers.attach(hello, 0, 0);
    recorder.record(hello);
  }

  workers.retireExamples((type) => recorder.isExternal(type));

  expect(Array.from(workers.all(), ({ hello }) => hello.types)).toEqual([
    ["sleep"],
    types,
    ["process"],
  ]);
});
