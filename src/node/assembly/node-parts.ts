// The components of a node that belongs to a mesh.
import type { ProcessAccess } from "../../security/access/process-access.js";
import type { Config } from "../../platform/config/schema.js";
import type { NodeRecord } from "../../platform/discovery/records.js";
import type { RegistryWriter } from "../../platform/discovery/registry-writer.js";
import type { Registry } from "../../platform/discovery/registry.js";
import { isWildcard, joinHostPort } from "../../contract/input/host-port.js";
import type { LocalLinks } from "../../rpc/links/local-links.js";
import type { Clocks } from "../../queue/log-time/clocks.js";
import type { RaftStorage } from "../../raft/index.js";
import type { NodeKeys } from "../../security/encryption/node-keys.js";
import type { Keyring } from "../../security/encryption/keyring.js";
import type { DiskWatch } from "../fitness/disk-watch.js";
import type { Instruments } from "../metrics/instruments.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { CertificateWatch } from "../../security/tls/certificate-watch.js";
import type { HandlerRegistry } from "../../worker/attempts/executor/handler-registry.js";
import type { HostSupervisor } from "../../worker/supervision/host-supervisor.js";
import type { AssignmentLogLevel } from "../tracing/assignment-log.js";
import type { NodeSpans } from "../tracing/node-spans.js";
import type { NodeRedis } from "../context/node-redis.js";

export interface NodeParts {
  readonly config: Config;
  readonly id: string;
  readonly port: number;
  readonly meshId: string;
  /** The node's registry record. */
  readonly description: Omit<NodeRecord, "meshId" | "draining">;
  readonly handlers: HandlerRegistry;
  /** Set if the user has a handler module. */
  readonly host: HostSupervisor | undefined;
  readonly storage: RaftStorage;
  readonly disk: DiskWatch;
  /** Whether `taskmesh server` checks the machine for this node. */
  readonly isSupervised: boolean;
  readonly redis: NodeRedis;
  readonly registry: Registry;
  readonly writer: RegistryWriter;
  /** Set if link fault injection is enabled. */
  readonly links: LocalLinks | undefined;
  readonly clocks: Clocks;
  /** Set if tracing is on. */
  readonly spans: NodeSpans | undefined;
  /** Set if metrics are enabled. */
  readonly instruments: Instruments | undefined;
  /** Set if TLS is on. */
  readonly certificates: CertificateWatch | undefined;
  readonly access: ProcessAccess;
  /** Encryption keys for the input and output of handlers. */
  readonly keys: NodeKeys;
  readonly keyring: Keyring;
  readonly logger: Logger;
  readonly assignmentLogLevel: AssignmentLogLevel;
}

/**
 * The host:port at which other nodes and the gateway reach this node. It is the listen address unless
 * `nodes.advertise` overrides it.
 * @param port the listen port
 */
export function advertisedAddress({ nodes }: Pick<Config, "nodes">, port: number): string {
  const { host, advertise } = nodes;
  return joinHostPort(advertise.host ?? host, advertise.port ?? port);
}

/**
 * The host:port of a node's metrics. A wildcard host is replaced by the node's advertised host.
 * @param port the metrics port
 */
export function metricsAddress(
  { nodes, metrics }: Pick<Config, "nodes" | "metrics">,
  port: number,
): string {
  const { host } = metrics;
  return joinHostPort(isWildcard(host) ? (nodes.advertise.host ?? nodes.host) : host, port);
}
