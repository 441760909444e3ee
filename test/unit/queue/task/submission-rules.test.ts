// Tests submission defaults and validation, retry delays and attempt outcomes.
import * as fc from "fast-check";
import { ulid } from "ulid";
import { describe, expect, test } from "vitest";
import { AttemptOutcome, BackoffType } from "../../../../src/gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { DefinitionCache } from "../../../../src/queue/state/definition-cache.js";
import { endingOf, endingOfLoss, retryDelayMs } from "../../../../src/queue/task/attempt-ending.js";
import { LEASE_LOST, RESTARTED } from "../../../../src/contract/worker-protocol.js";
import { defineTask } from "../../../../src/contract/input/define-task.js";
import {
  BACKOFF,
  NOW_MS,
  runningTask,
  submission,
  taskDefinition,
  taskReport,
} from "../../../support/queue-fixtures.js";

const DEFAULTS = { maxAttempts: 3, backoff: BACKOFF, maxDataBytes: 100 };
const define = (overrides: Partial<SubmitTaskRequest>, id = ulid()) =>
  defineTask(submission(overrides), id, NOW_MS, DEFAULTS);
const DAY_MS = 86_400_000;

describe("a submission", () => {
  test("with no options gets every default", () => {
    const task = define({ data: "" });

    expect(task).toMatchObject({
      queue: "default",
      priority: 5,
      maxAttempts: 3,
      backoff: BACKOFF,
      timeoutMs: 0,
      data: "null",
      createdAtMs: NOW_MS,
      runAtMs: NOW_MS,
    });
  });

  test.each<[string, Partial<SubmitTaskRequest>]>([
    ["type", { type: "" }],
    ["type", { type: "t".repeat(129) }],
    ["queue", { queue: "-bad" }],
    ["queue", { queue: "has space" }],
    ["priority", { priority: 10 }],
    ["maxAttempts", { maxAttempts: 0 }],
    ["maxAttempts", { maxAttempts: 1_001 }],
    ["timeoutMs", { timeoutMs: DAY_MS + 1 }],
    ["idempotencyKey", { idempotencyKey: "k".repeat(257) }],
    ["requires", { requires: Array.from({ length: 17 }, () => "l") }],
    ["requires", { requires: [""] }],
    ["type", { type: "a\u001b[2J" }],
    ["requires", { requires: ["a\u0000"] }],
    ["idempotencyKey", { idempotencyKey: "x\ud800" }],
    ["uniqueKey", { uniqueKey: "x\ud801" }],
    ["data.a.1", { data: '{"a":[0,"\\ud800"]}' }],
    ["data", { data: "1e999" }],
    ["data.n", { data: '{"n":9007199254740993}' }],
    ["data.n", { data: '{"n":1,"n":2}' }],
    ["data", { data: "{not json" }],
    ["data", { data: JSON.stringify("é".repeat(60)) }],
    ["delayMs", { delayMs: -1 }],
    ["delayMs", { delayMs: 4_000 * DAY_MS }],
    ["runAt", { runAtMs: NOW_MS + 4_000 * DAY_MS }],
    ["runAt", { runAtMs: NOW_MS, delayMs: 5 }],
    ["backoff.jitter", { backoff: { ...BACKOFF, jitter: 1.5 } }],
    ["backoff.jitter", { backoff: { ...BACKOFF, jitter: Number.NaN } }],
    ["backoff.delayMs", { backoff: { ...BACKOFF, delayMs: DAY_MS + 1 } }],
    ["backoff.maxMs", { backoff: { ...BACKOFF, maxMs: DAY_MS + 1 } }],
  ])("is rejected if %s is invalid: %j", (field, overrides) => {
    expect(() => define(overrides)).toThrow(
      expect.objectContaining({ code: "invalid_field", field }) as Error,
    );
  });

  test("is rejected if its id is not a ULID", () => {
    expect(() => define({}, "mine")).toThrow(expect.objectContaining({ field: "id" }) as Error);
  });

  test("with a run time in the past runs now", () => {
    expect(define({ runAtMs: NOW_MS - 5 }).runAtMs).toBe(NOW_MS);
  });

  test("with an oversized trace context is accepted without it", () => {
    expect(define({ traceparent: "0".repeat(100_000) }).traceparent).toBe("");
  });
});

