// /queues: what is set for named queues, and how many tasks they have.
import type { FastifyInstance } from "fastify";
import { takesNoQuery, takesNothing } from "../http/validated.js";
import { operationOf } from "../operation.js";
import { namedPageFrom } from "../query-schema.js";
import { limitsFrom, queueView } from "../queue-schema.js";
import { requireBody } from "../http/request-body.js";
import type { RouteContext } from "../route-context.js";
import { invalidFields } from "../http/problem.js";

interface ByName {
  readonly Params: { readonly name: string };
}

/** Adds `/queues`: what is set for named queues, and pausing them. */
export function queueRoutes(app: FastifyInstance, { meshOf }: RouteContext): void {
  app.get("/queues", async (request) => {
    const { queues, nextAfter } = await meshOf(request).queues.list(namedPageFrom(request.query));
    return { queues: queues.map(queueView), nextCursor: nextAfter === "" ? null : nextAfter };
  });

  app.get<ByName>("/queues/:name", { preHandler: takesNothing }, async (request) =>
    queueView(await meshOf(request).queues.get(request.params.name)),
  );

  app.put<ByName>("/queues/:name", { preHandler: takesNoQuery }, async (request) => {
    requireBody(request.body, "a JSON object");
    const { paused, ...limits } = limitsFrom(request.params.name, request.body);
    const { queues } = meshOf(request);
    if (paused !== undefined && paused !== (await queues.get(limits.name)).controls?.paused) {
      const message = `cannot be changed here: use POST /queues/${limits.name}/${paused ? "pause" : "resume"}`;
      throw invalidFields([{ field: "paused", message }]);
    }
    return queueView(await queues.limit({ ...limits, operation: operationOf(request) }));
  });

  app.post<ByName>("/queues/:name/pause", { preHandler: takesNothing }, async (request) =>
    queueView(
      await meshOf(request).queues.pause({
        name: request.params.name,
        operation: operationOf(request),
      }),
    ),
  );

  app.post<ByName>("/queues/:name/resume", { preHandler: takesNothing }, async (request) =>
    queueView(
      await meshOf(request).queues.resume({
        name: request.params.name,
        operation: operationOf(request),
      }),
    ),
  );
}
