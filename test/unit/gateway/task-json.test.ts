import { expect, it } from "vitest";
import { TASK as FIELDS, taskJson } from "../../../src/contract/resources/task.js";
import { OnDependencyFailure, Task, TaskStatus } from "../../../src/gen/mesh/v1/task.js";

const TASK: Task = { ...Task.decode(new Uint8Array()), status: TaskStatus.PENDING, createdAtMs: 5 };
const ATTEMPT = {
  attempt: 1,
  workerId: "n1",
  fence: 3,
  startedAtMs: 1,
  finishedAtMs: 2,
  endedIndex: 4,
};

const OTHER: Required<Task> = {
  id: "other",
  type: "other",
  data: "[1]",
  queue: "other",
  priority: 9,
  status: TaskStatus.SCHEDULED,
  attempts: 1,
  maxAttempts: 7,
  createdAtMs: 6,
  runAtMs: 7,
  startedAtMs: 8,
  finishedAtMs: 9,
  workerId: "n2",
  fence: 4,
  result: "1",
  error: { name: "Error", message: "broken", stack: "" },
  suspension: { sleeps: ["nap"], events: ["approval"], children: true, wakeAtMs: 9 },
  progress: 50,
  progressData: '{"done":1}',
  history: [{ ...ATTEMPT, outcome: 1, error: "broken", stack: "" }],
  backoff: { type: 1, delayMs: 1, maxMs: 2, jitter: 0.5 },
  timeoutMs: 10,
  requires: ["gpu"],
  idempotencyKey: "other",
  deadlineAtMs: 11,
  uniqueKey: "other",
  concurrencyKey: "other",
  keyScope: 2,
  externalId: "job",
  job: { framework: "bullmq", id: "21", name: "invoice", data: "1" },
  waitingFor: "retry",
  debounce: { key: "other", delayMs: 1 },
  retention: { completedMs: 0 },
  after: ["other"],
  onDependencyFailure: OnDependencyFailure.RUN,
  waitsFor: ["other"],
  schedule: "other",
  parent: "other",
  children: { total: 3, completed: 1, dead: 1, cancelled: 0 },
  metadata: { name: "other" },
  unopened: "other",
  payloadHidden: true,
};

it.each(Object.keys(OTHER) as (keyof Task)[])(
  "a task that differs from the previous one only in %s is serialized correctly",
  (field) => {
    const changed = { ...TASK, [field]: OTHER[field] };
    taskJson({ ...TASK, createdAtMs: 1 });
    const uncached = taskJson(changed);
    taskJson(TASK);
    expect(taskJson(changed)).toBe(uncached);
    expect(uncached).toBe(FIELDS.json(changed));
    expect(taskJson(TASK)).toBe(FIELDS.json(TASK));
  },
);
