// Parses dates for every text input. It accepts RFC 3339, plus offsets without a colon (+0100, +01) and times
// without seconds.
import { requireThat } from "../errors.js";
import { parseDurationMs } from "./duration.js";

/** The range of valid years. */
const FIRST_YEAR = 1970;
const LAST_YEAR = 9_999;

const DATE_TIME_PATTERN =
  /^(?<year>\d{4})-(?<month>\d\d)-(?<day>\d\d)[Tt ](?<hour>\d\d):(?<minute>\d\d)(?::(?<second>\d\d)(?:\.(?<fraction>\d{1,18}))?)?(?<zone>[Zz]| UTC| ?(?<sign>[+-])(?<zoneHour>\d\d)(?::?(?<zoneMinute>\d\d))?)?$/;

const EXAMPLE = "2030-01-31T12:00:00Z";

/** Follows a field name in an error message. */
export const INSTANT_RULE: string = `must be an ISO 8601 time with a time zone such as ${EXAMPLE}, or a Unix timestamp of a recent or future date; for a delay, use delayMs`;

export type ParsedDateTime =
  | { readonly kind: "time"; readonly atMs: number }
  /** The problem and its fix, worded to follow a field name. */
  | { readonly kind: "refused"; readonly reason: string };

/**
 * Parses a date into milliseconds since the epoch. Fractions of a millisecond round up, so that nothing runs
 * early. A leap second (23:59:60 UTC at the end of a month) maps to the following second.
 */
export function parseDateTime(text: string): ParsedDateTime {
  const parts = DATE_TIME_PATTERN.exec(text)?.groups;
  if (parts === undefined) {
    if (/^\d{4}-\d\d-\d\d$/.test(text)) {
      return invalid(`has no time and no time zone: write ${text}T00:00Z for midnight UTC`);
    }
    return invalid(`must be an ISO 8601 time with a time zone such as ${EXAMPLE}`);
  }
  if (parts["zone"] === undefined) {
    return invalid("has no time zone: add Z for UTC, or an offset such as +01:00");
  }
  const part = (name: string): number => Number(parts[name] ?? 0);
  const [year, month, day] = [part("year"), part("month"), part("day")];
  const [hour, minute, second] = [part("hour"), part("minute"), part("second")];
  if (year < FIRST_YEAR) return invalid(`must not be before ${FIRST_YEAR}`);
  const daysInMonth =
    month >= 1 && month <= 12 ? new Date(Date.UTC(year, month, 0)).getUTCDate() : 0;
  if (day < 1 || day > daysInMonth) {
    return invalid(`has a date that does not exist: ${text.slice(0, 10)}`);
  }
  if (hour > 23) return invalid("has an hour past 23: midnight is 00:00 of the next day");
  if (minute > 59 || second > 60) return invalid("has a minute or second past 59");
  if (part("zoneHour") > 23 || part("zoneMinute") > 59) {
    return invalid("has an offset past 23:59: write it as hours and minutes, such as +01:00");
  }
  const offsetMinutes =
    (parts["sign"] === "-" ? -1 : 1) * (part("zoneHour") * 60 + part("zoneMinute"));
  const wholeSecondsMs = Date.UTC(year, month - 1, day, hour, minute - offsetMinutes, second);
  if (second === 60 && !isStartOfMonth(wholeSecondsMs)) {
    return invalid(
      "has an invalid leap second: only 23:59:60 UTC on the last day of a month is allowed",
    );
  }
  const atMs = wholeSecondsMs + Math.ceil(Number(`0.${parts["fraction"] ?? "0"}`) * 1_000);
  if (atMs < 0) return invalid(`must not be before ${FIRST_YEAR}`);
  if (new Date(atMs).getUTCFullYear() > LAST_YEAR) {
    return invalid(`must not be after ${LAST_YEAR}`);
  }
  return { kind: "time", atMs };
}

/** A delay, a timestamp in seconds or a date in digits (20300131) is earlier, if it is read as milliseconds. */
const EARLIEST_PLAUSIBLE_MS = Date.UTC(1990, 0);

/**
 * Rejects a number that was not meant as milliseconds since the epoch. Zero is the past in every reading.
 * @throws QueueError "invalid_field"
 */
export function requirePlausibleTime(field: string, atMs = 0): void {
  const rule =
    "is before 1990: pass a date or milliseconds since 1970, not seconds and not a duration";
  requireThat(atMs === 0 || atMs >= EARLIEST_PLAUSIBLE_MS, field, rule);
}

/** Parses a date or a Unix timestamp into the milliseconds to send to a node. */
export function parseInstant(value: string | number): ParsedDateTime {
  // Other digit strings, such as 20300131, are more likely dates than timestamps.
  if (typeof value === "string" && !/^(\d{10}(\.\d+)?|\d{13})$/.test(value))
    return parseDateTime(value);
  const timestamp = Number(value);
  // The years 2017 to 2049. A wider range would include a delay of two weeks or a month in milliseconds.
  if (timestamp >= 1.5e9 && timestamp < 2.5e9)
    return { kind: "time", atMs: Math.round(timestamp * 1_000) };
  // Fourteen digits are a date and a time, such as 20300131120000.
  const isInRange = timestamp === 0 || (timestamp >= EARLIEST_PLAUSIBLE_MS && timestamp < 1e13);
  return isInRange && Number.isInteger(timestamp)
    ? { kind: "time", atMs: timestamp }
    : invalid(INSTANT_RULE);
}

/** Like `parseInstant`, but also accepts a duration such as `8h`, which counts from `nowMs`. */
export function parseTime(
  text: string,
  direction: "past" | "future",
  nowMs: number,
): ParsedDateTime {
  // A bare 0 could mean now or 1970.
  const durationMs = text.trim() === "0" ? undefined : parseDurationMs(text);
  if (durationMs !== undefined) {
    return direction === "past"
      ? { kind: "time", atMs: Math.max(0, nowMs - durationMs) }
      : parseInstant(nowMs + durationMs);
  }
  const parsed = parseInstant(text);
  return parsed.kind === "refused" && parsed.reason.endsWith(EXAMPLE)
    ? invalid(`${parsed.reason}, or a duration such as 8h`)
    : parsed;
}

function isStartOfMonth(atMs: number): boolean {
  const date = new Date(atMs);
  return date.getUTCDate() === 1 && atMs % 86_400_000 === 0;
}

function invalid(reason: string): ParsedDateTime {
  return { kind: "refused", reason };
}
