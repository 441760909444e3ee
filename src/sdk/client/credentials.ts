// Builds an application's credentials from a certificate, a token or both. The required modules are loaded on
// demand.
import { existsSync } from "node:fs";
import type { ChannelCredentials } from "@grpc/grpc-js";
import {
  isConnectionString,
  MESH_NAME,
  TOKEN_PATTERN,
} from "../../contract/input/connection-string.js";
import { mayBeSecret } from "../../contract/input/secret-text.js";
import type { CertificateSource, ClientTls } from "../../security/tls/application-tls.js";
import type { Fetch } from "../../security/tls/gateway-fetch.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import {
  type Rule,
  validateOptions,
  isString,
  requireOptions,
  STRING,
} from "../../rpc/calls/option-rules.js";

/** A token, or a token file that is reloaded when it changes. */
export type TokenOption = string | { readonly file: string };

/** Credentials for authenticating to the mesh. */
export interface Credentials {
  /**
   * The TLS certificate directory, or `{ca, certificate, key, mesh}` with paths or PEM text. With a
   * token, `ca` is enough. Files are reloaded when they change.
   */
  readonly tls?: CertificateSource | undefined;
  /** A token created by `taskmesh tokens add`, or the `{file}` that contains it. */
  readonly token?: TokenOption | undefined;
  /** Allows sending the token to other machines in plaintext, without TLS. Default: false. */
  readonly insecure?: boolean | undefined;
}

const PEM: Rule = [isPem, "must be a path, or PEM text as a string or Buffer"];
const MESH: Rule = [
  (value) => isString(value) && MESH_NAME.test(value),
  "must be the name of a mesh",
];
const TLS_RULES = { ca: PEM, certificate: PEM, key: PEM, mesh: MESH };

export interface LoadedCredentials {
  /** Default: no TLS. */
  readonly channel: ChannelCredentials | undefined;
  /** For calls to a gateway. */
  readonly fetch: () => Promise<Fetch>;
  /** Stops watching the files. */
  close(): void;
}

/** @throws RefusedError "invalid_field" */
export async function loadCredentials({
  tls,
  token,
  insecure,
}: Credentials): Promise<LoadedCredentials> {
  const certificates = tls === undefined ? undefined : await loadCertificates(tls);
  const tokenSource = token === undefined ? undefined : await loadToken(token);
  const getFetch = async (): Promise<Fetch> => {
    const baseFetch = certificates === undefined ? fetch : await tlsFetchOf(certificates);
    if (tokenSource === undefined) return baseFetch;
    const { withTokenHeader } = await import("../../security/access/token-header.js");
    return withTokenHeader(baseFetch, () => Promise.resolve(tokenSource.current()), insecure);
  };
  return {
    channel: await channelOf(certificates, tokenSource?.current, insecure),
    fetch: getFetch,
    close: () => {
      certificates?.close();
      tokenSource?.close();
    },
  };
}

async function channelOf(
  certificates: ClientTls | undefined,
  token: (() => string) | undefined,
  insecure: boolean | undefined,
): Promise<ChannelCredentials | undefined> {
  if (certificates === undefined && token === undefined) return undefined;
  const { nodeChannelCredentials } = await import("../../security/tls/grpc-credentials.js");
  const channel = nodeChannelCredentials(certificates);
  if (token === undefined) return channel;
  const { withToken } = await import("../../security/access/token-credentials.js");
  return withToken(channel, { token, insecure });
}

async function tlsFetchOf(certificates: ClientTls): Promise<Fetch> {
  const { gatewayFetch } = await import("../../security/tls/gateway-fetch.js");
  return gatewayFetch(() => certificates.current, certificates.mesh);
}

function isPem(value: unknown): boolean {
  return isString(value) || value instanceof Uint8Array;
}

async function loadCertificates(tls: CertificateSource): Promise<ClientTls> {
  if (!isPem(tls)) validateOptions(TLS_RULES, tls, "tls.");
  const { loadApplicationTls } = await import("../../security/tls/application-tls.js");
  try {
    return loadApplicationTls(tls);
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    throw invalidField("tls", `cannot be used: ${reason}`, error);
  }
}

interface TokenSource {
  readonly current: () => string;
  readonly close: () => void;
}

async function loadToken(source: TokenOption): Promise<TokenSource> {
  if (isString(source)) {
    if (isConnectionString(source))
      throw invalidField("token", "is a connection string: pass it as connectionString");
    const token = source.trim();
    if (!TOKEN_PATTERN.test(token))
      throw invalidField("token", "is not a valid token: pass it exactly as it was printed");
    return { current: () => token, close: () => undefined };
  }
  const rules = { file: STRING };
  validateOptions(rules, source, "token.");
  requireOptions(rules, source, "file");
  // Later messages quote the path.
  if (mayBeSecret(source.file) && !existsSync(source.file))
    throw invalidField(
      "token",
      "names a file that does not exist: pass a token itself as a string",
    );
  const { readToken } = await import("../../security/access/token-file.js");
  const { WatchedFile } = await import("../../security/access/secret-files.js");
  try {
    const watched = new WatchedFile({ file: source.file, read: readToken });
    // The previous token can be revoked before the next periodic check.
    const current = (): string => {
      watched.poll();
      return watched.current;
    };
    return { current, close: () => watched.close() };
  } catch (error) {
    throw invalidField("token", error instanceof Error ? error.message : String(error), error);
  }
}
