// /workers: the nodes that run tasks.
import type { FastifyInstance } from "fastify";
import { logTimeView, workerView } from "../../contract/resources/cluster.js";
import { takesNothing } from "../http/validated.js";
import { operationOf } from "../operation.js";
import type { RouteContext } from "../route-context.js";

/** Adds `/workers`: the nodes that run tasks, and draining one. */
export function workerRoutes(app: FastifyInstance, { meshOf }: RouteContext): void {
  app.get("/workers", { preHandler: takesNothing }, async (request) => {
    const { workers, logTime } = await meshOf(request).workers();
    return { workers: workers.map(workerView), logTime: logTimeView(logTime) };
  });

  app.post<{ Params: { id: string } }>(
    "/workers/:id/drain",
    { preHandler: takesNothing },
    async (request) =>
      workerView(await meshOf(request).drain(request.params.id, operationOf(request))),
  );
}
