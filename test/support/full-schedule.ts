// A schedule in which no field has its default. The type requires every field of the task template.
import type { ScheduleJson } from "../../src/contract/resources/schedule.js";

export const FULL_SCHEDULE = {
  cron: "30 2 29 2 *",
  timezone: "Europe/Berlin",
  startAt: "2090-01-01T00:00:00.000Z",
  endAt: "2099-01-01T00:00:00.500Z",
  limit: 9,
  misfire: "skip",
  task: {
    type: "process",
    data: { report: null, days: [1, 2] },
    backoff: { type: "fixed", delayMs: 1_234, maxMs: 5_678, jitter: 0 },
    queue: "reports",
    priority: 0,
    maxAttempts: 7,
    timeoutMs: 9_000,
    requires: ["gpu"],
    deadlineMs: 600_000,
    concurrencyKey: "tenant",
    uniqueKey: "report",
    keyScope: "queue",
    retention: { completedMs: 1_000, deadMs: 2_000 },
    metadata: { owner: "finance" },
  },
} satisfies Partial<ScheduleJson>;
