// Tests which date-time strings are accepted, and the errors for the rest.
import { describe, expect, test } from "vitest";
import { parseDateTime } from "../../../../src/contract/input/date-time.js";

describe("a date", () => {
  test.each([
    ["2030-01-31T12:00:00Z", "2030-01-31T12:00:00.000Z"],
    ["2030-01-31t12:00:00z", "2030-01-31T12:00:00.000Z"],
    ["2030-01-31 12:00:00Z", "2030-01-31T12:00:00.000Z"],
    ["2030-01-31T12:00Z", "2030-01-31T12:00:00.000Z"],
    ["2030-01-31T12:00:00.5Z", "2030-01-31T12:00:00.500Z"],
    ["2030-01-31T12:00:00.123456789Z", "2030-01-31T12:00:00.124Z"],
    ["2030-01-31T12:00:00.001Z", "2030-01-31T12:00:00.001Z"],
    ["2030-01-31T12:00:00+01:00", "2030-01-31T11:00:00.000Z"],
    ["2030-01-31T12:00:00+0100", "2030-01-31T11:00:00.000Z"],
    ["2030-01-31T12:00:00+01", "2030-01-31T11:00:00.000Z"],
    ["2030-01-31T12:00-0330", "2030-01-31T15:30:00.000Z"],
    ["2030-01-31T12:00:00-00:00", "2030-01-31T12:00:00.000Z"],
    ["2030-01-31T00:30:00+14:00", "2030-01-30T10:30:00.000Z"],
    ["2028-02-29T00:00:00Z", "2028-02-29T00:00:00.000Z"],
    ["1970-01-01T00:00:00Z", "1970-01-01T00:00:00.000Z"],
    ["9999-12-31T23:59:59Z", "9999-12-31T23:59:59.000Z"],
    // A leap second maps to the following second, as in POSIX.
    ["2016-12-31T23:59:60Z", "2017-01-01T00:00:00.000Z"],
    ["2017-01-01T00:59:60+01:00", "2017-01-01T00:00:00.000Z"],
  ])("%s is accepted", (text, expected) => {
    const parsed = parseDateTime(text);

    expect(parsed.kind === "time" && new Date(parsed.atMs).toISOString()).toBe(expected);
  });

  test.each([
    ["tomorrow", /ISO 8601/],
    ["2030-01-31", /has no time/],
    ["20300131T120000Z", /ISO 8601/],
    ["2030-1-31T12:00:00Z", /ISO 8601/],
    ["+12030-01-31T12:00:00Z", /ISO 8601/],
    ["2030-01-31T12:00:00Z ", /ISO 8601/],
    ["2030-01-31T12:00:00.Z", /ISO 8601/],
    ["2030-01-31T12Z", /ISO 8601/],
    ["2030-01-31T12:00:00 Europe/Berlin", /ISO 8601/],
    ["1893456000000", /ISO 8601/],
    ["2030-01-31T12:00:00", /no time zone: add Z/],
    ["2027-02-29T12:00:00Z", /a date that does not exist: 2027-02-29/],
    ["2030-02-30T12:00:00Z", /a date that does not exist: 2030-02-30/],
    ["2030-04-31T12:00:00Z", /a date that does not exist/],
    ["2030-13-01T12:00:00Z", /a date that does not exist/],
    ["2030-00-01T12:00:00Z", /a date that does not exist/],
    ["2030-01-00T12:00:00Z", /a date that does not exist/],
    ["2030-01-31T24:00:00Z", /midnight is 00:00 of the next day/],
    ["2030-01-31T12:60:00Z", /minute or second past 59/],
    ["2030-01-31T12:00:61Z", /second past 59/],
    ["2030-01-31T12:00:60Z", /23:59:60 UTC/],
    ["2030-01-30T23:59:60Z", /23:59:60 UTC/],
    ["2030-01-31T23:59:60+01:00", /23:59:60 UTC/],
    ["2030-01-31T12:00:00+24:00", /offset past 23:59/],
    ["2030-01-31T12:00:00+01:60", /offset past 23:59/],
    ["1969-12-31T23:59:59Z", /before 1970/],
    ["1970-01-01T00:00:00+01:00", /before 1970/],
    ["0000-01-01T00:00:00Z", /before 1970/],
    ["9999-12-31T23:59:59-01:00", /after 9999/],
  ])("%j is rejected with a helpful reason", (text, reason) => {
    const parsed = parseDateTime(text);

    expect(parsed).toEqual({ kind: "refused", reason: expect.stringMatching(reason) as string });
  });
});
