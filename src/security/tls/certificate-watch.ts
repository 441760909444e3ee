// Reloads a process's certificates when their files change. Mismatched files are reported and the last valid
// ones stay in use, so no caller is rejected while files are being replaced.
import type { X509Certificate } from "node:crypto";
import { createSecureContext, type SecureContext } from "node:tls";
import type { Config } from "../../platform/config/schema.js";
import { ageTrouble, validityOf } from "./certificate-age.js";
import {
  certificateFiles,
  type CertificateFiles,
  type Certificates,
  type Holder,
  type KeyPair,
  readCertificates,
  CertificateError,
  isIssuedBy,
  quotedName,
} from "./certificate-files.js";
import { identityOf, identityWords, makingWords } from "./identity.js";

/**
 * Polls three small files, because Kubernetes replaces secrets through symlinks, which file system watches
 * miss.
 */
const LOOK_MS = 5_000;
/** Interval at which a persistent problem is logged again. */
const REMIND_MS = 86_400_000;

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
  readonly lookMs?: number | undefined;
}

/** Watches a certificate, its key and any files that are read with them. */
export class KeyPairWatch<Pair extends KeyPair = KeyPair> {
  readonly #options: WatchOptions<Pair>;
  readonly #listeners = new Set<() => void>();
  readonly #troubleListeners = new Set<() => void>();
  readonly #timer: NodeJS.Timeout;
  #current: Pair;
  /** Why the current files were rejected. */
  #rejected: string | undefined;
  /**
   * The error from the last poll. It is reported only if it repeats, because files briefly mismatch while being
   * replaced.
   */
  #doubt: string | undefined;
  #told: { readonly text: string; readonly atMs: number } | undefined;

  /**
   * Reads the files.
   * @throws CertificateError if they cannot be used
   */
  constructor(options: WatchOptions<Pair>) {
    this.#options = options;
    this.#current = options.read();
    this.#tellTrouble();
    this.#timer = setInterval(() => this.look(), options.lookMs ?? LOOK_MS).unref();
  }

  get current(): Pair {
    return this.#current;
  }

  /** When the certificate or its CA expires, in milliseconds since the epoch. */
  get expiresAtMs(): number {
    const { chain, authority } = this.#current;
    return Math.min(...[...chain, authority ?? chain[0]].map((one) => validityOf(one).toMs));
  }

  /** A problem that an operator must fix, if any. */
  get trouble(): string | undefined {
    const { file, chain, authority } = this.#current;
    const nowMs = Date.now();
    return (
      this.#rejected ??
      ageTrouble(`the certificate ${file}`, validityOf(chain[0]), nowMs) ??
      (authority && ageTrouble(`the CA of ${file}`, validityOf(authority), nowMs))
    );
  }

