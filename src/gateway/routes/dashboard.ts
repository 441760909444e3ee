// GET /: the dashboard for a browser; for whoever looks with curl, which calls there are. The dashboard's files
// are as `npm start` has built them from src/dashboard.
import { fileURLToPath } from "node:url";
import fastifyStatic from "@fastify/static";
import type { FastifyInstance } from "fastify";
import type { MethodTable } from "../http/method-table.js";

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
  app.get("/", (request, reply) => {
    reply.header("vary", "accept");
    const isBrowser = request.headers.accept?.includes("text/html") === true;
    if (!isBrowser) return { name: "taskmesh", calls: methods.calls() };
    // Asked for anew each time: it names the files of its build.
    const kept = { maxAge: 0, immutable: false };
    return reply.header("content-security-policy", POLICY).sendFile("index.html", BUILT, kept);
  });
}
