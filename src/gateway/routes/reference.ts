// The API reference: /openapi.json for programs, and /docs for people.
import { readFile } from "node:fs/promises";
import type { FastifyInstance } from "fastify";
import { ERRORS } from "../openapi/error-codes.js";
import { fieldList, html } from "../openapi/page/html.js";
import { requireNoInput } from "../http/validated.js";
import { sendJson } from "./context.js";
import { pathPrefix, publicAddress, VARY_BY_ADDRESS } from "../http/public-address.js";

/** Built from src/dashboard/reference.html. The path is the same from src and from dist. */
const HTTP_PAGE = new URL("../../../dist/dashboard/reference.html", import.meta.url);
/** Swagger UI's style sheet embeds its icons as data URLs. */
const HTTP_POLICY = "script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'";

/** Adds `/openapi.json`, `/docs` and `/docs/grpc`. Each is loaded and built on first request. */
export function referenceRoutes(app: FastifyInstance): void {
  let document: Promise<object> | undefined;
  let grpcText: string | undefined;

  app.get("/openapi.json", { preHandler: requireNoInput }, async (request, reply) => {
    document ??= import("../openapi/document.js").then(({ openApi }) => openApi());
    const servers = [{ url: pathPrefix(request) || "/" }];
    reply.header("vary", VARY_BY_ADDRESS);
    return sendJson(reply, JSON.stringify({ ...(await document), servers }));
  });

  app.get("/docs", { preHandler: requireNoInput }, async (request, reply) => {
    const errors = Object.entries(ERRORS).map(([name, { status, when }]) => ({
      name,
      type: html`${status}`,
      description: when,
    }));
    const text = (await readFile(HTTP_PAGE, "utf8"))
      .replace("{{address}}", publicAddress(request) ?? "localhost:5000")
      .replace("{{errors}}", () => fieldList(errors).text);
    return reply.headers(pageHeaders(HTTP_POLICY)).header("vary", VARY_BY_ADDRESS).send(text);
  });

  app.get("/docs/grpc", { preHandler: requireNoInput }, async (_request, reply) => {
    const { grpcPage, STYLE_POLICY } = await import("../openapi/page/grpc-page.js");
    grpcText ??= grpcPage();
    return reply.headers(pageHeaders(STYLE_POLICY)).send(grpcText);
  });
}

function pageHeaders(directives: string): Record<string, string> {
  return {
    "content-type": "text/html; charset=utf-8",
    "content-security-policy": `default-src 'none'; ${directives}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'`,
  };
}
