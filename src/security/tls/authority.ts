// A private CA for one mesh: makes its certificate, and those of nodes, gateways and clients. Loaded by the
// commands that make certificates alone, as what it stands on takes half a second.
import "reflect-metadata";
import {
  AuthorityKeyIdentifierExtension,
  BasicConstraintsExtension,
  ExtendedKeyUsage,
  ExtendedKeyUsageExtension,
  type JsonGeneralName,
  KeyUsageFlags,
  KeyUsagesExtension,
  SubjectAlternativeNameExtension,
  SubjectKeyIdentifierExtension,
  X509Certificate,
  X509CertificateGenerator,
} from "@peculiar/x509";
import { randomBytes, webcrypto } from "node:crypto";
import { isIP } from "node:net";
import { type CertifiedIdentity, identityUri } from "./identity.js";

const KEYS = { name: "ECDSA", namedCurve: "P-256" } as const;
const SIGNATURE = { name: "ECDSA", hash: "SHA-256" } as const;
/** For clocks that are behind that of the machine on which it is made. */
const EARLIER_MS = 3_600_000;
const SERIAL_BYTES = 16;
/** Of the serial number, in the name of a CA. */
const NAMED_DIGITS = 8;

/** In PEM. */
export interface IssuedCertificate {
  readonly certificate: string;
  readonly key: string;
}

export interface Span {
  /** Milliseconds since the epoch. */
  readonly fromMs: number;
  readonly toMs: number;
}

/** Valid for so many days from now on. */
export function daysFromNow(days: number): Span {
  const nowMs = Date.now();
  return { fromMs: nowMs - EARLIER_MS, toMs: nowMs + days * 86_400_000 };
}

/**
 * Makes a CA. Its name is its own: of two that are trusted and called the same, OpenSSL tries one.
 * @param mesh that it is for, by its name
 */
export async function createAuthority(mesh: string, span: Span): Promise<IssuedCertificate> {
  const keys = await newKeys();
  const serialNumber = newSerial();
  const certificate = await X509CertificateGenerator.createSelfSigned({
    ...validity(span),
    serialNumber,
    name: `CN=taskmesh ${mesh} CA ${serialNumber.slice(0, NAMED_DIGITS)}`,
    signingAlgorithm: SIGNATURE,
    keys,
    extensions: [
      new BasicConstraintsExtension(true, 0, true),
      new KeyUsagesExtension(KeyUsageFlags.keyCertSign | KeyUsageFlags.cRLSign, true),
      await SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  return { certificate: pemOf(certificate), key: await pemOfKey(keys.privateKey) };
}

/**
 * Makes a certificate.
 * @param hosts names and IP addresses by which its holder is called
 */
export async function issueCertificate(
  authority: IssuedCertificate,
  identity: CertifiedIdentity,
  hosts: readonly string[],
  span: Span,
): Promise<IssuedCertificate> {
  const keys = await newKeys();
  const issuer = new X509Certificate(authority.certificate);
  const isServer = identity.role !== "client";
  // Clients that can only verify a host name, such as Python and Prometheus, rely on this one.
  const allHosts = new Set(isServer ? [...hosts, `${identity.role}.${identity.mesh}`] : hosts);
  const names: JsonGeneralName[] = [
    { type: "url", value: identityUri(identity) },
    ...Array.from(allHosts, (host): JsonGeneralName => ({
      type: isIP(host) ? "ip" : "dns",
      value: host,
    })),
  ];
  const certificate = await X509CertificateGenerator.create({
    ...validity(span),
    serialNumber: newSerial(),
    subject: `CN=${identity.name}, OU=${identity.role}, O=${identity.mesh}`,
    issuer: issuer.subject,
    signingKey: await privateKeyIn(authority.key),
    publicKey: keys.publicKey,
    signingAlgorithm: SIGNATURE,
    extensions: [
      new BasicConstraintsExtension(false, undefined, true),
      new KeyUsagesExtension(KeyUsageFlags.digitalSignature, true),
      new ExtendedKeyUsageExtension([
        ExtendedKeyUsage.clientAuth,
        ...(isServer ? [ExtendedKeyUsage.serverAuth] : []),
      ]),
      new SubjectAlternativeNameExtension(names),
      await AuthorityKeyIdentifierExtension.create(issuer.publicKey),
    ],
  });
  return { certificate: pemOf(certificate), key: await pemOfKey(keys.privateKey) };
}

function validity({ fromMs, toMs }: Span) {
  return { notBefore: new Date(fromMs), notAfter: new Date(toMs) };
}

/** Positive, as RFC 5280 has it. */
function newSerial(): string {
  const bytes = randomBytes(SERIAL_BYTES);
  bytes[0] = ((bytes[0] ?? 0) & 0x7f) | 0x40;
  return bytes.toString("hex");
}

function newKeys(): Promise<webcrypto.CryptoKeyPair> {
  return webcrypto.subtle.generateKey(KEYS, true, ["sign", "verify"]);
}

function pemOf(certificate: X509Certificate): string {
  return `${certificate.toString("pem")}\n`;
}

async function pemOfKey(key: webcrypto.CryptoKey): Promise<string> {
  const bytes = Buffer.from(await webcrypto.subtle.exportKey("pkcs8", key));
  const lines = bytes.toString("base64").match(/.{1,64}/g) ?? [];
  return ["-----BEGIN PRIVATE KEY-----", ...lines, "-----END PRIVATE KEY-----", ""].join("\n");
}

function privateKeyIn(pem: string): Promise<webcrypto.CryptoKey> {
  const base64 = pem.replaceAll(/-----[^-]+-----|\s/g, "");
  const bytes = Buffer.from(base64, "base64");
  return webcrypto.subtle.importKey("pkcs8", bytes, KEYS, false, ["sign"]);
}
