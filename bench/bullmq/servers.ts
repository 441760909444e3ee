// The servers that the BullMQ program runs on.
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { startPostgres } from "../systems/postgres.js";
import type { Settings } from "../systems/queue-system.js";
import { startRedis } from "../systems/redis.js";
import { Taskmesh } from "../systems/taskmesh.js";

export const SYSTEMS = {
  taskmesh: "taskmesh",
  postgres: "BullMQ on PostgreSQL",
  redis: "BullMQ on Redis",
} as const;
export type System = keyof typeof SYSTEMS;

/** A mesh ignores these: it syncs its logs, and its Redis is a copy. */
interface PeerSettings extends Partial<Pick<Settings, "redisSync">> {
  readonly pgPool: number;
}

export interface Server {
  /** Selects the backend of the application. */
  readonly backend: object;
  /** Empty except for a mesh. */
  readonly nodePids: readonly number[];
  /** The nodes, the gateway, and Redis or PostgreSQL's main process. */
  readonly pids: readonly number[];
  stop(): Promise<void>;
}

/**
 * Starts a new server for each measurement, so that none inherits the data or the background work of another.
 */
export async function withServer<T>(
  system: System,
  settings: PeerSettings,
  use: (server: Server) => Promise<T>,
): Promise<T> {
  const starters = {
    taskmesh: startMeshServer,
    postgres: startPostgresServer,
    redis: startRedisServer,
  };
  const server = await starters[system](settings);
  try {
    return await use(server);
  } finally {
    await server.stop();
  }
}

async function startMeshServer(): Promise<Server> {
  const system = await Taskmesh.start({ workers: 3, concurrency: 1, redisSync: "everysec" });
  const { mesh, redis } = system;
  const nodes = (await mesh.http.workers()).map(({ address }) => address);
  const nodePids = mesh.nodeIds.map((id) => mesh.nodePid(id));
  const pids = [...nodePids, mesh.gatewayPid(), redis.pid];
  return { backend: { nodes }, nodePids, pids, stop: () => system.stop() };
}

async function startPostgresServer({ pgPool }: PeerSettings): Promise<Server> {
  const server = await startPostgres();
  const postgres = { connectionString: `${server.url}/postgres`, max: pgPool, migrate: true };
  return { backend: { postgres }, nodePids: [], pids: [server.pid], stop: () => server.stop() };
}

async function startRedisServer({ redisSync = "everysec" }: PeerSettings): Promise<Server> {
  const server = await startRedis({ redisSync });
  stopOnInterrupt(server);
  const stop = (): Promise<void> => server.stop().finally(() => cancelStopOnInterrupt(server));
  return { backend: { redis: { url: server.url } }, nodePids: [], pids: [server.pid], stop };
}
