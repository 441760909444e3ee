// A private CA for one mesh. Creates the CA certificate and issues node, gateway and client certificates. Only
// the certificate commands import it, because its dependencies take half a second to load.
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
import { createPrivateKey, KeyObject, randomBytes, webcrypto } from "node:crypto";
import { isIP } from "node:net";
import { type CertifiedIdentity, identityUri } from "./identity.js";

const KEY_ALGORITHM = { name: "ECDSA", namedCurve: "P-256" } as const;
const SIGNATURE_ALGORITHM = { name: "ECDSA", hash: "SHA-256" } as const;
/** Certificates are backdated to allow for clocks that are behind the issuing machine's. */
const BACKDATE_MS = 3_600_000;
const SERIAL_BYTES = 16;
/** Digits of the serial number to include in a CA's name. */
const SERIAL_DIGITS_IN_NAME = 8;

/** PEM-encoded. */
export interface IssuedCertificate {
  readonly certificate: string;
  readonly key: string;
}

export interface ValidityPeriod {
  /** Milliseconds since the epoch. */
  readonly fromMs: number;
  readonly toMs: number;
}

/** A validity period that ends `days` from now. */
export function daysFromNow(days: number): ValidityPeriod {
  const nowMs = Date.now();
  return { fromMs: nowMs - BACKDATE_MS, toMs: nowMs + days * 86_400_000 };
}

/**
 * Creates a CA with a unique name, because OpenSSL tries only one of two trusted CAs with the same name.
 * @param mesh the mesh name
 */
export async function createAuthority(
  mesh: string,
  period: ValidityPeriod,
): Promise<IssuedCertificate> {
  const keys = await newKeys();
  const serialNumber = newSerial();
  const certificate = await X509CertificateGenerator.createSelfSigned({
    ...validity(period),
    serialNumber,
    name: `CN=taskmesh ${mesh} CA ${serialNumber.slice(0, SERIAL_DIGITS_IN_NAME)}`,
    signingAlgorithm: SIGNATURE_ALGORITHM,
    keys,
    extensions: [
      new BasicConstraintsExtension(true, 0, true),
      new KeyUsagesExtension(KeyUsageFlags.keyCertSign | KeyUsageFlags.cRLSign, true),
      await SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  return pemOf(certificate, keys.privateKey);
}

/**
 * Issues a certificate.
 * @param hosts the host names and IP addresses that it is valid for
 */
export async function issueCertificate(
  authority: IssuedCertificate,
  identity: CertifiedIdentity,
  hosts: readonly string[],
  period: ValidityPeriod,
): Promise<IssuedCertificate> {
  const keys = await newKeys();
  const issuer = new X509Certificate(authority.certificate);
  const isServer = identity.role !== "client";
  // Clients that can only verify a host name, such as Python and Prometheus, rely on the name `<role>.<mesh>`.
  const allHosts = new Set(isServer ? [...hosts, `${identity.role}.${identity.mesh}`] : hosts);
  const names: JsonGeneralName[] = [
    { type: "url", value: identityUri(identity) },
    ...Array.from(allHosts, (host): JsonGeneralName => ({
      type: isIP(host) ? "ip" : "dns",
      value: host,
    })),
  ];
  const certificate = await X509CertificateGenerator.create({
    ...validity(period),
    serialNumber: newSerial(),
    subject: `CN=${identity.name}, OU=${identity.role}, O=${identity.mesh}`,
    issuer: issuer.subject,
    signingKey: await importPrivateKey(authority.key),
    publicKey: keys.publicKey,
    signingAlgorithm: SIGNATURE_ALGORITHM,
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
  return pemOf(certificate, keys.privateKey);
}

function validity({ fromMs, toMs }: ValidityPeriod) {
  return { notBefore: new Date(fromMs), notAfter: new Date(toMs) };
}

/** Serial numbers must be positive (RFC 5280). */
function newSerial(): string {
  const bytes = randomBytes(SERIAL_BYTES);
  bytes[0] = ((bytes[0] ?? 0) & 0x7f) | 0x40;
  return bytes.toString("hex");
}

function newKeys(): Promise<webcrypto.CryptoKeyPair> {
  return webcrypto.subtle.generateKey(KEY_ALGORITHM, true, ["sign", "verify"]);
}

function pemOf(certificate: X509Certificate, privateKey: webcrypto.CryptoKey): IssuedCertificate {
  const key = KeyObject.from(privateKey).export({ format: "pem", type: "pkcs8" });
  return { certificate: `${certificate.toString("pem")}\n`, key };
}

function importPrivateKey(pem: string): Promise<webcrypto.CryptoKey> {
  const bytes = createPrivateKey(pem).export({ format: "der", type: "pkcs8" });
  return webcrypto.subtle.importKey("pkcs8", bytes, KEY_ALGORITHM, false, ["sign"]);
}
