// GET /overview: a summary of the mesh, as server-sent events or as one JSON object.
import type { FastifyInstance, FastifyRequest } from "fastify";
import { z } from "zod";
import { ClientQuota } from "../../rpc/transport/client-quota.js";
import { clientOf, readScopeOf } from "../http/request-auth.js";
import { withClientSignal, type RouteContext } from "./context.js";
import { EVENT_STREAM_ROUTE, EventWriter } from "../http/event-stream.js";
import { OVERVIEW_ID } from "../overview/timeline.js";
import { unavailableProblem, invalidField } from "../http/problem.js";
import { validated } from "../http/validated.js";
import { routeOf } from "./endpoint.js";

const ID_RULE = "must be the id of an event of GET /overview, such as lq3k2v1a-42";

/** The query of GET /overview. */
export const overviewQuery = z.strictObject({
  since: z
    .string()
    .regex(OVERVIEW_ID, ID_RULE)
    .describe("Resume after the event with this id.")
    .optional(),
});

/**
 * Adds `GET /overview`. It returns 503 to a client that has used its share of the streams, and for JSON before the first frame.
 */
export function overviewRoutes(app: FastifyInstance, context: RouteContext): void {
  const { overview, config, stopping, streamBudget } = context;
  const quota = new ClientQuota({
    name: "overview streams (limits.eventClients)",
    perServer: config.limits.eventClients,
  });

  app.get(routeOf("watchOverview").url, EVENT_STREAM_ROUTE, async (request, reply) => {
    const { since } = validated(overviewQuery, request.query);
    const after = lastEventIdOf(request) ?? since;
    const { timeline } = overview;
    const scope = readScopeOf(request);
    if (wantsJson(request)) {
      const frame = timeline.frameFor(scope);
      if (frame === undefined)
        throw unavailableProblem("not_ready", "this gateway has not collected an overview yet");
      return { frame, happenings: timeline.eventsAfter(after, scope) };
    }
    const release = quota.take(clientOf(request));
    await withClientSignal(reply, stopping, async (signal) => {
      const writer = new EventWriter(reply, streamBudget, signal);
      try {
        for await (const events of timeline.follow(after, signal, scope))
          await writer.write(events);
      } finally {
        writer.end();
      }
    }).finally(release);
    return reply;
  });
}

/** The resume position of a reconnecting client. It overrides the query, which is from the first connection. */
function lastEventIdOf(request: FastifyRequest): string | undefined {
  const header = request.headers["last-event-id"];
  if (typeof header !== "string" || header === "") return undefined;
  if (OVERVIEW_ID.test(header)) return header;
  throw invalidField("Last-Event-ID", ID_RULE);
}

function wantsJson({ headers }: FastifyRequest): boolean {
  const { accept = "" } = headers;
  return accept.includes("application/json") && !accept.includes("text/event-stream");
}
