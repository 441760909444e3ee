// /schedules: tasks that are submitted at the times of a cron expression.
import { present } from "../../rpc/calls/answers.js";
import { namedPageFrom, namedPageQuery } from "../schemas/query-schema.js";
import { requireBody } from "../http/request-body.js";
import { sendJson } from "./context.js";
import { SCHEDULE } from "../../contract/resources/schedule.js";
import { scheduleFrom, schedule as scheduleBody } from "../schemas/schedule-schema.js";
import { pathPrefix } from "../http/public-address.js";
import { z } from "zod";
import type { SchedulePage, SchemaKeys } from "../../contract/resources/responses.js";
import type { Section } from "./endpoint.js";

export const scheduleSection = {
  title: "Schedules",
  description: "Submit a task exactly once each time a cron expression fires.",
  endpoints: {
    listSchedules: {
      summary: "List schedules",
      description: "Sorted by name.",
      query: namedPageQuery,
      response: ({ nextCursor, schedule }) =>
        z.object({ schedules: z.array(schedule), nextCursor }) satisfies SchemaKeys<SchedulePage>,
      handle: async ({ rpc, request, reply }) => {
        const { schedules, nextAfter } = await rpc(namedPageFrom(request.query));
        const next = nextAfter === "" ? "null" : JSON.stringify(nextAfter);
        const list = schedules.map(SCHEDULE.json).join(",");
        return sendJson(reply, `{"schedules":[${list}],"nextCursor":${next}}`);
      },
    },
    getSchedule: {
      summary: "Read a schedule",
      response: ({ schedule }) => schedule,
      errors: ["not_found"],
      handle: async ({ rpc, params, reply }) => {
        const { schedule } = await rpc({ name: params.name });
        return sendJson(reply, SCHEDULE.json(present(schedule)));
      },
    },
    putSchedule: {
      summary: "Create or replace a schedule",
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
      response: ({ schedule }) => schedule,
      errors: ["unknown_type", "not_upgraded"],
      handle: async ({ rpc, request, reply, params: { name }, context: { config } }) => {
        requireBody(request.body, "a JSON object");
        const { schedule, created } = await rpc(
          scheduleFrom(name, request.body, config.retries.backoff),
        );
        const body = SCHEDULE.json(present(schedule));
        reply
          .code(created ? 201 : 200)
          .header("location", `${pathPrefix(request)}/schedules/${name}`);
        return sendJson(reply, body);
      },
    },
    pauseSchedule: {
      summary: "Pause a schedule",
      description: "The pause survives a PUT that omits `paused`.",
      response: ({ schedule }) => schedule,
      errors: ["not_found", "not_upgraded"],
      handle: async ({ rpc, params, reply }) => {
        const { schedule } = await rpc({ name: params.name });
        return sendJson(reply, SCHEDULE.json(present(schedule)));
      },
    },
    resumeSchedule: {
      summary: "Resume a schedule",
      description: "Ends any pause. Occurrences that fell within it are not submitted.",
      response: ({ schedule }) => schedule,
      errors: ["not_found", "not_upgraded"],
      handle: async ({ rpc, params, reply }) => {
        const { schedule } = await rpc({ name: params.name });
        return sendJson(reply, SCHEDULE.json(present(schedule)));
      },
    },
    deleteSchedule: {
      summary: "Delete a schedule",
      description: "Returns the deleted schedule. Tasks that it already submitted are unaffected.",
      response: ({ schedule }) => schedule,
      errors: ["not_found"],
      handle: async ({ rpc, params, reply }) => {
        const { schedule } = await rpc({ name: params.name });
        return sendJson(reply, SCHEDULE.json(present(schedule)));
      },
    },
  },
} satisfies Section;
