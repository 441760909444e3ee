// Finds a local Redis server program, or installs one if possible.
import { accessSync, constants, statSync } from "node:fs";
import path from "node:path";
import type { Environment } from "../../platform/config/environment.js";
import { ExitError } from "../../tooling/exit.js";
import { installRedisServer, userRedisDirectory } from "./redis-install.js";

const PROGRAM_NAMES = ["redis-server", "valkey-server"];
// Homebrew may install outside PATH.
const EXTRA_FOLDERS = ["/opt/homebrew/bin", "/usr/local/bin"];

/**
 * Returns the path of the server to start: TASKMESH_REDIS_SERVER, else redis-server or valkey-server on PATH,
 * else the one installed for this user.
 * @throws ExitError if TASKMESH_REDIS_SERVER is not an executable
 */
export function findRedisServer(env: Environment = process.env): string | undefined {
  const configured = env["TASKMESH_REDIS_SERVER"];
  const folders = [...(env["PATH"] ?? "").split(path.delimiter), ...EXTRA_FOLDERS];
  if (configured !== undefined && configured !== "") {
    const found = configured.includes("/")
      ? path.resolve(configured)
      : findProgram(configured, folders);
    if (found !== undefined && isExecutable(found)) return found;
    throw new ExitError(
      `TASKMESH_REDIS_SERVER = ${configured}: no such program; correct or unset it`,
    );
  }
  const systemProgram = PROGRAM_NAMES.map((name) => findProgram(name, folders)).find(
    (found) => found !== undefined,
  );
  return systemProgram ?? findProgram("redis-server", [userRedisDirectory(env)]);
}

/**
 * Like `findRedisServer`, but installs Redis with a package manager if it is missing.
 * @param report announces each step before it runs
 * @throws ExitError with installation instructions
 */
export async function ensureRedisServer(
  report: (line: string) => void,
  env: Environment = process.env,
  signal?: AbortSignal,
): Promise<string> {
  const found = findRedisServer(env);
  if (found !== undefined) return found;
  const failures = await installRedisServer(report, env, signal);
  const installed = findRedisServer(env);
  if (installed !== undefined) return installed;
  const instructions =
    "no Redis server was found, and none could be installed with apt, Homebrew or conda; install redis-server (6.2 or newer) or valkey-server, or set REDIS_URL to a running one";
  throw new ExitError([...failures, instructions].join("\n"));
}

function findProgram(name: string, folders: readonly string[]): string | undefined {
  return folders
    .filter((folder) => folder !== "")
    .map((folder) => path.join(folder, name))
    .find(isExecutable);
}

function isExecutable(file: string): boolean {
  try {
    accessSync(file, constants.X_OK);
    return statSync(file).isFile();
  } catch {
    return false;
  }
}
