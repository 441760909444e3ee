// Converts between a schedule's timing, the text in the form, and the preview of its next runs.
import { parseDateTime } from "../../../contract/input/date-time.js";
import {
  DURATION_RULE,
  formatExactDuration,
  parseDurationMs,
} from "../../../contract/input/duration.js";
import type { ScheduleJson } from "../../../contract/resources/schedule.js";
import { cronToStore, requireUnambiguousZone } from "../../../queue/schedules/cron.js";
import { formatDateTime, localTimeToIso } from "../../components/age.js";
import type { Preview } from "./occurrences.js";

export type TimingSettings = Pick<
  ScheduleJson,
  "cron" | "everyMs" | "timezone" | "startAt" | "endAt" | "limit"
>;

export type TimingText = Readonly<
  Record<"cron" | "every" | "timezone" | "startAt" | "endAt" | "limit", string>
> & {
  readonly isInterval: boolean;
};

export function timingText(schedule: ScheduleJson | undefined): TimingText {
  const everyMs = schedule?.everyMs ?? null;
  return {
    isInterval: everyMs !== null,
    cron: schedule?.cron ?? "30 2 * * *",
    every: everyMs === null ? "5m" : formatExactDuration(everyMs),
    timezone: schedule?.timezone ?? Intl.DateTimeFormat().resolvedOptions().timeZone,
    startAt: dateText(schedule?.startAt),
    endAt: dateText(schedule?.endAt),
    limit: String(schedule?.limit ?? ""),
  };
}

/** @throws Error that names the invalid field */
export function timingSettings(text: TimingText, stored: ScheduleJson | undefined): TimingSettings {
  const cron = text.cron === stored?.cron ? text.cron : text.cron.trim();
  const limit = text.limit.trim();
  if (!/^([1-9]\d*)?$/.test(limit)) throw new Error("The limit must be a positive whole number.");
  return {
    cron: text.isInterval ? null : cron,
    everyMs: text.isInterval ? parseIntervalMs(text.every) : null,
    timezone: text.timezone.trim(),
    startAt: parseDateField("start", text.startAt.trim(), stored?.startAt),
    endAt: parseDateField("end", text.endAt.trim(), stored?.endAt),
    limit: limit === "" ? null : Number(limit),
  };
}

/**
 * The runs that would follow if `stored` were saved with these settings.
 * @throws QueueError
 */
export function previewOf(
  settings: TimingSettings,
  stored: ScheduleJson | undefined,
  nowMs: number,
): Preview {
  const { cron, everyMs, timezone, startAt, endAt, limit } = settings;
  if (timezone !== stored?.timezone || cron !== stored.cron) requireUnambiguousZone(timezone);
  const startAtMs = msOf(startAt);
  const keptOrigin = stored?.everyMs === everyMs ? (stored.originAt ?? stored.nextAt) : null;
  const originMs = startAtMs ?? msOf(keptOrigin) ?? msOf(stored?.lastFiredAt) ?? nowMs;
  const usedRuns = stored?.startAt === startAt ? (stored.limit ?? 0) - (stored.remaining ?? 0) : 0;
  return {
    timing: {
      cron: cron === null ? "" : cronToStore(cron, stored?.cron ?? undefined),
      ...{ everyMs: everyMs ?? undefined, timezone, startAtMs, endAtMs: msOf(endAt), originMs },
    },
    remaining: limit === null ? null : Math.max(0, limit - usedRuns),
    // The page's clock can be slightly behind a change that it already shows.
    fromMs: stored === undefined ? nowMs : Math.max(nowMs, Date.parse(stored.updatedAt)) + 1,
  };
}

function parseIntervalMs(text: string): number {
  const ms = parseDurationMs(text);
  if (ms === undefined || ms === 0) throw new Error(`The interval ${DURATION_RULE}.`);
  return ms;
}

function dateText(date: string | null | undefined): string {
  return date ? formatDateTime(Date.parse(date)) : "";
}

function parseDateField(field: string, text: string, stored: string | null = null): string | null {
  // The text omits the milliseconds, and a new start would reset the count toward the limit.
  if (text === dateText(stored)) return stored;
  if (text === "") return null;
  const parsed = parseDateTime(localTimeToIso(text));
  if (parsed.kind === "refused") throw new Error(`The ${field} ${parsed.reason}.`);
  return new Date(parsed.atMs).toISOString();
}

function msOf(date: string | null | undefined): number | undefined {
  return typeof date === "string" ? Date.parse(date) : undefined;
}
