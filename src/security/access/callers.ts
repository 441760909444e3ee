// Who calls, by all that he shows: a token where there are tokens, else a certificate. And whose call it is that a
// gateway hands on: it says so, and is believed as one of the mesh's own processes.
import { type Grant, grantsFault, ROLES } from "./grants.js";
import type { KnownTokens } from "./known-tokens.js";
import { type GrantedPrincipal, type Principal, reachBy } from "./principal.js";

const BEARER = /^bearer +([^\s,]+) *$/i;
const MAX_NAME_LENGTH = 256;
const MAX_GRANTS = 100;

/** The token in a header, or the metadata, `authorization`. */
export function bearerIn(authorization: string | undefined): string | undefined {
  return authorization === undefined ? undefined : BEARER.exec(authorization)?.[1];
}

/**
 * @param certified whom the certificate of the connection stands for
 * @param authorization the header, or the metadata, of that name
 * @param tokens undefined where certificates alone count
 * @param address from which he calls: wrong tokens of one are bounded. Default: he was let in before, and is looked at again
 */
export function callerBy(
  certified: Principal,
  authorization: string | undefined,
  tokens: KnownTokens | undefined,
  address?: () => string,
): Principal {
  if (tokens === undefined) return certified;
  if (authorization !== undefined) {
    const token = bearerIn(authorization);
    if (token !== undefined) {
      return address === undefined ? tokens.holderOf(token) : tokens.holderAt(address, token);
    }
    return { kind: "stranger", reason: 'authorization must be "Bearer" and a token' };
  }
  // That of a client lets its holder connect; what he may do, his token says.
  const isOwn = certified.kind === "certified" && certified.identity.role !== "client";
  return isOwn
    ? certified
    : { kind: "stranger", reason: "authentication required: no token was provided" };
}

/** What a gateway says of the caller whose call it hands on. What nodes say to one another is never handed on. */
export function callerText({ name, grants }: GrantedPrincipal): string {
  const handedOn = grants.map((grant) => (grant.role === "mesh" ? { role: "admin" } : grant));
  return encodeURIComponent(JSON.stringify({ name, grants: handedOn }));
}

/** Undefined where it says nothing that could be believed. */
export function parseCaller(text: string): GrantedPrincipal | undefined {
  try {
    const { name, grants } = JSON.parse(decodeURIComponent(text)) as Record<string, unknown>;
    if (typeof name !== "string" || name.length > MAX_NAME_LENGTH) return undefined;
    if (!Array.isArray(grants) || grants.length > MAX_GRANTS || !grants.every(isGrant)) {
      return undefined;
    }
    return grantsFault(grants) === undefined ? { kind: "granted", name, grants } : undefined;
  } catch {
    return undefined;
  }
}

/** Whether he is believed where he says whose call he hands on. */
export function mayNameCallers(principal: Principal): boolean {
  const isGateway = principal.kind === "certified" && principal.identity.role === "gateway";
  return isGateway || reachBy(principal, "mesh") !== undefined;
}

function isGrant(value: unknown): value is Grant {
  if (typeof value !== "object" || value === null || !("role" in value)) return false;
  const queues = "queues" in value ? value.queues : undefined;
  const areTexts = Array.isArray(queues) && queues.every((queue) => typeof queue === "string");
  const isRole = value.role !== "mesh" && ROLES.some((role) => role === value.role);
  return isRole && (queues === undefined || areTexts);
}
