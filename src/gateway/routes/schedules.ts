// /schedules: tasks that are submitted by a cron expression or an interval.
import { requirePresent } from "../../rpc/calls/responses.js";
import { validated } from "../http/validated.js";
import { taskJson } from "../../contract/resources/task.js";
import { sendJson } from "./context.js";
import { SCHEDULE, SCHEDULE_SYNC } from "../../contract/resources/schedule.js";
import {
  scheduleFrom,
  schedule as scheduleBody,
  schedulePageQuery,
  scheduleSync,
  syncFrom,
} from "../schemas/schedule-schema.js";
import { putScheduleQuery } from "../schemas/query-schema.js";
import { pathPrefix } from "../http/public-address.js";
import { z } from "zod";
import type { SchedulePage, SchemaKeys } from "../../contract/resources/responses.js";
import type { Call, Section } from "./endpoint.js";

export const scheduleSection = {
  title: "Schedules",
  description: "Submit a task exactly once at each occurrence of a cron expression or an interval.",
  endpoints: {
    listSchedules: {
      summary: "List schedules",
      description: "Sorted by name.",
      query: schedulePageQuery,
      response: ({ nextCursor, schedule }) =>
        z.object({ schedules: z.array(schedule), nextCursor }) satisfies SchemaKeys<SchedulePage>,
      handle: async ({ rpc, request, reply }) => {
        const { limit = 0, cursor = "" } = validated(schedulePageQuery, request.query);
        const { schedules, nextAfter } = await rpc({ limit, after: cursor });
        const next = nextAfter === "" ? "null" : JSON.stringify(nextAfter);
        const list = schedules.map(SCHEDULE.json).join(",");
        return sendJson(reply, `{"schedules":[${list}],"nextCursor":${next}}`);
      },
    },
    getSchedule: {
      summary: "Read a schedule",
      response: ({ schedule }) => schedule,
      errors: ["not_found"],
      handle: callByName,
    },
    putSchedule: {
      summary: "Create or replace a schedule",
      query: putScheduleQuery,
      body: {
        schema: scheduleBody,
        examples: {
          "A report each night": {
            cron: "30 2 * * *",
            timezone: "Europe/Berlin",
            task: { type: "process", data: "report" },
          },
          "Every 90 seconds, ten times": {
            everyMs: 90_000,
            limit: 10,
            task: { type: "process", data: "poll" },
          },
        },
      },
      statuses: { 201: "The schedule was created.", 200: "The schedule was replaced." },
      response: ({ schedule }) => schedule,
      errors: ["unknown_type", "not_editable", "key_reused"],
      handle: async ({ rpc, request, reply, params: { name }, context: { config } }) => {
        const { ifRevision, takeOver } = validated(putScheduleQuery, request.query);
        const { schedule, created } = await rpc({
          ...scheduleFrom(name, request.body, config.retries.backoff),
          ifRevision,
          takeOver: takeOver === "true" || undefined,
        });
        const body = SCHEDULE.json(requirePresent(schedule));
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
      errors: ["not_found"],
      handle: callByName,
    },
    resumeSchedule: {
      summary: "Resume a schedule",
      description: "Ends any pause. Occurrences that fell within it are not submitted.",
      response: ({ schedule }) => schedule,
      errors: ["not_found"],
      handle: callByName,
    },
    runSchedule: {
      summary: "Run a schedule now",
      description:
        "Submits its task once, even if it is paused or finished. This does not count as an occurrence.",
      statuses: {
        201: "The task was created.",
        200: "The call was repeated, or another task holds the `uniqueKey`; returns that task.",
      },
      response: ({ task }) => task,
      errors: ["not_found", "gone"],
      handle: async ({ rpc, params, request, reply }) => {
        const response = await rpc({ name: params.name });
        const task = requirePresent(response.task);
        reply.code(response.created ? 201 : 200);
        reply.header("location", `${pathPrefix(request)}/tasks/${task.id}`);
        return sendJson(reply, taskJson(task));
      },
    },
    syncSchedules: {
      summary: "Sync an application's schedules",
      description: "Puts the listed schedules and deletes the owner's other ones, all or nothing.",
      body: {
        schema: scheduleSync,
        examples: {
          "Two schedules": {
            owner: "billing",
            schedules: {
              "billing:invoices": { cron: "0 6 1 * *", task: { type: "process" } },
              "billing:rates": { everyMs: 900_000, task: { type: "process" } },
            },
          },
        },
      },
      response: ({ scheduleSync: result }) => result,
      errors: ["unknown_type"],
      handle: async ({ rpc, request, reply, context: { config } }) => {
        const response = await rpc(syncFrom(request.body, config.retries.backoff));
        return sendJson(reply, SCHEDULE_SYNC.json(response));
      },
    },
    deleteSchedule: {
      summary: "Delete a schedule",
      description: "Returns the deleted schedule. Tasks that it already submitted are unaffected.",
      response: ({ schedule }) => schedule,
      errors: ["not_found"],
      handle: callByName,
    },
  },
} satisfies Section;

type NamedCall = Call<"getSchedule" | "pauseSchedule" | "resumeSchedule" | "deleteSchedule">;

async function callByName({ rpc, params, reply }: NamedCall) {
  const { schedule } = await rpc({ name: params.name });
  return sendJson(reply, SCHEDULE.json(requirePresent(schedule)));
}
