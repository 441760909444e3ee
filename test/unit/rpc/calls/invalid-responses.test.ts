// Tests how the client handles invalid submission responses from a faulty leader.
import { ulid } from "ulid";
import { expect, test } from "vitest";
import { MeshRejection } from "../../../../src/rpc/calls/mesh-rejection.js";
import { SubmissionBatcher } from "../../../../src/rpc/calls/submission-batcher.js";
import { submissionOf } from "../../../../src/rpc/calls/submission.js";
import { Task } from "../../../../src/gen/mesh/v1/task.js";
import type { SubmitTaskResult } from "../../../../src/gen/mesh/v1/task_service.js";

type Outcome = SubmitTaskResult["outcome"];

const IDS = [ulid(1), ulid(2), ulid(3)];
const ITEMS = IDS.map((id) => ({ ...submissionOf("process", "1", {}), id }));

const referenceTo = (value: number): Outcome => ({ $case: "like", value });
const submitted = (id: string | undefined, created = true): Outcome => {
  const task = id === undefined ? undefined : { ...Task.decode(new Uint8Array()), id };
  return { $case: "submitted", value: { task, created, index: 1 } };
};
const rejected: Outcome = {
  $case: "refused",
  value: { code: "gone", message: "", field: "", httpStatus: 410, retryAfterMs: 0, logTimeMs: 0 },
};

/** Returns the task id or error code that each caller receives. */
async function callerResults(
  outcomes: readonly Outcome[],
): Promise<readonly (string | undefined)[]> {
  const results = outcomes.map((outcome) => ({ outcome }));
  const batcher = new SubmissionBatcher(() => Promise.resolve({ results }));
  const all = await batcher.add(ITEMS);
  return all.map((one) => {
    if (one.$case === "submitted") return one.value.task?.id;
    return one.error instanceof MeshRejection ? one.error.problem.code : String(one.error);
  });
}

const [first = "", second = "", third = ""] = IDS;
const OUTCOME_UNKNOWN = "outcome_unknown";

test.each<[string, readonly Outcome[], readonly string[]]>([
  [
    "a reference to an earlier result",
    [submitted(first), referenceTo(0), referenceTo(0)],
    [first, second, third],
  ],
  [
    "a reference to itself",
    [submitted(first), referenceTo(1), referenceTo(0)],
    [first, OUTCOME_UNKNOWN, third],
  ],
  [
    "a reference to a later result",
    [referenceTo(2), submitted(second), submitted(third)],
    [OUTCOME_UNKNOWN, second, third],
  ],
  [
    "a reference that is out of range",
    [submitted(first), referenceTo(3), referenceTo(2 ** 32 - 1)],
    [first, OUTCOME_UNKNOWN, OUTCOME_UNKNOWN],
  ],
  [
    "a reference to another reference",
    [submitted(first), referenceTo(0), referenceTo(1)],
    [first, second, OUTCOME_UNKNOWN],
  ],
  [
    "a reference to a rejection",
    [rejected, referenceTo(0), submitted(third)],
    ["gone", OUTCOME_UNKNOWN, third],
  ],
  [
    "a reference to a task that already existed",
    [submitted(first, false), referenceTo(0), referenceTo(0)],
    [first, OUTCOME_UNKNOWN, OUTCOME_UNKNOWN],
  ],
  [
    "no task",
    [submitted(undefined), referenceTo(0), submitted(third)],
    [OUTCOME_UNKNOWN, OUTCOME_UNKNOWN, third],
  ],
  [
    "tasks with other ids",
    [submitted(ulid()), submitted(ulid(), false)],
    [OUTCOME_UNKNOWN, OUTCOME_UNKNOWN, OUTCOME_UNKNOWN],
  ],
  ["nothing", [undefined], [OUTCOME_UNKNOWN, OUTCOME_UNKNOWN, OUTCOME_UNKNOWN]],
])("a submission whose response has %s", async (_label, outcomes, expected) => {
  expect(await callerResults(outcomes)).toEqual(expected);
});
