// Runs a launcher in the foreground, for `up` and `server`: locks the data directory, checks the ports, and stops
// the children on a signal.
import { destination } from "pino";
import type { Config } from "../../platform/config/schema.js";
import type { RedisEndpoint } from "../../platform/redis/endpoint.js";
import { createLogger, logField, type Logger } from "../../platform/telemetry/logger.js";
import { printError } from "../terminal/output.js";
import { Progress, withProgress } from "../terminal/progress.js";
import { claimDataDirectory } from "../../launcher/mesh/data-directory.js";
import type { MeshLauncher } from "../../launcher/mesh/mesh-launcher.js";
import { checkPorts, type PortClaim } from "../../launcher/mesh/ports.js";
import { waitForStopSignal } from "../../launcher/children/shutdown.js";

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
  const lock = await claimDataDirectory(config, command, report);
  await checkPorts(ports, report);
  // Keep the text short, because the children's output overwrites it.
  const progress = new Progress(() => ({ text: "ready", ...launcher.readiness }));
  const stopRequested = waitForStopSignal(() => {
    launcher.kill();
    process.exit(1);
  });
  lock.lost.addEventListener("abort", () => {
    // Another launcher could start its own Redis on the same files.
    launcher.kill();
    printError(`taskmesh: ${(lock.lost.reason as Error).message}`);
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
