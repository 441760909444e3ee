// The calls about schedules.
import { z } from "zod";
import { namedPageQuery } from "../query-schema.js";
import { schedule as scheduleBody } from "../schedule-schema.js";
import { count, date, nextCursor } from "./answer-parts.js";
import type { DescribedCalls } from "./described-call.js";
import { bySchedule } from "./path-parts.js";
import { backoffAnswer, payloadHidden } from "./task-answers.js";

export const schedule = z
  .object({
    name: z.string(),
    cron: z.string(),
    timezone: z.string(),
    task: z.object({
      type: z.string(),
      data: z.unknown(),
      backoff: backoffAnswer.nullable(),
      queue: z.string(),
      priority: count,
      maxAttempts: count,
      timeoutMs: count.nullable(),
      requires: z.array(z.string()),
      deadlineMs: count.nullable(),
      uniqueKey: z.string().nullable(),
      metadata: z.record(z.string(), z.string()),
      payloadHidden,
    }),
    paused: z.boolean(),
    misfire: z.enum(["once", "skip"]),
    nextAt: date.nullable(),
    lastFiredAt: date.nullable(),
    lastTaskId: z.string().nullable(),
    fired: count.describe("Number of times the schedule has fired."),
    revision: count,
    createdAt: date,
    updatedAt: date,
    warnings: z
      .array(z.string())
      .describe("Present if the expression or time zone may not mean what was intended.")
      .optional(),
  })
  .meta({
    examples: [
      {
        name: "nightly",
        cron: "30 2 * * *",
        timezone: "Europe/Berlin",
        task: {
          type: "process",
          data: "report",
          backoff: { type: "exponential", delayMs: 1_000, maxMs: 60_000, jitter: 0.2 },
          queue: "default",
          priority: 5,
          maxAttempts: 3,
          timeoutMs: null,
          requires: [],
          deadlineMs: null,
          uniqueKey: null,
          metadata: {},
        },
        paused: false,
        misfire: "once",
        nextAt: "2030-01-31T01:30:00.000Z",
        lastFiredAt: null,
        lastTaskId: null,
        fired: 0,
        revision: 1,
        createdAt: "2030-01-30T12:00:00.000Z",
        updatedAt: "2030-01-30T12:00:00.000Z",
      },
    ],
  });

export const scheduleCalls: DescribedCalls = {
  title: "Schedules",
  description: "Submit a task exactly once each time a cron expression fires.",
  calls: {
    "GET /schedules": {
      id: "listSchedules",
      summary: "List schedules",
      description: "Sorted by name.",
      query: namedPageQuery,
      answer: z.object({ schedules: z.array(schedule), nextCursor }),
    },
    "GET /schedules/{name}": {
      id: "getSchedule",
      summary: "Read a schedule",
      path: bySchedule,
      answer: schedule,
      errors: ["not_found"],
    },
    "PUT /schedules/{name}": {
      id: "putSchedule",
      summary: "Create or replace a schedule",
      path: bySchedule,
      changes: true,
      body: {
        schema: scheduleBody,
        examples: {
          "A report each night": {
            cron: "30 2 * * *",
            timezone: "Europe/Berlin",
            task: { type: "process", data: "report" },
          },
        },
      },
      statuses: { 201: "The schedule was created.", 200: "The schedule was replaced." },
      answer: schedule,
      errors: ["unknown_type", "not_upgraded"],
    },
    "DELETE /schedules/{name}": {
      id: "deleteSchedule",
      summary: "Delete a schedule",
      description: "Returns the deleted schedule. Tasks that it already submitted are unaffected.",
      path: bySchedule,
      changes: true,
      answer: schedule,
      errors: ["not_found"],
    },
  },
};
