// Assembles the gateway. It starts and stops the registry watch, the mesh client and the HTTP server together.
import { setMaxListeners } from "node:events";
import type { AddressInfo } from "node:net";
import { hostname } from "node:os";
import type { FastifyInstance } from "fastify";
import { isWildcard } from "../contract/input/host-port.js";
import { openAccess } from "../security/access/process-access.js";
import type { TokenFollowerOptions } from "../security/access/token-follower.js";
import { BindFailed, PortTaken } from "../rpc/transport/errors.js";
import { LinkControl } from "../rpc/links/link-control.js";
import type { Config } from "../platform/config/schema.js";
import { Registry } from "../platform/discovery/registry.js";
import { GATEWAY_PEER } from "../rpc/links/link-rule.js";
import { createLinkTable, type LinkTable } from "../rpc/links/link-table.js";
import { LocalLinks } from "../rpc/links/local-links.js";
import { endpointOf } from "../platform/redis/endpoint.js";
import { TopologyReader } from "../platform/redis/topology.js";
import { logField, type Logger } from "../platform/telemetry/logger.js";
import { openTracing } from "../platform/tracing/open-tracing.js";
import type { Tracing } from "../platform/tracing/tracing.js";
import { STOP_GRACE_MS } from "./http/fixed-limits.js";
import { GatewayCertificates } from "./gateway-certificates.js";
import { MeshClient } from "../rpc/calls/mesh-client.js";
import { Overview } from "./overview/overview.js";
import type { ProcessControl } from "./process-control.js";
import { buildServer } from "./server.js";
import type { SubmissionSpans } from "./submissions/submission-spans.js";

/** Used if no Redis is configured. */
const DEFAULT_REDIS_URL = "redis://127.0.0.1:6379";

export interface GatewayOptions {
  readonly config: Config;
  readonly logger: Logger;
  /** Injected link faults, shared with nodes. Default: `config.chaos`. */
  readonly links?: LinkTable;
  /** Set if the process that started this gateway also runs the nodes. */
  readonly processes?: ProcessControl | undefined;
}

export interface RunningGateway {
  readonly host: string;
  readonly port: number;
  /** Ends long polls, lets other requests finish for up to 4 s, and closes. */
  stop(): Promise<void>;
}

/**
 * Starts a gateway. It is listening once this resolves, even if the nodes or Redis are unavailable.
 * @throws PortTaken, BindFailed
 */
export async function startGateway(options: GatewayOptions): Promise<RunningGateway> {
  const { config, logger } = options;
  const { host, port, retryForMs } = config.gateway;
  const certificates = new GatewayCertificates(config, logger);
  const access = await openAccess({
    name: "gateway",
    config,
    certificates: certificates.mesh,
    log: logger,
  });
  const channel = access.channel();
  const table = options.links ?? createLinkTable(config.chaos);
  const links = table && new LocalLinks(table, GATEWAY_PEER);
  const endpoint = endpointOf(config) ?? { url: DEFAULT_REDIS_URL };
  const redisTopology = new TopologyReader(endpoint);
  const registry = new Registry({
    mesh: config.mesh,
    redis: {
      endpoint,
      commandTimeoutMs: config.redis.commandTimeoutMs,
      connector: links?.redisConnector(),
    },
    logger,
  });
  const caller = { mesh: config.mesh, meshId: () => registry.watch.formation?.meshId };
  const tracing = await openTracing({ mesh: config.mesh, instance: GATEWAY_PEER }, logger);
  const spans = tracing && (await openSpans(tracing));
  const directory = registry.watch;
  const mesh = new MeshClient({ directory, caller, retryForMs, links, spans, channel });
  const linkControlOptions = {
    self: GATEWAY_PEER,
    nodes: () => mesh.nodes(),
    credentials: channel,
  };
  const chaos = table && new LinkControl({ ...linkControlOptions, table });
  const connections = {
    credentials: links?.credentials("calls", (address) => mesh.nameOf(address), channel) ?? channel,
    caller,
  };
  const processes = table && options.processes;
  const { readOnly } = config.gateway;
  const overviewOptions = { directory: registry.watch, connections, table, processes, readOnly };
  const certificateProblem = (): string | undefined => certificates.problem ?? access.problem;
  const overview = new Overview({
    mesh,
    certificateProblem,
    ...overviewOptions,
  });
  const stopping = new AbortController();
  // Every request in flight adds a listener. Their number is limited elsewhere, so many listeners are not a
  // leak.
  setMaxListeners(0, stopping.signal);
  const app = buildServer({
    mesh,
    config,
    directory,
    redisTopology,
    stopping: stopping.signal,
    overview,
    chaos,
    processes,
    certificates,
    access,
    logger,
  });
  certificates.applyRenewals(app.server);
  const close = async (): Promise<void> => {
    stopping.abort(new Error("the gateway is stopping"));
    await closeWithin(app, STOP_GRACE_MS);
    overview.stop();
    mesh.stop();
    chaos?.close();
    registry.close();
    redisTopology.close();
    certificates.close();
    access.close();
    await tracing?.close();
  };
  try {
    await registry.start();
    mesh.start();
    access.tokens?.follow(tokenFollowerOptions(mesh, host));
    overview.start();
    await listen(app, host, port);
  } catch (error) {
    await close();
    throw error;
  }
  const bound = app.server.address() as AddressInfo;
  logger.info({ [logField.address]: bound.address, [logField.port]: bound.port }, "listening");
  return { host: bound.address, port: bound.port, stop: close };
}

function tokenFollowerOptions(mesh: MeshClient, host: string): TokenFollowerOptions {
  return {
    name: `the gateway on ${isWildcard(host) ? hostname() : host} (process ${process.pid})`,
    call: (request, signal) =>
      // The follower retries, and a new attempt must not get a longer timeout.
      mesh.call("followTokens", request, { signal, retryForMs: 0 }),
  };
}

/** Loads OpenTelemetry only if tracing is enabled. */
async function openSpans(tracing: Tracing): Promise<SubmissionSpans> {
  const module = await import("./submissions/submission-spans.js");
  return new module.SubmissionSpans(tracing);
}

async function listen(app: FastifyInstance, host: string, port: number): Promise<void> {
  try {
    await app.listen({ host, port });
  } catch (error) {
    const code = error instanceof Error && "code" in error ? error.code : undefined;
    throw code === "EADDRINUSE"
      ? new PortTaken(host, port, error)
      : new BindFailed(host, port, error);
  }
}

/** Connections that are still busy after `graceMs` are closed forcibly. */
async function closeWithin(app: FastifyInstance, graceMs: number): Promise<void> {
  using _forceCloseTimer = setTimeout(() => app.server.closeAllConnections(), graceMs);
  await app.close();
}
