// Tests that the history checker detects each kind of violation seen in real meshes, and accepts valid
// histories.
import { expect, test } from "vitest";
import {
  findViolation,
  type TaskCall,
  type TaskOperation,
  type CallOutcome,
} from "../../e2e/torture/task-linearizability.js";

const done: CallOutcome = { kind: "done" };
const rejected: CallOutcome = { kind: "refused" };
const unknown: CallOutcome = { kind: "unknown" };
const completed: CallOutcome = { kind: "seen", states: ["completed"] };
const cancelled: CallOutcome = { kind: "seen", states: ["cancelled"] };
const live: CallOutcome = { kind: "seen", states: ["live"] };
const dead: CallOutcome = { kind: "seen", states: ["dead"] };

/** Builds a history of sequential calls. */
const sequential = (...calls: readonly (readonly [TaskCall, CallOutcome])[]): TaskOperation[] =>
  calls.map(([call, outcome], index) => ({
    call,
    outcome,
    startMs: 2 * index,
    endMs: outcome.kind === "unknown" ? Infinity : 2 * index + 1,
  }));

test.each<[string, TaskOperation[], "completed" | "dead"]>([
  [
    "a cancelled task that completes",
    sequential(["submit", done], ["cancel", done], ["read", completed]),
    "completed",
  ],
  [
    "a task that runs again without a retry",
    sequential(["submit", done], ["read", dead], ["read", live]),
    "dead",
  ],
  [
    "one retry that takes effect twice",
    sequential(["submit", done], ["read", dead], ["retry", done], ["read", dead], ["read", live]),
    "dead",
  ],
  [
    "a completed task that is run again",
    sequential(["submit", done], ["read", completed], ["retry", done]),
    "completed",
  ],
  [
    "a task that is reported as removed but still exists",
    sequential(
      ["submit", done],
      ["submit", { kind: "seen", states: ["removed"] }],
      ["read", completed],
    ),
    "completed",
  ],
  [
    "an acknowledged task that is missing",
    sequential(["submit", done], ["read", { kind: "seen", states: ["absent", "removed"] }]),
    "completed",
  ],
  [
    "a cancellation that succeeds twice",
    sequential(["submit", done], ["cancel", done], ["cancel", done]),
    "completed",
  ],
])("%s is detected", (_label, history, finalStatus) => {
  expect(findViolation(history, finalStatus)).toBeDefined();
});

test.each<[string, TaskOperation[], "completed" | "dead"]>([
  [
    "a retry of unknown outcome that took effect late",
    sequential(
      ["submit", done],
      ["read", dead],
      ["retry", unknown],
      ["read", dead],
      ["read", live],
    ),
    "dead",
  ],
  [
    "a rejected retry followed by a rejected cancellation",
    sequential(["submit", done], ["read", completed], ["retry", rejected], ["cancel", rejected]),
    "completed",
  ],
  [
    "calls of several clients that overlap",
    [
      { call: "submit", outcome: done, startMs: 0, endMs: 1 },
      { call: "read", outcome: cancelled, startMs: 2, endMs: 4 },
      { call: "cancel", outcome: done, startMs: 1, endMs: 8 },
      { call: "retry", outcome: done, startMs: 3, endMs: 9 },
      { call: "read", outcome: completed, startMs: 10, endMs: 11 },
    ],
    "completed",
  ],
])("%s is accepted", (_label, history, finalStatus) => {
  expect(findViolation(history, finalStatus)).toBeUndefined();
});
