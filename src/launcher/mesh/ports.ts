// Checks that ports are available, and finds free ones.
import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import type { Config } from "../../platform/config/schema.js";
import { type LocalNode, metricsPort } from "../../tooling/local-addresses.js";
import { ExitError, errorCodeOf } from "../../tooling/exit.js";
import { connectionOn, describePortOwner, listenerOn } from "../../tooling/processes.js";
import { isAlive } from "../../lock/holder.mjs";
import { type RedisInfo, readRedisInfo } from "../redis/redis-info.js";

/** A port to listen on, and the setting that changes it. */
export interface PortClaim {
  readonly host: string;
  readonly port: number;
  /** Names of the settings: "TASKMESH_GATEWAY_PORT or gateway.port". */
  readonly setting: string;
}

const HIGHEST_PORT = 65_535;
/** How long the OS may take to close the sockets of an exited process. */
const SOCKET_CLOSE_MS = 1_000;
/**
 * How long a connection may occupy an ephemeral port. The OS assigns ports from 32768 up to outgoing
 * connections, and holds them for a minute after closing (TIME_WAIT).
 */
const CONNECTION_WAIT_MS = 65_000;
const POLL_MS = 50;
/** The range to search for consecutive free ports. It is below the ephemeral range. */
const SEARCH_RANGE = { first: 15_000, last: 32_000 };
const SEARCH_ATTEMPTS = 100;
/** Also the gateway's default port, so this is the first error that many macOS users see. */
const AIRPLAY_PORT = 5_000;
/** A variable that is set only for `up` would leave the commands in other terminals calling the old port. */
const GATEWAY_PORT_HINT =
  '; on macOS, AirPlay Receiver uses this port: put {"gateway":{"port":5050}} in cluster.config.json, ' +
  "which the other commands in this directory also read";

/**
 * Checks the ports, waiting for any that a connection occupies.
 * @param report reports each wait
 * @throws ExitError for the first port that is in use, claimed twice or invalid
 */
export async function checkPorts(
  claims: readonly PortClaim[],
  report: (line: string) => void,
  connectionWaitMs = CONNECTION_WAIT_MS,
): Promise<void> {
  const seen = new Set<number>();
  for (const claim of claims) {
    const { host, port, setting } = claim;
    if (port > HIGHEST_PORT) {
      throw new ExitError(`port ${port} is out of range (set a lower first port with ${setting})`);
    }
    if (seen.has(port)) {
      throw new ExitError(`port ${port} is configured twice (change it with ${setting})`);
    }
    seen.add(port);
    let reason = await persistentListenFailure(host, port, SOCKET_CLOSE_MS);
    if (reason === "EADDRINUSE" && connectionOn(port) !== undefined) {
      const maxWait = `${Math.ceil(connectionWaitMs / 1_000)} s at most`;
      report(`port ${port} on ${host} is in use${ownerSuffix(port)}; waiting for it, ${maxWait}`);
      reason = await persistentListenFailure(host, port, connectionWaitMs);
    }
    if (reason === undefined) continue;
    const hint = port === AIRPLAY_PORT && setting.includes("gateway.port") ? GATEWAY_PORT_HINT : "";
    throw new ExitError(
      reason === "EADDRINUSE"
        ? `port ${port} on ${host} is in use${ownerSuffix(port)} (change it with ${setting})${hint}`
        : `cannot listen on port ${port} on ${host}: ${reason} (change it with ${setting})`,
    );
  }
}

/** Returns the first of `count` consecutive ports on 127.0.0.1 that were free when checked. */
export async function findFreePortRange(count: number): Promise<number> {
  const span = SEARCH_RANGE.last - SEARCH_RANGE.first - count;
  for (let tries = 0; tries < SEARCH_ATTEMPTS; tries += 1) {
    const first = SEARCH_RANGE.first + Math.floor(Math.random() * span);
    const ports = Array.from({ length: count }, (_, index) => first + index);
    const failures = await Promise.all(ports.map((port) => listenFailure("127.0.0.1", port)));
    if (failures.every((failure) => failure === undefined)) return first;
  }
  throw new ExitError(
    `cannot find ${count} consecutive free ports between ${SEARCH_RANGE.first} and ${SEARCH_RANGE.last}`,
  );
}

/** Returns " by <owner>", or "" if the owner of the port is unknown. */
function ownerSuffix(port: number): string {
  const owner = describePortOwner(port);
  return owner === undefined ? "" : ` by ${owner}`;
}

/** Like `listenFailure`, but waits if the port is in use without a listener, as when its process is exiting. */
async function persistentListenFailure(
  host: string,
  port: number,
  waitMs: number,
): Promise<string | undefined> {
  const deadlineMs = performance.now() + waitMs;
  for (;;) {
    const reason = await listenFailure(host, port);
    const isUsedWithoutListener = reason === "EADDRINUSE" && listenerOn(port) === undefined;
    if (!isUsedWithoutListener || performance.now() > deadlineMs) return reason;
    await sleep(POLL_MS);
  }
}

async function listenFailure(host: string, port: number): Promise<string | undefined> {
  const server = createServer();
  try {
    server.listen(port, host);
    await once(server, "listening");
    server.close();
    await once(server, "close");
    return undefined;
  } catch (error) {
    return errorCodeOf(error);
  }
}

// Chooses the port of the Redis that `up` starts. Without a configured port, it picks one once and reuses it
// for that data folder, so that tools find Redis at the same address.

const HOST = "127.0.0.1";

/**
 * @param folder the Redis data folder
 * @param configured `redis.port`
 * @param report reports any wait for the port
 * @throws ExitError if another process listens on the port
 */
export async function chooseRedisPort(
  folder: string,
  configured: number | undefined,
  report: (line: string) => void,
): Promise<number> {
  const previous = readRedisInfo(folder);
  const previousPort = previous === undefined ? undefined : portOf(previous);
  const port = configured ?? previousPort ?? (await findFreePortRange(1));
  // The port may be in use by this mesh's leftover Redis, which is stopped before the new one starts.
  const isUsedByLeftover = previous !== undefined && port === previousPort && isAlive(previous);
  const setting = `TASKMESH_REDIS_PORT or redis.port`;
  if (!isUsedByLeftover) await checkPorts([{ host: HOST, port, setting }], report);
  return port;
}

function portOf({ url }: RedisInfo): number | undefined {
  const port = URL.canParse(url) ? Number(new URL(url).port) : 0;
  return port > 0 ? port : undefined;
}

export function portClaims(config: Config, localNodes: readonly LocalNode[]): PortClaim[] {
  const nodes = localNodes.map((node) => ({
    host: config.nodes.host,
    port: node.port,
    setting: "TASKMESH_GRPC_PORT or nodes.grpcPort",
  }));
  const metrics = localNodes.flatMap((node): PortClaim[] => {
    const port = metricsPort(config, node);
    if (port === undefined) return [];
    return [{ host: config.metrics.host, port, setting: "TASKMESH_METRICS_PORT or metrics.port" }];
  });
  const { host, port } = config.gateway;
  return [{ host, port, setting: "TASKMESH_GATEWAY_PORT or gateway.port" }, ...nodes, ...metrics];
}
