// Tests the formats listed in docs/reference/formats.md.
import { describe, expect, test } from "vitest";
import { submissionOf } from "../../../../src/dashboard/views/tasks/submission.js";
import { parseInstant } from "../../../../src/contract/input/date-time.js";
import { parseDurationMs } from "../../../../src/contract/input/duration.js";
import {
  cronToStore,
  nextOccurrence,
  requireUnambiguousZone,
} from "../../../../src/queue/schedules/cron.js";
import { definePut } from "../../../../src/queue/schedules/define-schedule.js";
import type { Schedule } from "../../../../src/gen/mesh/v1/schedule.js";
import { PutScheduleRequest } from "../../../../src/gen/mesh/v1/schedule_service.js";
import type { ScheduleRecord } from "../../../../src/queue/state/schedule-table.js";
import { definition } from "../../../support/queue/redis/applied-log.js";

describe("durations", () => {
  test.each([
    ["1d", 86_400_000],
    ["1h30m", 5_400_000],
    ["1 hour 30 min", 5_400_000],
    ["1.5H", 5_400_000],
    ["2w", 1_209_600_000],
    ["250ms", 250],
    ["0.1ms", 1],
    ["0", 0],
  ])("%s is %i ms", (text, ms) => {
    expect(parseDurationMs(text)).toBe(ms);
  });

  test.each(["", "30", "1M", "1mo", "1h30", "1,5h", "-1s", "1m1m", "1:30", "1e3", "9".repeat(20)])(
    "%j is rejected",
    (text) => {
      expect(parseDurationMs(text)).toBeUndefined();
    },
  );
});

describe("dates", () => {
  test.each([
    1_896_091_200,
    "1896091200",
    1_896_091_200.000_1,
    1_896_091_200_000,
    "2030-01-31 12:00:00 UTC",
    "2030-01-31 13:00:00 +0100",
  ])("%j is noon on 31 January 2030", (value) => {
    expect(parseInstant(value)).toEqual({ kind: "time", atMs: Date.UTC(2030, 0, 31, 12) });
  });

  test.each([
    "20300131",
    "2030-01-31",
    "01/02/2030",
    1_896_091_200_000_000,
    -1,
    3_600_000,
    14 * 86_400_000,
    30 * 86_400_000,
    20_300_131,
    203_001_311_200,
    20_300_131_120_000,
  ])("%j is rejected", (value) => {
    expect(parseInstant(value).kind).toBe("refused");
  });
});

describe("cron", () => {
  const THURSDAY = Date.UTC(2026, 0, 1);

  test.each([
    ["0 12 * * ? *", "0 12 * * *", "01-01T12:00"],
    ["0 12 ? * 2-3 *", "0 12 * * MON-TUE", "01-05T12:00"],
    ["0 12 ? * 1-7 *", "0 12 * * SUN-SAT", "01-01T12:00"],
    ["0 12 ? * 6#2 *", "0 12 * * FRI#2", "01-09T12:00"],
    ["0 12 ? * 6L *", "0 12 * * FRIL", "01-30T12:00"],
    ["0/15 * * * *", "0-59/15 * * * *", "01-01T00:15"],
    ["0 5/20 1/6 * * ?", "0 5-59/20 1-23/6 * * ?", "01-01T01:05"],
    ["0 0 1 FEB/3 *", "0 0 1 FEB-12/3 *", "02-01T00:00"],
    ["0 0 12 * * 2", "0 0 12 * * 2", "01-06T12:00"],
    ["0 0 12 ? * MON#2", "0 0 12 ? * MON#2", "01-12T12:00"],
    ["30 4 3,15 * 5", "30 4 3,15 * 5", "01-02T04:30"],
    ["0 9 1-7 * +MON", "0 9 1-7 * +MON", "01-05T09:00"],
    ["10-30/5  * * * *", "10-30/5  * * * *", "01-01T00:10"],
  ])("%s is stored as %s", (typed, stored, first) => {
    expect(cronToStore(typed, undefined)).toBe(stored);
    expect(nextOccurrence(stored, "UTC", THURSDAY)).toBe(Date.parse(`2026-${first}Z`));
  });

  test("a stored expression keeps its meaning when it is written back", () => {
    const stored = cronToStore("0 12 * * ? *", "0 12 * * ? *");

    expect(nextOccurrence(stored, "UTC", THURSDAY)).toBe(Date.parse("2026-01-01T00:12Z"));
  });

  test("a stored UTC offset works on every Node.js version", () => {
    expect(nextOccurrence("0 12 * * *", "+05:30", THURSDAY)).toBe(Date.parse("2026-01-01T06:30Z"));
  });

  test("+ requires both day fields to match", () => {
    expect(nextOccurrence("0 0 */2 * 1", "UTC", THURSDAY)).toBe(Date.UTC(2026, 0, 3));
    expect(nextOccurrence("0 0 */2 * +1", "UTC", THURSDAY)).toBe(Date.UTC(2026, 0, 5));
  });

  test.each([
    ["0 12 * * ? 2030", "year"],
    ["0 12 ? * 0 *", "1 (Sunday)"],
    ["CRON_TZ=UTC 0 0 * * *", "in timezone"],
    ["0 0 12 ? * 2", "Quartz"],
    ["0 12 ? * 6L", "Quartz"],
    ["0 0 */2 * 1", '"+1"'],
    ["0 9 1-7 * MON", '"+MON"'],
    ["0 0 9 13 * FRI", '"+FRI"'],
    ["0 0 32 * *", "day: 32"],
  ])("%s is rejected with its cause", (cron, cause) => {
    expect(() => nextOccurrence(cronToStore(cron, undefined), "UTC", 0)).toThrow(cause);
  });

  test.each(["BST", "ist", "EST", "CET", "Etc/GMT+1"])("the zone %s is rejected", (zone) => {
    expect(() => requireUnambiguousZone(zone)).toThrow("Europe/London");
  });

  test.each(["UTC", "GMT", "Etc/GMT", "Japan", "Asia/Dhaka"])("the zone %s is accepted", (zone) => {
    expect(() => requireUnambiguousZone(zone)).not.toThrow();
  });

  test("a stored schedule with two readings can be declared again, but not retimed", () => {
    const request = PutScheduleRequest.decode(new Uint8Array());
    const put = (timing: object, stored?: Schedule) =>
      definePut(
        { ...request, ...timing },
        {
          template: definition("a"),
          nowMs: THURSDAY,
          current: stored && ({ schedule: stored } as ScheduleRecord),
        },
      );
    const timing = { cron: "0 0 9 ? * 2", timezone: "BST", startAtMs: 5 };
    const stored = { ...put({ cron: "@daily" }).schedule, ...timing } as Schedule;

    expect(put(timing, stored).nextAtMs).toBe(Date.parse("2026-01-06T03:00Z"));
    expect(() => put({ ...timing, cron: "0 9 * * *" }, stored)).toThrow("BST is ambiguous");
    expect(() => put({ ...timing, startAtMs: 6 }, stored)).toThrow("startAt is before 1990");
  });
});

describe("the dashboard's submit form", () => {
  function submit(name: string, text: string): Record<string, unknown> {
    const fields = new FormData();
    fields.set(name, text);
    return submissionOf(fields);
  }

  test("accepts durations", () => {
    expect(submit("delayMs", "1h30m")).toMatchObject({ delayMs: 5_400_000 });
  });

  test.each(['{"id":12345678901234567890}', '{"a":1,"a":2}', "1e999"])(
    "rejects %s instead of changing it",
    (text) => {
      expect(() => submit("data", text)).toThrow(RangeError);
    },
  );
});
