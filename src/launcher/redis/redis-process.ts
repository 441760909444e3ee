// Describes a redis-server process, as a Redis or a Sentinel, to the supervisor.
import { mkdir, rename, writeFile } from "node:fs/promises";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Secrets } from "../../contract/input/secret-text.js";
import { isAlive, startTimeOf } from "../../lock/holder.mjs";
import { errorCodeOf, messageOf } from "../../tooling/exit.js";
import { killQuietly } from "../../tooling/processes.js";
import { REDIS_STOP_MS } from "../children/shutdown.js";
import type { ChildSpec } from "../children/supervised-child.js";
import { setAsideDamagedFiles } from "./damaged-files.js";
import { removeTemporaryFiles } from "./data-files.js";
import { freeBytesIn, fullDiskCause, MIN_FREE_BYTES } from "./disk-space.js";
import { readRedisInfo, writeRedisInfo } from "./redis-info.js";
import { ServerLog } from "./server-log.js";

const READY_TIMEOUT_MS = 60_000;
const POLL_MS = 50;
const READ_LOG_EVERY_MS = 1_000;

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
  /** The passwords in the directives. */
  readonly secrets?: Secrets;
  /** Called before every start. */
  readonly directives: () => Promise<readonly Directive[]> | readonly Directive[];
  readonly report: (line: string) => void;
}

export function configFileOf({ name, folder }: Pick<RedisProcess, "name" | "folder">): string {
  return path.join(folder, `${name}.conf`);
}

export function redisSpec(server: RedisProcess): ChildSpec & { readonly log: ServerLog } {
  const { name, folder, url, env, restart, checkReadiness } = server;
  const configFile = configFileOf(server);
  const log = new ServerLog(path.join(folder, `${name}.log`), server.secrets);
  let logTimer: NodeJS.Timeout | undefined;
  const warned = new Set<string>();
  const warnOnce = (action: string) => (error: unknown) => {
    if (!warned.has(action)) server.report(`WARNING: cannot ${action}: ${messageOf(error)}`);
    warned.add(action);
  };
  const readLog = (): Promise<void> => log.update().catch(warnOnce(`read or rotate ${log.file}`));
  return {
    ...{ name, env, restart, checkReadiness, log },
    // Settings go in a file, because any user can read a process's arguments.
    args: [configFile, ...(name === "sentinel" ? ["--sentinel"] : [])],
    readyTimeoutMs: READY_TIMEOUT_MS,
    stopTimeoutMs: REDIS_STOP_MS,
    onExit: () => clearInterval(logTimer),
    program: {
      file: server.program,
      logFile: log.file,
      prepare: async () => {
        try {
          await mkdir(folder, { recursive: true });
          await stopLeftoverRedis(folder);
          await removeTemporaryFiles(folder);
          const lines = [["dir", folder], ...(await server.directives())].map(formatDirective);
          await writeFile(`${configFile}.new`, lines.join(""), { mode: 0o600, flush: true });
          await rename(`${configFile}.new`, configFile);
          await log.reset();
        } catch (error) {
          const isFull = ["ENOSPC", "EDQUOT"].includes(errorCodeOf(error));
          throw isFull ? new Error(fullDiskCause(folder)) : error;
        }
      },
      onSpawn: async (pid) => {
        logTimer = setInterval(() => void readLog(), READ_LOG_EVERY_MS).unref();
        const startedAt = startTimeOf(pid);
        if (startedAt === undefined) return;
        await writeRedisInfo(folder, { pid, startedAt, url }).catch(
          warnOnce(`record the PID of ${name}`),
        );
      },
      diagnose: async (exitStatus) => {
        await readLog();
        const isFull = (await freeBytesIn(folder)) < MIN_FREE_BYTES;
        // A process that was killed has not logged why.
        const logged = exitStatus === "signal SIGKILL" ? undefined : log.facts.exitCause;
        const cause = isFull ? fullDiskCause(folder) : logged;
        const warning = log.facts.hasDamagedFiles ? await setAsideDamagedFiles(folder) : undefined;
        if (warning !== undefined) server.report(`WARNING: ${warning}`);
        return {
          exitLine: `redis-server exited (${exitStatus})${cause === undefined ? "" : `: ${cause}`}`,
          isRepaired: warning !== undefined,
        };
      },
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
