// The certificate and token that commands authenticate with.
import { existsSync } from "node:fs";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { isConnectionString, TOKEN_PATTERN } from "../contract/input/connection-string.js";
import { mayBeSecret } from "../contract/input/secret-text.js";
import type { Config } from "../platform/config/schema.js";
import type { StringOptions } from "../sdk/client/connection-string.js";
import type { Credentials } from "../sdk/client/credentials.js";
import { withTokenHeader } from "../security/access/token-header.js";
import type { ClientTls } from "../security/tls/application-tls.js";
import { certificateFiles, type CertificateOwner } from "../security/tls/certificate-files.js";
import type { Fetch } from "../security/tls/gateway-fetch.js";
import { usageError } from "./exit.js";

/** A command's configuration. With `connection`, its addresses and credentials do not apply. */
export type ClientConfig = Config & { readonly connection?: StringOptions | undefined };

type TlsConfig = Pick<ClientConfig, "mesh" | "tls" | "access" | "nodes" | "connection">;

/**
 * Credentials for calls to nodes. Undefined if there is neither TLS nor a token.
 * @param token from the command line
 * @throws CertificateError, AccessError
 */
export async function channelOf(
  config: TlsConfig,
  token?: string,
): Promise<ChannelCredentials | undefined> {
  const accessToken = await tokenOf(config, token);
  let channel: ChannelCredentials | undefined;
  if (usesTls(config)) {
    const { nodeChannelCredentials } = await import("../security/tls/grpc-credentials.js");
    channel = nodeChannelCredentials(await loadTls(config));
  }
  if (accessToken === undefined) return channel;
  const { withToken } = await import("../security/access/token-credentials.js");
  return withToken(channel, { token: () => accessToken, insecure: allowsPlaintext(config) });
}

/**
 * A `fetch` for calls to a gateway. It reads the certificate and token on first use.
 * @param token from the command line
 */
export function fetchOf(config: TlsConfig, token?: string): Fetch {
  let cachedToken: Promise<string | undefined> | undefined;
  const accessToken = (): Promise<string | undefined> => (cachedToken ??= tokenOf(config, token));
  return withTokenHeader(lazyTlsFetch(config), accessToken, allowsPlaintext(config));
}

/**
 * Credentials for an SDK connection.
 * @param token from the command line
 */
export async function sdkCredentialsOf(config: TlsConfig, token?: string): Promise<Credentials> {
  const { connection } = config;
  const tls =
    connection === undefined ? certificateFiles(config, { role: "client" }) : connection.tls;
  return { tls, token: await tokenOf(config, token), insecure: allowsPlaintext(config) };
}

function usesTls({ connection, tls }: TlsConfig): boolean {
  return (connection === undefined ? tls.folder : connection.tls) !== undefined;
}

function allowsPlaintext({ connection, tls }: TlsConfig): boolean {
  return (connection ?? tls).insecure;
}

function lazyTlsFetch(config: TlsConfig): Fetch {
  if (!usesTls(config)) return fetch;
  let tlsFetch: Promise<Fetch> | undefined;
  return async (url, init) => {
    if (new URL(url instanceof Request ? url.url : url).protocol === "http:")
      return fetch(url, init);
    tlsFetch ??= createTlsFetch(config);
    return (await tlsFetch)(url, init);
  };
}

async function createTlsFetch(config: TlsConfig): Promise<Fetch> {
  const { gatewayFetch } = await import("../security/tls/gateway-fetch.js");
  const certificates = await loadTls(config);
  return certificates === undefined
    ? fetch
    : gatewayFetch(() => certificates.current, certificates.mesh);
}

async function loadTls(config: TlsConfig): Promise<ClientTls | undefined> {
  const tls = config.connection?.tls;
  if (tls === undefined) return ownCertificate(config);
  const { loadApplicationTls } = await import("../security/tls/application-tls.js");
  return loadApplicationTls(tls);
}

/** Uses the client certificate, or falls back to that of the local node or gateway. */
async function ownCertificate(config: TlsConfig): Promise<ClientTls | undefined> {
  const { watchCertificates } = await import("../security/tls/certificate-watch.js");
  const { id } = config.nodes;
  const owners: readonly CertificateOwner[] = [
    { role: "client" },
    ...(id === undefined ? [] : [{ role: "node", id } as const]),
    { role: "gateway" },
  ];
  const found = owners.find((owner) =>
    existsSync(certificateFiles(config, owner)?.certificate ?? ""),
  );
  return watchCertificates(config, found ?? { role: "client" });
}

// Commands use the token from the command line, the connection string or the environment. They fall back to the mesh's own token if
// this machine has it.

/**
 * @param fromOption the value of `--token`
 * @throws ExitError, AccessError for a malformed token
 */
async function tokenOf(
  { access, connection }: TlsConfig,
  fromOption?: string,
): Promise<string | undefined> {
  if (connection !== undefined && fromOption === undefined) return connection.token;
  const { TASKMESH_TOKEN: fromEnvironment, TASKMESH_TOKEN_FILE: file } = process.env;
  const token = fromOption ?? (fromEnvironment === "" ? undefined : fromEnvironment);
  if (token !== undefined) {
    if (isConnectionString(token))
      throw usageError(
        "the token is a connection string: pass it as --connection-string or TASKMESH_CONNECTION_STRING",
      );
    if (TOKEN_PATTERN.test(token)) return token;
    throw usageError("the token is malformed: pass it exactly as it was printed");
  }
  const { meshTokenFile } = access;
  const hasMeshToken = meshTokenFile !== undefined && existsSync(meshTokenFile);
  const tokenFile =
    file === undefined || file === "" ? (hasMeshToken ? meshTokenFile : undefined) : file;
  if (tokenFile === undefined) return undefined;
  // Later messages quote the path.
  if (mayBeSecret(tokenFile) && !existsSync(tokenFile))
    throw usageError("TASKMESH_TOKEN_FILE names no file: put a token itself in TASKMESH_TOKEN");
  const { readToken } = await import("../security/access/token-file.js");
  return readToken(tokenFile);
}
