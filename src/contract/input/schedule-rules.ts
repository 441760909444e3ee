// The rules for schedules that nodes and their callers both check.
import type { PutScheduleRequest } from "../../gen/mesh/v1/schedule_service.js";

/**
 * From this mesh version on, schedules can have an interval, a start, an end, a run limit, an owner and ":" in
 * their names.
 */
export const INTERVALS_SINCE = 4;

/** Also the syntax of an owner. */
export const SCHEDULE_NAME = /^[A-Za-z0-9][A-Za-z0-9._:-]{0,62}$/;
export const SCHEDULE_NAME_RULE =
  "must be 1 to 63 letters, digits, '.', '_', ':' or '-', starting with a letter or digit";

/** The first field of the request that requires INTERVALS_SINCE. */
export function intervalFieldOf(request: Partial<PutScheduleRequest>): string | undefined {
  if (request.everyMs !== undefined) return "everyMs";
  if (request.startAtMs !== undefined) return "startAt";
  if (request.endAtMs !== undefined) return "endAt";
  if (request.limit !== undefined) return "limit";
  return request.name?.includes(":") === true ? "name" : undefined;
}
