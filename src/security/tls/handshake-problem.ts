// Finds the mistakes in a certificate chain that OpenSSL reports only during a handshake, and often only to the peer.
import type { X509Certificate } from "node:crypto";
import { type Certificates, isIssuedBy, quotedName } from "./certificate-files.js";

const USAGES = {
  serverAuth: { oid: "1.3.6.1.5.5.7.3.1", purpose: "accept TLS connections" },
  clientAuth: { oid: "1.3.6.1.5.5.7.3.2", purpose: "authenticate to nodes over TLS" },
} as const;

export type KeyUsage = keyof typeof USAGES;

/** Why a peer with the same CA file would reject the certificate, with the remedy; undefined if no cause is found. */
export function handshakeProblem(
  certificates: Certificates,
  caFile: string,
  usages: readonly KeyUsage[],
): string | undefined {
  const { file, chain, trusted, authority } = certificates;
  const path = pathToRoot(chain[0], [...trusted, ...chain], trusted);
  if (path === undefined) {
    return (
      `${caFile} has no root CA for ${file}, and TLS does not trust an intermediate CA alone: ` +
      `add ${quotedName(authority.issuer)} and every CA above it`
    );
  }
  for (const usage of usages) {
    const { oid, purpose } = USAGES[usage];
    const lacking = path.find((certificate) => !allows(certificate, oid));
    if (lacking === undefined) continue;
    const subject =
      lacking === chain[0] ? file : `the CA ${quotedName(lacking.subject)} of ${file}`;
    return `${subject} lacks the extended key usage ${usage}, which is needed to ${purpose}: reissue it with ${usages.join(" and ")}`;
  }
  return undefined;
}

/** The certificate and its issuers, up to a self-signed certificate in `trusted`. */
function pathToRoot(
  certificate: X509Certificate,
  candidates: readonly X509Certificate[],
  trusted: readonly X509Certificate[],
): readonly X509Certificate[] | undefined {
  if (certificate.subject === certificate.issuer && trusted.includes(certificate))
    return [certificate];
  // CAs that cross-sign each other form a cycle, so each is used once.
  const others = candidates.filter((other) => other !== certificate);
  for (const issuer of others.filter((other) => isIssuedBy(certificate, other))) {
    const rest = pathToRoot(issuer, others, trusted);
    if (rest !== undefined) return [certificate, ...rest];
  }
  return undefined;
}

/** Node.js calls the extended key usage `keyUsage`. A certificate without that extension allows every usage. */
function allows(
  { keyUsage }: { readonly keyUsage?: readonly string[] | undefined },
  oid: string,
): boolean {
  return keyUsage?.includes(oid) ?? true;
}
