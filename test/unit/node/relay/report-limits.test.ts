// Tests that input from an external worker is sanitized to the same limits as a node's own worker.
import { expect, test } from "vitest";
import { LineLimiter, sanitizeReport } from "../../../../src/node/relay/report-limits.js";
import { taskReport } from "../../../support/queue-fixtures.js";

const NOW_MS = Date.now();
const line = { atMs: NOW_MS, attempt: 1, level: "info", message: "done", fields: "" };

function outcomeOf(result: string) {
  return sanitizeReport(taskReport("a", 7, { $case: "result", value: result })).outcome;
}

test("a valid JSON result is passed on unchanged", () => {
  expect(outcomeOf('{"sent": true}')).toEqual({ $case: "result", value: '{"sent": true}' });
});

test.each([
  ["no JSON", "sent", /result /],
  ["empty", "", /result /],
  ["too large", `"${"x".repeat(16_777_216)}"`, /has 16777218 bytes of JSON/],
  ["nested too deeply", "[".repeat(101) + "]".repeat(101), /nested more than 100 levels/],
])("a result that is %s fails the task without a retry", (_, text, message) => {
  expect(outcomeOf(text)).toMatchObject({
    $case: "failure",
    value: { retryable: false, error: { message: expect.stringMatching(message) as string } },
  });
});

test("a report without an outcome fails the attempt", () => {
  const report = { ...taskReport("a", 7), outcome: undefined };

  expect(sanitizeReport(report).outcome).toMatchObject({ value: { retryable: true } });
});

test("a failure's text and retry delay are clamped to their limits", () => {
  const text = "x".repeat(100_000);
  const error = { name: text, message: text, stack: text };
  const value = { error, retryable: true, timedOut: false, retryAfterMs: 1e15 };

  const { outcome } = sanitizeReport(taskReport("a", 7, { $case: "failure", value }));

  if (outcome?.$case !== "failure") throw new Error("expected a failure");
  expect(JSON.stringify(outcome.value).length).toBeLessThan(13_000);
  expect(outcome.value.retryAfterMs).toBe(86_400_000);
});

test("the causes of a failure are limited in number, length and depth", () => {
  const text = "x".repeat(10_000);
  const cause = { relation: 1, depth: 4e9, name: text, message: text, code: text };
  const details = { code: text, causes: Array.from({ length: 100 }, () => cause) };
  const value = {
    error: { name: "E", message: "", stack: "", details },
    retryable: true,
    timedOut: false,
  };

  const { outcome } = sanitizeReport(taskReport("a", 7, { $case: "failure", value }));

  if (outcome?.$case !== "failure") throw new Error("expected a failure");
  expect(JSON.stringify(outcome.value).length).toBeLessThan(14_000);
  expect(outcome.value.error?.details?.causes.at(-1)?.depth).toBe(16);
});

test("log lines get the log's attempt number, a plausible time and valid JSON fields", () => {
  const invalidLine = {
    atMs: -1e300,
    attempt: 99,
    level: "\u001b[31m",
    message: "hi",
    fields: "{oops",
  };

  const { lines } = new LineLimiter().filter({ taskId: "a", fence: 7, lines: [invalidLine] }, 2);

  expect(lines).toMatchObject([{ attempt: 2, level: "info", message: "hi", fields: "" }]);
  expect(lines[0]?.atMs).toBeGreaterThanOrEqual(NOW_MS);
});

test("a task has the same log line limit on an external worker as on a node", () => {
  const flood = Array.from({ length: 100_000 }, () => line);

  const { lines } = new LineLimiter().filter({ taskId: "a", fence: 7, lines: flood }, 1);

  expect(lines).toHaveLength(1_000);
});
