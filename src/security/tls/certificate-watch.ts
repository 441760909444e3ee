// Reloads a process's certificates when their files change. Mismatched files are reported and the last valid
// ones stay in use, so no caller is rejected while files are being replaced.
import type { X509Certificate } from "node:crypto";
import { createSecureContext, type SecureContext } from "node:tls";
import type { Config } from "../../platform/config/schema.js";
import {
  validityWarning,
  validityOf,
  certificateFiles,
  type CertificateFiles,
  type Certificates,
  type CertificateOwner,
  type KeyPair,
  readCertificates,
  CertificateError,
  isIssuedBy,
  isUnchanged,
  quotedName,
  type ReadPem,
} from "./certificate-files.js";
import { identityOf, describeIdentity, creationHint } from "./identity.js";
import { POLL_INTERVAL_MS } from "../access/secret-files.js";

/** Interval at which a persistent problem is logged again. */
const REMINDER_INTERVAL_MS = 86_400_000;

/** The logging interface of this module. A pino logger satisfies it. */
export interface CertificateLog {
  info(message: string): void;
  warn(message: string): void;
  error(message: string): void;
}

export interface WatchOptions<Pair extends KeyPair> {
  /**
   * Reads the files.
   * @throws CertificateError
   */
  readonly read: () => Pair;
  readonly log?: CertificateLog | undefined;
  /** Poll interval. Default: 5,000. */
  readonly checkIntervalMs?: number | undefined;
}

/** Watches a certificate, its key and any files that are read with them. */
export class KeyPairWatch<Pair extends KeyPair = KeyPair> {
  readonly #options: WatchOptions<Pair>;
  readonly #listeners = new Set<() => void>();
  readonly #problemListeners = new Set<() => void>();
  readonly #timer: NodeJS.Timeout;
  #current: Pair;
  /** Why the current files were rejected. */
  #rejectionReason: string | undefined;
  /**
   * The error from the last poll. It is reported only if it repeats, because files briefly mismatch while being
   * replaced.
   */
  #lastError: string | undefined;
  #lastReported: { readonly text: string; readonly atMs: number } | undefined;

