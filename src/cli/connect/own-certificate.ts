// What commands show to gateways and nodes, and whom they trust there.
import { existsSync } from "node:fs";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { withTokenHeader } from "../../security/access/token-header.js";
import type { Config } from "../../platform/config/schema.js";
import { certificateFiles, type Holder } from "../../security/tls/certificate-files.js";
import type { CertificateWatch } from "../../security/tls/certificate-watch.js";
import type { Fetch } from "../../security/tls/gateway-fetch.js";
import { channelWith, tokenOf } from "./own-token.js";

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
