import { afterEach, describe, expect, test, vi } from "vitest";

import { NonRetryableError } from "../../../../src/worker/attempts/handler.js";
import {
  MAX_ERROR_MESSAGE_LENGTH,
  MAX_ERROR_STACK_LENGTH,
} from "../../../../src/worker/attempts/outcome.js";
import { builtins } from "../../../../src/worker/attempts/builtins.js";
import { assignmentOf, harnessWith, turns } from "../../../support/worker/support.js";

afterEach(() => void vi.restoreAllMocks());

const prototypeless = Object.create(null) as Error;
/** Builds arrays nested `levels` deep. */
const nested = (levels: number): unknown => (levels === 0 ? 0 : [nested(levels - 1)]);
const nonError = "text" as unknown as Error;

/** Casts any value to Error, because untyped handlers can throw anything. */
const asError = (value: unknown): Error => value as Error;

/** Returns a revoked proxy, which throws on every access. */
function revokedProxy(target: object = {}): object {
  const { proxy, revoke } = Proxy.revocable(target, {});
  revoke();
  return proxy;
}

function cycle(): object {
  const one: Record<string, unknown> = {};
  one["self"] = one;
  return one;
}

function throwingObject(): object {
  return Object.defineProperty({}, "field", {
    enumerable: true,
    get: () => {
      throw new Error("never to be read");
    },
  });
}

