// Tests what a page of a node's Raft log reveals, and its limits.
import { create, type DescField, type DescMessage, ScalarType, toBinary } from "@bufbuild/protobuf";
import { describe, expect, test, vi } from "vitest";
import { Assignment, type Command, Finish } from "../../../../src/gen/mesh/v1/command.js";
import type { ReadRaftLogRequest } from "../../../../src/gen/mesh/v1/raft_log.js";
import { TaskDefinition } from "../../../../src/gen/mesh/v1/task.js";
import { SubmitChange } from "../../../../src/gen/mesh/v1/transaction.js";
import { summarizeEntry } from "../../../../src/node/reads/raft-log/command-summaries.js";
import { readRaftLog } from "../../../../src/node/reads/raft-log/log-reader.js";
import { termRunsOf } from "../../../../src/node/reads/raft-log/term-runs.js";
import { encodeBatch } from "../../../../src/queue/state/entry-codec.js";
import { encodeMembership } from "../../../../src/raft/core/index.js";
import { logIndex, nodeId, term } from "../../../../src/raft/index.js";
import { requirePresent } from "../../../../src/rpc/calls/responses.js";
import { loadProtoFiles } from "../../../../src/rpc/transport/proto-files.js";

const EMPTY = new Uint8Array();

function read(log: readonly Uint8Array[], request: Partial<ReadRaftLogRequest> = {}, first = 1) {
  const lastIndex = logIndex(log.length);
  return readRaftLog(
    {
      storage: { firstIndex: () => first },
      raft: {
        status: () => ({ id: nodeId("n1"), term: term(1), commit: lastIndex, lastIndex }),
        entryAt: (index) => {
          const data = index < first ? undefined : log[index - 1];
          return data && { index, term: term(1), kind: "command", data };
        },
      },
    },
    { nodeId: "n1", from: 0, limit: 0, ...request },
  );
}

const entryOf = (kind: Command["kind"]) => encodeBatch({ atMs: 0, commands: [{ kind }] }).data;
const taskOf = (fields: Partial<TaskDefinition>) => ({
  ...TaskDefinition.decode(EMPTY),
  ...fields,
});
const submit = (...tasks: Partial<TaskDefinition>[]) =>
  entryOf({ $case: "submit", value: { tasks: tasks.map(taskOf) } });

/** Messages that together use every field and every case of a oneof. Each text is the name of its field. */
function markedMessages(message: DescMessage, parents: readonly DescMessage[] = []): object[] {
  if (parents.filter((parent) => parent === message).length > 1) return [{}];
  const valuesOf = (field: DescField): unknown[] => {
    const marker = `<${message.name}.${field.name}>`;
    if (field.fieldKind === "map") return [{ [marker]: marker }];
    let values: unknown[] = [];
    if (field.message !== undefined) values = markedMessages(field.message, [...parents, message]);
    else if (field.scalar === ScalarType.STRING) values = [marker];
    else if (field.scalar === ScalarType.BYTES) values = [Buffer.from(marker)];
    return field.fieldKind === "list" ? [values] : values;
  };
  const members = message.members.map((member) => ({
    name: member.localName,
    values:
      member.kind === "field"
        ? valuesOf(member)
        : member.fields.flatMap((field) =>
            valuesOf(field).map((value) => ({ case: field.localName, value })),
          ),
  }));
  const length = Math.max(1, ...members.map(({ values }) => values.length));
  return Array.from({ length }, (_, at) =>
    Object.fromEntries(members.map(({ name, values }) => [name, values[at % values.length]])),
  );
}

describe("an entry with every command, and a marker in every text", () => {
  const batch = requirePresent(loadProtoFiles().getMessage("mesh.v1.CommandBatch"));
  const log = markedMessages(batch).map((fields) => toBinary(batch, create(batch, { ...fields })));
  const markersIn = (text: string) => [...new Set(text.match(/(?<=<)\w+\.\w+(?=>)/g))].sort();

  test("reveals only the listed fields", async () => {
    const page = await read(log, { limit: 1 });

    expect(markersIn(Buffer.concat(log).toString())).toEqual(
      expect.arrayContaining([
        "Token.hash",
        "TransactCommand.session",
        "SetChange.text",
        "Finish.completed",
      ]),
    );
    expect(page.entries).toMatchObject([{ omitted: 0, hidden: false }]);
    expect(markersIn(JSON.stringify(page))).toMatchInlineSnapshot(`
      [
        "AssignCommand.node_id",
        "Assignment.queue",
        "Assignment.task_id",
        "Assignment.type",
        "CancelCommand.task_ids",
        "ConfigureQueueCommand.name",
        "DeleteScheduleCommand.name",
        "DrainNodeCommand.node_id",
        "DropCommand.task_ids",
        "EditCommand.task_ids",
        "Finish.task_id",
        "FireScheduleCommand.name",
        "FireScheduleCommand.task_id",
        "LoggedTransaction.queue",
        "OverdueCommand.task_ids",
        "PauseScheduleCommand.name",
        "QueueVariableWrite.queue",
        "Release.task_id",
        "RetryCommand.task_ids",
        "ReturnedAttempt.task_id",
        "Schedule.name",
        "StepWrite.task_id",
        "TaskDefinition.id",
        "TaskDefinition.queue",
        "TaskDefinition.type",
        "TransferCommand.to",
        "WorkerRecord.id",
      ]
    `);
  });

  test("reveals only node IDs to a caller of another queue", async () => {
    const page = await read(log, { limit: 1, within: { queues: ["mail"] } });

    expect(markersIn(JSON.stringify(page))).toEqual([
      "DrainNodeCommand.node_id",
      "TransferCommand.to",
    ]);
    expect(page.entries).toMatchObject([{ omitted: 0, hidden: true }]);
  });
});

