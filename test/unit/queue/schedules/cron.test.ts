// Tests when cron expressions fire.
import { describe, expect, test } from "vitest";
import { QueueError } from "../../../../src/contract/errors.js";
import { nextOccurrence } from "../../../../src/queue/schedules/cron.js";

const occurrencesAfter = (cron: string, timezone: string, from: string, count = 1): string[] => {
  const found: string[] = [];
  let atMs: number | undefined = Date.parse(from);
  while (found.length < count && atMs !== undefined) {
    atMs = nextOccurrence(cron, timezone, atMs);
    if (atMs !== undefined) found.push(new Date(atMs).toISOString());
  }
  return found;
};

/**
 * Each case has a cron expression, a time zone, a description, a start time and the next occurrences. Times are
 * in UTC.
 */
const CLOCK_CHANGE_CASES: readonly [string, string, string, string, readonly string[]][] = [
  // The clocks go from 2:00 to 3:00 on 2027-03-28, and from 3:00 back to 2:00 on 2026-10-25.
  [
    "30 2 * * *",
    "Europe/Berlin",
    "fires once at the end of the gap",
    "2027-03-27T20:00:00",
    ["2027-03-28T01:00:00"],
  ],
  [
    "*/15 2 * * *",
    "Europe/Berlin",
    "fires once at the end of the gap",
    "2027-03-27T20:00:00",
    ["2027-03-28T01:00:00"],
  ],
  [
    "* 2 * * *",
    "Europe/Berlin",
    "fires once at the end of the gap",
    "2027-03-27T20:00:00",
    ["2027-03-28T01:00:00"],
  ],
  [
    "0,30 2 * * *",
    "Europe/Berlin",
    "resumes normally after the gap",
    "2027-03-28T00:00:00",
    ["2027-03-28T01:00:00", "2027-03-29T00:00:00", "2027-03-29T00:30:00"],
  ],
  [
    "0 3 * * *",
    "Europe/Berlin",
    "fires at a time that is the end of the gap",
    "2027-03-27T20:00:00",
    ["2027-03-28T01:00:00", "2027-03-29T01:00:00"],
  ],
  [
    "0 2,3 * * *",
    "Europe/Berlin",
    "merges a skipped time with the end of the gap",
    "2027-03-27T20:00:00",
    ["2027-03-28T01:00:00", "2027-03-29T00:00:00"],
  ],
  [
    "30 */2 * * *",
    "Europe/Berlin",
    "treats an hour step as fixed hours",
    "2027-03-28T00:00:00",
    ["2027-03-28T01:00:00", "2027-03-28T02:30:00"],
  ],
  [
    "*/30 * * * *",
    "Europe/Berlin",
    "skips the gap",
    "2027-03-28T00:00:00",
    ["2027-03-28T00:30:00", "2027-03-28T01:00:00", "2027-03-28T01:30:00"],
  ],
  [
    "*/30 0-23 * * *",
    "Europe/Berlin",
    "treats a full hour range as a wildcard",
    "2026-10-24T23:45:00",
    ["2026-10-25T00:00:00", "2026-10-25T00:30:00", "2026-10-25T01:00:00", "2026-10-25T01:30:00"],
  ],
  [
    "30 2 * * *",
    "Europe/Berlin",
    "fires once in the repeated hour",
    "2026-10-24T12:00:00",
    ["2026-10-25T00:30:00", "2026-10-26T01:30:00"],
  ],
  [
    "*/15 2 * * *",
    "Europe/Berlin",
    "fires four times, not eight",
    "2026-10-24T12:00:00",
    ["2026-10-25T00:00:00", "2026-10-25T00:15:00", "2026-10-25T00:30:00", "2026-10-25T00:45:00"],
  ],
  [
    "*/15 2 * * *",
    "Europe/Berlin",
    "skips the repeated hour and fires on the next day",
    "2026-10-25T00:45:00",
    ["2026-10-26T01:00:00"],
  ],
  [
    "15,45 1-3 * * *",
    "Europe/Berlin",
    "skips the repeated hour within an hour range",
    "2026-10-25T00:20:00",
    ["2026-10-25T00:45:00", "2026-10-25T02:15:00", "2026-10-25T02:45:00"],
  ],
  [
    "0 * * * *",
    "Europe/Berlin",
    "fires in both occurrences of the repeated hour",
    "2026-10-24T23:30:00",
    ["2026-10-25T00:00:00", "2026-10-25T01:00:00", "2026-10-25T02:00:00"],
  ],
  [
    "0 */20 2 * * *",
    "Europe/Berlin",
    "skips the repeated hour with a seconds field",
    "2026-10-25T00:50:00",
    ["2026-10-26T01:00:00"],
  ],
  // The clocks go from 2:00 to 3:00 on 2027-03-14, and from 2:00 back to 1:00 on 2026-11-01.
  [
    "15,45 2 * * *",
    "America/New_York",
    "fires at the end of the gap",
    "2027-03-14T00:00:00",
    ["2027-03-14T07:00:00", "2027-03-15T06:15:00"],
  ],
  [
    "*/30 1 * * *",
    "America/New_York",
    "fires only in the first occurrence of the repeated hour",
    "2026-11-01T00:00:00",
    ["2026-11-01T05:00:00", "2026-11-01T05:30:00", "2026-11-02T06:00:00"],
  ],
  // A 30-minute shift: 2:00 to 2:30 on 2026-10-04, 2:00 back to 1:30 on 2026-04-05.
  [
    "0,15,45 2 * * *",
    "Australia/Lord_Howe",
    "handles a 30-minute gap",
    "2026-10-03T12:00:00",
    ["2026-10-03T15:30:00", "2026-10-03T15:45:00", "2026-10-04T15:00:00"],
  ],
  [
    "15,45 1 * * *",
    "Australia/Lord_Howe",
    "fires once in a repeated half hour",
    "2026-04-04T12:00:00",
    ["2026-04-04T14:15:00", "2026-04-04T14:45:00", "2026-04-05T14:45:00"],
  ],
  [
    "15,45 * * * *",
    "Australia/Lord_Howe",
    "follows elapsed time in a repeated half hour",
    "2026-04-04T14:30:00",
    ["2026-04-04T14:45:00", "2026-04-04T15:15:00", "2026-04-04T15:45:00"],
  ],
  // At midnight: 0:00 to 1:00 on 2026-04-24, 24:00 back to 23:00 on 2026-10-29.
  [
    "0 0 * * *",
    "Africa/Cairo",
    "fires at the end of a gap at midnight",
    "2026-04-23T12:00:00",
    ["2026-04-23T22:00:00", "2026-04-24T21:00:00"],
  ],
  [
    "30 0 * * 5",
    "Africa/Cairo",
    "keeps its day of the week in a gap at midnight",
    "2026-04-23T12:00:00",
    ["2026-04-23T22:00:00", "2026-04-30T21:30:00"],
  ],
  [
    "30 23 * * *",
    "Africa/Cairo",
    "fires once when the day's last hour repeats",
    "2026-10-29T12:00:00",
    ["2026-10-29T20:30:00", "2026-10-30T21:30:00"],
  ],
  [
    "0 0 * * *",
    "Africa/Cairo",
    "fires after the repeated last hour",
    "2026-10-29T12:00:00",
    ["2026-10-29T22:00:00", "2026-10-30T22:00:00"],
  ],
  [
    "0 * 29 10 *",
    "Africa/Cairo",
    "fires in every hour of a 25-hour day",
    "2026-10-29T19:30:00",
    ["2026-10-29T20:00:00", "2026-10-29T21:00:00", "2027-10-28T22:00:00"],
  ],
  // The clocks go from 0:00 to 1:00 on 2026-09-06, and from 24:00 back to 23:00 on 2026-04-04.
  [
    "0,30 0 * * *",
    "America/Santiago",
    "fires at the end of a gap at midnight",
    "2026-09-05T12:00:00",
    ["2026-09-06T04:00:00", "2026-09-07T03:00:00"],
  ],
  [
    "59 23 * * *",
    "America/Santiago",
    "fires only in the first occurrence of the repeated hour",
    "2026-04-04T12:00:00",
    ["2026-04-05T02:59:00", "2026-04-06T03:59:00"],
  ],
  // 2011-12-30 was skipped entirely. Unlike a daylight saving gap, it gets no make-up run.
  [
    "0 2 * * *",
    "Pacific/Apia",
    "does not fire for a skipped day",
    "2011-12-29T00:00:00",
    ["2011-12-29T12:00:00", "2011-12-30T12:00:00"],
  ],
  [
    "0 */12 * * *",
    "Pacific/Apia",
    "resumes after a skipped day",
    "2011-12-29T13:00:00",
    ["2011-12-29T22:00:00", "2011-12-30T10:00:00", "2011-12-30T22:00:00"],
  ],
  [
    "0 0 30 12 *",
    "Pacific/Apia",
    "waits a year if its date is skipped",
    "2011-12-01T00:00:00",
    ["2012-12-29T10:00:00"],
  ],
  [
    "0 9 * * *",
    "Asia/Kolkata",
    "is unaffected in a zone without clock changes",
    "2026-03-28T00:00:00",
    ["2026-03-28T03:30:00", "2026-03-29T03:30:00"],
  ],
  [
    "0,30 2 * * *",
    "UTC",
    "is unaffected in a zone without clock changes",
    "2027-03-27T20:00:00",
    ["2027-03-28T02:00:00", "2027-03-28T02:30:00", "2027-03-29T02:00:00"],
  ],
];

