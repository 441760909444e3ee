// Computes the occurrences of a cron expression in a time zone, with the DST rules of Vixie cron and cronie. An
// expression that matches every hour follows real time: it ignores skipped hours and fires again in repeated
// ones. An expression with specific hours follows the wall clock: a repeated time fires only the first time,
// and all skipped times fire once, at the end of the gap.
import { Cron, CronPattern } from "croner";
import { SCHEDULE_LIMITS } from "../../contract/input/request-limits.js";
import { QueueError, requireThat } from "../../contract/errors.js";
import { type TimeZone, timeZone } from "./time-zone.js";
import { translateCron } from "../../contract/input/cron-dialects.js";

export const TIME_ZONE_RULE = "must be an IANA time zone such as Europe/Berlin, or UTC";

const MODE = "5-or-6-parts";
/** Longer than any repeated or skipped hour or day, and contains at most one offset change. */
const SEARCH_WINDOW_MS = 26 * 3_600_000;
/** A longer gap is a skipped calendar day, not DST, and its occurrences are not made up. */
const MAX_GAP_MS = 3 * 3_600_000;

/** A cron expression evaluated in wall-clock milliseconds, without offset changes. */
interface Expression {
  /** Whether it matches only some hours of the day. */
  readonly hasFixedHours: boolean;
  /** The first occurrence at or after `wallMs`. */
  firstAtOrAfter(wallMs: number): number | undefined;
}

/**
 * The first occurrence after a time, both in milliseconds since the epoch. Undefined if there are no more.
 *
 * @throws QueueError "invalid_field" naming `cron` or `timezone`
 */
export function nextOccurrence(
  cron: string,
  timezone: string,
  afterMs: number,
): number | undefined {
  const zone = parseTimeZone(timezone);
  return firstOccurrenceFrom(parseExpression(cron), zone, afterMs + 1);
}

/**
 * The expression to store for the one that a user wrote. A schedule's current expression is never
 * translated, so pausing it or editing its task cannot change when it fires.
 *
 * @throws QueueError "invalid_field"
 */
export function cronToStore(cron: string, current: string | undefined): string {
  try {
    if (cron.length > SCHEDULE_LIMITS.cronLength) throw new RangeError("it is too long");
    return cron === current ? cron : translateCron(cron);
  } catch (cause) {
    throw invalidCron(cause);
  }
}

/**
 * Rejects the names that `Intl` reads differently from people: BST is Bangladesh, EST has no daylight saving
 * time, and Etc/GMT+1 is UTC-1.
 *
 * @throws QueueError "invalid_field"
 */
export function requireUnambiguousZone(timezone: string): void {
  const isAmbiguous = /^((?!UCT|GMT)[A-Z]{2}T|Etc\/GMT[+-][1-9]\d?)$/i.test(timezone);
  const rule = `${timezone} is ambiguous: use UTC, or a location such as Europe/London or America/New_York`;
  requireThat(!isAmbiguous, "timezone", rule);
}

/** The first occurrence at or after `fromMs`. Searches from one offset change to the next. */
function firstOccurrenceFrom(cron: Expression, zone: TimeZone, fromMs: number): number | undefined {
  let sinceMs = fromMs;
  for (;;) {
    const offsetMs = zone.offsetMs(sinceMs);
    const wallMs = cron.firstAtOrAfter(
      Math.max(sinceMs + offsetMs, repeatedUntilMs(cron, zone, sinceMs)),
    );
    if (wallMs === undefined) return undefined;
    const atMs = wallMs - offsetMs;
    const change = zone.changeWithin(sinceMs, Math.min(atMs, sinceMs + SEARCH_WINDOW_MS));
    if (change !== undefined) {
      const gapMs = change.offsetAfterMs - change.offsetBeforeMs;
      const isInGap = wallMs < change.atMs + change.offsetAfterMs;
      if (isInGap && gapMs <= MAX_GAP_MS && cron.hasFixedHours) return change.atMs;
      sinceMs = change.atMs;
    } else if (atMs <= sinceMs + SEARCH_WINDOW_MS) {
      return atMs;
    } else {
      sinceMs = atMs - SEARCH_WINDOW_MS;
    }
  }
}

/** If the clock was recently set back, the wall time that it had reached. Earlier times must not fire again. */
function repeatedUntilMs(cron: Expression, zone: TimeZone, sinceMs: number): number {
  if (!cron.hasFixedHours) return -Infinity;
  const change = zone.changeWithin(sinceMs - SEARCH_WINDOW_MS, sinceMs);
  if (change === undefined || change.offsetAfterMs > change.offsetBeforeMs) return -Infinity;
  return change.atMs + change.offsetBeforeMs;
}

function parseTimeZone(timezone: string): TimeZone {
  try {
    if (timezone.length > SCHEDULE_LIMITS.timezoneLength) throw new RangeError("it is too long");
    return timeZone(timezone);
  } catch (cause) {
    throw new QueueError("invalid_field", `timezone ${TIME_ZONE_RULE}`, {
      field: "timezone",
      cause,
    });
  }
}

function parseExpression(cron: string): Expression {
  try {
    if (cron.length > SCHEDULE_LIMITS.cronLength) throw new RangeError("it is too long");
    // The library would also accept a date, as a single run.
    if (cron.includes(":")) throw new RangeError("it contains a time of day");
    const { hour } = new CronPattern(cron, undefined, { mode: MODE });
    const evaluator = new Cron(cron, { utcOffset: 0, paused: true, mode: MODE });
    return {
      hasFixedHours: hour.some((matches) => matches === 0),
      firstAtOrAfter: (wallMs) => evaluator.nextRun(new Date(wallMs - 1))?.getTime(),
    };
  } catch (cause) {
    throw invalidCron(cause);
  }
}

function invalidCron(cause: unknown): QueueError {
  const reason = (cause instanceof Error ? cause.message : "").replace(/^CronPattern: /, "");
  return new QueueError(
    "invalid_field",
    'cron must have five fields, or six with seconds first, such as "*/5 9-17 * * 1-5" or ' +
      `"@daily": ${reason}`,
    { field: "cron", cause },
  );
}
