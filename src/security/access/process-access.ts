// Holds the credentials that a node or gateway presents to nodes, and its access control for incoming calls.
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { Config } from "../../platform/config/schema.js";
import type { CertificateWatch } from "../tls/certificate-watch.js";
import { nodeChannelCredentials } from "../tls/grpc-credentials.js";
import { AuditLog } from "./audit-log.js";
import { CallRateLimiter } from "./rate-limits.js";
import { KnownTokens } from "./known-tokens.js";
import { readRevocations } from "./revocation-file.js";
import { withToken } from "./token-credentials.js";
import type { JwtVerifier } from "./jwt-verifier.js";
import { readToken } from "./token-file.js";
import { type FileLog, WatchedFile } from "./secret-files.js";

export interface AccessOptions {
  /** The process name, such as "gateway" or "node-n1". */
  readonly name: string;
  readonly config: Pick<Config, "access" | "nodes" | "tls">;
  /** Undefined without TLS. */
  readonly certificates: CertificateWatch | undefined;
  readonly log: FileLog;
}

/** @throws AccessError if a configured file cannot be used */
export async function openAccess(options: AccessOptions): Promise<ProcessAccess> {
  const { config, log } = options;
  const { jwt } = config.access;
  if (jwt === undefined) return new ProcessAccess(options, undefined);
  // Loaded on demand.
  const { JwtVerifier } = await import("./jwt-verifier.js");
  return new ProcessAccess(options, new JwtVerifier(jwt, log));
}

export class ProcessAccess {
  /** Undefined if token authentication is off. */
  readonly tokens: KnownTokens | undefined;
  readonly rateLimiter: CallRateLimiter;
  /** Undefined if auditing is off. */
  readonly audit: AuditLog | undefined;
  readonly #meshToken: WatchedFile<string> | undefined;
  readonly #certificates: CertificateWatch | undefined;
  readonly #insecure: boolean;

  /**
   * @param jwtVerifier set if an identity provider's tokens are accepted
   * @throws AccessError
   */
  constructor(
    { name, config, certificates, log }: AccessOptions,
    jwtVerifier: JwtVerifier | undefined,
  ) {
    const { tokensFile: file, meshTokenFile, auditFolder: folder } = config.access;
    const { auditFileBytes: maxBytes, auditFiles: files, callsPerSecond } = config.access;
    this.#certificates = certificates;
    this.#insecure = config.tls.insecure;
    if (meshTokenFile !== undefined && certificates === undefined) {
      this.#meshToken = new WatchedFile({ file: meshTokenFile, read: readToken, log });
    }
    this.tokens =
      file === undefined
        ? undefined
        : new KnownTokens({
            file,
            jwtVerifier,
            log,
            revokedIds: readRevocations(config.nodes.dataDir),
          });
    this.rateLimiter = new CallRateLimiter(callsPerSecond);
    this.audit =
      folder === undefined ? undefined : new AuditLog({ folder, name, maxBytes, files, log });
  }

  /** The current problem with the files, if any. */
  get problem(): string | undefined {
    return this.tokens?.problem ?? this.#meshToken?.problem;
  }

  /** Creates credentials for one channel to a node. Undefined if there are none to present. */
  channel(): ChannelCredentials | undefined {
    const tlsCredentials = nodeChannelCredentials(this.#certificates);
    const meshToken = this.#meshToken;
    if (meshToken === undefined) return tlsCredentials;
    return withToken(tlsCredentials, { token: () => meshToken.current, insecure: this.#insecure });
  }

  /** Stops watching the files and closes the audit log. */
  close(): void {
    this.tokens?.close();
    this.#meshToken?.close();
    this.audit?.close();
  }
}
