// Tests each node's cache of submitted tasks. Most are stored as bytes, which must be invisible to callers.
import { describe, expect, test } from "vitest";
import { CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import { DefinitionCache } from "../../../../src/queue/state/definition-cache.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { logIndex, term } from "../../../../src/raft/index.js";
import { NOW_MS, operation, runningTask, taskDefinition } from "../../../support/queue-fixtures.js";

const MIB = 1024 * 1024;

/** More tasks than the cache keeps decoded. */
const manyTasks = Array.from({ length: 3_000 }, (_, at) =>
  taskDefinition(`täsk ${at}`, {
    data: JSON.stringify({ at, text: "ü".repeat(at % 200) }),
    idempotencyKey: at % 2 === 0 ? "" : `key ${at}`,
    metadata: { at: String(at) },
  }),
);
const groups = Array.from({ length: 100 }, (_, at) => manyTasks.slice(at * 30, at * 30 + 30));

describe("the definition cache", () => {
  test("returns each task unchanged, by id and by key, regardless of age", () => {
    const cache = new DefinitionCache(100 * MIB);
    for (const tasks of groups) cache.add(tasks);

    expect(manyTasks.map(({ id }) => cache.get(id))).toStrictEqual(manyTasks);
    const keyed = manyTasks.filter(({ idempotencyKey }) => idempotencyKey !== "");
    expect(keyed.map((task) => cache.getByKey(task.idempotencyKey, NOW_MS))).toStrictEqual(keyed);
  });

  test("evicts whole submissions, oldest first, to stay within its limit", () => {
    const cache = new DefinitionCache(MIB);
    for (const tasks of groups) cache.add(tasks);

    const cachedCounts = groups.map((tasks) => tasks.filter(({ id }) => cache.get(id)).length);
    const first = cachedCounts.indexOf(30);
    expect(first).toBeGreaterThan(0);
    expect(cachedCounts).toEqual([
      ...Array<number>(first).fill(0),
      ...Array<number>(100 - first).fill(30),
    ]);
    expect((100 - first) * 30).toBeLessThan(MIB / 400);
  });

  test("ignores a resubmitted task but adds a new one from the same submission", () => {
    const cache = new DefinitionCache(MIB);
    cache.add([taskDefinition("a", { data: "1" })]);
    cache.markFinished("a");

    cache.add([taskDefinition("a", { data: "2" }), taskDefinition("b", { data: "3" })]);

    expect(["a", "b"].map((id) => [cache.get(id)?.data, cache.hasFinished(id)])).toEqual([
      ["1", true],
      ["3", false],
    ]);
  });

  test("finds a submission at any position in a log entry", () => {
    const [first = [], second = [], third = []] = groups;
    const commands: CommandBatch["commands"] = [
      { kind: { $case: "finish", value: { outcomes: [] } } },
      { kind: { $case: "submit", value: { tasks: first } } },
      {
        kind: {
          $case: "operate",
          value: {
            operation: operation("call"),
            command: { kind: { $case: "submit", value: { tasks: second } } },
            note: Buffer.alloc(0),
          },
        },
      },
      {
        kind: {
          $case: "assign",
          value: { nodeId: "n1", assignments: [runningTask("täsk 1", 0).assignment] },
        },
      },
      { kind: { $case: "submit", value: { tasks: third } } },
    ];
    const data = CommandBatch.encode({ atMs: NOW_MS, commands }).finish();
    const machine = new QueueMachine();

    machine.apply([{ index: logIndex(1), term: term(1), kind: "command", data }]);
    for (const tasks of groups.slice(3)) machine.definitions.add(tasks);

    expect(manyTasks.map(({ id }) => machine.definitions.get(id))).toStrictEqual(manyTasks);
  });
});
