// /cluster: Raft as the nodes see it, and leadership handed over.
import type { FastifyInstance } from "fastify";
import { z } from "zod";
import { clientSignal } from "../http/client-gone.js";
import { clusterView, verifyView } from "../../contract/resources/cluster.js";
import { takesNoQuery, takesNothing, validated } from "../http/validated.js";
import { operationOf } from "../operation.js";
import type { RouteContext } from "../route-context.js";

/** The body of POST /cluster/transfer. */
export const transferBody = z.strictObject({ to: z.string().min(1).max(256).optional() });

/** Adds `/cluster`, the audit `POST /cluster/verify`, and the transfer of leadership. */
export function clusterRoutes(app: FastifyInstance, { meshOf, stopping }: RouteContext): void {
  app.get("/cluster", { preHandler: takesNothing }, async (request) =>
    clusterView(await meshOf(request).cluster()),
  );

  app.post("/cluster/verify", { preHandler: takesNothing }, async (request, reply) => {
    const { signal, done } = clientSignal(reply, stopping);
    try {
      return verifyView(await meshOf(request).verify(signal));
    } finally {
      done();
    }
  });

  app.post("/cluster/transfer", { preHandler: takesNoQuery }, async (request) => {
    const { to } = validated(transferBody, request.body ?? {});
    const { leaderId, term } = await meshOf(request).transfer(to ?? "", operationOf(request));
    return { leader: { id: leaderId, term } };
  });
}