  /** Calls `listener` when `current` changes. */
  onChange(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** Calls `listener` when `trouble` changes or clears. */
  onTrouble(listener: () => void): void {
    this.#troubleListeners.add(listener);
  }

  /** Reloads the files immediately. */
  look(): void {
    try {
      const next = this.#options.read();
      this.#rejected = this.#doubt = undefined;
      if (next.fingerprint !== this.#current.fingerprint) this.#take(next);
    } catch (error) {
      if (!(error instanceof CertificateError)) throw error;
      if (this.#doubt === error.message) {
        this.#rejected = `${error.message}; the previous certificate is still in use`;
      }
      this.#doubt = error.message;
    }
    this.#tellTrouble();
  }

  /** Stops polling. */
  close(): void {
    clearInterval(this.#timer);
    this.#listeners.clear();
    this.#troubleListeners.clear();
  }

  #take(next: Pair): void {
    this.#current = next;
    const until = new Date(this.expiresAtMs).toISOString();
    this.#options.log?.info(`reloaded ${next.file}, valid until ${until}`);
    for (const listener of [...this.#listeners]) listener();
  }

  #tellTrouble(): void {
    const { trouble } = this;
    const atMs = performance.now();
    // Ignore the remaining time, which changes between polls.
    const text = trouble?.replaceAll(/\d+ (day|hour|minute)s?/g, "");
    const isNews = text !== this.#told?.text;
    if (!isNews && atMs - (this.#told?.atMs ?? atMs) < REMIND_MS) return;
    this.#told = text === undefined ? undefined : { text, atMs };
    if (trouble !== undefined) this.#options.log?.warn(trouble);
    for (const listener of isNews ? this.#troubleListeners : []) listener();
  }
}

export interface CertificateWatchOptions extends Omit<WatchOptions<Certificates>, "read"> {
  /** Name of the mesh. */
  readonly mesh: string;
  /** The identity that the certificate must have. */
  readonly holder: Holder;
  readonly files: CertificateFiles;
  /** Whether the process also accepts connections with this certificate. Default: false. */
  readonly isServer?: boolean;
}

/** Watches a process's mesh certificate and trusted CAs. */
export class CertificateWatch extends KeyPairWatch<Certificates> {
  readonly mesh: string;
  #context: { readonly of: Certificates; readonly context: SecureContext } | undefined;

  /** @throws CertificateError if the files cannot be used */
  constructor(options: CertificateWatchOptions) {
    super({ ...options, read: checkedReader(options) });
    this.mesh = options.mesh;
  }

  /** The TLS context for new outgoing connections. */
  get context(): SecureContext {
    const { current } = this;
    if (this.#context?.of !== current) {
      const { ca, certificate: cert, key } = current;
      this.#context = { of: current, context: createSecureContext({ ca, cert, key }) };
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
  holder,
  files,
  isServer = false,
  log,
}: CertificateWatchOptions): () => Certificates {
  const usages: readonly KeyUsage[] = isServer ? ["serverAuth", "clientAuth"] : ["clientAuth"];
  let checkedFingerprint: string | undefined;
  return () => {
    const certificates = readOwn(mesh, holder, files);
    if (certificates.fingerprint === checkedFingerprint) return certificates;
    const problem = handshakeProblem(certificates, files.ca, usages);
    if (problem !== undefined) {
      if (holder.role !== "client") throw new CertificateError(problem);
      if (log === undefined) process.emitWarning(problem, "CertificateWarning");
      else log.warn(problem);
    }
    checkedFingerprint = certificates.fingerprint;
    return certificates;
  };
}

function readOwn(mesh: string, holder: Holder, files: CertificateFiles): Certificates {
  const certificates = readCertificates(files);
  const identity = identityOf(certificates.chain[0]);
  const isOwn =
    identity?.mesh === mesh &&
    // A client may also use a node's certificate.
    (holder.role === "client" || identity.role === holder.role) &&
    (holder.role !== "node" || identity.name === holder.id);
  if (isOwn) return certificates;
  const wanted = holder.role === "node" ? `node ${holder.id}` : `a ${holder.role}`;
  const found = identity === undefined ? "an unknown identity" : identityWords(identity);
  const remedy = makingWords({
    mesh,
    role: holder.role,
    name: holder.role === "node" ? holder.id : holder.role,
  });
  throw new CertificateError(
    `${files.certificate} is the certificate of ${found}, not of ${wanted} of mesh ${mesh}: ${remedy}`,
  );
}

/**
 * Watches a process's certificates. Undefined if TLS is not configured.
 * @throws CertificateError
 */
export function watchCertificates(
  config: Pick<Config, "mesh" | "tls"> & Partial<Pick<Config, "gateway">>,
  holder: Holder,
  log?: CertificateLog,
): CertificateWatch | undefined {
  const files = certificateFiles(config, holder);
  const isServer =
    holder.role === "node" ||
    (holder.role === "gateway" && config.gateway?.certificate === undefined);
  return files && new CertificateWatch({ mesh: config.mesh, holder, files, isServer, log });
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
