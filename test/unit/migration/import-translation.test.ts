// Tests the conversions of `taskmesh import bullmq` that need neither Redis nor a mesh.
import { expect, test } from "vitest";
import { priorityOf } from "../../../src/migration/one-queue/bullmq-job.js";

test("priorities keep their order, and jobs without one come first", () => {
  expect([undefined, 0, 1, 2, 3, 4, 8, 16, 2_097_152].map(priorityOf)).toEqual([
    5, 5, 4, 3, 3, 2, 1, 0, 0,
  ]);
});
