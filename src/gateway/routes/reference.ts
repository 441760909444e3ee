// What there is to call: /openapi.json for programs, /docs for people.
import type { FastifyInstance } from "fastify";
import { ADDRESS } from "../openapi/page/curl-text.js";
import { PAGE_HEADERS, pageText } from "../openapi/page/frame.js";
import { takesNothing } from "../http/validated.js";
import { sendJson } from "../route-context.js";
import { pathPrefix, publicAddress, VARY_BY_ADDRESS } from "../http/public-address.js";

/** Adds `/openapi.json`, `/docs` and `/docs/grpc`. Each is loaded and made when it is first asked for. */
export function referenceRoutes(app: FastifyInstance): void {
  const document = once(async () => {
    const { openApi } = await import("../openapi/document.js");
    return openApi();
  });
  const http = once(async () => {
    const { httpPage } = await import("../openapi/page/http-page.js");
    return pageText(httpPage(await document()));
  });
  const grpc = once(async () => {
    const { grpcPage } = await import("../openapi/page/grpc-page.js");
    return pageText(grpcPage());
  });

  app.get("/openapi.json", { preHandler: takesNothing }, async (request, reply) => {
    const servers = [{ url: pathPrefix(request) || "/" }];
    reply.header("vary", VARY_BY_ADDRESS);
    return sendJson(reply, JSON.stringify({ ...(await document()), servers }));
  });

  app.get("/docs", { preHandler: takesNothing }, async (request, reply) => {
    const text = (await http()).replaceAll(ADDRESS, publicAddress(request) ?? ADDRESS);
    return reply.headers(PAGE_HEADERS).header("vary", VARY_BY_ADDRESS).send(text);
  });

  app.get("/docs/grpc", { preHandler: takesNothing }, async (_request, reply) =>
    reply.headers(PAGE_HEADERS).send(await grpc()),
  );
}

function once<T>(make: () => T): () => T {
  let made: { readonly value: T } | undefined;
  return () => (made ??= { value: make() }).value;
}
