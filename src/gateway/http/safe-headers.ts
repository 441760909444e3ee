// What browsers are told of every answer. There is no word of CORS in them: pages of others read nothing here.
import type { FastifyInstance } from "fastify";
import { isLoopback, parseHostPort } from "../../contract/input/host-port.js";

const YEAR_SECONDS = 31_536_000;

/** Of answers of any kind. */
export const SAFE_HEADERS = {
  // JSON with somebody's text in it is no page.
  "x-content-type-options": "nosniff",
  "referrer-policy": "no-referrer",
  "cross-origin-resource-policy": "same-origin",
} as const;

/** Adds them to all answers but those of streams, which write their own. @param isSecure whether there is TLS */
export function addSafeHeaders(app: FastifyInstance, isSecure: boolean): void {
  app.addHook("onRequest", (request, reply, done) => {
    reply.headers(SAFE_HEADERS);
    // It holds for every port of a host: those of somebody's own machine have nothing to do with this one.
    const { host } = parseHostPort(request.host) ?? request;
    if (isSecure && !isLoopback(host)) {
      reply.header("strict-transport-security", `max-age=${YEAR_SECONDS}`);
    }
    done();
  });
}
