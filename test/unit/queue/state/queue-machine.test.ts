// Tests the state that every node derives from the log: assignments, definitions, the latest time and
// notifications.
import { describe, expect, test } from "vitest";
import { CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import { RunOutcome, Schedule } from "../../../../src/gen/mesh/v1/schedule.js";
import { replicatedTables } from "../../../../src/queue/state/replicated-tables.js";
import {
  type AppliedEntry,
  QueueMachine,
  type TableImage,
} from "../../../../src/queue/state/queue-machine.js";
import { VersionTooNew } from "../../../../src/queue/state/mesh-version.js";
import {
  encodeFrame,
  RECOVERED_FORMAT,
  SNAPSHOT_FORMAT,
  SnapshotUnreadable,
  tableFrames,
  STATE_LAYOUT,
} from "../../../../src/queue/state/snapshot-format.js";
import { type Entry, logIndex, type SnapshotMeta, term } from "../../../../src/raft/index.js";
import { NOW_MS, runningTask, taskDefinition } from "../../../support/queue-fixtures.js";

type CommandKind = NonNullable<CommandBatch["commands"][number]["kind"]>;

function entry(index: number, atMs: number, ...kinds: CommandKind[]): Entry {
  const batch = { atMs, commands: kinds.map((kind) => ({ kind })) };
  const data = CommandBatch.encode(batch).finish();
  return { index: logIndex(index), term: term(2), kind: "command", data };
}
const noop = (index: number): Entry => ({
  index: logIndex(index),
  term: term(2),
  kind: "noop",
  data: new Uint8Array(),
});
const submit = (id: string): CommandKind => ({
  $case: "submit",
  value: { tasks: [taskDefinition(id)] },
});
const assign = (id: string): CommandKind => ({
  $case: "assign",
  value: { nodeId: "n1", assignments: [runningTask(id, 0).assignment] },
});

describe("the queue's state machine", () => {
  test("applies old entries without caching their definitions, and records the gap", () => {
    const machine = new QueueMachine();
    machine.cacheDefinitionsFrom(2);

    machine.apply([entry(1, NOW_MS, submit("a"), assign("a")), entry(2, NOW_MS + 5, submit("b"))]);

    expect(machine.table.get("a")).toBeDefined();
    expect(["a", "b"].map((id) => machine.definitions.get(id)?.id)).toEqual([undefined, "b"]);
    expect(machine.definitions.missingThroughMs).toBe(NOW_MS);
  });

  test("reports every entry once and in order, including those without commands", () => {
    const machine = new QueueMachine();
    const reported: AppliedEntry[] = [];
    const stop = machine.onApplied((applied) => reported.push(applied));

    machine.apply([noop(1), entry(2, NOW_MS, submit("a"), assign("a"))]);
    stop();
    machine.apply([noop(3)]);

    expect(reported.map(({ index, changes }) => [index, changes.map(({ kind }) => kind)])).toEqual([
      [1, []],
      [2, ["submitted", "assigned"]],
    ]);
    expect(machine.appliedIndex).toBe(3);
    expect(machine.table.get("a")?.fence).toBe(2);
  });

  test("tracks the latest time in the log, so that a new leader's clock is not behind it", () => {
    const machine = new QueueMachine();

    machine.apply([entry(1, NOW_MS + 5, submit("a")), entry(2, NOW_MS, submit("b")), noop(3)]);

    expect(machine.lastAtMs).toBe(NOW_MS + 5);
  });

  test("keeps a task marked as finished after a retry, whose outcome only Redis knows", () => {
    const machine = new QueueMachine();
    machine.apply([
      entry(1, NOW_MS, submit("a")),
      entry(2, NOW_MS, { $case: "cancel", value: { taskIds: ["a"] } }),
    ]);
    expect(machine.definitions.hasFinished("a")).toBe(true);

    machine.apply([
      entry(3, NOW_MS, { $case: "retry", value: { taskIds: ["a"], onlyDead: false } }),
    ]);
    expect(machine.definitions.hasFinished("a")).toBe(true);
  });

  test.each<CommandKind>([
    { $case: "expire", value: { rules: [], limit: 1 } },
    { $case: "drop", value: { taskIds: ["before"] } },
  ])("only a task that finished before $$case may have been removed", (removal) => {
    const machine = new QueueMachine();
    const ids = ["before", "later", "unfinished"];
    const cancel = (id: string): CommandKind => ({ $case: "cancel", value: { taskIds: [id] } });

    machine.apply([
      entry(1, NOW_MS, ...ids.map(submit), cancel("before"), removal),
      entry(2, NOW_MS, cancel("later")),
    ]);

    expect(ids.filter((id) => machine.definitions.mayBeRemoved(id))).toEqual(["before"]);
  });

  test("keeps only its own recently proposed entries", () => {
    const machine = new QueueMachine();
    const batch = { atMs: NOW_MS, commands: [] };

    for (let index = 1; index < 20_000; index += 1) {
      machine.recordProposed({ index, term: 2, batch });
      machine.apply([entry(index, NOW_MS)]);
    }
    machine.apply([entry(20_000, NOW_MS)]);

    expect(machine.recentEntry(1)).toBeUndefined();
    expect(machine.recentEntry(19_999)?.index).toBe(19_999);
    expect(machine.recentEntry(20_000)).toBeUndefined();
  });

  test("matches the source after restoring a snapshot whose tables are ahead of its tasks", async () => {
    const entries = [
      entry(1, NOW_MS, submit("a"), submit("b"), submit("c")),
      entry(2, NOW_MS + 1, assign("a")),
      entry(3, NOW_MS + 2, assign("b")),
      entry(4, NOW_MS + 3, { $case: "cancel", value: { taskIds: ["a"] } }),
      entry(5, NOW_MS + 4, assign("c")),
    ];
    const source = new QueueMachine();
    source.apply(entries.slice(0, 4));
    const image = source.tableImage();
    const target = new QueueMachine();
    const reported: [number, number][] = [];
    target.onRestored(({ index }, tableIndex) => reported.push([index, tableIndex]));

    await target.restore(snapshotMeta(2), snapshotOf(image, 2));
    target.apply(entries.slice(2));
    source.apply(entries.slice(4));

    expect(reported).toEqual([[2, 4]]);
    expect(target.table.toSnapshot()).toEqual(source.table.toSnapshot());
    expect(target.table.toSnapshot().map(({ fence }) => fence)).toEqual([3, 5]);
    expect([target.appliedIndex, target.lastAtMs]).toEqual([5, NOW_MS + 4]);
    expect(target.table.conflict).toBeUndefined();
    expect(target.tableImage().tableIndex).toBe(5);
  });

  test.each<CommandKind>([
    { $case: "cancel", value: { taskIds: ["a"] } },
    { $case: "overdue", value: { taskIds: ["a"] } },
  ])(
    "marks a task as finished even if the snapshot's tables already reflect it ($$case)",
    async (end) => {
      const entries = [entry(1, NOW_MS, submit("a")), entry(2, NOW_MS, end)];
      const source = new QueueMachine();
      source.apply(entries);
      const target = new QueueMachine();

      await target.restore(snapshotMeta(0), snapshotOf(source.tableImage(), 0));
      target.apply(entries);

      expect([source, target].map(({ definitions }) => definitions.hasFinished("a"))).toEqual([
        true,
        true,
      ]);
    },
  );

  test("rejects a snapshot with an unknown format or table", async () => {
    const image = new QueueMachine().tableImage();
    const machine = new QueueMachine();

    const unknownFormat = machine.restore(
      snapshotMeta(2),
      snapshotOf(image, 2, RECOVERED_FORMAT + 1),
    );
    await expect(unknownFormat).rejects.toThrow(VersionTooNew);
    const frames = [...tableFrames("of-tomorrow", [new Uint8Array([1])])];
    const unknownTable = machine.restore(snapshotMeta(2), snapshotOf({ ...image, frames }, 2));
    await expect(unknownTable).rejects.toThrow("of-tomorrow");
  });

  test("skips the suspensions that an earlier release has saved", async () => {
    const source = new QueueMachine();
    source.apply([entry(1, NOW_MS, submit("a"), assign("a"))]);
    const image = source.tableImage();
    const frames = [...tableFrames("suspensions", [new Uint8Array([1])]), ...image.frames];
    const machine = new QueueMachine();

    await machine.restore(snapshotMeta(1), snapshotOf({ ...image, frames }, 1));

    expect(machine.tableImage().frames).toEqual(image.frames);
  });

  test("is unchanged if a snapshot's last table is corrupt or its end is missing", async () => {
    const source = new QueueMachine();
    source.apply([entry(1, NOW_MS, submit("a"), assign("a"))]);
    const image = source.tableImage();
    const machine = new QueueMachine();
    machine.apply([entry(1, NOW_MS, submit("b"), assign("b"))]);
    const before = Buffer.concat([...machine.tableImage().frames]);

    const frames = [...image.frames, ...tableFrames("statistics", [new Uint8Array([0xff])])];
    const damaged = machine.restore(snapshotMeta(2), snapshotOf({ ...image, frames }, 2));
    await expect(damaged).rejects.toThrow(
      new SnapshotUnreadable("its table statistics cannot be read"),
    );
    const truncated = machine.restore(snapshotMeta(2), snapshotOf(image, 2, SNAPSHOT_FORMAT, []));
    await expect(truncated).rejects.toThrow(new SnapshotUnreadable("it ends within its tables"));

    expect(Buffer.concat([...machine.tableImage().frames])).toEqual(before);
    expect(machine.appliedIndex).toBe(1);
  });

  test("reports a conflicting assignment, keeps the first and continues", () => {
    const contradictions: string[] = [];
    const machine = new QueueMachine(undefined, (text) => contradictions.push(text));

    machine.apply([
      entry(1, NOW_MS, submit("a"), assign("a")),
      entry(2, NOW_MS, assign("a")),
      noop(3),
    ]);

    expect(machine.table.get("a")?.fence).toBe(1);
    expect(contradictions).toHaveLength(1);
    expect(contradictions[0]).toMatch(/task a was assigned to \S+ with fence 2/);
    expect(machine.appliedIndex).toBe(3);
  });
});

test.each([
  [4, 0],
  [5, 1],
])("at version %i, a snapshot has %i aborted attempts", async (version, count) => {
  const [source, target] = [new QueueMachine(), new QueueMachine()];
  const assignments = [runningTask("a", 0, { debounceKey: "k" }).assignment];
  source.apply([
    entry(1, NOW_MS, { $case: "activateVersion", value: { version } }),
    entry(2, NOW_MS, { $case: "assign", value: { nodeId: "n1", assignments } }),
    entry(3, NOW_MS, { $case: "cancel", value: { taskIds: ["a"] } }),
  ]);
  await target.restore(snapshotMeta(3), snapshotOf(source.tableImage(), 3));
  expect(target.aborted.toSnapshot()).toHaveLength(count);
  expect(target.aborted.toSnapshot()).toEqual(source.aborted.toSnapshot());

  target.apply([entry(4, NOW_MS + 30_000, submit("b"))]);
  expect(target.aborted.toSnapshot()).toEqual([]);
});

function snapshotMeta(index: number): SnapshotMeta {
  const membership = { voters: [], outgoing: [], learners: [], learnersNext: [] };
  return { index: logIndex(index), term: term(2), membership, sizeBytes: 0, checksum: 0 };
}

/** Yields a snapshot in chunks that ignore frame boundaries. */
async function* snapshotOf(
  { tableIndex, lastAtMs, frames }: TableImage,
  redisIndex: number,
  format = SNAPSHOT_FORMAT,
  end = [encodeFrame({ $case: "end", value: { tasks: 0, keys: 0 } })],
): AsyncGenerator<Uint8Array> {
  const stateLayout = STATE_LAYOUT;
  const value = { format, stateLayout, redisIndex, tableIndex, lastAtMs };
  const bytes = Buffer.concat([encodeFrame({ $case: "header", value }), ...frames, ...end]);
  for (let at = 0; at < bytes.length; at += 7) {
    await Promise.resolve();
    yield bytes.subarray(at, at + 7);
  }
}

describe("the runs of a schedule", () => {
  function start(version = 5) {
    const machine = new QueueMachine();
    const apply = (...kinds: CommandKind[]): void =>
      machine.apply([entry(machine.appliedIndex + 1, NOW_MS, ...kinds)]);
    const schedule = { ...Schedule.decode(new Uint8Array()), name: "s" };
    apply(
      { $case: "activateVersion", value: { version } },
      { $case: "putSchedule", value: { schedule } },
    );
    const fire = (taskId: string, unresolved = false): void =>
      apply(
        { $case: "submit", value: { tasks: [{ ...taskDefinition(taskId), schedule: "s" }] } },
        {
          $case: "fireSchedule",
          value: { name: "s", revision: 1, firedAtMs: 1, taskId, unresolved },
        },
      );
    const complete = (taskId: string): void => {
      apply(assign(taskId));
      const finish = { taskId, fence: machine.appliedIndex, startedAtMs: 0, finishedAtMs: 0 };
      apply({
        $case: "finish",
        value: { outcomes: [{ ...finish, outcome: { $case: "completed", value: "1" } }] },
      });
    };
    const runs = (): string[] =>
      machine.scheduleRuns.of("s").runs.map((run) => `${run.taskId} ${RunOutcome[run.outcome]}`);
    return { machine, apply, fire, complete, runs };
  }

  test("follow their tasks across a snapshot, omit skips and end with the schedule", () => {
    const { machine, apply, fire, complete, runs } = start();
    for (const id of ["a", "b", "c"]) fire(id, id !== "a");
    for (const table of replicatedTables(machine)) table.read(table.records())();
    complete("b");
    const resolutions = ["b", "c"].map((taskId) => ({
      schedule: "s",
      taskId,
      skipped: taskId === "c",
    }));
    apply({ $case: "resolveOccurrences", value: { resolutions } });
    apply({ $case: "overdue", value: { taskIds: ["a", "b"] } });
    expect(runs()).toEqual(["b COMPLETED", "a DEAD"]);
    complete("a");
    expect(runs()).toEqual(["b COMPLETED", "a COMPLETED"]);
    apply({ $case: "deleteSchedule", value: { name: "s" } });
    expect(machine.scheduleRuns.toSnapshot()).toEqual([]);
  });

  test("are limited, and record outcomes even if each run spans many occurrences", () => {
    const { fire, complete, runs } = start();
    for (let at = 0; at < 200; at += 1) {
      if (at >= 30) complete(String(at - 30));
      fire(String(at));
    }
    expect(runs()).toHaveLength(20);
    expect(runs()[0]).toBe("199 WAITING");
    expect(runs().filter((run) => /^1\d\d COMPLETED/.test(run))).toHaveLength(10);
  });

  test("are not recorded for a log of version 4", () => {
    const { machine, fire } = start(4);
    fire("a");
    expect(machine.scheduleRuns.toSnapshot()).toEqual([]);
  });
});
