// Follows every task field from submission to response. The fixtures are typed so that a new field
// must be added to them.
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import * as fc from "fast-check";
import { ulid } from "ulid";
import { expect, it } from "vitest";
import { count, table, text, time } from "../../../src/contract/resources/fields.js";
import {
  type HandlerFields,
  type TaskOptions,
  withHandlerFields,
} from "../../../src/contract/resources/submission.js";
import { TASK, TASK_TEMPLATE, taskJson } from "../../../src/contract/resources/task.js";
import { submissionFrom } from "../../../src/gateway/submissions/submission-schema.js";
import { TaskToRun } from "../../../src/gen/mesh/v1/external_worker_service.js";
import { BackoffType, Task, TaskDefinition } from "../../../src/gen/mesh/v1/task.js";
import { SubmitTaskRequest } from "../../../src/gen/mesh/v1/task_service.js";
import { defineTask } from "../../../src/contract/input/define-task.js";
import { hasSameSharedFields, taskFromLog } from "../../../src/queue/task/task-from-log.js";
import { outcomeOf } from "../../../src/rpc/calls/submission-outcome.js";
import { submissionOf } from "../../../src/rpc/calls/submission.js";
import type { SubmitOptions } from "../../../src/sdk/client/index.js";

const NOW_MS = Date.UTC(2030, 0, 31);
const BACKOFF = { type: "fixed", delayMs: 5, maxMs: 9, jitter: 0.5 } as const;
const DEFAULTS = {
  maxAttempts: 3,
  backoff: { ...BACKOFF, type: BackoffType.EXPONENTIAL },
  maxDataBytes: 100,
};

const OPTIONS = {
  queue: "mail",
  priority: 7,
  maxAttempts: 4,
  backoff: BACKOFF,
  timeoutMs: 500,
  requires: ["gpu"],
  deadlineMs: 9_000,
  uniqueKey: "unique",
  keyScope: "queue",
  retention: { completedMs: 0, deadMs: 60_000 },
  concurrencyKey: "tenant",
  metadata: { order: "1042" },
} satisfies Required<TaskOptions>;

const ALL_OPTIONS: Required<SubmitOptions> = {
  ...OPTIONS,
  delayMs: 10,
  runAt: new Date(NOW_MS + 20),
  idempotencyKey: "once",
  debounce: { key: "document", delayMs: 0 },
  after: [ulid(1)],
  onDependencyFailure: "run",
  traceparent: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
  tracestate: "a=1",
};

function roundTripDefinition(request: SubmitTaskRequest): TaskDefinition {
  const received = SubmitTaskRequest.decode(SubmitTaskRequest.encode(request).finish());
  return defineTask(received, request.id || ulid(2), NOW_MS, DEFAULTS);
}

it("encodes the same request for HTTP and the SDK", () => {
  const context = { backoff: BACKOFF, idempotencyKey: undefined, traceparent: undefined };
  expect(submissionFrom({ type: "a", data: "1", ...OPTIONS }, context)).toEqual(
    submissionOf("a", "1", OPTIONS),
  );
});

it("returns every option in the task and in a schedule's template", () => {
  const stored = TaskDefinition.encode(
    roundTripDefinition(submissionOf("a", "1", OPTIONS)),
  ).finish();
  const definition = TaskDefinition.decode(stored);
  const task = Task.decode(Task.encode(taskFromLog(definition, undefined, NOW_MS)).finish());
  const { deadlineMs, ...unchanged } = OPTIONS;
  expect(TASK.value(task)).toMatchObject({
    ...unchanged,
    deadlineAt: new Date(NOW_MS + deadlineMs),
  });
  expect(taskJson(task)).toBe(JSON.stringify(TASK.value(task)));
  expect(TASK_TEMPLATE.value(definition)).toEqual({ type: "a", data: 1, ...OPTIONS });
});

it("delivers every handler field to an external worker", () => {
  const fields: Required<HandlerFields> = {
    concurrencyKey: "tenant",
    queue: "mail",
    priority: 7,
    metadata: { a: "b" },
  };
  const sent = withHandlerFields(fields, TaskToRun.decode(new Uint8Array()));
  expect(TaskToRun.decode(TaskToRun.encode(sent).finish())).toMatchObject(fields);
});

it("a brief response never copies an option from another task", () => {
  const restored: string[] = [];
  for (const [name, value] of Object.entries(ALL_OPTIONS)) {
    const shared = name === "onDependencyFailure" ? { after: ALL_OPTIONS.after } : {};
    const first = roundTripDefinition(submissionOf("a", "1", shared));
    const request = { ...submissionOf("b", "2", { ...shared, [name]: value }), id: ulid(3) };
    if (!hasSameSharedFields(first, roundTripDefinition(request))) continue;
    const fullResponse = { task: taskFromLog(first, undefined, NOW_MS), created: true, index: 1 };
    const outcome = outcomeOf(
      [
        { outcome: { $case: "submitted", value: fullResponse } },
        { outcome: { $case: "like", value: 0 } },
      ],
      1,
      request,
    );
    const task = taskFromLog(roundTripDefinition(request), undefined, NOW_MS);
    expect(outcome, name).toEqual({ $case: "submitted", value: { ...fullResponse, task } });
    restored.push(name);
  }
  expect(restored).toContain("metadata");
});

it("formats times as Date does", async () => {
  const times = fc.integer({ min: -8e15, max: 8e15 });
  await fc.assert(
    fc.property(times, fc.nat(120_000), (ms, laterMs) => {
      for (const at of [ms, ms + laterMs]) expect(time.json(at)).toBe(JSON.stringify(new Date(at)));
    }),
  );
});

it("a field table compiles only if it matches its message type", () => {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-tables-"));
  const file = path.join(folder, "tables.mts");
  const lines = [
    `import { count, table, text } from "${path.resolve("src/contract/resources/fields.js")}";`,
    "const rows = table<{ name: string; size?: number }>();",
    "rows({ name: text, size: count.optional() });",
    "rows({ name: text });",
    "rows({ name: text, size: count });",
    "rows({ name: text, size: count.optional(), colour: text });",
  ];
  writeFileSync(file, lines.join("\n"));
  const tsc = path.resolve("node_modules/@typescript/native/bin/tsc");
  const args = [tsc, "--strict", "--noEmit", "--skipLibCheck", "--module", "nodenext", file];
  const { stdout } = spawnSync(process.execPath, args, { cwd: folder, encoding: "utf8" });
  rmSync(folder, { recursive: true });

  expect(stdout.match(/(?<=^tables\.mts\()\d+/gm)).toEqual(["4", "5", "6"]);
});

it("omits an absent optional field", () => {
  const rows = table<{ name: string; size?: number }>();
  expect(rows({ name: text, size: count.optional() }).json({ name: "a" })).toBe('{"name":"a"}');
});
