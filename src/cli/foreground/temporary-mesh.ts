// `taskmesh up --temporary`: a disposable mesh that lives as long as its standard input.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { CONFIG_FILE, loadConfig } from "../../platform/config/load.js";
import { endpointOf } from "../../platform/redis/endpoint.js";
import { createLogger } from "../../platform/telemetry/logger.js";
import { usageError } from "../../tooling/exit.js";
import { print, printError } from "../terminal/output.js";
import { respondTo } from "../../launcher/faults/fault-requests.js";
import { MeshFaults } from "../../launcher/faults/mesh-faults.js";
import {
  MeshLauncher,
  environmentWithoutMesh,
  meshAddresses,
} from "../../launcher/mesh/mesh-launcher.js";
import { findFreePortRange } from "../../launcher/mesh/ports.js";
import { waitForStopSignal } from "../../launcher/children/shutdown.js";

const STDERR_FD = 2;
const EXIT_GRACE_MS = 500;

/** Prints the addresses on standard output, and then one line per request. Logs go to standard error. */
export async function runTemporaryMesh(
  configFile: string | undefined,
  count: number,
): Promise<void> {
  const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-temporary-"));
  process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 3 }));
  const defaultConfigFile = path.join(directory, CONFIG_FILE);
  writeFileSync(
    defaultConfigFile,
    JSON.stringify({ log: { level: "warn" }, worker: { stopGraceMs: 0 } }),
  );
  const env = await isolatedEnvironment(directory, count);
  const { config, file } = loadConfig({
    file: configFile ?? defaultConfigFile,
    env,
    isLocal: true,
  });
  if (endpointOf(config) !== undefined) {
    throw usageError(`--temporary starts its own Redis; remove the Redis address from ${file}`);
  }
  const launcher = new MeshLauncher({
    config,
    file,
    env,
    restart: false,
    output: STDERR_FD,
    logger: createLogger({ log: config.log, stream: process.stderr }),
    report: (line) => printError(`taskmesh: ${line}`),
    cutFrom: (id) => faults.cutFrom(id),
  });
  const faults: MeshFaults = new MeshFaults(config, launcher);
  // Writing to a dead test runner ends this process early. No child may write to the directory once it is deleted.
  process.prependOnceListener("exit", () => launcher.kill());
  const stopRequested = Promise.race([
    waitForStopSignal(() => launcher.kill()),
    waitForStdinClose(),
  ]);
  try {
    const started = launcher.start().then(async (redis) => {
      // A node that joins is ready before it votes.
      if (count > 1) await faults.waitUntilWorking();
      return redis;
    });
    const redis = await Promise.race([started, stopRequested]);
    if (redis === undefined) return;
    serveRequests(faults);
    print(JSON.stringify(meshAddresses(config, redis)));
    await stopRequested;
    // A graceful stop would wait for a leader or for Redis.
    if (faults.hasFault) launcher.kill();
  } finally {
    faults.close();
    await launcher.stop();
    process.stdin.destroy();
    setTimeout(() => process.exit(), EXIT_GRACE_MS).unref();
  }
}

async function isolatedEnvironment(directory: string, count: number): Promise<NodeJS.ProcessEnv> {
  const port = await findFreePortRange(count + 2);
  // Every node votes, so that any majority is a quorum. The setting must be odd.
  const voters = count % 2 === 0 ? count + 1 : count;
  return {
    ...environmentWithoutMesh(),
    ...(count > 1 && { TASKMESH_CHAOS_ENABLED: "true", TASKMESH_NODES_VOTERS: String(voters) }),
    TASKMESH_NODES: String(count),
    TASKMESH_DATA: directory,
    TASKMESH_GATEWAY_PORT: String(port),
    TASKMESH_GRPC_PORT: String(port + 1),
    TASKMESH_REDIS_PORT: String(port + 1 + count),
  };
}

/** Requests run one at a time, so that none undoes the effect that another is waiting for. */
function serveRequests(faults: MeshFaults): void {
  let previous = Promise.resolve();
  const serve = async (line: string): Promise<void> => {
    const response = faults.isClosed ? undefined : await respondTo(line, faults);
    if (response !== undefined && !faults.isClosed) print(JSON.stringify(response));
  };
  createInterface({ input: process.stdin })
    .on("line", (line) => {
      previous = previous.then(() => serve(line));
    })
    // `waitForStdinClose` handles it.
    .on("error", () => undefined);
}

/** The kernel closes the pipe even if the test runner is killed. */
function waitForStdinClose(): Promise<undefined> {
  return new Promise((resolve) => {
    const onClosed = (): void => resolve(undefined);
    process.stdin.once("end", onClosed).once("error", onClosed).resume();
  });
}
