import { expect, test } from "vitest";
import {
  AttemptOutcome,
  AttemptRecord,
  Task,
  TaskDefinition,
  TaskStatus,
} from "../../../src/gen/mesh/v1/task.js";
import { assembleTask } from "../../../src/queue/task/task-from-log.js";

const EMPTY = new Uint8Array();
const snooze = { sleeps: [], events: [], retries: [], children: false, wakeAtMs: 1 };
const after = (outcome: AttemptOutcome): Partial<Task> => ({
  history: [{ ...AttemptRecord.decode(EMPTY), outcome }],
});

test.each<[string, string, Partial<Task>]>([
  ["a snooze", "delay", { suspension: snooze }],
  ["a sleep", "sleep", { suspension: { ...snooze, sleeps: ["nap"] } }],
  ["a step's backoff", "retry", { suspension: { ...snooze, retries: ["a"] } }],
  ["a race", "event", { suspension: { ...snooze, sleeps: ["nap"], events: ["paid"] } }],
  ["a lost worker", "retry", after(AttemptOutcome.LOST)],
  ["a postponed manual retry", "delay", after(AttemptOutcome.FAILED)],
])("%s has the reason %s", (_, reason, fields) => {
  const state = { ...Task.decode(EMPTY), status: TaskStatus.SCHEDULED, ...fields };
  expect(assembleTask(TaskDefinition.decode(EMPTY), state).waitingFor).toBe(reason);
});
