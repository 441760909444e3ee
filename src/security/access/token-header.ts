// Attaches a token to HTTP calls. Separate from token-credentials.ts so that it does not load gRPC.
import { isLoopback } from "../../contract/input/host-port.js";
import type { Fetch } from "../tls/gateway-fetch.js";
import { AccessError } from "./secret-files.js";

/**
 * @param token returns the token, or undefined to send none
 * @param insecure whether it may be sent to other machines without TLS. Default: false.
 */
export function withTokenHeader(
  send: Fetch,
  token: () => Promise<string | undefined>,
  insecure = false,
): Fetch {
  return async (url, init = {}) => {
    const currentToken = await token();
    if (currentToken === undefined) return send(url, init);
    const { protocol, hostname } = new URL(url instanceof Request ? url.url : url);
    if (protocol === "http:" && !insecure && !isLoopback(hostname)) {
      throw new AccessError(
        `the token is not sent to ${hostname} without TLS, because it could be intercepted: use https://`,
      );
    }
    const headers = new Headers(init.headers);
    headers.set("authorization", `Bearer ${currentToken}`);
    return send(url, { ...init, headers: Object.fromEntries(headers) });
  };
}