test("a scoped caller sees an outcome only while the log proves its queue", async () => {
  const queues = ["mail", "reports"];
  const assignments = queues.map((queue) => ({
    ...Assignment.decode(EMPTY),
    taskId: queue,
    queue,
  }));
  const outcomes = queues.map((taskId) => ({ ...Finish.decode(EMPTY), taskId, fence: 1 }));
  const log = [
    entryOf({ $case: "assign", value: { nodeId: "n2", assignments } }),
    entryOf({ $case: "finish", value: { outcomes } }),
  ];
  const request = { from: 2, within: { queues: ["mail"] } };

  expect((await read(log, request)).entries).toMatchObject([{ commands: [{ taskId: "mail" }] }]);
  expect((await read(log, request, 2)).entries).toMatchObject([{ commands: [], hidden: true }]);
});

test("a numbered submission has no task ID, because Redis completes it", async () => {
  const task = { $case: "definition", value: taskOf({ id: "prefix", queue: "mail" }) } as const;
  const value = { ...SubmitChange.decode(EMPTY), task, numbered: true };
  const changes = [{ kind: { $case: "submit", value } } as const];
  const transactions = [{ queue: "mail", conditions: [], changes }];
  const transact = { session: "", sequence: 0, settledThrough: 0, transactions };

  expect((await read([entryOf({ $case: "transact", value: transact })])).entries).toMatchObject([
    { commands: [{ kind: "transact" }, { kind: "submit", taskId: undefined }] },
  ]);
});

test("a membership entry names both halves of a joint configuration", () => {
  const members = (...ids: string[]) => ids.map((id) => ({ id: nodeId(id), address: `${id}:1` }));
  const data = encodeMembership({
    voters: members("n1", "n2"),
    outgoing: members("n1"),
    learners: members("n3"),
    learnersNext: [],
  });

  expect([
    ...summarizeEntry({ index: logIndex(1), term: term(1), kind: "membership", data }),
  ]).toEqual([{ kind: "membership", detail: "voters n1, n2; outgoing voters n1; learners n3" }]);
});

test("a large batch is truncated, without counting the commands of other queues", async () => {
  const tasks = Array.from({ length: 5_000 }, () => ({ queue: "reports" }));
  const log = [submit(...tasks, { queue: "mail", type: "x".repeat(600) })];

  expect((await read(log)).entries[0]?.omitted).toBe(5_001 - 50);
  expect((await read(log, { limit: 1 })).entries[0]?.commands).toHaveLength(1_000);
  expect((await read(log, { within: { queues: ["mail"] } })).entries).toMatchObject([
    { commands: [{ type: `${"x".repeat(511)}…` }], omitted: 0, hidden: true },
  ]);
});

test("large entries shorten a page, which keeps the requested end", async () => {
  const log = Array<Uint8Array>(5).fill(submit({ data: "x".repeat(600_000) }));

  expect(await read(log)).toMatchObject({ entries: [{ index: 4 }, { index: 5 }], truncated: true });
  expect(await read(log, { from: 1 })).toMatchObject({ entries: [{ index: 1 }, { index: 2 }] });
  expect(await read(log, { from: 4 })).toMatchObject({ truncated: false });
});

test.for([
  [{ from: 1 }, "gone", "compacted entry 1 into a snapshot: choose an entry from 2 to 3"],
  [{ from: 4 }, "not_found", "n1 has no entry 4: choose an entry from 2 to 3"],
  [{ limit: 101 }, "invalid_field", "limit must be at most 100"],
  [{ nodeId: "n2" }, "wrong_node", "the node at this address is n1"],
] as const)("%j is rejected as %s", async ([request, code, message]) => {
  const page = read([EMPTY, EMPTY, EMPTY], request, 2);

  await expect(page).rejects.toMatchObject({ code });
  await expect(page).rejects.toThrow(message);
});

test("a fully compacted log is empty", async () => {
  expect(await read([EMPTY], {}, 2)).toMatchObject({ entries: [], truncated: false });
  expect(termRunsOf(2, 1, () => 1)).toEqual([]);
});

test("the terms of a long log take few lookups, and only the last 32 are reported", () => {
  const termAt = vi.fn((index: number) => (index < 700_000 ? 2 : 5));

  expect(termRunsOf(10, 1_000_000, termAt)).toEqual([
    { term: 2, first: 10, last: 699_999 },
    { term: 5, first: 700_000, last: 1_000_000 },
  ]);
  expect(termAt.mock.calls.length).toBeLessThan(50);
  expect(termRunsOf(1, 100, (index) => index)[0]).toEqual({ term: 69, first: 69, last: 69 });
});
