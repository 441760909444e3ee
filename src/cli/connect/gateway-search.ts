// Finds a gateway that responds, for a connection string or an admin folder. Both list only nodes, so this tries
// `gateway.port` on each of their hosts.
import { setTimeout as sleep } from "node:timers/promises";
import { joinHostPort } from "../../contract/input/host-port.js";
import type { ClusterJson } from "../../contract/resources/cluster.js";
import type { LoadedConfig } from "../../platform/config/load.js";
import type { Fetch } from "../../security/tls/gateway-fetch.js";
import { ExitError, exitLineOf, messageOf } from "../../tooling/exit.js";
import { channelOf, fetchOf, type ClientConfig } from "../../tooling/credentials.js";
import {
  type GatewayClient,
  gatewayClient,
  unreachableError,
} from "../../tooling/gateway-client.js";
import { gatewayUrl } from "../../tooling/local-addresses.js";
import { adminHosts } from "./mesh-addresses.js";
import { gatewayHostsOf } from "./named-mesh.js";

const PROBE_TIMEOUT_MS = 5_000;
/** How long an admin folder's own gateway may take to respond before another is preferred. */
const HEAD_START_MS = 1_000;
const PORT_REMEDY =
  "if the gateway has another port, set TASKMESH_GATEWAY_PORT; otherwise pass --url with --connection-string";

/** The candidates, in order of preference. */
export function gatewayUrlsOf(loaded: LoadedConfig & { readonly config: ClientConfig }): string[] {
  const { config, sourceOf } = loaded;
  const urlAt = (host: string, hasTls: boolean): string =>
    `${hasTls ? "https" : "http"}://${joinHostPort(host, config.gateway.port)}`;
  const { connection } = config;
  if (connection !== undefined)
    return gatewayHostsOf(connection).map((host) => urlAt(host, connection.tls !== undefined));
  // Like --url, a variable selects one machine.
  const hosts = sourceOf(["gateway", "host"]).kind === "environment" ? [] : adminHosts(loaded);
  return [...new Set([gatewayUrl(config), ...hosts.map((host) => urlAt(host, true))])];
}

/** Searches on the first request, and again after a request has failed. No request is sent twice. */
export function searchingGateway(
  config: ClientConfig,
  urls: readonly string[],
  token: string | undefined,
): GatewayClient {
  const [first = ""] = urls;
  const send = fetchOf(config, token);
  const search = async (): Promise<string> => {
    const url = await firstResponding(urls, send, config.connection === undefined);
    // With TLS, the handshake has already identified the mesh.
    if (url.startsWith("http:")) await requireSameMesh(url, send, config, token);
    return url;
  };
  let found: Promise<string> | undefined;
  return gatewayClient(first, async (target, init) => {
    const url = target instanceof Request ? target.url : String(target);
    if (!url.startsWith(`${first}/`)) return send(url, init);
    try {
      return await send((await (found ??= search())) + url.slice(first.length), init);
    } catch (error) {
      found = undefined;
      throw error;
    }
  });
}

async function firstResponding(
  urls: readonly string[],
  send: Fetch,
  isAdmin: boolean,
): Promise<string> {
  const others = new AbortController();
  const signal = AbortSignal.any([others.signal, AbortSignal.timeout(PROBE_TIMEOUT_MS)]);
  const probe = async (url: string): Promise<string> => {
    await (await send(`${url}/health/live`, { signal })).arrayBuffer();
    return url;
  };
  const [first = "", ...rest] = urls;
  const preferred = probe(first);
  const headStart = Promise.race([
    preferred,
    sleep(isAdmin ? HEAD_START_MS : 0, "", { ref: false }),
  ]).catch(() => "");
  try {
    return (await headStart) || (await Promise.any([preferred, ...rest.map(probe)]));
  } catch (failure) {
    const [error] = (failure as AggregateError).errors as unknown[];
    throw exitLineOf(error) === undefined
      ? unreachableError(
          first,
          error,
          isAdmin ? `none responds at ${rest.join(" or ")} either` : PORT_REMEDY,
        )
      : error;
  } finally {
    others.abort();
  }
}

/** A machine can run several meshes, so the gateway on the configured port may be another's. */
async function requireSameMesh(
  url: string,
  send: Fetch,
  config: ClientConfig,
  token: string | undefined,
): Promise<void> {
  const response = await send(`${url}/cluster`, { signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) });
  const cluster = (await response.json().catch(() => ({}))) as Partial<ClusterJson>;
  // The command's own request fails in the same way.
  if (!response.ok || cluster.meshId === (await meshIdOfNodes(config, token))) return;
  throw new ExitError(`the gateway at ${url} belongs to another mesh; ${PORT_REMEDY}`);
}

async function meshIdOfNodes(config: ClientConfig, token: string | undefined): Promise<unknown> {
  const { callOnce, methodNamed } = await import("./grpc-call.js");
  const method = methodNamed("mesh.v1.ClusterService/GetCluster");
  const channel = await channelOf(config, token);
  const calls = (config.connection?.nodes ?? []).map((address) =>
    callOnce({ address, channel }, method, { withoutCounts: true }, PROBE_TIMEOUT_MS),
  );
  try {
    return Reflect.get(await Promise.any(calls), "meshId");
  } catch (failure) {
    const [error] = (failure as AggregateError).errors as unknown[];
    throw new ExitError(`no node of the connection string responds: ${messageOf(error)}`);
  }
}