describe("the retry delay", () => {
  const backoff = fc.record({
    type: fc.constantFrom(BackoffType.EXPONENTIAL, BackoffType.FIXED),
    delayMs: fc.nat(DAY_MS),
    maxMs: fc.nat(DAY_MS),
    jitter: fc.double({ min: 0, max: 1, noNaN: true }),
  });
  const random = fc.double({ min: 0, max: 1, maxExcluded: true, noNaN: true });

  test("is at least delayMs, and at most maxMs or the delay plus jitter", async () => {
    await fc.assert(
      fc.property(
        backoff,
        fc.integer({ min: 1, max: 1_000 }),
        random,
        (policy, attempt, randomValue) => {
          const factor = policy.type === BackoffType.FIXED ? 1 : 2 ** Math.min(attempt - 1, 40);
          const baseDelayMs = policy.delayMs * factor;

          const waitMs = retryDelayMs(policy, attempt, () => randomValue);

          expect(Number.isSafeInteger(waitMs)).toBe(true);
          expect(waitMs).toBeLessThanOrEqual(policy.maxMs);
          expect(waitMs).toBeLessThanOrEqual(Math.ceil(baseDelayMs * (1 + policy.jitter)));
          expect(waitMs).toBeGreaterThanOrEqual(Math.min(policy.delayMs, policy.maxMs));
          if (baseDelayMs * (1 + policy.jitter) <= policy.maxMs) {
            expect(waitMs).toBeGreaterThanOrEqual(baseDelayMs);
          }
        },
      ),
    );
  });

  test("is still jittered at maxMs, downwards", () => {
    const policy = { ...BACKOFF, delayMs: 100, maxMs: 1_000, jitter: 1 };
    const delaysMs = [0, 0.5, 0.999].map((randomValue) =>
      retryDelayMs(policy, 20, () => randomValue),
    );

    expect(delaysMs).toEqual([500, 750, 1_000]);
  });

  test("doubles with each attempt up to maxMs", () => {
    const policy = { ...BACKOFF, jitter: 0, delayMs: 100, maxMs: 500 };
    const delaysMs = [1, 2, 3, 4, 1_000].map((attempt) => retryDelayMs(policy, attempt, () => 0));

    expect(delaysMs).toEqual([100, 200, 400, 500, 500]);
  });
});

