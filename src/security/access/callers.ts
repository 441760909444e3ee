// Authenticates callers by token if tokens are configured, otherwise by certificate. A gateway that forwards a
// call names its client, and is trusted as a mesh process.
import { type Grant, grantsErrorOf, ROLES } from "./grants.js";
import type { KnownTokens } from "./known-tokens.js";
import { type GrantedPrincipal, type Principal, scopeOfPrincipal } from "./principal.js";

const BEARER = /^bearer +([^\s,]+) *$/i;
const MAX_NAME_LENGTH = 256;
const MAX_GRANTS = 100;

/** Extracts the bearer token from an `authorization` header or metadata value. */
export function bearerTokenOf(authorization: string | undefined): string | undefined {
  return authorization === undefined ? undefined : BEARER.exec(authorization)?.[1];
}

/**
 * @param certificatePrincipal the principal of the connection's certificate
 * @param authorization the `authorization` header or metadata value
 * @param tokens undefined if only certificates are used
 * @param address the caller's address, used to rate-limit invalid tokens. Omit it to recheck a caller that was
 *   already admitted.
 */
export function authenticate(
  certificatePrincipal: Principal,
  authorization: string | undefined,
  tokens: KnownTokens | undefined,
  address?: () => string,
): Principal {
  if (tokens === undefined) return certificatePrincipal;
  if (authorization !== undefined) {
    const token = bearerTokenOf(authorization);
    if (token !== undefined) {
      return address === undefined
        ? tokens.principalOfToken(token)
        : tokens.authenticateToken(address, token);
    }
    return {
      kind: "stranger",
      reason:
        'authorization must be "Bearer" and a token without spaces: pass the token exactly as it was printed',
    };
  }
  // A client certificate only permits the connection. The client's token determines its rights.
  const isMeshProcess =
    certificatePrincipal.kind === "certified" && certificatePrincipal.identity.role !== "client";
  return isMeshProcess
    ? certificatePrincipal
    : { kind: "stranger", reason: "authentication required: no token was provided" };
}

/** Encodes the caller that a gateway forwards a call for. The mesh role is never forwarded. */
export function callerText({ name, grants }: GrantedPrincipal): string {
  const forwardedGrants = grants.map((grant) =>
    grant.role === "mesh" ? { role: "admin" } : grant,
  );
  return encodeURIComponent(JSON.stringify({ name, grants: forwardedGrants }));
}

/** Returns undefined if the text is not a valid caller. */
export function parseCaller(text: string): GrantedPrincipal | undefined {
  try {
    const { name, grants } = JSON.parse(decodeURIComponent(text)) as Record<string, unknown>;
    if (typeof name !== "string" || name.length > MAX_NAME_LENGTH) return undefined;
    if (!Array.isArray(grants) || grants.length > MAX_GRANTS || !grants.every(isGrant)) {
      return undefined;
    }
    return grantsErrorOf(grants) === undefined ? { kind: "granted", name, grants } : undefined;
  } catch {
    return undefined;
  }
}

/** Whether the principal is trusted to make calls on behalf of others. */
export function mayForwardCalls(principal: Principal): boolean {
  const isGateway = principal.kind === "certified" && principal.identity.role === "gateway";
  return isGateway || scopeOfPrincipal(principal, "mesh") !== undefined;
}

function isGrant(value: unknown): value is Grant {
  if (typeof value !== "object" || value === null || !("role" in value)) return false;
  const queues = "queues" in value ? value.queues : undefined;
  const areStrings = Array.isArray(queues) && queues.every((queue) => typeof queue === "string");
  const isRole = value.role !== "mesh" && ROLES.some((role) => role === value.role);
  return isRole && (queues === undefined || areStrings);
}
