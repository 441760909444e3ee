// The gateway's address as the client sees it, which differs behind a reverse proxy. Any client can
// send these headers, so they only shape links in that client's response, never routing or access.
import type { FastifyRequest } from "fastify";

/** Plain path segments: safe in HTML, headers and shell commands, and unable to name another host. */
const PREFIX = /^(\/[\w~%:@-][\w.~%:@-]*)+$/;
const MAX_PREFIX_LENGTH = 256;
const HOST = /^[\w.:[\]-]{1,255}$/;

/** The Vary header of a cacheable response that contains the address. */
export const VARY_BY_ADDRESS = "x-forwarded-prefix, x-forwarded-host, x-forwarded-proto";

/** The path that the proxy removed, such as "/queue". Empty if there is none or it is invalid. */
export function pathPrefix({ headers }: FastifyRequest): string {
  const header = headers["x-forwarded-prefix"];
  if (typeof header !== "string" || header.length > MAX_PREFIX_LENGTH) return "";
  const prefix = header.replace(/\/$/, "");
  return PREFIX.test(prefix) ? prefix : "";
}

/** The base address for curl examples. Undefined if the host is invalid. */
export function publicAddress(request: FastifyRequest): string | undefined {
  const { "x-forwarded-host": forwarded, "x-forwarded-proto": protocol = request.protocol } =
    request.headers;
  const host = [forwarded, request.host].flat().find((name) => HOST.test(name ?? ""));
  if (host === undefined) return undefined;
  return `${protocol === "https" ? "https://" : ""}${host}${pathPrefix(request)}`;
}
