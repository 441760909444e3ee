// The certificate and token that commands authenticate with.
import { existsSync } from "node:fs";
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { Config } from "../../platform/config/schema.js";
import type { Proofs } from "../../sdk/client/secured.js";
import { withTokenHeader } from "../../security/access/token-header.js";
import { certificateFiles, type Holder } from "../../security/tls/certificate-files.js";
import type { CertificateWatch } from "../../security/tls/certificate-watch.js";
import type { Fetch } from "../../security/tls/gateway-fetch.js";
import { ExitError, exitCode } from "../exit.js";

// What commands show to gateways and nodes, and whom they trust there.

type TlsConfig = Pick<Config, "mesh" | "tls" | "access" | "nodes">;

/**
 * For calls to nodes; undefined where there is nothing to show.
 * @param token given on the command line
 * @throws CertificateError, AccessError
 */
export async function channelOf(
  config: TlsConfig,
  token?: string,
): Promise<ChannelCredentials | undefined> {
  const shown = await tokenOf(config, token);
  if (config.tls.folder === undefined) return channelWith(undefined, shown, config);
  const { nodeChannel } = await import("../../security/tls/grpc-credentials.js");
  return channelWith(nodeChannel(await ownCertificate(config)), shown, config);
}

/**
 * For calls to a gateway; certificate and token are read where they are first needed.
 * @param token given on the command line
 */
export function fetchOf(config: TlsConfig, token?: string): Fetch {
  let looked: Promise<string | undefined> | undefined;
  const shown = (): Promise<string | undefined> => (looked ??= tokenOf(config, token));
  return withTokenHeader(securedFetch(config), shown, config.tls.insecure);
}

/**
 * For a connection that the SDK opens. With TLS, it needs the certificate of a client.
 * @param token given on the command line
 */
export async function proofsOf(config: TlsConfig, token?: string): Promise<Proofs> {
  const tls = certificateFiles(config, { role: "client" });
  return { tls, token: await tokenOf(config, token), insecure: config.tls.insecure };
}

function securedFetch(config: TlsConfig): Fetch {
  if (config.tls.folder === undefined) return fetch;
  let secured: Promise<Fetch> | undefined;
  return async (url, init) => {
    if (new URL(url instanceof Request ? url.url : url).protocol === "http:")
      return fetch(url, init);
    secured ??= secure(config);
    return (await secured)(url, init);
  };
}

async function secure(config: TlsConfig): Promise<Fetch> {
  const { gatewayFetch } = await import("../../security/tls/gateway-fetch.js");
  const certificates = await ownCertificate(config);
  return certificates === undefined ? fetch : gatewayFetch(() => certificates.current, config.mesh);
}

/** That of a client; on a machine that has none, that of the node or the gateway there. */
async function ownCertificate(config: TlsConfig): Promise<CertificateWatch | undefined> {
  const { watchCertificates } = await import("../../security/tls/certificate-watch.js");
  const { id } = config.nodes;
  const holders: readonly Holder[] = [
    { role: "client" },
    ...(id === undefined ? [] : [{ role: "node", id } as const]),
    { role: "gateway" },
  ];
  const found = holders.find((holder) =>
    existsSync(certificateFiles(config, holder)?.certificate ?? ""),
  );
  return watchCertificates(config, found ?? { role: "client" });
}

// The token that commands show: named on the command line or in the environment, else that of the mesh itself where
// this machine has it, as its processes do.

/** What is printable and has no space: anything else is no header either. */
const TOKEN = /^[\x21-\x7e]{1,8192}$/;

/** @param given by `--token`. @throws ExitError, AccessError for a token that is none */
async function tokenOf(
  { access }: Pick<Config, "access">,
  given?: string,
): Promise<string | undefined> {
  const { TASKMESH_TOKEN: fromEnvironment, TASKMESH_TOKEN_FILE: file } = process.env;
  const token = given ?? (fromEnvironment === "" ? undefined : fromEnvironment);
  if (token !== undefined) {
    if (TOKEN.test(token)) return token;
    throw new ExitError(
      "the token is malformed: pass it exactly as it was printed",
      exitCode.usage,
    );
  }
  const { meshTokenFile } = access;
  const isHere = meshTokenFile !== undefined && existsSync(meshTokenFile);
  const place = file === undefined || file === "" ? (isHere ? meshTokenFile : undefined) : file;
  if (place === undefined) return undefined;
  const { readToken } = await import("../../security/access/token-file.js");
  return readToken(place);
}

/** Shows it to nodes. */
async function channelWith(
  channel: ChannelCredentials | undefined,
  token: string | undefined,
  { tls }: Pick<Config, "tls">,
): Promise<ChannelCredentials | undefined> {
  if (token === undefined) return channel;
  const { withToken } = await import("../../security/access/token-credentials.js");
  return withToken(channel, { token: () => token, insecure: tls.insecure });
}