describe("Executor: outcomes", () => {
  test("reports a JSON result with its fence and times, even if the wall clock jumps", async () => {
    const wallMs = [1_000, 3_600_250];
    const monotonicMs = [70, 320];
    vi.spyOn(builtins, "elapsedMs").mockImplementation(() => monotonicMs.shift() ?? 0);
    const { executor, reports } = harnessWith(
      { greet: (task, context) => ({ hello: task.data, fence: context.fence }) },
      { nowMs: () => wallMs.shift() ?? 0 },
    );
    executor.run(assignmentOf("greet", { dataJson: '"you"' }));
    await vi.waitFor(() => {
      expect(reports).toEqual([
        {
          taskId: "t1",
          fence: 7,
          startedAtMs: 1_000,
          finishedAtMs: 1_250,
          outcome: { $case: "result", value: '{"hello":"you","fence":7}' },
        },
      ]);
    });
    expect(executor.counts()).toEqual({ running: 0, waiting: 0, completed: 1, failed: 0 });
  });

  test("does not start a handler synchronously", async () => {
    let started = false;
    const { executor, reports } = harnessWith({ mark: () => (started = true) });
    executor.run(assignmentOf("mark"));
    expect(started).toBe(false);
    await vi.waitFor(() => expect(reports).toHaveLength(1));
    expect(started).toBe(true);
  });

  test.each([
    ["undefined as null", () => undefined, "null"],
    ["null", () => null, "null"],
    ["a promise's value", () => Promise.resolve([1]), "[1]"],
  ])("stores %s", async (_name, handler, json) => {
    const { executor, reports } = harnessWith({ h: handler });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => {
      expect(reports[0]?.outcome).toEqual({ $case: "result", value: json });
    });
  });

  test.each([
    ["a bigint", () => ({ rows: [{ id: 1n }] }), "result.rows.0.id is a BigInt"],
    ["a function", () => () => 1, "result is a function"],
    [
      "a cycle",
      () => {
        const cycle: Record<string, unknown> = {};
        cycle["self"] = cycle;
        return cycle;
      },
      "circular",
    ],
    ["over the size limit", () => "é".repeat(2 ** 23), "16777218 bytes"],
  ])("fails without a retry if the result is %s", async (_name, handler, text) => {
    const { executor, reports } = harnessWith({ h: handler });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => {
      expect(reports[0]?.outcome).toMatchObject({
        $case: "failure",
        value: {
          error: { name: "UnusableResult", message: expect.stringContaining(text) as unknown },
          retryable: false,
          timedOut: false,
        },
      });
    });
  });

  test.each([
    [
      "throws synchronously",
      () => {
        throw new TypeError("no");
      },
      "TypeError",
      "no",
    ],
    ["rejects", () => Promise.reject(new RangeError("far")), "RangeError", "far"],
    ["rejects with a string", () => Promise.reject(nonError), "NonError", "text"],
    [
      "rejects with undefined",
      () => Promise.reject(undefined as unknown as Error),
      "NonError",
      "undefined",
    ],
    [
      "rejects with an object that has no prototype",
      () => Promise.reject(prototypeless),
      "NonError",
      "{}",
    ],
  ])("reports a retryable failure if a handler %s", async (_name, handler, name, message) => {
    const { executor, reports } = harnessWith({ h: handler });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => {
      expect(reports[0]?.outcome).toMatchObject({
        $case: "failure",
        value: { error: { name, message }, retryable: true, timedOut: false },
      });
    });
    expect(executor.counts()).toMatchObject({ running: 0, failed: 1 });
  });

  test("survives an error whose own properties throw", async () => {
    const throwingError = new Error("x");
    Object.defineProperty(throwingError, "message", {
      get: () => {
        throw new Error("ha");
      },
    });
    const { executor, reports } = harnessWith({ h: () => Promise.reject(throwingError) });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => expect(reports[0]?.outcome?.$case).toBe("failure"));
  });

  test.each([
    ["an unpaired surrogate", ["\ud800"], "the handler's result.0 contains an unpaired surrogate"],
    ["too much nesting", nested(101), "is nested more than 100 levels deep"],
  ])("rejects a result with %s", async (_label, value, message) => {
    const { executor, reports } = harnessWith({ h: () => value });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => expect(reports).toHaveLength(1));
    expect(reports[0]?.outcome).toMatchObject({
      value: {
        error: { name: "UnusableResult", message: expect.stringContaining(message) as string },
        retryable: false,
      },
    });
  });

  test("survives a thenable that resolves, then rejects, then throws", async () => {
    const thenable = {
      then(resolve: (value: string) => void, reject: (error: Error) => void): void {
        resolve("first");
        reject(new Error("second"));
        throw new Error("third");
      },
    };
    const { executor, reports } = harnessWith({ h: () => thenable });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => expect(reports).toHaveLength(1));
    await turns();
    expect(reports.map((report) => report.outcome)).toEqual([
      { $case: "result", value: '"first"' },
    ]);
  });

  test("does not retry an error named NonRetryableError, whatever its class", async () => {
    const { executor, reports } = harnessWith({
      ours: () => Promise.reject(new NonRetryableError("bad")),
      theirs: () => Promise.reject(Object.assign(new Error("bad"), { name: "NonRetryableError" })),
      none: () => Promise.reject(asError({ name: "NonRetryableError", message: "bad" })),
    });
    executor.run(assignmentOf("ours", { taskId: "a" }));
    executor.run(assignmentOf("theirs", { taskId: "b" }));
    executor.run(assignmentOf("none", { taskId: "c" }));
    await vi.waitFor(() => expect(reports).toHaveLength(3));
    for (const { outcome } of reports)
      expect(outcome).toMatchObject({ value: { retryable: false, error: { message: "bad" } } });
  });

  test.each([
    ["a revoked proxy", () => revokedProxy(), "NonError", "a value that cannot be read: object"],
    ["a revoked proxy of a function", () => revokedProxy(() => 1), "NonError", ""],
    ["a symbol", () => Symbol("odd"), "NonError", "Symbol(odd)"],
    ["a function", () => () => 1, "NonError", "() => 1"],
    ["a bigint", () => 12n, "NonError", "12"],
    ["nothing", () => undefined, "NonError", "undefined"],
    ["an object with a cycle", () => cycle(), "NonError", "a value that cannot be read: object"],
    [
      "an object whose getter throws",
      () => throwingObject(),
      "NonError",
      "a value that cannot be read: object",
    ],
    [
      "a plain object with a name and a message",
      () => ({ name: "Odd", message: "no class" }),
      "Odd",
      "no class",
    ],
  ])("describes any thrown value: %s", async (_name, thrown, name, message) => {
    const { executor, reports } = harnessWith({ h: () => Promise.reject(asError(thrown())) });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => expect(reports).toHaveLength(1));
    expect(reports[0]?.outcome).toMatchObject({
      value: {
        error: { name, message: expect.stringContaining(message) as unknown },
        retryable: true,
      },
    });
  });

  test.each([
    ["a symbol", () => Symbol("odd"), "a symbol"],
    ["a revoked proxy", () => revokedProxy(), "proxy"],
    ["a getter that throws", () => throwingObject(), "never"],
    [
      "a toJSON that throws an unreadable value",
      () => ({
        toJSON: () => {
          throw asError(revokedProxy());
        },
      }),
      "cannot be read",
    ],
  ])("describes a result that cannot be stored: %s", async (_name, result, text) => {
    const { executor, reports } = harnessWith({ h: result });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => expect(reports).toHaveLength(1));
    const outcome = reports[0]?.outcome;
    if (outcome?.$case !== "failure") throw new Error("a failure was expected");
    expect(outcome.value.error?.message).toContain(text);
  });

  test("keeps the stacks of an error's causes, each truncated to its share", async () => {
    const innermost = new RangeError("innermost");
    const error = new Error("outer", { cause: new Error("middle", { cause: innermost }) });
    error.stack = `Error: outer\n${"    at somewhere\n".repeat(10_000)}`;
    const { executor, reports } = harnessWith({ h: () => Promise.reject(error) });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => expect(reports).toHaveLength(1));
    const outcome = reports[0]?.outcome;
    if (outcome?.$case !== "failure") throw new Error("a failure was expected");
    const stack = outcome.value.error?.stack ?? "";
    expect(stack.length).toBeLessThanOrEqual(MAX_ERROR_STACK_LENGTH);
    expect(stack.split("\ncaused by: ").map((one) => one.slice(0, 22).trim())).toEqual([
      expect.stringMatching(/^Error: outer/),
      expect.stringMatching(/^Error: middle/),
      expect.stringMatching(/^RangeError: innermost/),
    ]);
  });

  test("truncates an error's message and stack", async () => {
    const huge = new Error("m".repeat(100_000));
    const { executor, reports } = harnessWith({ h: () => Promise.reject(huge) });
    executor.run(assignmentOf("h"));
    await vi.waitFor(() => expect(reports).toHaveLength(1));
    const outcome = reports[0]?.outcome;
    if (outcome?.$case !== "failure") throw new Error("a failure was expected");
    expect(outcome.value.error?.message).toHaveLength(MAX_ERROR_MESSAGE_LENGTH);
    expect(outcome.value.error?.stack.length).toBeLessThanOrEqual(MAX_ERROR_STACK_LENGTH);
  });

  test("fails without a retry if the data is not JSON", async () => {
    const { executor, reports } = harnessWith({ h: () => 1 });
    executor.run(assignmentOf("h", { dataJson: "{" }));
    await vi.waitFor(() => {
      expect(reports[0]?.outcome).toMatchObject({
        value: { error: { name: "BadData" }, retryable: false },
      });
    });
  });
});
