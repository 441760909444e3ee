// Implements `taskmesh server`, which runs one machine of a mesh until it is stopped.
import { endpointOf } from "../../platform/redis/endpoint.js";
import { gatewayUrl } from "../../tooling/local-addresses.js";
import { type CommonOptions, flagOverride, serverConfigOf } from "../context.js";
import { usageError } from "../../tooling/exit.js";
import { MeshLauncher } from "../../launcher/mesh/mesh-launcher.js";
import { type PortClaim, portClaims } from "../../launcher/mesh/ports.js";
import { type Placement, placementOf } from "../../launcher/redis/group-config.js";
import { launcherLogger, report, runUntilStopped } from "./run-launcher.js";

const INIT_REMEDY = 'pass a config written by "taskmesh init" with --config';

export interface ServerOptions extends CommonOptions {
  readonly data?: string;
}

export async function server(options: ServerOptions): Promise<void> {
  const { config, file } = serverConfigOf(
    options,
    flagOverride("--data", "nodes.dataDir", options.data),
  );
  const { id, grpcPort: port } = config.nodes;
  if (id === undefined) throw usageError(`a server requires nodes.id: set it, or ${INIT_REMEDY}`);
  if (endpointOf(config) === undefined) {
    throw usageError(`a server requires redis.url or redis.sentinels: set one, or ${INIT_REMEDY}`);
  }
  const node = { id, port };
  const placement = config.redis.supervised ? placementOf(config) : undefined;
  const logger = launcherLogger(config, "server");
  const machine = { node, placement };
  const url = gatewayUrl(config);
  await runUntilStopped({
    command: "server",
    launcher: new MeshLauncher({ config, file, restart: true, logger, report, machine }),
    config,
    ports: [
      ...portClaims(config, [node]),
      ...(placement === undefined ? [] : redisPorts(placement)),
    ],
    onReady: () =>
      logger.info({ gateway: url, dashboard: url }, `${id} of mesh ${config.mesh} is running`),
  });
}

function redisPorts({ listenHost: host, redis, sentinel }: Placement): PortClaim[] {
  return [
    { host, port: redis.port, setting: "redis.port, on every machine" },
    { host, port: sentinel.port, setting: "redis.sentinels, on every machine" },
  ];
}
