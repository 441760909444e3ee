// Security headers for every response. There are no CORS headers, so pages on other origins cannot read
// anything.
import type { FastifyInstance } from "fastify";
import { isLoopback, parseHostPort } from "../../contract/input/host-port.js";

const YEAR_SECONDS = 31_536_000;

export const SAFE_HEADERS = {
  // Stops browsers from rendering JSON with user content as HTML.
  "x-content-type-options": "nosniff",
  "referrer-policy": "no-referrer",
  "cross-origin-resource-policy": "same-origin",
} as const;

/**
 * Adds the headers to all responses except event streams, which write their own.
 * @param isSecure whether TLS is enabled
 */
export function addSafeHeaders(app: FastifyInstance, isSecure: boolean): void {
  app.addHook("onRequest", (request, reply, done) => {
    reply.headers(SAFE_HEADERS);
    // HSTS applies to every port of a host, so on loopback it would affect unrelated local servers.
    const { host } = parseHostPort(request.host) ?? request;
    if (isSecure && !isLoopback(host)) {
      reply.header("strict-transport-security", `max-age=${YEAR_SECONDS}`);
    }
    done();
  });
}
