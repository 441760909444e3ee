// The bodies of PUT /schedules/{name} and POST /schedules/sync, and their form on the wire.
import { z } from "zod";
import { SCHEDULE_LIMITS as MAX } from "../../contract/input/request-limits.js";
import { SCHEDULE_NAME, SCHEDULE_NAME_RULE } from "../../contract/input/schedule-rules.js";
import { MisfirePolicy } from "../../gen/mesh/v1/schedule.js";
import type {
  PutScheduleRequest,
  SyncSchedulesRequest,
} from "../../gen/mesh/v1/schedule_service.js";
import {
  instant,
  requestOf,
  type SubmissionContext,
  taskTemplate,
} from "../submissions/submission-schema.js";
import { invalidField } from "../http/problem.js";
import { ignoredField, repeatedName, requireSameName, validated } from "../http/validated.js";
import { namedPageQuery, intBetween } from "./query-schema.js";

const OMITTED_FIELD_NOTE = "A PUT that omits it keeps the current value; `null` removes it.";

export const scheduleName = z.string().regex(SCHEDULE_NAME, SCHEDULE_NAME_RULE);

export const schedulePageQuery = namedPageQuery.extend({
  cursor: scheduleName.describe("`nextCursor` from the previous page.").optional(),
});

/** The body of PUT /schedules/{name}. */
export const schedule = z.strictObject({
  cron: z
    .string()
    .min(1)
    .max(MAX.cronLength)
    .describe("Five fields, six with seconds first, or `@hourly`, `@daily`, `@weekly` and so on.")
    .nullish(),
  everyMs: intBetween(MAX.minEveryMs, MAX.maxEveryMs)
    .describe("An interval, instead of `cron`. It begins at `startAt`, or else immediately.")
    .nullish(),
  timezone: z
    .string()
    .min(1)
    .max(MAX.timezoneLength)
    .describe('IANA name such as `Europe/Berlin`. Default `"UTC"`.')
    .nullish(),
  startAt: instant.describe(`No occurrence is before this time. ${OMITTED_FIELD_NOTE}`).nullish(),
  endAt: instant.describe(`No occurrence is after this time. ${OMITTED_FIELD_NOTE}`).nullish(),
  limit: intBetween(1, MAX.occurrences)
    .describe(`Maximum number of occurrences, including skipped ones. ${OMITTED_FIELD_NOTE}`)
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
  owner: ignoredField,
  pausedByOperator: ignoredField,
  pausedByCopy: ignoredField,
  finished: ignoredField,
  remaining: ignoredField,
  nextAt: ignoredField,
  originAt: ignoredField,
  lastFiredAt: ignoredField,
  lastTaskId: ignoredField,
  lastTaskAt: ignoredField,
  lastSkippedAt: ignoredField,
  failing: ignoredField,
  runs: ignoredField,
  fired: ignoredField,
  skipped: ignoredField,
  revision: ignoredField,
  createdAt: ignoredField,
  updatedAt: ignoredField,
});

/** The body of POST /schedules/sync. The node checks the names. */
export const scheduleSync = z.strictObject({
  owner: scheduleName.describe("Names the application."),
  schedules: z
    .record(z.string(), schedule)
    .describe(
      `All of the owner's schedules by name, up to ${MAX.synced}. Omitted fields are removed.`,
    ),
  takeOver: z
    .boolean()
    .describe("Take over listed schedules that have another owner or none, instead of failing.")
    .nullish(),
});

type Backoff = SubmissionContext["backoff"];

/** @throws HttpProblem 422 naming every invalid field */
export function scheduleFrom(name: string, body: unknown, backoff: Backoff): PutScheduleRequest {
  const value = validated(schedule, body);
  requireSameName(name, value.name);
  return putRequestOf(name, value, backoff);
}

/** @throws HttpProblem 422 naming every invalid field */
export function syncFrom(body: unknown, backoff: Backoff): SyncSchedulesRequest {
  const { owner, schedules, takeOver } = validated(scheduleSync, body);
  const putRequests = Object.entries(schedules).map(([name, value]) => {
    if ((value.name ?? name) === name) return putRequestOf(name, value, backoff);
    const message = "must match its key, or be omitted";
    throw invalidField(`schedules.${name}.name`, message);
  });
  return { owner, schedules: putRequests, takeOver: takeOver ?? false };
}

function putRequestOf(
  name: string,
  value: z.infer<typeof schedule>,
  backoff: Backoff,
): PutScheduleRequest {
  const { startAt, endAt, limit } = value;
  const context = { backoff, idempotencyKey: undefined, traceparent: undefined };
  return {
    name,
    cron: value.cron ?? "",
    everyMs: value.everyMs ?? undefined,
    timezone: value.timezone ?? "",
    startAtMs: startAt ?? undefined,
    endAtMs: endAt ?? undefined,
    limit: limit ?? undefined,
    task: requestOf(value.task, context),
    paused: value.paused ?? false,
    resume: value.paused === false || undefined,
    misfire: value.misfire === "skip" ? MisfirePolicy.SKIP : MisfirePolicy.ONCE,
    clear: {
      startAt: startAt === null,
      endAt: endAt === null,
      limit: limit === null,
    },
  };
}
