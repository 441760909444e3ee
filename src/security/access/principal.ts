// Who calls, as far as that is proven, and what that may do. Both edges ask here, for every call: see
// grpc-calls.ts and http-calls.ts for what each of them takes.
import type { X509Certificate } from "node:crypto";
import { type CertifiedIdentity, identityOf, identityWords, makingWords } from "../tls/identity.js";
import { type Grant, type Reach, reachOf, type Right } from "./grants.js";

/** Who has shown a token, or was named by a gateway. */
export interface GrantedPrincipal {
  readonly kind: "granted";
  /** That of the token. */
  readonly name: string;
  readonly grants: readonly Grant[];
}

export type Principal =
  /** Nothing is asked for: whoever can connect may do everything. */
  | { readonly kind: "anybody" }
  | { readonly kind: "certified"; readonly identity: CertifiedIdentity }
  | GrantedPrincipal
  /** Who has proven nothing that counts here; `reason` says what is missing. */
  | {
      readonly kind: "stranger";
      readonly reason: string;
      /** Set where he has shown too many wrong tokens: milliseconds to wait. */
      readonly retryAfterMs?: number;
    };

type Stranger = Extract<Principal, { readonly kind: "stranger" }>;

export interface AccessRejection {
  readonly code: "unauthenticated" | "forbidden" | "rate_limited";
  readonly message: string;
  readonly retryAfterMs?: number | undefined;
}

export const ANYBODY: Principal = { kind: "anybody" };

/** What the holder of a certificate may do, by its role. */
const BY_CERTIFICATE: Readonly<Record<CertifiedIdentity["role"], readonly Grant[]>> = {
  node: [{ role: "mesh" }],
  gateway: [{ role: "admin" }],
  client: [{ role: "admin" }],
};

/** Whoever is not known is told how a client gets a certificate. */
const CLIENT = { role: "client", name: "client" } as const;

/**
 * Whom a certificate stands for.
 * @param certificate that a trusted CA has issued; undefined where there is none
 * @param mesh that is called
 * @param doubt why one that was shown does not count
 */
export function principalOf(
  certificate: Pick<X509Certificate, "subjectAltName"> | undefined,
  mesh: string,
  doubt?: string,
): Principal {
  const identity = certificate && identityOf(certificate);
  if (identity?.mesh === mesh) return { kind: "certified", identity };
  const { role, name } = identity ?? CLIENT;
  const remedy = makingWords({ mesh, role, name });
  const why = certificate === undefined ? unshownWords(doubt) : foreignWords(identity);
  return {
    kind: "stranger",
    reason: `this call requires a mesh certificate, but ${why}: ${remedy}`,
  };
}

function unshownWords(doubt: string | undefined): string {
  return doubt === undefined ? "none was provided" : `the one provided is invalid (${doubt})`;
}

function foreignWords(identity: CertifiedIdentity | undefined): string {
  if (identity === undefined) return "the one provided has no mesh identity";
  return `the one provided belongs to ${identityWords(identity)}`;
}

/** The queues that somebody reaches by a right; undefined where he does not have it. */
export function reachBy(principal: Principal, right: Right): Reach | undefined {
  if (right === "public") return "all";
  switch (principal.kind) {
    case "anybody":
      return "all";
    case "certified":
      return reachOf(BY_CERTIFICATE[principal.identity.role], right);
    case "granted":
      return reachOf(principal.grants, right);
    case "stranger":
      return undefined;
  }
}

/** Why somebody may not do what takes `right`; undefined where he may. */
export function rejectionOf(principal: Principal, right: Right): AccessRejection | undefined {
  if (reachBy(principal, right) !== undefined) return undefined;
  switch (principal.kind) {
    case "stranger":
      return strangerRejection(principal);
    case "granted":
      return { code: "forbidden", message: lacking(principal, right) };
    default:
      return {
        code: "forbidden",
        message: `${nameOf(principal)} may not call this: it is restricted to nodes`,
      };
  }
}

function strangerRejection({ reason, retryAfterMs }: Stranger): AccessRejection {
  if (retryAfterMs === undefined) return { code: "unauthenticated", message: reason };
  return { code: "rate_limited", message: reason, retryAfterMs };
}

function lacking({ name, grants }: GrantedPrincipal, right: Right): string {
  const roles = grants.map(({ role }) => role).join(" and ");
  return `this call requires the role ${right}, but ${name} has ${roles}`;
}

/** Somebody in words, for people who read of it. */
export function nameOf(principal: Principal): string {
  switch (principal.kind) {
    case "anybody":
      return "anybody";
    case "certified":
      return identityWords(principal.identity);
    case "granted":
      return principal.name;
    case "stranger":
      return "nobody who is known";
  }
}
