// Locates and reads a process's certificate, key and trusted CAs, and checks that they match.
import { createHash, createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import path from "node:path";
import type { Config } from "../../platform/config/schema.js";
import { readFailure } from "../access/secret-files.js";

/** Paths of PEM files. */
export interface KeyPairFiles {
  /** The certificate, followed by any intermediate CAs. */
  readonly certificate: string;
  readonly key: string;
}

export interface CertificateFiles extends KeyPairFiles {
  /** One or more trusted CAs. */
  readonly ca: string;
}

/** A certificate and its key, as read from their files. */
export interface KeyPair {
  /** Path of the certificate. */
  readonly file: string;
  /** Changes whenever any of the files does. */
  readonly fingerprint: string;
  readonly certificate: Buffer;
  readonly key: Buffer;
  /** The certificate, followed by its intermediate CAs. */
  readonly chain: readonly [X509Certificate, ...X509Certificate[]];
  /** The CA that the chain leads to, if known. */
  readonly authority?: X509Certificate;
}

export interface Certificates extends KeyPair {
  readonly ca: Buffer;
  /** Every CA in the file. */
  readonly trusted: readonly X509Certificate[];
  readonly authority: X509Certificate;
}

/** A process's role, and its ID if it is a node. */
export type CertificateOwner =
  | { readonly role: "node"; readonly id: string }
  | { readonly role: "gateway" }
  | { readonly role: "client" };

/** Returns the PEM content for a path or another name. */
export type ReadPem = (name: string) => Buffer;

const PEM_CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
/** Far larger than any CA bundle. */
const MAX_FILE_BYTES = 4 * 1_048_576;

/** The value of `{name}` in file names. */
export function fileNameOf(owner: CertificateOwner): string {
  return owner.role === "node" ? `node-${owner.id}` : owner.role;
}

/** The certificate files of a node, gateway or client. Undefined if TLS is not configured. */
export function certificateFiles(
  { tls }: Pick<Config, "tls">,
  owner: CertificateOwner,
): CertificateFiles | undefined {
  const { folder } = tls;
  if (folder === undefined) return undefined;
  const pathOf = (file: string): string =>
    path.resolve(folder, file.replaceAll("{name}", fileNameOf(owner)));
  return { ca: pathOf(tls.ca), certificate: pathOf(tls.certificate), key: pathOf(tls.key) };
}

/**
 * Reads a certificate and its key, and checks that they match.
 * @throws CertificateError
 */
export function readKeyPair(
  { certificate: file, key: keyFile }: KeyPairFiles,
  read: ReadPem = readPem,
): KeyPair {
  const certificate = read(file);
  const [leaf, ...intermediates] = parseCertificates(certificate, file);
  const key = read(keyFile);
  if (!isKeyOf(key, keyFile, leaf)) {
    throw new CertificateError(`${keyFile} is not the key of ${file}: renew both together`);
  }
  const fingerprint = fingerprintOf(certificate, key);
  return { file, fingerprint, certificate, key, chain: [leaf, ...intermediates] };
}

/**
 * Reads all files and checks that they match. Does not check the validity period.
 * @throws CertificateError
 */
export function readCertificates(files: CertificateFiles, read: ReadPem = readPem): Certificates {
  const pair = readKeyPair(files, read);
  const ca = read(files.ca);
  const trusted = parseCertificates(ca, files.ca);
  const authority = authorityOf(pair.chain, trusted);
  if (authority === undefined) {
    throw new CertificateError(
      `${files.certificate} was issued by none of the CAs in ${files.ca}: its issuer is ${quotedName(pair.chain[0].issuer)}. ` +
        "Use the CA file of the same mesh, or append the intermediate CAs to the certificate in order",
    );
  }
  const fingerprint = fingerprintOf(pair.certificate, pair.key, ca);
  return { ...pair, fingerprint, ca, trusted, authority };
}

/**
 * Whether the files still have the contents from which `certificates` were read.
 * @throws CertificateError
 */
export function isUnchanged(
  certificates: Certificates,
  files: CertificateFiles,
  read: ReadPem = readPem,
): boolean {
  const parts = ["certificate", "key", "ca"] as const;
  return parts.every((part) => read(files[part]).equals(certificates[part]));
}

/** Follows a certificate's chain to a trusted CA. */
function authorityOf(
  [first, ...intermediates]: readonly X509Certificate[],
  trusted: readonly X509Certificate[],
): X509Certificate | undefined {
  if (first === undefined) return undefined;
  const found = trusted.find((authority) => isIssuedBy(first, authority));
  if (found !== undefined) return found;
  const [next] = intermediates;
  return next !== undefined && isIssuedBy(first, next)
    ? authorityOf(intermediates, trusted)
    : undefined;
}

/** Maps certificates to the option names of Node.js. */
export function secureContextOptions({ ca, certificate, key }: Certificates) {
  return { ca, cert: certificate, key };
}

function fingerprintOf(...files: readonly Buffer[]): string {
  const hash = createHash("sha256");
  for (const file of files) hash.update(file).update("\0");
  return hash.digest("base64");
}

/** A distinguished name on one line, for messages. */
export function quotedName(name: string): string {
  return `"${name.replaceAll("\n", ", ")}"`;
}

/** Checks both the issuer's name and the signature. */
export function isIssuedBy(certificate: X509Certificate, authority: X509Certificate): boolean {
  return certificate.checkIssued(authority) && certificate.verify(authority.publicKey);
}

/** @throws CertificateError */
export function readPem(file: string): Buffer {
  let bytes: Buffer;
  try {
    bytes = readFileSync(file);
  } catch (error) {
    const remedy = 'see "taskmesh certs --help" to create it';
    throw new CertificateError(readFailure(file, error, remedy));
  }
  if (bytes.length <= MAX_FILE_BYTES) return bytes;
  throw new CertificateError(`${file} has ${bytes.length} bytes: too large for a certificate`);
}

/** @throws CertificateError if there is none */
export function parseCertificates(
  pem: Buffer,
  file: string,
): [X509Certificate, ...X509Certificate[]] {
  try {
    const found = pem.toString("latin1").match(PEM_CERTIFICATE) ?? [];
    const [first, ...intermediates] = found.map((text) => new X509Certificate(text));
    if (first !== undefined) return [first, ...intermediates];
  } catch {
    // Reported below.
  }
  throw new CertificateError(`${file} contains no valid PEM certificate`);
}

function isKeyOf(key: Buffer, file: string, certificate: X509Certificate): boolean {
  try {
    return certificate.checkPrivateKey(createPrivateKey(key));
  } catch {
    throw new CertificateError(`${file} contains no unencrypted PEM private key`);
  }
}

/** Thrown if certificates cannot be used. The message names the file and the remedy. */
export class CertificateError extends Error {
  override readonly name = "CertificateError";

  /** What a command prints before it exits. */
  get exitLine(): string {
    return this.message;
  }
}

// Describes certificates that are expired, about to expire or not yet valid.

const DAY_MS = 86_400_000;
const HOUR_MS = 3_600_000;
const MINUTE_MS = 60_000;
/** Warn when a third of the validity period remains, but no earlier than this before expiry. */
const WARN_MS = 30 * DAY_MS;
const WARN_SHARE = 1 / 3;

export interface Validity {
  /** Milliseconds since the epoch. */
  readonly fromMs: number;
  readonly toMs: number;
}

export function validityOf(certificate: Pick<X509Certificate, "validFrom" | "validTo">): Validity {
  return { fromMs: Date.parse(certificate.validFrom), toMs: Date.parse(certificate.validTo) };
}

/**
 * Returns a warning if a certificate is invalid now or expires soon, otherwise undefined.
 * @param subject such as "the certificate of n1"
 */
export function validityWarning(
  subject: string,
  { fromMs, toMs }: Validity,
  nowMs: number,
): string | undefined {
  if (nowMs < fromMs) {
    return `${subject} is not valid before ${formatDate(fromMs)}, ${formatDuration(fromMs - nowMs)} from now: check the system clock`;
  }
  const remainingMs = toMs - nowMs;
  if (remainingMs <= 0) {
    return `${subject} expired on ${formatDate(toMs)}, ${formatDuration(-remainingMs)} ago: renew it`;
  }
  if (remainingMs > Math.min(WARN_MS, (toMs - fromMs) * WARN_SHARE)) return undefined;
  return `${subject} expires in ${formatDuration(remainingMs)}, on ${formatDate(toMs)}: renew it`;
}

/** Formats a duration, such as "12 days", "5 hours" or "1 minute". */
export function formatDuration(ms: number): string {
  for (const [unitMs, unit] of [
    [DAY_MS, "day"],
    [HOUR_MS, "hour"],
  ] as const) {
    const count = Math.round(ms / unitMs);
    if (count > 1) return `${count} ${unit}s`;
  }
  const minutes = Math.max(1, Math.round(ms / MINUTE_MS));
  return minutes === 1 ? "1 minute" : `${minutes} minutes`;
}

function formatDate(ms: number): string {
  return new Date(ms).toISOString().replace(/:\d\d\.\d{3}Z$/, "Z");
}
