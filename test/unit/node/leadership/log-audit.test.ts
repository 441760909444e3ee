// Tests that the audit of Redis against the log distinguishes legitimately missing tasks from data loss.
import { Readable } from "node:stream";
import { expect, test } from "vitest";
import { type Command, CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../../../src/gen/mesh/v1/task.js";
import { LogAudit } from "../../../../src/node/leadership/log-audit.js";
import { IDEMPOTENCY_WINDOW_MS } from "../../../../src/queue/state/definition-rules.js";
import {
  currentContent,
  encodeFrame,
  readFrames,
  RECOVERED_FORMAT,
  SNAPSHOT_FORMAT,
  STATE_LAYOUT,
} from "../../../../src/queue/state/snapshot-format.js";
import { taskDefinition } from "../../../support/queue-fixtures.js";

/** Audits a log that submits one task against a Redis that does not have it. */
async function reportedIds({
  passedMs: elapsedMs = 0,
  fields = { idempotencyKey: "key" } as Partial<TaskDefinition>,
  later = [] as Command[],
}): Promise<readonly string[]> {
  // Far earlier than any real clock, to show that wall time is irrelevant.
  const atMs = 1_000;
  const tasks = [taskDefinition("copy", fields)];
  const batch = {
    ...{ ...CommandBatch.decode(new Uint8Array()), atMs },
    commands: [{ kind: { $case: "submit" as const, value: { tasks } } }, ...later],
  };
  const audit = new LogAudit({
    log: {
      firstIndex: () => 1,
      appliedIndex: () => 1,
      read: () => [{ index: 1, term: 1, batch }],
    },
    snapshot: () => undefined,
    reader: {
      existing: () => Promise.resolve(new Set<string>()),
      idempotent: () => Promise.resolve(new Map<string, string>()),
      readAtIndex: (_index, read) => read(),
    },
    logTimeMs: () => atMs + elapsedMs,
  });
  const ids: string[] = [];
  const report = ({ taskId = "" }: { readonly taskId?: string }): void => void ids.push(taskId);
  await audit.run(1, report, new AbortController().signal);
  return ids;
}

test("a missing task is reported until its idempotency key expires in log time", async () => {
  expect(await reportedIds({ passedMs: IDEMPOTENCY_WINDOW_MS - 1 })).toEqual(["copy"]);
  expect(await reportedIds({ passedMs: IDEMPOTENCY_WINDOW_MS })).toEqual([]);
});

test("a removed task is not reported if a client's request had cancelled it", async () => {
  const command: Command = { kind: { $case: "cancel", value: { taskIds: ["copy"] } } };
  const value = { operation: undefined, command, note: Buffer.alloc(0) };
  expect(await reportedIds({ fields: {} })).toEqual(["copy"]);
  expect(await reportedIds({ fields: {}, later: [command] })).toEqual([]);
  expect(await reportedIds({ fields: {}, later: [{ kind: { $case: "operate", value } }] })).toEqual(
    [],
  );
});

test("a removed child is not reported if its parent's cancellation may have included it", async () => {
  const child = (late: boolean) => ({ parent: "p", placement: { late } }) as TaskDefinition;
  expect(await reportedIds({ fields: child(false) })).toEqual(["copy"]);
  expect(await reportedIds({ fields: child(true) })).toEqual([]);
});

test.each([
  [SNAPSHOT_FORMAT, ["tasks"]],
  [RECOVERED_FORMAT, []],
])("only a snapshot whose tasks are current is audited (format %d)", async (format, expected) => {
  const header = { format, stateLayout: STATE_LAYOUT, redisIndex: 1, tableIndex: 1, lastAtMs: 0 };
  const chunks = [
    encodeFrame({ $case: "header", value: header }),
    encodeFrame({ $case: "tasks", value: { tasks: [] } }),
    encodeFrame({ $case: "end", value: { tasks: 0, keys: 0 } }),
  ];
  const kinds: string[] = [];
  for await (const { kind } of currentContent(readFrames(Readable.from(chunks)))) kinds.push(kind);
  expect(kinds).toEqual(expected);
});
