// Keeps web pages out of the HTTP servers. A page in a user's browser reaches loopback and private addresses, and its
// requests carry that user's cookies and client certificate.
import type { IncomingMessage } from "node:http";
import { isIP } from "node:net";
import { hostname } from "node:os";
import type { Config } from "../../platform/config/schema.js";

type Request = Pick<IncomingMessage, "method" | "headers">;

/** Names that nobody can register in the public DNS: single labels, and those of containers and Kubernetes. */
const PRIVATE_NAME = /^[^.]*$|\.(localhost|internal|svc|cluster\.local)$/;

/**
 * Returns a function that gives the reason to reject a request, or undefined.
 * @param isRebindable whether a page would gain access by pointing its own host name at this server (DNS rebinding).
 *   With TLS the handshake fails, and with tokens the page has none.
 */
export function webPageCheck(
  { access, gateway, metrics, nodes }: Pick<Config, "access" | "gateway" | "metrics" | "nodes">,
  isRebindable: boolean,
): (request: Request) => string | undefined {
  const own = [hostname(), gateway.host, metrics.host, nodes.host, nodes.advertise.host ?? ""];
  const allowed = new Set([...own, ...access.allowedHosts].map(canonicalName));
  return ({ method, headers }) => {
    const isLink = method === "GET" && headers["sec-fetch-mode"] === "navigate";
    if (classifyOrigin({ headers }) === "foreign" && !isLink)
      return "requests from the pages of other sites are rejected: call the mesh from a server, and make any proxy forward Host unchanged";
    if (!isRebindable) return undefined;
    const name = canonicalName((headers.host ?? "").replace(/:\d*$/, ""));
    if (allowed.has(name) || PRIVATE_NAME.test(name) || isIP(name) !== 0) return undefined;
    return `the host name ${name} could belong to a web page: if it is yours, add it to access.allowedHosts`;
  };
}

function canonicalName(host: string): string {
  return host.toLowerCase().replace(/^\[|[\].]$/g, "");
}

/**
 * Classifies a request's origin from headers that browsers set and pages cannot forge. Other clients send
 * neither header.
 */
export function classifyOrigin({
  headers,
}: Pick<Request, "headers">): "own" | "foreign" | "untold" {
  const { origin, host, "sec-fetch-site": site } = headers;
  if (site === "same-origin") return "own";
  // "none" is a request that the user made, as from the address bar.
  if (site !== undefined) return site === "none" ? "untold" : "foreign";
  if (origin === undefined) return "untold";
  return URL.canParse(origin) && new URL(origin).host === host ? "own" : "foreign";
}
