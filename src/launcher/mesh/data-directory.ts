// Prepares the data directory for a launcher: locks it, keeps other users out and waits for the previous run to exit.
import { mkdirSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { DirectoryLock, lockDirectory } from "../../lock/directory-lock.js";
import { isAlive, startTimeOf } from "../../lock/holder.mjs";
import { ignoreInGit, makePrivateFolder } from "../../platform/config/data-directory.js";
import type { Config } from "../../platform/config/schema.js";
import { endpointOf } from "../../platform/redis/endpoint.js";
import { ExitError, errorCodeOf } from "../../tooling/exit.js";
import { describeProcess, processesOfMesh } from "../../tooling/processes.js";
import { stopLeftoverRedis } from "../redis/redis-process.js";

export async function claimDataDirectory(
  config: Config,
  command: string,
  report: (line: string) => void,
): Promise<DirectoryLock> {
  const { dataDir } = config.nodes;
  const lock = lockDataFolder(dataDir, command);
  // The lock leaves a file behind, even if no node starts.
  ignoreInGit(dataDir);
  for (const name of dataFoldersOf(config)) makePrivateFolder(path.join(dataDir, name));
  await waitForLeftovers(dataDir, report);
  for (const folder of ["redis", "sentinel"]) await stopLeftoverRedis(path.join(dataDir, folder));
  return lock;
}

function dataFoldersOf(config: Config): readonly string[] {
  if (config.redis.supervised) return ["nodes", "redis", "sentinel"];
  return endpointOf(config) === undefined ? ["nodes", "redis"] : ["nodes"];
}

function lockDataFolder(folder: string, command: string): DirectoryLock {
  let lockResult: ReturnType<typeof lockDirectory>;
  try {
    mkdirSync(folder, { recursive: true, mode: 0o700 });
    lockResult = lockDirectory(
      path.join(folder, "up.kernel-lock"),
      () => new Error(`the lock file in the data directory ${folder} was removed`),
    );
  } catch (error) {
    const reason = errorCodeOf(error);
    throw new ExitError(
      `the data directory ${folder} cannot be written (${reason}); choose another with --data or TASKMESH_DATA`,
    );
  }
  if (lockResult instanceof DirectoryLock) return lockResult;
  throw new ExitError(
    `the data directory ${folder} is in use by another "taskmesh ${command}" ` +
      `(${lockResult.holder}); stop it, or choose another with --data or ` +
      "TASKMESH_DATA",
  );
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
