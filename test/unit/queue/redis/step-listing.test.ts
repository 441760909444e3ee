// Tests how markers appear in a task's steps.
import { expect, test } from "vitest";
import { Step, StepKind } from "../../../../src/gen/mesh/v1/steps.js";
import { publicPage } from "../../../../src/queue/redis/steps/step-listing.js";

test("the latest unused marker wins, even from a later page", async () => {
  const step = (name: string, value = "1"): Step => ({
    ...Step.decode(new Uint8Array()),
    kind: StepKind.RUN,
    name,
    value,
  });
  const first = [step("a"), step("taskmesh:unused:1", "[0]"), step("b")];
  const { steps } = await publicPage("", (cursor) =>
    Promise.resolve({
      failures: [],
      notices: [],
      steps: cursor === "" ? first : [step("taskmesh:unused:2", "[2]")],
      nextCursor: cursor === "" ? "3" : "",
    }),
  );
  expect(steps.map(({ unused }) => unused)).toEqual([undefined, true]);
});
