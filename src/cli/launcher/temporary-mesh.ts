// `taskmesh up --temporary`: a disposable one-node mesh that lives as long as its standard input.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { CONFIG_FILE, loadConfig } from "../../platform/config/load.js";
import { endpointOf } from "../../platform/redis/endpoint.js";
import { createLogger } from "../../platform/telemetry/logger.js";
import { usageError } from "../exit.js";
import { print, printError } from "../terminal/output.js";
import { MeshLauncher, environmentWithoutMesh, meshAddresses } from "./mesh-launcher.js";
import { findFreePortRange } from "./ports.js";
import { waitForStopSignal } from "./shutdown.js";

const STDERR_FD = 2;
const EXIT_GRACE_MS = 500;

/** Prints the addresses as the only line on standard output. Logs go to standard error. */
export async function runTemporaryMesh(configFile: string | undefined): Promise<void> {
  const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-temporary-"));
  process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 3 }));
  const defaultConfigFile = path.join(directory, CONFIG_FILE);
  writeFileSync(
    defaultConfigFile,
    JSON.stringify({ log: { level: "warn" }, worker: { stopGraceMs: 0 } }),
  );
  const env = await isolatedEnvironment(directory);
  const { config, file } = loadConfig({ file: configFile ?? defaultConfigFile, env });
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
  });
  const stopRequested = Promise.race([
    waitForStopSignal(() => launcher.kill()),
    waitForStdinClose(),
  ]);
  try {
    const redis = await Promise.race([launcher.start(), stopRequested]);
    if (redis === undefined) return;
    print(JSON.stringify(meshAddresses(config, redis)));
    await stopRequested;
  } finally {
    await launcher.stop();
    process.stdin.destroy();
    setTimeout(() => process.exit(), EXIT_GRACE_MS).unref();
  }
}

async function isolatedEnvironment(directory: string): Promise<NodeJS.ProcessEnv> {
  const port = await findFreePortRange(3);
  return {
    ...environmentWithoutMesh(),
    TASKMESH_NODES: "1",
    TASKMESH_DATA: directory,
    TASKMESH_GATEWAY_PORT: String(port),
    TASKMESH_GRPC_PORT: String(port + 1),
    TASKMESH_REDIS_PORT: String(port + 2),
  };
}

/** The kernel closes the pipe even if the test runner is killed. */
function waitForStdinClose(): Promise<undefined> {
  return new Promise((resolve) => {
    const onClosed = (): void => resolve(undefined);
    process.stdin.once("end", onClosed).once("error", onClosed).resume();
  });
}
