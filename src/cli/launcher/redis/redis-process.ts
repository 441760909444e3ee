// Describes a redis-server process, as a Redis or a Sentinel, to the supervisor.
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { isAlive, startTimeOf } from "../../../lock/holder.mjs";
import { killQuietly } from "../processes.js";
import { REDIS_STOP_MS } from "../shutdown.js";
import type { ChildSpec } from "../supervised-child.js";
import { setAsideDamagedFiles } from "./damaged-files.js";
import { readRedisInfo, writeRedisInfo } from "./redis-info.js";

const READY_TIMEOUT_MS = 60_000;
const POLL_MS = 50;

/** One line of a Redis config file. */
export type Directive = readonly (string | number)[];

export const DATA_DIRECTIVES: readonly Directive[] = [
  ["save", ""],
  ["appendonly", "yes"],
  ["appendfsync", "everysec"],
  // Queue state is not a cache, so Redis must reject writes instead of evicting keys.
  ["maxmemory-policy", "noeviction"],
];

export interface RedisProcess extends Pick<ChildSpec, "env" | "restart" | "checkReadiness"> {
  readonly name: "redis" | "sentinel";
  readonly program: string;
  readonly folder: string;
  readonly url: string;
  /** Called before every start. */
  readonly directives: () => Promise<readonly Directive[]> | readonly Directive[];
  readonly report: (line: string) => void;
}

export function configFileOf({ name, folder }: Pick<RedisProcess, "name" | "folder">): string {
  return path.join(folder, `${name}.conf`);
}

export function redisSpec(server: RedisProcess): ChildSpec {
  const { name, folder, url, env, restart, checkReadiness } = server;
  const configFile = configFileOf(server);
  const logFile = path.join(folder, `${name}.log`);
  const readLog = (): string => (existsSync(logFile) ? readFileSync(logFile, "utf8") : "");
  return {
    ...{ name, env, restart, checkReadiness },
    // Settings go in a file, because any user can read a process's arguments.
    args: [configFile, ...(name === "sentinel" ? ["--sentinel"] : [])],
    readyTimeoutMs: READY_TIMEOUT_MS,
    stopTimeoutMs: REDIS_STOP_MS,
    program: {
      file: server.program,
      logFile,
      prepare: async () => {
        mkdirSync(folder, { recursive: true });
        await stopLeftoverRedis(folder);
        if (existsSync(logFile)) renameSync(logFile, `${logFile}.1`);
        const lines = [["dir", folder], ...(await server.directives())].map(formatDirective);
        writeFileSync(`${configFile}.new`, lines.join(""), { mode: 0o600, flush: true });
        renameSync(`${configFile}.new`, configFile);
      },
      onSpawn: (pid) => {
        const startedAt = startTimeOf(pid);
        if (startedAt !== undefined) writeRedisInfo(folder, { pid, startedAt, url });
      },
      repair: () => {
        const warning = setAsideDamagedFiles(folder, readLog());
        if (warning !== undefined) server.report(`WARNING: ${warning}`);
        return warning !== undefined;
      },
      explainExit: (exitStatus) => `redis-server exited (${exitStatus})${causeIn(readLog())}`,
    },
  };
}

/** Stops a server that outlived its supervisor. Two servers would corrupt the folder's files. */
export async function stopLeftoverRedis(folder: string): Promise<void> {
  const info = readRedisInfo(folder);
  if (info === undefined) return;
  const deadlineMs = performance.now() + REDIS_STOP_MS;
  if (isAlive(info)) killQuietly(info.pid, "SIGTERM");
  while (isAlive(info)) {
    if (performance.now() > deadlineMs) killQuietly(info.pid);
    await sleep(POLL_MS);
  }
}

function formatDirective(directive: Directive): string {
  const escape = (character: string): string =>
    Buffer.from(character).toString("hex").replace(/../g, "\\x$&");
  const words = directive
    .map(String)
    .map((word) =>
      /^[\w.:/-]+$/.test(word) ? word : `"${word.replace(/["\\]|\p{Cc}/gu, escape)}"`,
    );
  return `${words.join(" ")}\n`;
}

/** The log's last warning, or the line of the config file that the server rejected. */
function causeIn(log: string): string {
  const lines = log.trim().split("\n");
  if (lines.some((line) => line.startsWith(">>> 'tls-port"))) {
    return ": it was built without TLS; set TASKMESH_REDIS_SERVER to one with TLS";
  }
  const isConfigError = lines.some((line) => line.includes("FATAL CONFIG FILE ERROR"));
  const cause = isConfigError ? lines.at(-1) : lines.findLast((line) => line.includes(" # "));
  return cause === undefined ? "" : `: ${cause.replace(/^.* # /, "")}`;
}
