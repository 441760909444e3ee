// The conversions of `taskmesh import bullmq` that need neither Redis nor a mesh.
import { expect, test } from "vitest";
import { priorityOf } from "../../src/cli/import/bullmq-job.js";
import { cronOfEvery } from "../../src/cli/import/bullmq-scheduler.js";
import { nextOccurrence } from "../../src/queue/schedules/cron.js";

test.each([1, 15, 30, 60, 300, 1_800, 3_600, 21_600, 43_200, 86_400])(
  "an interval of %d s keeps its period and phase",
  (seconds) => {
    for (const time of ["00:00:00", "14:37:21", "23:59:59"]) {
      let atMs = Date.parse(`2030-03-30T${time}Z`);
      const cron = cronOfEvery(seconds * 1_000, atMs) ?? "";
      for (let run = 0; run < 13; run += 1, atMs += seconds * 1_000) {
        expect(nextOccurrence(cron, "UTC", atMs), cron).toBe(atMs + seconds * 1_000);
      }
    }
  },
);

test.each([0, 1_500, 90_000, 604_800_000, NaN])("an interval of %d ms is not converted", (ms) => {
  expect(cronOfEvery(ms)).toBeUndefined();
});

test("priorities keep their order, and jobs without one come first", () => {
  expect([undefined, 0, 1, 2, 3, 4, 8, 16, 2_097_152].map(priorityOf)).toEqual([
    5, 5, 4, 3, 3, 2, 1, 0, 0,
  ]);
});
