// GET /: serves the dashboard to browsers, and the list of calls to other clients. `npm start` builds the
// dashboard's files from src/dashboard.
import { fileURLToPath } from "node:url";
import fastifyStatic from "@fastify/static";
import type { FastifyInstance } from "fastify";
import { type MethodTable, routeOf, type Section } from "./endpoint.js";
import { z } from "zod";

/** The path is the same from src and from dist. */
const BUILD_DIRECTORY = fileURLToPath(new URL("../../../dist/dashboard", import.meta.url));

/**
 * The page may load only its own files and call only its own gateway. Inline scripts and styles are forbidden.
 */
const CONTENT_SECURITY_POLICY = [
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

/** Adds `GET /` and `/assets/…`. Asset names include a content hash, so browsers can cache them permanently. */
export function dashboardRoutes(app: FastifyInstance, methods: MethodTable): void {
  app.register(fastifyStatic, {
    root: `${BUILD_DIRECTORY}/assets`,
    prefix: "/assets/",
    // Compressed at build time.
    preCompressed: true,
    index: false,
    maxAge: "365d",
    immutable: true,
  });
  app.get(routeOf("listCalls").url, (request, reply) => {
    reply.header("vary", "accept");
    const isBrowser = request.headers.accept?.includes("text/html") === true;
    if (!isBrowser) return { name: "taskmesh", calls: methods.calls() };
    // Always revalidated, because it names the assets of its build.
    const cacheOptions = { maxAge: 0, immutable: false };
    return reply
      .header("content-security-policy", CONTENT_SECURITY_POLICY)
      .sendFile("index.html", BUILD_DIRECTORY, cacheOptions);
  });
}
