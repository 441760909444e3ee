// Where the parts of a mesh on this machine are, by its configuration.
import type { Config } from "../../platform/config/schema.js";
import { isWildcard, joinHostPort } from "../../contract/input/host-port.js";

export interface NodePlace {
  readonly id: string;
  readonly port: number;
}

/** The nodes that `up` starts: n1, n2, … on ports that count up. */
export function nodePlaces(config: Config): readonly NodePlace[] {
  return Array.from({ length: config.nodes.count }, (_, index) => ({
    id: `n${index + 1}`,
    port: config.nodes.grpcPort + index,
  }));
}

/** Address under which something that listens on `host` is reached from this machine. */
export function reachableHost(host: string): string {
  if (!isWildcard(host)) return host;
  return host.includes(":") ? "::1" : "127.0.0.1";
}

/** host:port of a node from this machine. */
export function nodeAddress({ nodes }: Config, port: number): string {
  return joinHostPort(reachableHost(nodes.host), port);
}

/** Port at which others reach a node that `up` starts: the advertised ones count up as its own do. */
export function advertisedPort({ nodes }: Config, { port }: NodePlace): number | undefined {
  const { advertise, grpcPort } = nodes;
  return advertise.port === undefined ? undefined : advertise.port + port - grpcPort;
}

/** Port of a node's metrics, where it is settled; they count up as the nodes' own ports do. */
export function metricsPort({ nodes, metrics }: Config, { port }: NodePlace): number | undefined {
  return metrics.enabled && metrics.port !== undefined
    ? metrics.port + port - nodes.grpcPort
    : undefined;
}

/** Environment variables with the ports of a node that follow from its place; others are left to the config. */
export function portSettings(config: Config, place: NodePlace): Readonly<Record<string, string>> {
  const advertised = advertisedPort(config, place);
  const metrics = metricsPort(config, place);
  return {
    ...(advertised === undefined ? {} : { TASKMESH_NODES_ADVERTISE_PORT: String(advertised) }),
    ...(metrics === undefined ? {} : { TASKMESH_METRICS_PORT: String(metrics) }),
  };
}

/** Base URL of the gateway from this machine. */
export function gatewayUrl(config: Config): string {
  const { gateway, tls } = config;
  const isSecure = tls.folder !== undefined || gateway.certificate !== undefined;
  const place = joinHostPort(reachableHost(gateway.host), gateway.port);
  return `${isSecure ? "https" : "http"}://${place}`;
}
