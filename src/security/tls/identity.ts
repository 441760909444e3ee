// Reads a certificate's identity from a URI in its subject alternative names, which holds the mesh, role and
// name.
import type { X509Certificate } from "node:crypto";

export const CERTIFICATE_ROLES = ["node", "gateway", "client"] as const;

export type CertificateRole = (typeof CERTIFICATE_ROLES)[number];

export interface CertifiedIdentity {
  readonly mesh: string;
  readonly role: CertificateRole;
  /** A node's ID, or any name for other roles. */
  readonly name: string;
}

/** The name format for nodes, gateways and clients. */
export const CERTIFIED_NAME = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;

const SCHEME = "taskmesh://";
const IDENTITY =
  /^taskmesh:\/\/([a-z0-9][a-z0-9-]{0,62})\/(node|gateway|client)\/([A-Za-z0-9][A-Za-z0-9._-]{0,62})$/;
/** Matches one entry of a subjectAltName as Node.js formats it. Ambiguous values are JSON strings. */
const ALT_NAME = /(?:^|, )([A-Za-z][A-Za-z0-9 ]*):("(?:[^"\\]|\\.)*"|[^",]*)(?=, |$)/gy;

/** `taskmesh://<mesh>/<role>/<name>` */
export function identityUri({ mesh, role, name }: CertifiedIdentity): string {
  return `${SCHEME}${mesh}/${role}/${name}`;
}

/** As a phrase: "node n1 of mesh shop". */
export function describeIdentity({ mesh, role, name }: CertifiedIdentity): string {
  return `${role} ${name} of mesh ${mesh}`;
}

/** Returns instructions for creating the certificate, as a phrase to follow a colon. */
export function creationHint({ mesh, role, name }: CertifiedIdentity): string {
  // The name is omitted for gateways and optional for clients.
  const subject = role === "gateway" || name === role ? role : `${role} ${name}`;
  return `create it with "taskmesh certs ${subject} --config <file>", using a config with "mesh": "${mesh}"`;
}

/** Undefined if the certificate has no mesh identity, or more than one. */
export function identityOf(
  certificate: Pick<X509Certificate, "subjectAltName">,
): CertifiedIdentity | undefined {
  const uris = parseAltNames(certificate.subjectAltName ?? "")
    .filter(({ kind, value }) => kind === "URI" && value.startsWith(SCHEME))
    .map(({ value }) => value);
  const [uri = "", ...others] = uris;
  const [, mesh, role, name] = IDENTITY.exec(uri) ?? [];
  const knownRole = CERTIFICATE_ROLES.find((candidate) => candidate === role);
  if (mesh === undefined || knownRole === undefined || name === undefined || others.length > 0) {
    return undefined;
  }
  return { mesh, role: knownRole, name };
}

/** The mesh that a built-in CA was created for. Undefined for any other CA. */
export function meshOfAuthority({ subject }: Pick<X509Certificate, "subject">): string | undefined {
  return /^CN=taskmesh ([a-z0-9][a-z0-9-]*) CA [0-9a-f]{8}$/.exec(subject)?.[1];
}

interface AltName {
  readonly kind: string;
  readonly value: string;
}

/** Parses a subjectAltName. Returns no names if any part of it is ambiguous. */
export function parseAltNames(text: string): readonly AltName[] {
  const names: AltName[] = [];
  let length = 0;
  for (const [entry, kind = "", value = ""] of text.matchAll(ALT_NAME)) {
    length += entry.length;
    names.push({ kind, value: value.startsWith('"') ? String(JSON.parse(value)) : value });
  }
  return length === text.length ? names : [];
}
