// What PUT /schedules/{name} takes, and its form on the wire.
import { z } from "zod";
import { SCHEDULE_LIMITS as MAX } from "../../contract/input/request-limits.js";
import { MisfirePolicy } from "../../gen/mesh/v1/schedule.js";
import type { PutScheduleRequest } from "../../gen/mesh/v1/schedule_service.js";
import {
  requestOf,
  type SubmissionContext,
  taskTemplate,
} from "../submissions/submission-schema.js";
import { ignoredField, repeatedName, requireSameName, validated } from "../http/validated.js";

/** The body of PUT /schedules/{name}. */
export const schedule = z.strictObject({
  cron: z
    .string()
    .min(1)
    .max(MAX.cronLength)
    .describe("Five fields, six with seconds first, or `@hourly`, `@daily`, `@weekly` and so on."),
  timezone: z
    .string()
    .min(1)
    .max(MAX.timezoneLength)
    .describe('IANA name such as `Europe/Berlin`. Default `"UTC"`.')
    .nullish(),
  task: taskTemplate.extend({
    after: z
      .never("is not supported in a schedule: every occurrence would depend on the same tasks")
      .optional(),
    payloadHidden: z
      .never("means that data and metadata were hidden from you: supply them and remove this field")
      .optional(),
  }),
  paused: z
    .boolean()
    .describe(
      "A paused schedule submits no tasks. Default `false`, unless an operator has paused it.",
    )
    .nullish(),
  misfire: z
    .enum(["once", "skip"])
    .describe(
      "Whether occurrences missed while there was no leader submit one task in total or none.",
    )
    .nullish(),
  name: repeatedName,
  pausedByOperator: ignoredField,
  nextAt: ignoredField,
  lastFiredAt: ignoredField,
  lastTaskId: ignoredField,
  lastTaskAt: ignoredField,
  lastSkippedAt: ignoredField,
  fired: ignoredField,
  skipped: ignoredField,
  revision: ignoredField,
  createdAt: ignoredField,
  updatedAt: ignoredField,
  warnings: ignoredField,
});

/** @throws HttpProblem 422 naming every field at fault */
export function scheduleFrom(
  name: string,
  body: unknown,
  backoff: SubmissionContext["backoff"],
): PutScheduleRequest {
  const value = validated(schedule, body);
  requireSameName(name, value.name);
  const context = { backoff, idempotencyKey: undefined, traceparent: undefined };
  return {
    name,
    cron: value.cron,
    timezone: value.timezone ?? "",
    task: requestOf(value.task, context),
    paused: value.paused ?? false,
    resume: value.paused === false || undefined,
    misfire: value.misfire === "skip" ? MisfirePolicy.SKIP : MisfirePolicy.ONCE,
  };
}
