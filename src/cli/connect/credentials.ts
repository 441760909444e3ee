// The certificate and token that commands authenticate with.
import { existsSync } from "node:fs";
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { Config } from "../../platform/config/schema.js";
import type { Credentials } from "../../sdk/client/credentials.js";
import { withTokenHeader } from "../../security/access/token-header.js";
import { certificateFiles, type CertificateOwner } from "../../security/tls/certificate-files.js";
import type { CertificateWatch } from "../../security/tls/certificate-watch.js";
import type { Fetch } from "../../security/tls/gateway-fetch.js";
import { usageError } from "../exit.js";

type TlsConfig = Pick<Config, "mesh" | "tls" | "access" | "nodes">;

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
  if (config.tls.folder !== undefined) {
    const { nodeChannelCredentials } = await import("../../security/tls/grpc-credentials.js");
    channel = nodeChannelCredentials(await ownCertificate(config));
  }
  if (accessToken === undefined) return channel;
  const { withToken } = await import("../../security/access/token-credentials.js");
  return withToken(channel, { token: () => accessToken, insecure: config.tls.insecure });
}

/**
 * A `fetch` for calls to a gateway. It reads the certificate and token on first use.
 * @param token from the command line
 */
export function fetchOf(config: TlsConfig, token?: string): Fetch {
  let cachedToken: Promise<string | undefined> | undefined;
  const accessToken = (): Promise<string | undefined> => (cachedToken ??= tokenOf(config, token));
  return withTokenHeader(lazyTlsFetch(config), accessToken, config.tls.insecure);
}

/**
 * Credentials for an SDK connection. With TLS, it needs a client certificate.
 * @param token from the command line
 */
export async function sdkCredentialsOf(config: TlsConfig, token?: string): Promise<Credentials> {
  const tls = certificateFiles(config, { role: "client" });
  return { tls, token: await tokenOf(config, token), insecure: config.tls.insecure };
}

function lazyTlsFetch(config: TlsConfig): Fetch {
  if (config.tls.folder === undefined) return fetch;
  let tlsFetch: Promise<Fetch> | undefined;
  return async (url, init) => {
    if (new URL(url instanceof Request ? url.url : url).protocol === "http:")
      return fetch(url, init);
    tlsFetch ??= createTlsFetch(config);
    return (await tlsFetch)(url, init);
  };
}

async function createTlsFetch(config: TlsConfig): Promise<Fetch> {
  const { gatewayFetch } = await import("../../security/tls/gateway-fetch.js");
  const certificates = await ownCertificate(config);
  return certificates === undefined ? fetch : gatewayFetch(() => certificates.current, config.mesh);
}

/** Uses the client certificate, or falls back to that of the local node or gateway. */
async function ownCertificate(config: TlsConfig): Promise<CertificateWatch | undefined> {
  const { watchCertificates } = await import("../../security/tls/certificate-watch.js");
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

// Commands use the token from the command line or the environment. They fall back to the mesh's own token if
// this machine has it.

/** Printable ASCII without spaces, so that the token is valid in a header. */
const TOKEN_PATTERN = /^[\x21-\x7e]{1,8192}$/;

/**
 * @param fromOption the value of `--token`
 * @throws ExitError, AccessError for a malformed token
 */
async function tokenOf(
  { access }: Pick<Config, "access">,
  fromOption?: string,
): Promise<string | undefined> {
  const { TASKMESH_TOKEN: fromEnvironment, TASKMESH_TOKEN_FILE: file } = process.env;
  const token = fromOption ?? (fromEnvironment === "" ? undefined : fromEnvironment);
  if (token !== undefined) {
    if (TOKEN_PATTERN.test(token)) return token;
    throw usageError("the token is malformed: pass it exactly as it was printed");
  }
  const { meshTokenFile } = access;
  const hasMeshToken = meshTokenFile !== undefined && existsSync(meshTokenFile);
  const tokenFile =
    file === undefined || file === "" ? (hasMeshToken ? meshTokenFile : undefined) : file;
  if (tokenFile === undefined) return undefined;
  const { readToken } = await import("../../security/access/token-file.js");
  return readToken(tokenFile);
}
