// Who the holder of a certificate is: a URI among its names says the mesh, the role and the name.
import type { X509Certificate } from "node:crypto";

export const CERTIFICATE_ROLES = ["node", "gateway", "client"] as const;

export type CertificateRole = (typeof CERTIFICATE_ROLES)[number];

export interface CertifiedIdentity {
  readonly mesh: string;
  readonly role: CertificateRole;
  /** Id of a node; any name of others. */
  readonly name: string;
}

/** Names of nodes, gateways and clients alike. */
export const CERTIFIED_NAME = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;

const SCHEME = "taskmesh://";
const IDENTITY =
  /^taskmesh:\/\/([a-z0-9][a-z0-9-]{0,62})\/(node|gateway|client)\/([A-Za-z0-9][A-Za-z0-9._-]{0,62})$/;
/** One name of a list as Node.js writes it: what may be mistaken for several is a JSON string. */
const LISTED_NAME = /(?:^|, )([A-Za-z][A-Za-z0-9 ]*):("(?:[^"\\]|\\.)*"|[^",]*)(?=, |$)/gy;

/** `taskmesh://<mesh>/<role>/<name>` */
export function identityUri({ mesh, role, name }: CertifiedIdentity): string {
  return `${SCHEME}${mesh}/${role}/${name}`;
}

/** As a phrase: "node n1 of mesh shop". */
export function identityWords({ mesh, role, name }: CertifiedIdentity): string {
  return `${role} ${name} of mesh ${mesh}`;
}

/** How to make the certificate that somebody should have, as a phrase behind a colon. */
export function makingWords({ mesh, role, name }: CertifiedIdentity): string {
  // Gateways have none, and a client needs none.
  const who = role === "gateway" || name === role ? role : `${role} ${name}`;
  return `create it with "taskmesh certs ${who} --config <file>", using a config with "mesh": "${mesh}"`;
}

/** Undefined of a certificate that says nothing of a mesh, or speaks for more than one holder. */
export function identityOf(
  certificate: Pick<X509Certificate, "subjectAltName">,
): CertifiedIdentity | undefined {
  const uris = namesIn(certificate.subjectAltName ?? "")
    .filter(({ kind, value }) => kind === "URI" && value.startsWith(SCHEME))
    .map(({ value }) => value);
  const [uri = "", ...others] = uris;
  const [, mesh, role, name] = IDENTITY.exec(uri) ?? [];
  const known = CERTIFICATE_ROLES.find((one) => one === role);
  if (mesh === undefined || known === undefined || name === undefined || others.length > 0) {
    return undefined;
  }
  return { mesh, role: known, name };
}

interface ListedName {
  readonly kind: string;
  readonly value: string;
}

/** The names of a subjectAltName; none where any part of it cannot be told apart. */
export function namesIn(text: string): readonly ListedName[] {
  const names: ListedName[] = [];
  let length = 0;
  for (const [listed, kind = "", value = ""] of text.matchAll(LISTED_NAME)) {
    length += listed.length;
    names.push({ kind, value: value.startsWith('"') ? String(JSON.parse(value)) : value });
  }
  return length === text.length ? names : [];
}
