// Defines authenticated callers and their rights. The gRPC and HTTP servers check every call here. See
// contract/operations.ts for the right that each call requires.
import type { X509Certificate } from "node:crypto";
import {
  type CertifiedIdentity,
  identityOf,
  describeIdentity,
  creationHint,
} from "../tls/identity.js";
import { type Grant, type QueueScope, scopeOf, type Right } from "./grants.js";
import { TLSSocket } from "node:tls";

/** A caller that presented a token, or that a gateway forwarded a call for. */
export interface GrantedPrincipal {
  readonly kind: "granted";
  /** The token's name. */
  readonly name: string;
  readonly grants: readonly Grant[];
}

export type Principal =
  /** Authentication is off. Anyone who can connect has full access. */
  | { readonly kind: "anybody" }
  | { readonly kind: "certified"; readonly identity: CertifiedIdentity }
  | GrantedPrincipal
  /** An unauthenticated caller. `reason` says what is missing. */
  | {
      readonly kind: "stranger";
      readonly reason: string;
      /** Milliseconds to wait. Set after too many invalid tokens. */
      readonly retryAfterMs?: number;
      /** The token may be valid, so the caller should try again. */
      readonly isUndecided?: true;
    };

export interface AccessRejection {
  readonly code: "unauthenticated" | "forbidden" | "rate_limited" | "no_leader";
  readonly message: string;
  readonly retryAfterMs?: number | undefined;
}

export const ANYBODY: Principal = { kind: "anybody" };

/** The grants for each certificate role. */
const GRANTS_BY_CERTIFICATE_ROLE: Readonly<Record<CertifiedIdentity["role"], readonly Grant[]>> = {
  node: [{ role: "mesh" }],
  gateway: [{ role: "admin" }],
  client: [{ role: "admin" }],
};

/** The identity that an error message suggests to a caller that has none. */
const DEFAULT_CLIENT_IDENTITY = { role: "client", name: "client" } as const;

/**
 * Returns the principal for a certificate.
 * @param certificate a certificate from a trusted CA, if any
 * @param mesh name of the mesh being called
 * @param verificationError why a presented certificate is invalid
 */
export function principalOf(
  certificate: Pick<X509Certificate, "subjectAltName"> | undefined,
  mesh: string,
  verificationError?: string,
): Principal {
  const identity = certificate && identityOf(certificate);
  if (identity?.mesh === mesh) return { kind: "certified", identity };
  const { role, name } = identity ?? DEFAULT_CLIENT_IDENTITY;
  const remedy = creationHint({ mesh, role, name });
  const problem =
    certificate === undefined
      ? describeMissingCertificate(verificationError)
      : describeForeignCertificate(identity);
  return {
    kind: "stranger",
    reason: `this call requires a mesh certificate, but ${problem}: ${remedy}`,
  };
}

function describeMissingCertificate(verificationError: string | undefined): string {
  return verificationError === undefined
    ? "none was provided"
    : `the one provided is invalid (${verificationError})`;
}

function describeForeignCertificate(identity: CertifiedIdentity | undefined): string {
  if (identity === undefined) return "the one provided has no mesh identity";
  return `the one provided belongs to ${describeIdentity(identity)}`;
}

/** The queues for which a principal has a right. Undefined if it lacks the right. */
export function scopeOfPrincipal(principal: Principal, right: Right): QueueScope | undefined {
  if (right === "public") return "all";
  switch (principal.kind) {
    case "anybody":
      return "all";
    case "certified":
      return scopeOf(GRANTS_BY_CERTIFICATE_ROLE[principal.identity.role], right);
    case "granted":
      return scopeOf(principal.grants, right);
    case "stranger":
      return undefined;
  }
}

/** The rejection for a principal that lacks `right`. Undefined if it has the right. */
export function rejectionOf(principal: Principal, right: Right): AccessRejection | undefined {
  if (scopeOfPrincipal(principal, right) !== undefined) return undefined;
  switch (principal.kind) {
    case "stranger": {
      const { reason: message, retryAfterMs } = principal;
      if (principal.isUndecided) return { code: "no_leader", message, retryAfterMs: 1_000 };
      if (retryAfterMs === undefined) return { code: "unauthenticated", message };
      return { code: "rate_limited", message, retryAfterMs };
    }
    case "granted": {
      const roles = principal.grants.map(({ role }) => role).join(" and ");
      const message = `this call requires the role ${right}, but ${principal.name} has ${roles}`;
      return { code: "forbidden", message };
    }
    default:
      return {
        code: "forbidden",
        message: `${nameOf(principal)} may not call this: it is restricted to nodes`,
      };
  }
}

/** Formats a principal for display. */
export function nameOf(principal: Principal): string {
  switch (principal.kind) {
    case "anybody":
      return "anybody";
    case "certified":
      return describeIdentity(principal.identity);
    case "granted":
      return principal.name;
    case "stranger":
      // Audit logs store this text.
      return "nobody who is known";
  }
}

// Identifies the peer of a TLS connection that was accepted regardless of its certificate.

/** @param mesh name of the mesh being called */
export function principalOfSocket(socket: unknown, mesh: string): Principal {
  if (!(socket instanceof TLSSocket)) return principalOf(undefined, mesh);
  const certificate = socket.getPeerX509Certificate();
  if (socket.authorized) return principalOf(certificate, mesh);
  const verificationError =
    certificate === undefined ? undefined : String(socket.authorizationError);
  return principalOf(undefined, mesh, verificationError);
}
