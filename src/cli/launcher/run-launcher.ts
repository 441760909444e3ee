// Runs a launcher in the foreground, for `up` and `server`: locks the data directory, checks the ports, and stops
// the children on a signal.
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { destination } from "pino";
import { describeHolder, type Lock, tryLock } from "../../bootstrap/process-lock.mjs";
import { isAlive, startTimeOf } from "../../lock/holder.mjs";
import { ignoreInGit } from "../../platform/config/data-directory.js";
import type { Config } from "../../platform/config/schema.js";
import { endpointOf, type RedisEndpoint } from "../../platform/redis/endpoint.js";
import { createLogger, logField, type Logger } from "../../platform/telemetry/logger.js";
import { type LocalNode, metricsPort } from "../connect/local-addresses.js";
import { ExitError, errorCodeOf } from "../exit.js";
import { printError } from "../terminal/output.js";
import { Progress, withProgress } from "../terminal/progress.js";
import { protectFolders } from "./data-protection.js";
import type { MeshLauncher } from "./mesh-launcher.js";
import { checkPorts, type PortClaim } from "./ports.js";
import { processesOfMesh, describeProcess } from "./processes.js";
import { stopLeftoverRedis } from "./redis/redis-process.js";
import { waitForStopSignal } from "./shutdown.js";

const EXIT_GRACE_MS = 500;

export const report = (line: string): void => printError(`taskmesh: ${line}`);

/** The output may go to a file on a full disk. The launcher must stay, to restart its children once there is space. */
export function launcherLogger({ log }: Config, component: ForegroundOptions["command"]): Logger {
  const ignore = (): void => undefined;
  process.stderr.on("error", ignore);
  // It keeps the lines that it could not write, and writes them before the next one.
  const stream = destination({ sync: true }).on("error", ignore);
  return createLogger({ log, fields: { [logField.component]: component }, stream });
}

export interface ForegroundOptions {
  readonly command: "up" | "server";
  readonly launcher: MeshLauncher;
  readonly config: Config;
  readonly ports: readonly PortClaim[];
  /** The launcher stops once a stop is requested and this has finished. */
  readonly onReady: (redis: RedisEndpoint, stopRequested: Promise<void>) => Promise<void> | void;
}

export async function runUntilStopped({
  command,
  launcher,
  config,
  ports,
  onReady,
}: ForegroundOptions): Promise<void> {
  const { dataDir } = config.nodes;
  const lock = await lockDataFolder(dataDir, command);
  // The lock leaves a file behind, even if no node starts.
  ignoreInGit(dataDir);
  if (config.access.tokensFile !== undefined) {
    const warning = protectFolders(dataDir, dataFoldersOf(config));
    if (warning !== undefined) report(`WARNING: ${warning}`);
  }
  await waitForLeftovers(dataDir, report);
  for (const folder of ["redis", "sentinel"]) await stopLeftoverRedis(path.join(dataDir, folder));
  await checkPorts(ports, report);
  // Keep the text short, because the children's output overwrites it.
  const progress = new Progress(() => ({ text: "ready", ...launcher.readiness }));
  const stopRequested = waitForStopSignal(() => {
    launcher.kill();
    process.exit(1);
  });
  void lock.lost.then(() => {
    // The other process has its own Redis, which writes to the same files.
    launcher.kill();
    printError(
      `taskmesh: another process took over the data directory ${dataDir} while this one was stalled`,
    );
    process.exit(1);
  });
  try {
    const startup = launcher.start();
    const redis = await Promise.race([startup, stopRequested]);
    progress.end();
    if (redis !== undefined) {
      await onReady(redis, stopRequested);
      await stopRequested;
    } else {
      // The stop below makes the pending startup fail, which is expected.
      startup.catch(() => undefined);
    }
    report("stopping");
  } finally {
    progress.end();
    await withProgress("ending", () => launcher.stop());
    lock.release();
    // Every child has exited. A probe or installer that is still pending must not delay the exit.
    setTimeout(() => process.exit(), EXIT_GRACE_MS).unref();
  }
}

function dataFoldersOf(config: Config): readonly string[] {
  if (config.redis.supervised) return ["nodes", "redis", "sentinel"];
  return endpointOf(config) === undefined ? ["nodes", "redis"] : ["nodes"];
}

async function lockDataFolder(folder: string, command: string): Promise<Lock> {
  let lockResult: Awaited<ReturnType<typeof tryLock>>;
  try {
    lockResult = await tryLock(folder, "up");
  } catch (error) {
    const reason = errorCodeOf(error);
    throw new ExitError(
      `the data directory ${folder} cannot be written (${reason}); choose another with --data or TASKMESH_DATA`,
    );
  }
  if (lockResult.kind === "taken") return lockResult.lock;
  throw new ExitError(
    `the data directory ${folder} is in use by another "taskmesh ${command}" ` +
      `(${describeHolder(lockResult.by)}); stop it, or choose another with --data or ` +
      "TASKMESH_DATA",
  );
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

// The children of a killed `up` soon exit on their own. Until then, they hold the ports and folders that the
// next `up` needs.

const LEFTOVER_TIMEOUT_MS = 10_000;
const POLL_MS = 50;

/**
 * Waits for the nodes and gateways of the previous run in this data folder to exit. The caller must hold the
 * folder's lock, so that every such process is a leftover.
 * @param report reports each wait
 * @throws ExitError if a process does not exit in time
 */
export async function waitForLeftovers(
  dataDir: string,
  report: (line: string) => void,
  waitMs = LEFTOVER_TIMEOUT_MS,
): Promise<void> {
  const deadlineMs = performance.now() + waitMs;
  for (const leftover of processesOfMesh(dataDir)) {
    const { pid } = leftover;
    const startedAt = startTimeOf(pid);
    if (startedAt === undefined) continue;
    report(`waiting for ${describeProcess(leftover)} from the previous run to exit`);
    while (isAlive({ pid, startedAt })) {
      if (performance.now() > deadlineMs) {
        throw new ExitError(
          `${describeProcess(leftover)} from the previous run in ${dataDir} has not exited; stop it with "kill -9 ${pid}"`,
        );
      }
      await sleep(POLL_MS);
    }
  }
}