describe("a cron expression", () => {
  test("is evaluated in its time zone", () => {
    expect(occurrencesAfter("0 9 * * *", "America/New_York", "2026-01-10T00:00:00Z")).toEqual([
      "2026-01-10T14:00:00.000Z",
    ]);
  });

  test("with six fields has seconds", () => {
    expect(occurrencesAfter("*/20 * * * * *", "UTC", "2026-01-10T00:00:01Z", 3)).toEqual([
      "2026-01-10T00:00:20.000Z",
      "2026-01-10T00:00:40.000Z",
      "2026-01-10T00:01:00.000Z",
    ]);
  });

  test.each(CLOCK_CHANGE_CASES)("%s in %s %s", (cron, timezone, _description, from, expected) => {
    expect(occurrencesAfter(cron, timezone, `${from}Z`, expected.length)).toEqual(
      expected.map((time) => `${time}.000Z`),
    );
  });

  test("yields the same occurrences from any starting point", () => {
    // Half a day before each zone's clock changes.
    const zones = {
      "Europe/Berlin": ["2027-03-27T13:00", "2026-10-24T13:00"],
      "Australia/Lord_Howe": ["2026-10-03T03:30", "2026-04-04T03:00"],
      "Africa/Cairo": ["2026-04-23T10:00", "2026-10-29T09:00"],
      "America/Santiago": ["2026-09-05T16:00", "2026-04-04T15:00"],
    };
    const crons = ["*/15 2 * * *", "*/10 * * * *", "30 0,1,23 * * *", "5-35/10 */2 * * *"];
    for (const [zone, starts] of Object.entries(zones)) {
      for (const [cron, start] of crons.flatMap((one) => starts.map((at) => [one, at] as const))) {
        const all = occurrencesAfter(cron, zone, `${start}Z`, 90);
        const stepped = all.slice(0, -1).flatMap((one, at) => {
          const middle = (Date.parse(one) + Date.parse(all[at + 1] ?? "")) / 2;
          return occurrencesAfter(cron, zone, new Date(middle).toISOString());
        });
        expect(stepped).toEqual(all.slice(1));
      }
    }
  });

  test("for a date that does not exist never fires", () => {
    expect(occurrencesAfter("0 0 31 2 *", "UTC", "2026-01-10T00:00:00Z")).toEqual([]);
  });

  test.each([
    ["61 * * * *", "UTC", "cron"],
    ["* * * *", "UTC", "cron"],
    ["", "UTC", "cron"],
    ["2030-01-01T00:00:00", "UTC", "cron"],
    ["* * * * * * 2030", "UTC", "cron"],
    ["* * * * *", "Mars/Olympus", "timezone"],
    ["* * * * *", "", "timezone"],
  ])("%j in %j is rejected with the field's name", (cron, timezone, field) => {
    const evaluate = (): unknown => nextOccurrence(cron, timezone, 0);

    expect(evaluate).toThrow(QueueError);
    expect(evaluate).toThrow(expect.objectContaining({ code: "invalid_field", field }) as Error);
  });
});
