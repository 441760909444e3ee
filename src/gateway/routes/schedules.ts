// /schedules: tasks that are submitted at the times of a cron expression.
import type { FastifyInstance } from "fastify";
import { present } from "../../rpc/calls/answers.js";
import { takesNoQuery, takesNothing } from "../http/validated.js";
import { operationOf } from "../operation.js";
import { namedPageFrom } from "../query-schema.js";
import { requireBody } from "../http/request-body.js";
import { type RouteContext, sendJson } from "../route-context.js";
import { scheduleJson } from "../../contract/resources/schedule.js";
import { scheduleFrom } from "../schedule-schema.js";
import { pathPrefix } from "../http/public-address.js";

interface ByName {
  readonly Params: { readonly name: string };
}

/** Adds `/schedules`: tasks that are submitted at the times of a cron expression. */
export function scheduleRoutes(app: FastifyInstance, { meshOf, config }: RouteContext): void {
  app.get("/schedules", async (request, reply) => {
    const { schedules, nextAfter } = await meshOf(request).schedules.list(
      namedPageFrom(request.query),
    );
    const next = nextAfter === "" ? "null" : JSON.stringify(nextAfter);
    const list = schedules.map(scheduleJson).join(",");
    return sendJson(reply, `{"schedules":[${list}],"nextCursor":${next}}`);
  });

  app.get<ByName>("/schedules/:name", { preHandler: takesNothing }, async (request, reply) =>
    sendJson(reply, scheduleJson(await meshOf(request).schedules.get(request.params.name))),
  );

  app.put<ByName>("/schedules/:name", { preHandler: takesNoQuery }, async (request, reply) => {
    requireBody(request.body, "a JSON object");
    const { name } = request.params;
    const asked = scheduleFrom(name, request.body, config.retries.backoff);
    const { schedule, created } = await meshOf(request).schedules.put({
      ...asked,
      operation: operationOf(request),
    });
    const body = scheduleJson(present(schedule));
    reply.code(created ? 201 : 200).header("location", `${pathPrefix(request)}/schedules/${name}`);
    return sendJson(reply, body);
  });

  app.delete<ByName>("/schedules/:name", { preHandler: takesNothing }, async (request, reply) =>
    sendJson(
      reply,
      scheduleJson(
        await meshOf(request).schedules.delete({
          name: request.params.name,
          operation: operationOf(request),
        }),
      ),
    ),
  );
}
