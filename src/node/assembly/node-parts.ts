// What a node is made of, once it belongs to a mesh.
import type { ProcessAccess } from "../../security/access/process-access.js";
import type { Config } from "../../platform/config/schema.js";
import type { NodeRecord } from "../../platform/discovery/records.js";
import type { RegistryWriter } from "../../platform/discovery/registry-writer.js";
import type { Registry } from "../../platform/discovery/registry.js";
import { isWildcard, joinHostPort } from "../../contract/input/host-port.js";
import type { OwnLinks } from "../../rpc/links/own-links.js";
import type { Clocks } from "../../queue/log-time/clocks.js";
import type { RaftStorage } from "../../raft/index.js";
import type { NodeKeys } from "../../security/encryption/node-keys.js";
import type { Seals } from "../../security/encryption/seals.js";
import type { Instruments } from "../metrics/instruments.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { CertificateWatch } from "../../security/tls/certificate-watch.js";
import type { HandlerRegistry } from "../../worker/attempts/handler-registry.js";
import type { HostSupervisor } from "../../worker/supervision/host-supervisor.js";
import type { NodeSpans } from "../tracing/node-spans.js";
import type { NodeRedis } from "./node-redis.js";

export interface NodeParts {
  readonly config: Config;
  readonly id: string;
  readonly port: number;
  readonly meshId: string;
  /** What the node says of itself. */
  readonly description: Omit<NodeRecord, "meshId" | "draining">;
  readonly handlers: HandlerRegistry;
  /** Where there is a module of the user's. */
  readonly host: HostSupervisor | undefined;
  readonly storage: RaftStorage;
  readonly redis: NodeRedis;
  readonly registry: Registry;
  readonly writer: RegistryWriter;
  /** Where links may be impaired on purpose. */
  readonly links: OwnLinks | undefined;
  readonly clocks: Clocks;
  /** Where this node traces. */
  readonly spans: NodeSpans | undefined;
  /** Undefined where nobody reads the node's metrics. */
  readonly instruments: Instruments | undefined;
  /** Where there is TLS. */
  readonly certificates: CertificateWatch | undefined;
  readonly access: ProcessAccess;
  /** For what handlers are given and give back. */
  readonly keys: NodeKeys;
  readonly seals: Seals;
  readonly logger: Logger;
}

/**
 * Where a node is reached, host:port, for the other nodes and the gateway: where it listens, unless `nodes.advertise` says otherwise.
 * @param port that it listens on
 */
export function advertisedAddress({ nodes }: Pick<Config, "nodes">, port: number): string {
  const { host, advertise } = nodes;
  return joinHostPort(advertise.host ?? host, advertise.port ?? port);
}

/**
 * Where a node's metrics are read, host:port: on every address of the machine where it is reached itself.
 * @param port that they are served at
 */
export function metricsAddress(
  { nodes, metrics }: Pick<Config, "nodes" | "metrics">,
  port: number,
): string {
  const { host } = metrics;
  return joinHostPort(isWildcard(host) ? (nodes.advertise.host ?? nodes.host) : host, port);
}
