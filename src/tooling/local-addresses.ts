// Derives the local addresses of the mesh's components from the configuration.
import type { Config } from "../platform/config/schema.js";
import { isWildcard, joinHostPort } from "../contract/input/host-port.js";

export interface LocalNode {
  readonly id: string;
  readonly port: number;
}

/** The nodes that `up` starts: n1, n2, … on consecutive ports. */
export function localNodes(config: Config): readonly LocalNode[] {
  return Array.from({ length: config.nodes.count }, (_, index) => ({
    id: `n${index + 1}`,
    port: config.nodes.grpcPort + index,
  }));
}

/** The address at which this machine reaches a server that listens on `host`. */
export function reachableHost(host: string): string {
  if (!isWildcard(host)) return host;
  return host.includes(":") ? "::1" : "127.0.0.1";
}

/** The host:port at which this machine reaches a node. */
export function nodeAddress({ nodes }: Config, port: number): string {
  return joinHostPort(reachableHost(nodes.host), port);
}

/**
 * The advertised port of a node that `up` starts. Advertised ports are consecutive, like the listening ports.
 */
export function advertisedPort({ nodes }: Config, { port }: LocalNode): number | undefined {
  const { advertise, grpcPort } = nodes;
  return advertise.port === undefined ? undefined : advertise.port + port - grpcPort;
}

/** A node's metrics port, if one is configured. Metrics ports are consecutive, like the gRPC ports. */
export function metricsPort({ nodes, metrics }: Config, { port }: LocalNode): number | undefined {
  return metrics.enabled && metrics.port !== undefined
    ? metrics.port + port - nodes.grpcPort
    : undefined;
}

/** Environment variables for the ports that depend on a node's position. Other ports come from the config. */
export function portSettings(config: Config, node: LocalNode): Readonly<Record<string, string>> {
  const advertised = advertisedPort(config, node);
  const metrics = metricsPort(config, node);
  return {
    ...(advertised === undefined ? {} : { TASKMESH_NODES_ADVERTISE_PORT: String(advertised) }),
    ...(metrics === undefined ? {} : { TASKMESH_METRICS_PORT: String(metrics) }),
  };
}

/** The base URL at which this machine reaches the gateway. */
export function gatewayUrl(config: Config): string {
  const { gateway, tls } = config;
  const isSecure = tls.folder !== undefined || gateway.certificate !== undefined;
  const address = joinHostPort(reachableHost(gateway.host), gateway.port);
  return `${isSecure ? "https" : "http"}://${address}`;
}
