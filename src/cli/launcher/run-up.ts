// Implements `taskmesh up`, which runs a whole mesh on this machine until it is stopped.
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { describeHolder, type Lock, tryLock } from "../../bootstrap/process-lock.mjs";
import { isAlive, startTimeOf } from "../../lock/holder.mjs";
import type { Config } from "../../platform/config/schema.js";
import type { RedisEndpoint } from "../../platform/redis/endpoint.js";
import { logField, createLogger } from "../../platform/telemetry/logger.js";
import { metricsPort, localNodes } from "../connect/local-addresses.js";
import { type CommonOptions, serverConfigOf, flagOverride } from "../context.js";
import { ExitError, usageError, errorCodeOf } from "../exit.js";
import { paint, formatPairs, print, printError } from "../terminal/output.js";
import { Progress, withProgress } from "../terminal/progress.js";
import { rejectForeignMesh } from "./foreign-mesh.js";
import { MeshLauncher, meshAddresses } from "./mesh-launcher.js";
import { ModuleWatch } from "./module-watch.js";
import { checkPorts, type PortClaim } from "./ports.js";
import { processesOfMesh, describeProcess } from "./processes.js";
import { waitForStopSignal } from "./shutdown.js";

/** More nodes than this are shown as a range. */
const MAX_NODES_SHOWN = 5;
const EXIT_GRACE_MS = 500;
const NOTHING_TO_WATCH =
  "--watch has nothing to watch: set worker.handlers or TASKMESH_WORKER_HANDLERS";

export interface UpOptions extends CommonOptions {
  readonly nodes?: string;
  readonly data?: string;
  readonly watch?: boolean;
  readonly restart: boolean;
  readonly json?: boolean;
}

export async function up(options: UpOptions): Promise<void> {
  const count = /^\d+$/.test(options.nodes ?? "") ? Number(options.nodes) : options.nodes;
  const { config, file } = serverConfigOf(options, [
    ...flagOverride("--nodes", "nodes.count", count),
    ...flagOverride("--data", "nodes.dataDir", options.data),
  ]);
  const { handlers } = config.worker;
  if (options.watch === true && handlers === undefined) {
    throw usageError(NOTHING_TO_WATCH);
  }
  const lock = await lockDataFolder(config.nodes.dataDir);
  const report = (line: string): void => printError(`taskmesh: ${line}`);
  await waitForLeftovers(config.nodes.dataDir, report);
  await checkPorts(portClaims(config), report);
  await rejectForeignMesh(config);
  const logger = createLogger({ log: config.log, fields: { [logField.component]: "up" } });
  const { restart } = options;
  const launcher = new MeshLauncher({ config, file, restart, logger, report });
  // Keep the text short, because the children's output overwrites it.
  const progress = new Progress(() => ({ text: "ready", ...launcher.readiness }));
  const stopRequested = waitForStopSignal(() => {
    launcher.kill();
    process.exit(1);
  });
  void lock.lost.then(() => {
    // The other `up` has its own Redis, which writes to the same files.
    launcher.kill();
    const { dataDir } = config.nodes;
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
      printReady(config, redis, options.json === true);
      const watched = options.watch === true ? handlers : undefined;
      const watch =
        watched === undefined ? undefined : await watchHandlers(watched, launcher, report);
      await stopRequested;
      watch?.close();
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

/** Reloads the nodes' handlers whenever the module changes, and reports the result. */
function watchHandlers(
  file: string,
  launcher: Pick<MeshLauncher, "reloadHandlers">,
  report: (line: string) => void,
): Promise<ModuleWatch> {
  return ModuleWatch.start(file, async () => {
    const failure = await launcher.reloadHandlers();
    if (failure === undefined) report("reloaded the handlers on every node");
    else report(`reload failed; the nodes keep the previous handlers: ${failure}`);
  });
}

async function lockDataFolder(folder: string): Promise<Lock> {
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
    `the data directory ${folder} is in use by another "taskmesh up" ` +
      `(${describeHolder(lockResult.by)}); stop it, or choose another with --data or ` +
      "TASKMESH_DATA",
  );
}

function portClaims(config: Config): PortClaim[] {
  const nodes = localNodes(config).map((node) => ({
    host: config.nodes.host,
    port: node.port,
    setting: "TASKMESH_GRPC_PORT or nodes.grpcPort",
  }));
  const metrics = localNodes(config).flatMap((node): PortClaim[] => {
    const port = metricsPort(config, node);
    if (port === undefined) return [];
    return [{ host: config.metrics.host, port, setting: "TASKMESH_METRICS_PORT or metrics.port" }];
  });
  const { host, port } = config.gateway;
  return [{ host, port, setting: "TASKMESH_GATEWAY_PORT or gateway.port" }, ...nodes, ...metrics];
}

function printReady(config: Config, endpoint: RedisEndpoint, json: boolean): void {
  const addresses = meshAddresses(config, endpoint);
  const { gateway: url, nodes, redis } = addresses;
  if (json) {
    print(JSON.stringify(addresses));
    return;
  }
  const { folder, ca } = config.tls;
  const caOption = folder === undefined ? "" : `--cacert ${path.resolve(folder, ca)} `;
  const needsToken = config.access.tokensFile !== undefined || config.access.jwt !== undefined;
  const token = needsToken ? '-H "authorization: Bearer $TASKMESH_TOKEN" ' : "";
  const rows: [string, string][] = [
    ["gateway", url],
    ["nodes", nodesLine(nodes.map((node) => `${node.id} ${node.address}`))],
    ["redis", redis],
    ["metrics", `${url}/metrics, node targets: ${url}/metrics/targets`],
    ["data", config.nodes.dataDir],
    [
      "try",
      `curl ${caOption}${token}-H 'content-type: application/json' -d '{"type":"process","data":"Hello World"}' ${url}/tasks`,
    ],
  ];
  print();
  print(
    `${paint(["bold", "green"], `${config.mesh} is ready`)}  ${paint("dim", "Ctrl+C stops it")}`,
  );
  for (const line of formatPairs(rows)) print(`  ${line}`);
  print();
}

function nodesLine(nodes: readonly string[]): string {
  const [first = "", ...others] = nodes;
  if (nodes.length <= MAX_NODES_SHOWN) return nodes.join("   ");
  return `${nodes.length}: ${first} to ${others.at(-1) ?? first}`;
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