describe("the outcome of an attempt", () => {
  const losses = { maxLosses: 3, maxLapses: 5, delayMs: 1_000, maxDelayMs: 3_000 };
  const rules = { losses, nowMs: NOW_MS, random: () => 0 };
  const error = { name: "E", message: "m", stack: "" };
  const failure = { error, retryable: true, timedOut: false };
  const failed = (retryable: boolean) =>
    taskReport("a", 7, { $case: "failure", value: { ...failure, retryable } });
  test("a failure with retryAfterMs is retried after that delay", () => {
    const report = failed(true);
    const outcome = { $case: "failure", value: { ...failure, retryAfterMs: 90_000 } } as const;

    expect(endingOf(runningTask("a", 7), { ...report, outcome }, rules)).toMatchObject({
      finish: { outcome: { $case: "retry", value: { runAtMs: NOW_MS + 90_000 } } },
    });
  });

  test("a last attempt that asks to reset the count is retried", () => {
    const outcome = { $case: "retry", value: { resetsAttempts: true } };
    const running = runningTask("a", 7, { attempt: 3, maxAttempts: 3 });
    const report = taskReport("a", 7, {
      $case: "failure",
      value: { ...failure, resetsAttempts: true },
    });

    expect(endingOf(running, report, rules)).toMatchObject({ finish: { outcome } });
  });

  test("a diverged replay starts no rollback", () => {
    const value = {
      ...failure,
      retryable: false,
      error: { ...error, name: "ReplayDivergedError" },
    };

    expect(
      endingOf(runningTask("a", 7), taskReport("a", 7, { $case: "failure", value }), rules),
    ).toMatchObject({ finish: { outcome: { value: { skipsRollback: true } } } });
  });

  test("an error keeps its details", () => {
    const details = { code: "EIO", causes: [] };
    const error = { name: "E", message: "", stack: "", details };
    const report = taskReport("a", 7, {
      $case: "failure",
      value: { error, retryable: false, timedOut: false },
    });

    expect(endingOf(runningTask("a", 7), report, rules)).toMatchObject({
      finish: { outcome: { value: { error: { details } } } },
    });
  });

  const outcomeOf = (ending: ReturnType<typeof endingOf>) =>
    ending.kind === "finish" ? ending.finish.outcome?.$case : AttemptOutcome[ending.release.reason];

  test.each([
    ["a result completes the task", runningTask("a", 7), taskReport("a", 7), "completed"],
    ["a retryable failure schedules a retry", runningTask("a", 7), failed(true), "retry"],
    [
      "a failure of the last attempt makes the task dead",
      runningTask("a", 7, { attempt: 3 }),
      failed(true),
      "dead",
    ],
    ["a non-retryable failure makes the task dead", runningTask("a", 7), failed(false), "dead"],
    [
      "a hand-back does not count as a loss",
      runningTask("a", 7),
      taskReport("a", 7, { $case: "handedBack", value: "no slot" }),
      "HANDED_BACK",
    ],
    [
      "a restart of its node counts as a loss",
      runningTask("a", 7),
      taskReport("a", 7, { $case: "handedBack", value: RESTARTED }),
      "LOST",
    ],
    [
      "an unknown outcome from a later version counts as a loss",
      runningTask("a", 7),
      { ...taskReport("a", 7), outcome: undefined },
      "LOST",
    ],
  ])("%s", (_label, running, report, expected) => {
    expect(outcomeOf(endingOf(running, report, rules))).toBe(expected);
  });

  test.each([
    ["right", 20, 90, 20, 90],
    ["ahead", 400 * DAY_MS + 20, 400 * DAY_MS + 90, 30, 100],
    ["behind", -400 * DAY_MS + 20, -400 * DAY_MS + 90, 0, 70],
    ["set back during the attempt", 20, -60_000, 0, 0],
    ["set forward during the attempt", 20, 400 * DAY_MS, 0, 100],
  ])(
    "has timestamps within log time if the worker's clock is %s",
    (_clock, startedOffsetMs, finishedOffsetMs, expectedStart, expectedEnd) => {
      const running = { ...runningTask("a", 7), assignedAtMs: NOW_MS };
      const report = {
        ...taskReport("a", 7),
        startedAtMs: NOW_MS + startedOffsetMs,
        finishedAtMs: NOW_MS + finishedOffsetMs,
      };

      const ending = endingOf(running, report, { ...rules, nowMs: NOW_MS + 100 });

      expect(ending).toMatchObject({
        finish: { startedAtMs: NOW_MS + expectedStart, finishedAtMs: NOW_MS + expectedEnd },
      });
    },
  );

  test("a task is dead after too many node losses", () => {
    const lost = (losses: number) =>
      outcomeOf(endingOfLoss(runningTask("a", 7, { losses }), "gone", rules, RESTARTED));

    expect([lost(0), lost(1), lost(2)]).toEqual(["LOST", "LOST", "dead"]);
  });

  test("the loss limit does not apply to a BullMQ job, whose worker counts its stalls", () => {
    const running = runningTask("a", 7, { losses: 99, type: "bullmq:mail" });

    expect(outcomeOf(endingOfLoss(running, "gone", rules, RESTARTED))).toBe("LOST");
  });

  test("an expired lease on a live process does not count as a node loss", () => {
    const oftenLost = runningTask("a", 7, { losses: 2, lapses: 3 });

    expect(outcomeOf(endingOfLoss(oftenLost, "lapsed", rules, LEASE_LOST))).toBe("LAPSED");
    expect(
      outcomeOf(endingOfLoss(runningTask("a", 7, { lapses: 4 }), "lapsed", rules, LEASE_LOST)),
    ).toBe("dead");
  });

  test("retries immediately after the first loss, then backs off up to a limit", () => {
    const delaysMs = [0, 1, 2, 3, 4].map((lapses) => {
      const ending = endingOfLoss(
        runningTask("a", 7, { lapses }),
        "lapsed",
        {
          ...rules,
          losses: { ...losses, maxLapses: 100 },
        },
        LEASE_LOST,
      );
      return ending.kind === "release" ? ending.release.runAtMs : "dead";
    });

    expect(delaysMs).toEqual(
      [0, 1_000, 2_000, 3_000, 3_000].map((ms) => (ms === 0 ? 0 : NOW_MS + ms)),
    );
  });
});

describe("the definition cache", () => {
  test("evicts the oldest definitions and their keys at its size limit", () => {
    const cache = new DefinitionCache(5_000);
    for (let at = 0; at < 100; at += 1) {
      cache.add([taskDefinition(`t${at}`, { idempotencyKey: `k${at}` })]);
    }

    expect(cache.get("t0")).toBeUndefined();
    expect(cache.getByKey("k0", NOW_MS)).toBeUndefined();
    expect(cache.getByKey("k99", NOW_MS)?.id).toBe("t99");
  });

  test("keeps an idempotency key until its window expires", () => {
    const cache = new DefinitionCache(5_000);
    cache.add([taskDefinition("a", { idempotencyKey: "k" })]);

    expect(cache.getByKey("k", NOW_MS + DAY_MS - 1)?.id).toBe("a");
    expect(cache.getByKey("k", NOW_MS + DAY_MS)).toBeUndefined();
  });
});
