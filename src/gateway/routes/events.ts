// GET /events: streams task changes, once each and in log order, and cluster changes as server-sent events.
import { once } from "node:events";
import type { FastifyInstance, FastifyRequest } from "fastify";
import { withClientSignal, type RouteContext } from "./context.js";
import { positionAfter, type WatchPosition, type WatchStep } from "../../rpc/calls/task-watch.js";
import { clusterFrame, framesOf } from "../http/event-frames.js";
import { EVENT_STREAM_ROUTE, EventWriter } from "../http/event-stream.js";
import { stoppingProblem, invalidField } from "../http/problem.js";
import { clientOf, readScopeOf } from "../http/request-auth.js";
import { visibleCluster } from "../../security/access/visibility.js";
import { ClientQuota } from "../../rpc/transport/client-quota.js";
import { eventsQuery } from "../schemas/query-schema.js";
import { routeOf, type Section } from "./endpoint.js";
import { overviewQuery } from "./overview.js";
import { streamEndpoints } from "./streams.js";
import { validated } from "../http/validated.js";
import { splitList } from "../../contract/input/text-rule.js";

const EXAMPLE = `id: 1042-3
event: task
data: {"id":"01JD3V7Z8Q4W2N6T5R9XKBMCFA","type":"process","queue":"default","status":"running","attempt":1,"workerId":"n2","at":"2030-01-31T12:00:00.004Z","index":1042}

`;

export const eventSection = {
  title: "Events",
  description: "Live task and cluster events.",
  endpoints: {
    watchEvents: {
      summary: "Stream events",
      description:
        "Server-sent events, delivered once each in log order: `task` when a task changes, " +
        "`cluster` when the leader, membership or Redis state changes, and `reset` if the " +
        "requested events are no longer retained.",
      query: eventsQuery,
      headers: { "Last-Event-ID": "Resume after this event. Browsers send it automatically." },
      text: { mediaType: "text/event-stream", example: EXAMPLE },
      handle: "manual",
    },
    ...streamEndpoints,
    watchOverview: {
      summary: "Stream a live overview of the mesh",
      description:
        "Server-sent events: `frame` is a snapshot of the mesh, and `happening` describes what a " +
        "node did and why. With `Accept: application/json`, returns the latest frame and the last " +
        "ten minutes in one response.",
      local: true,
      query: overviewQuery,
      headers: { "Last-Event-ID": "Resume after this event. Browsers send it automatically." },
      response: ({ overview }) => overview,
      text: { mediaType: "text/event-stream" },
      errors: ["not_ready", "overloaded"],
      handle: "manual",
    },
  },
} satisfies Section;

/** Adds `GET /events`. It returns 503 to a client that has used its share of the streams. */
export function eventRoutes(app: FastifyInstance, context: RouteContext): void {
  const { mesh, meshOf, config, stopping, streamBudget } = context;
  const quota = new ClientQuota({
    name: "event streams (limits.eventClients)",
    perServer: config.limits.eventClients,
  });

  app.get(routeOf("watchEvents").url, EVENT_STREAM_ROUTE, async (request, reply) => {
    const { id, type = "", queue = "", from: index, only } = validated(eventsQuery, request.query);
    const ids = id === undefined ? [] : splitList(id);
    const requested = index === undefined ? undefined : { index, position: 0 };
    const from = resumePositionOf(request) ?? requested;
    const release = quota.take(clientOf(request));
    await withClientSignal(reply, stopping, async (signal) => {
      const callerMesh = meshOf(request);
      const steps =
        only === "cluster"
          ? undefined
          : callerMesh.watch({ ids, type, queue, from }, signal)[Symbol.asyncIterator]();
      let unsubscribe: (() => void) | undefined;
      try {
        // If the watch is rejected before the stream starts, respond with a problem like any other call.
        const first = await steps?.next();
        if (first?.done === true) throw stoppingProblem();
        const writer = new EventWriter(reply, streamBudget, signal);
        if (only !== "task") {
          const scope = readScopeOf(request);
          unsubscribe = mesh.onCluster((state) =>
            writer.writeLatest(clusterFrame(visibleCluster(state, scope))),
          );
        }
        await streamSteps(writer, first?.value, steps, signal);
      } finally {
        unsubscribe?.();
        await steps?.return?.();
      }
    }).finally(release);
  });
}

/** The resume position of a reconnecting client. It overrides the query, which is from the first connection. */
function resumePositionOf(request: FastifyRequest): WatchPosition | undefined {
  const header = request.headers["last-event-id"];
  if (typeof header !== "string" || header === "") return undefined;
  const position = positionAfter(header);
  if (position !== undefined) return position;
  throw invalidField("Last-Event-ID", "must be the id of an event, such as 42-0 or 42");
}

async function streamSteps(
  writer: EventWriter,
  first: WatchStep | undefined,
  rest: AsyncIterator<WatchStep> | undefined,
  signal: AbortSignal,
): Promise<void> {
  try {
    if (first === undefined || rest === undefined) {
      if (!signal.aborted) await once(signal, "abort");
      return;
    }
    for (let step: IteratorResult<WatchStep> = { value: first }; step.done !== true;) {
      await writer.write(framesOf(step.value));
      step = await rest.next();
    }
  } catch {
    // The client disconnected, or a node rejected the watch mid-stream. The client reconnects with its last ID.
  } finally {
    writer.end();
  }
}
