// GET /tasks/:id/stream: the live output of a task, as server-sent events.
import type { FastifyInstance } from "fastify";
import { z } from "zod";
import { STREAM_LIMITS } from "../../contract/input/stream-limits.js";
import { streamItemJson } from "../../contract/resources/stream-item.js";
import type { StreamPage } from "../../gen/mesh/v1/stream_service.js";
import { StreamReader } from "../../rpc/calls/stream-reader.js";
import { ClientQuota } from "../../rpc/transport/client-quota.js";
import { EVENT_STREAM_ROUTE, EventWriter } from "../http/event-stream.js";
import { stoppingProblem } from "../http/problem.js";
import { clientOf } from "../http/request-auth.js";
import { validated } from "../http/validated.js";
import type { CallerMesh } from "../mesh.js";
import { type RouteContext, withClientSignal } from "./context.js";
import { type Endpoints, routeOf } from "./endpoint.js";

const EXAMPLE = `id: KBMCFA.1896091200004-0
data: {"type":"chunk","cursor":"KBMCFA.1896091200004-0","taskId":"01JD3V7Z8Q4W2N6T5R9XKBMCFA","attempt":1,"step":"","restarted":false,"chunk":"Hello"}

`;

const streamQuery = z.strictObject({
  after: z.string().min(1).max(64).describe("Start after the item with this cursor.").optional(),
  descendants: z.enum(["true", "false"]).describe("Include the task's descendants.").optional(),
});

export const streamEndpoints = {
  streamTask: {
    summary: "Stream a task's live output",
    description:
      "Server-sent events, delivered once each and in order. Each message is an item whose `type` " +
      "is `chunk`, `progress`, `status` or `gap`. The event `end` follows the task's final status.",
    query: streamQuery,
    headers: { "Last-Event-ID": "Overrides `after`. Browsers send it automatically." },
    statuses: { 200: "The stream.", 204: "`Last-Event-ID` is the end of the stream." },
    text: { mediaType: "text/event-stream", example: EXAMPLE },
    errors: ["not_found", "invalid_cursor"],
    handle: "manual",
  },
} satisfies Partial<Endpoints>;

export function streamRoutes(app: FastifyInstance, context: RouteContext): void {
  const { meshOf, stopping, streamBudget } = context;
  const quota = new ClientQuota({
    name: "task streams",
    perServer: STREAM_LIMITS.readersPerGateway,
  });
  const readers = new WeakMap<CallerMesh, StreamReader>();

  app.get(routeOf("streamTask").url, EVENT_STREAM_ROUTE, async (request, reply) => {
    const { after = "", descendants } = validated(streamQuery, request.query);
    const { id } = request.params as { readonly id: string };
    const resumeAfter = String(request.headers["last-event-id"] ?? "");
    const start = { id, after: resumeAfter || after, descendants: descendants === "true" };
    const mesh = meshOf(request);
    const reader = readers.get(mesh) ?? new StreamReader(mesh);
    readers.set(mesh, reader);
    const release = quota.take(clientOf(request));
    await withClientSignal(reply, stopping, async (signal) => {
      let writer: EventWriter | undefined;
      try {
        for await (const page of reader.pages(start, signal)) {
          if (writer === undefined) {
            // An EventSource reconnects after every response but this one.
            if (resumeAfter !== "" && page.ended && page.items.length === 0)
              return await reply.code(204).send();
            writer = new EventWriter(reply, streamBudget, signal);
          }
          await writer.write(framesOf(page));
        }
      } catch (error) {
        // Once the response has started, the client reconnects with its last ID, and gets the problem then.
        if (writer === undefined) throw stopping.aborted ? stoppingProblem() : error;
      } finally {
        writer?.end();
      }
      return reply;
    }).finally(release);
  });
}

function framesOf({ items, cursor, ended }: StreamPage): string {
  const frames = items.map((item) => `id: ${item.cursor}\ndata: ${streamItemJson(item)}\n\n`);
  if (ended) frames.push(`id: ${cursor}\nevent: end\ndata: {}\n\n`);
  else if (items.at(-1)?.cursor !== cursor) frames.push(`id: ${cursor}\n\n`);
  return frames.join("");
}
