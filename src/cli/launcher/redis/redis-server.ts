// Finds a local Redis server program, or installs one if possible.
import { accessSync, constants, statSync } from "node:fs";
import path from "node:path";
import type { Environment } from "../../../platform/config/environment.js";
import { ExitError } from "../../exit.js";
import { installRedisServer, userRedisDirectory } from "./redis-install.js";

const NAMES = ["redis-server", "valkey-server"];
// Homebrew may install outside PATH.
const MORE_FOLDERS = ["/opt/homebrew/bin", "/usr/local/bin"];

/**
 * Returns the path of the server to start: TASKMESH_REDIS_SERVER, else redis-server or valkey-server on PATH,
 * else the one installed for this user.
 * @throws ExitError if TASKMESH_REDIS_SERVER is not an executable
 */
export function findRedisServer(env: Environment = process.env): string | undefined {
  const named = env["TASKMESH_REDIS_SERVER"];
  const folders = [...(env["PATH"] ?? "").split(path.delimiter), ...MORE_FOLDERS];
  if (named !== undefined && named !== "") {
    const found = named.includes("/") ? path.resolve(named) : onPath(named, folders);
    if (found !== undefined && isProgram(found)) return found;
    throw new ExitError(`TASKMESH_REDIS_SERVER = ${named}: no such program; correct or unset it`);
  }
  const ofSystem = NAMES.map((name) => onPath(name, folders)).find((found) => found !== undefined);
  return ofSystem ?? onPath("redis-server", [userRedisDirectory(env)]);
}

/**
 * Like `findRedisServer`, but installs Redis with a package manager if it is missing.
 * @param say announces each step before it runs
 * @throws ExitError with installation instructions
 */
export async function ensureRedisServer(
  say: (line: string) => void,
  env: Environment = process.env,
  signal?: AbortSignal,
): Promise<string> {
  const found = findRedisServer(env);
  if (found !== undefined) return found;
  const failures = await installRedisServer(say, env, signal);
  const now = findRedisServer(env);
  if (now !== undefined) return now;
  const remedy =
    "no Redis server was found, and none could be installed with apt, Homebrew or conda; install redis-server (6.2 or newer) or valkey-server, or set REDIS_URL to a running one";
  throw new ExitError([...failures, remedy].join("\n"));
}

function onPath(name: string, folders: readonly string[]): string | undefined {
  return folders
    .filter((folder) => folder !== "")
    .map((folder) => path.join(folder, name))
    .find(isProgram);
}

function isProgram(file: string): boolean {
  try {
    accessSync(file, constants.X_OK);
    return statSync(file).isFile();
  } catch {
    return false;
  }
}
