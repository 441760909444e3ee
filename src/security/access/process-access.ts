// What a node or a gateway shows to the nodes that it calls, and asks of those who call it.
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { Config } from "../../platform/config/schema.js";
import type { CertificateWatch } from "../tls/certificate-watch.js";
import { nodeChannel } from "../tls/grpc-credentials.js";
import { AuditLog } from "./audit-log.js";
import { CallRates } from "./rate-limits.js";
import { KnownTokens } from "./known-tokens.js";
import { withToken } from "./token-credentials.js";
import type { SignedTokens } from "./signed-tokens.js";
import { readToken } from "./token-file.js";
import { type FileLog, WatchedFile } from "./secret-files.js";

/** What a process shows, and asks of its callers. */
export interface AccessOptions {
  /** Of the process: "gateway", or "node-n1". */
  readonly name: string;
  readonly config: Pick<Config, "access" | "tls">;
  /** Undefined where there is no TLS. */
  readonly certificates: CertificateWatch | undefined;
  readonly log: FileLog;
}

/** @throws AccessError where a file that the configuration names cannot be used */
export async function openAccess(options: AccessOptions): Promise<ProcessAccess> {
  const { config, log } = options;
  const { jwt } = config.access;
  if (jwt === undefined) return new ProcessAccess(options, undefined);
  // Loaded where it is used.
  const { SignedTokens } = await import("./signed-tokens.js");
  return new ProcessAccess(options, new SignedTokens(jwt, log));
}

export class ProcessAccess {
  /** Undefined where callers have no tokens. */
  readonly tokens: KnownTokens | undefined;
  readonly rates: CallRates;
  /** Undefined where nobody writes down who has changed what. */
  readonly audit: AuditLog | undefined;
  readonly #ownToken: WatchedFile<string> | undefined;
  readonly #certificates: CertificateWatch | undefined;
  readonly #insecure: boolean;

  /** @param signed where an identity provider's tokens count. @throws AccessError */
  constructor(
    { name, config, certificates, log }: AccessOptions,
    signed: SignedTokens | undefined,
  ) {
    const { tokensFile: file, meshTokenFile, auditFolder: folder } = config.access;
    const { auditFileBytes: maxBytes, auditFiles: files, callsPerSecond } = config.access;
    this.#certificates = certificates;
    this.#insecure = config.tls.insecure;
    if (meshTokenFile !== undefined && certificates === undefined) {
      this.#ownToken = new WatchedFile({ file: meshTokenFile, read: readToken, log });
    }
    this.tokens = file === undefined ? undefined : new KnownTokens({ file, signed, log });
    this.rates = new CallRates(callsPerSecond);
    this.audit =
      folder === undefined ? undefined : new AuditLog({ folder, name, maxBytes, files, log });
  }

  /** What is wrong with the files; undefined while all is well. */
  get trouble(): string | undefined {
    return this.tokens?.trouble ?? this.#ownToken?.trouble;
  }

  /** For calls to nodes, new ones for each channel; undefined where there is nothing to show. */
  channel(): ChannelCredentials | undefined {
    const secured = nodeChannel(this.#certificates);
    const own = this.#ownToken;
    if (own === undefined) return secured;
    return withToken(secured, { token: () => own.current, insecure: this.#insecure });
  }

  /** Looks at the files no more. */
  close(): void {
    this.tokens?.close();
    this.#ownToken?.close();
    this.audit?.close();
  }
}
