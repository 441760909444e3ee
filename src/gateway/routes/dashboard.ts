// GET /: the dashboard for a browser; for whoever looks with curl, which calls there are. The dashboard's files
// are as `npm start` has built them from src/dashboard.
import { fileURLToPath } from "node:url";
import fastifyStatic from "@fastify/static";
import type { FastifyInstance } from "fastify";
import type { MethodTable } from "../http/method-table.js";
import { z } from "zod";
import { routeOf, type Section } from "./endpoint.js";

/** From src and from dist alike. */
const BUILT = fileURLToPath(new URL("../../../dist/dashboard", import.meta.url));

/** The page loads its own files and calls its own gateway: no script or style that stands in a page, no other address. */
const POLICY = [
  "default-src 'none'",
  "script-src 'self'",
  "style-src 'self'",
  "img-src 'self'",
  "connect-src 'self'",
  "base-uri 'none'",
  "form-action 'none'",
  "frame-ancestors 'none'",
].join("; ");

export const referenceSection = {
  title: "Reference",
  description: "The API reference, in human-readable and machine-readable forms.",
  endpoints: {
    listCalls: {
      summary: "List the calls",
      local: true,
      response: () =>
        z.object({ name: z.literal("taskmesh"), calls: z.array(z.string()) }).meta({
          examples: [{ name: "taskmesh", calls: ["POST /tasks", "GET /tasks/{id}"] }],
        }),
      handle: "manual",
    },
    getOpenApi: {
      summary: "This reference as OpenAPI 3.1",
      local: true,
      response: () =>
        z.looseObject({ openapi: z.string() }).meta({ examples: [{ openapi: "3.1.1" }] }),
      handle: "manual",
    },
    readDocs: {
      summary: "This reference as a page",
      local: true,
      text: { mediaType: "text/html" },
      handle: "manual",
    },
    readGrpcDocs: {
      summary: "The gRPC services of the nodes as a page",
      local: true,
      text: { mediaType: "text/html" },
      handle: "manual",
    },
  },
} satisfies Section;

/** Adds `GET /`, and `/assets/…`: their names change with what is in them, so that browsers keep them for good. */
export function dashboardRoutes(app: FastifyInstance, methods: MethodTable): void {
  app.register(fastifyStatic, {
    root: `${BUILT}/assets`,
    prefix: "/assets/",
    // Compressed at the build.
    preCompressed: true,
    index: false,
    maxAge: "365d",
    immutable: true,
  });
  app.get(routeOf("listCalls").url, (request, reply) => {
    reply.header("vary", "accept");
    const isBrowser = request.headers.accept?.includes("text/html") === true;
    if (!isBrowser) return { name: "taskmesh", calls: methods.calls() };
    // Asked for anew each time: it names the files of its build.
    const kept = { maxAge: 0, immutable: false };
    return reply.header("content-security-policy", POLICY).sendFile("index.html", BUILT, kept);
  });
}