  /**
   * Reads the files.
   * @throws CertificateError if they cannot be used
   */
  constructor(options: WatchOptions<Pair>) {
    this.#options = options;
    this.#current = options.read();
    this.#reportProblem();
    this.#timer = setInterval(
      () => this.poll(),
      options.checkIntervalMs ?? POLL_INTERVAL_MS,
    ).unref();
  }

  get current(): Pair {
    return this.#current;
  }

  /** When the certificate or its CA expires, in milliseconds since the epoch. */
  get expiresAtMs(): number {
    const { chain, authority } = this.#current;
    return Math.min(
      ...[...chain, authority ?? chain[0]].map((certificate) => validityOf(certificate).toMs),
    );
  }

  /** A problem that an operator must fix, if any. */
  get problem(): string | undefined {
    const { file, chain, authority } = this.#current;
    const nowMs = Date.now();
    return (
      this.#rejectionReason ??
      validityWarning(`the certificate ${file}`, validityOf(chain[0]), nowMs) ??
      (authority && validityWarning(`the CA of ${file}`, validityOf(authority), nowMs))
    );
  }

  /** Calls `listener` when `current` changes. */
  onChange(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** Calls `listener` when `problem` changes or clears. */
  onProblem(listener: () => void): void {
    this.#problemListeners.add(listener);
  }

  /** Reloads the files immediately. */
  poll(): void {
    try {
      const next = this.#options.read();
      this.#rejectionReason = this.#lastError = undefined;
      if (next.fingerprint !== this.#current.fingerprint) this.#replaceCurrent(next);
    } catch (error) {
      if (!(error instanceof CertificateError)) throw error;
      if (this.#lastError === error.message) {
        this.#rejectionReason = `${error.message}; the previous certificate is still in use`;
      }
      this.#lastError = error.message;
    }
    this.#reportProblem();
  }

  /** Stops polling. */
  close(): void {
    clearInterval(this.#timer);
    this.#listeners.clear();
    this.#problemListeners.clear();
  }

  #replaceCurrent(next: Pair): void {
    this.#current = next;
    const until = new Date(this.expiresAtMs).toISOString();
    this.#options.log?.info(`reloaded ${next.file}, valid until ${until}`);
    for (const listener of [...this.#listeners]) listener();
  }

  #reportProblem(): void {
    const { problem } = this;
    const atMs = performance.now();
    // Ignore the remaining time, which changes between polls.
    const text = problem?.replaceAll(/\d+ (day|hour|minute)s?/g, "");
    const hasChanged = text !== this.#lastReported?.text;
    if (!hasChanged && atMs - (this.#lastReported?.atMs ?? atMs) < REMINDER_INTERVAL_MS) return;
    this.#lastReported = text === undefined ? undefined : { text, atMs };
    if (problem !== undefined) this.#options.log?.warn(problem);
    for (const listener of hasChanged ? this.#problemListeners : []) listener();
  }
}

export interface CertificateWatchOptions extends Omit<WatchOptions<Certificates>, "read"> {
  /** Name of the mesh. */
  readonly mesh: string;
  /** The identity that the certificate must have. */
  readonly owner: CertificateOwner;
  readonly files: CertificateFiles;
  /** Default: reads the file. */
  readonly readPem?: ReadPem;
  /** Whether the process also accepts connections with this certificate. Default: false. */
  readonly isServer?: boolean;
}

/** Watches a process's mesh certificate and trusted CAs. */
export class CertificateWatch extends KeyPairWatch<Certificates> {
  readonly mesh: string;
  #context: { readonly certificates: Certificates; readonly context: SecureContext } | undefined;

  /** @throws CertificateError if the files cannot be used */
  constructor(options: CertificateWatchOptions) {
    super({ ...options, read: checkedReader(options) });
    this.mesh = options.mesh;
  }

  /** The TLS context for new outgoing connections. */
  get context(): SecureContext {
    const { current } = this;
    if (this.#context?.certificates !== current) {
      const { ca, certificate: cert, key } = current;
      this.#context = { certificates: current, context: createSecureContext({ ca, cert, key }) };
    }
    return this.#context.context;
  }
}

/**
 * Nodes and gateways reject a certificate that would fail in a handshake. A client only gets a warning, because it
 * may authenticate with a token instead.
 */
function checkedReader({
  mesh,
  owner,
  files,
  readPem,
  isServer = false,
  log,
}: CertificateWatchOptions): () => Certificates {
  const usages: readonly KeyUsage[] = isServer ? ["serverAuth", "clientAuth"] : ["clientAuth"];
  let checked: Certificates | undefined;
  return () => {
    // Parsing the files again would take most of an idle worker's CPU time.
    if (checked !== undefined && isUnchanged(checked, files, readPem)) return checked;
    const certificates = readOwnCertificates(mesh, owner, files, readPem);
    const problem = handshakeProblem(certificates, files.ca, usages);
    if (problem !== undefined) {
      if (owner.role !== "client") throw new CertificateError(problem);
      if (log === undefined) process.emitWarning(problem, "CertificateWarning");
      else log.warn(problem);
    }
    checked = certificates;
    return certificates;
  };
}

function readOwnCertificates(
  mesh: string,
  owner: CertificateOwner,
  files: CertificateFiles,
  readPem: ReadPem | undefined,
): Certificates {
  const certificates = readCertificates(files, readPem);
  const identity = identityOf(certificates.chain[0]);
  const matchesOwner =
    identity?.mesh === mesh &&
    // A client may also use a node's certificate.
    (owner.role === "client" || identity.role === owner.role) &&
    (owner.role !== "node" || identity.name === owner.id);
  if (matchesOwner) return certificates;
  const expected = owner.role === "node" ? `node ${owner.id}` : `a ${owner.role}`;
  const found = identity === undefined ? "an unknown identity" : describeIdentity(identity);
  const remedy = creationHint({
    mesh,
    role: owner.role,
    name: owner.role === "node" ? owner.id : owner.role,
  });
  throw new CertificateError(
    `${files.certificate} is the certificate of ${found}, not of ${expected} of mesh ${mesh}: ${remedy}`,
  );
}

/**
 * Watches a process's certificates. Undefined if TLS is not configured.
 * @throws CertificateError
 */
export function watchCertificates(
  config: Pick<Config, "mesh" | "tls"> & Partial<Pick<Config, "gateway">>,
  owner: CertificateOwner,
  log?: CertificateLog,
): CertificateWatch | undefined {
  const files = certificateFiles(config, owner);
  const isServer =
    owner.role === "node" ||
    (owner.role === "gateway" && config.gateway?.certificate === undefined);
  return files && new CertificateWatch({ mesh: config.mesh, owner, files, isServer, log });
}

// Finds the mistakes in a certificate chain that OpenSSL reports only during a handshake, and often only to the peer.

const USAGES = {
  serverAuth: { oid: "1.3.6.1.5.5.7.3.1", purpose: "accept TLS connections" },
  clientAuth: { oid: "1.3.6.1.5.5.7.3.2", purpose: "authenticate to nodes over TLS" },
} as const;

export type KeyUsage = keyof typeof USAGES;

/** Why a peer with the same CA file would reject the certificate, with the remedy; undefined if no cause is found. */
function handshakeProblem(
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
    const offender = path.find((certificate) => !allows(certificate, oid));
    if (offender === undefined) continue;
    const subject =
      offender === chain[0] ? file : `the CA ${quotedName(offender.subject)} of ${file}`;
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
  // Deno returns the basic key usage instead.
  if ("deno" in process.versions) return true;
  return keyUsage?.includes(oid) ?? true;
}
