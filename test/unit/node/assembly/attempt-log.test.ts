import { describe, expect, test } from "vitest";
import { writeFailure } from "../../../../src/node/assembly/node-worker.js";
import type { FailedResult } from "../../../../src/worker/attempts/executor/executor.js";
import { failureOf } from "../../../../src/worker/attempts/outcome.js";
import { assignmentOf } from "../../../support/worker/support.js";

/** Returns the warnings that are logged for a result. */
function warningsOf(result: FailedResult): readonly (readonly [unknown, string])[] {
  const warnings: [unknown, string][] = [];
  const warn = (fields: unknown, message: string): void => {
    warnings.push([fields, message]);
  };
  writeFailure({ warn } as never, assignmentOf("resize", { attempt: 2 }), result);
  return warnings;
}

describe("the node's log of a failed attempt", () => {
  test("is one line with the task, type, attempt, error and the stacks of its causes", () => {
    const error = new Error("no image", { cause: new RangeError("too short") });

    const [[fields, message] = [], ...rest] = warningsOf({
      kind: "failure",
      failure: failureOf(error),
    });

    expect(message).toBe("an attempt failed: Error: no image");
    expect(fields).toEqual({
      taskId: "t1",
      taskType: "resize",
      attempt: 2,
      err: {
        type: "Error",
        message: "no image",
        stack: expect.stringContaining("caused by: RangeError: too short") as unknown,
      },
    });
    expect(rest).toEqual([]);
  });

  test("gives the reason for a hand-back", () => {
    const reason = "the handler host ended: resize (task t2) called process.exit(1)";

    expect(warningsOf({ kind: "handed-back", reason, lost: false })).toEqual([
      [{ taskId: "t1", taskType: "resize", attempt: 2 }, `an attempt was handed back: ${reason}`],
    ]);
  });
});
