// When a schedule fires: its cron expression or interval, within its start and end.
import type { Schedule, ScheduleState } from "../../gen/mesh/v1/schedule.js";
import { nextOccurrence } from "./cron.js";

/** Occurrences that are late by no more than this are submitted individually. */
export const MISFIRE_GRACE_MS = 60_000;

export type Timing = Pick<Schedule, "cron" | "timezone" | "everyMs" | "startAtMs" | "endAtMs"> &
  Pick<ScheduleState, "originMs">;

type Progress = Pick<ScheduleState, "originMs" | "towardLimit"> & { readonly schedule: Schedule };

export function timingOf({ schedule, originMs }: Progress): Timing {
  return { ...schedule, originMs };
}

/** The first occurrence after `afterMs`, regardless of the limit. @throws QueueError "invalid_field" */
export function occurrenceAfter(timing: Timing, afterMs: number): number | undefined {
  const { cron, timezone, everyMs, startAtMs = 0, endAtMs = Infinity, originMs = 0 } = timing;
  const fromMs = Math.max(afterMs + 1, startAtMs);
  const atMs =
    everyMs === undefined
      ? nextOccurrence(cron, timezone, fromMs - 1)
      : originMs + Math.max(0, Math.ceil((fromMs - originMs) / everyMs)) * everyMs;
  return atMs !== undefined && atMs <= endAtMs ? atMs : undefined;
}

/**
 * The first occurrence of a schedule that is new or has a new start. An interval also fires for an origin that
 * has just passed, so that a `startAt` of the caller's current time does not lose its first occurrence.
 */
export function firstOccurrence(timing: Timing, nowMs: number): number | undefined {
  const { everyMs = 0, originMs = -Infinity } = timing;
  const isJustPassed = originMs <= nowMs && nowMs - originMs < Math.min(everyMs, MISFIRE_GRACE_MS);
  return occurrenceAfter(timing, isJustPassed ? originMs - 1 : nowMs);
}

/** The occurrences that the limit still allows. */
export function remainingOf({ schedule, towardLimit = 0 }: Progress): number {
  return Math.max(0, (schedule.limit ?? Infinity) - towardLimit);
}
