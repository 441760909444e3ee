// Discovers node addresses through a gateway. No other calls go through it.
import { z } from "zod";
import type { Fetch } from "../../security/tls/gateway-fetch.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { LOOKUP_TIMEOUT_MS } from "./fixed-limits.js";
import type { FindNodes } from "./discovered-nodes.js";

/** The fields used from `GET /cluster`. */
const clusterSchema = z.object({
  members: z.array(z.object({ id: z.string(), address: z.string() })).min(1),
});

/**
 * @param url the gateway's URL, such as `http://localhost:5000`
 * @param send makes the HTTP request
 * @throws RefusedError "invalid_field"
 */
export function gatewayLookup(url: unknown, send: Fetch): FindNodes {
  if (typeof url !== "string" || !/^https?:\/\//.test(url) || !URL.canParse(url)) {
    throw invalidField("gateway", 'must be the URL of a gateway, such as "http://localhost:5000"');
  }
  const clusterUrl = new URL("cluster", url.endsWith("/") ? url : `${url}/`);
  return async () => {
    const response = await send(clusterUrl.href, {
      signal: AbortSignal.timeout(LOOKUP_TIMEOUT_MS),
    }).catch((error: unknown) => {
      throw new Error(`${clusterUrl.origin} cannot be reached${reasonOf(error)}`, { cause: error });
    });
    if (!response.ok) {
      await response.body?.cancel();
      throw new Error(`${clusterUrl.origin} returned status ${response.status}`);
    }
    const parsed = clusterSchema.safeParse(await response.json().catch(() => undefined));
    if (parsed.success) return parsed.data.members;
    throw new Error(`${clusterUrl.href} is not a taskmesh gateway`);
  };
}

/** The code of a network or TLS error. The message of `fetch` could quote a password in the URL. */
function reasonOf(error: unknown): string {
  const cause = error instanceof Error ? error.cause : undefined;
  return cause instanceof Error && "code" in cause ? ` (${String(cause.code)})` : "";
}
