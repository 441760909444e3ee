// The calls about schedules.
import { z } from "zod";
import { namedPageQuery } from "../query-schema.js";
import { schedule as scheduleBody } from "../schedule-schema.js";
import type { DescribedCalls } from "./described-call.js";
import { bySchedule } from "./path-parts.js";
import { SCHEDULE } from "../../contract/resources/schedule.js";
import { nextCursor, schemaOf } from "../../contract/resources/schemas.js";

export const schedule = schemaOf(SCHEDULE);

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
