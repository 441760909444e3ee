// Supervises the Redis that `up` starts. Redis does not watch its parent, so this process does, and stops Redis
// when `up` exits, even by `kill -9`. Run as `node redis-keeper.js <program> <folder> <port>` with an IPC
// channel.
import { type ChildProcess, spawn } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, renameSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { isAlive, startTimeOf } from "../../../lock/holder.mjs";
import { setAsideDamagedFiles } from "./damaged-files.js";
import { readRedisInfo, writeRedisInfo } from "./redis-info.js";

const STOP_TIMEOUT_MS = 10_000;
const POLL_MS = 50;
const LOG_FILE = "redis.log";

const [program, folder, port] = process.argv.slice(2);
if (program === undefined || folder === undefined || port === undefined) {
  process.stderr.write("usage: redis-keeper <program> <folder> <port>\n");
  process.exit(2);
}
await supervise(program, folder, port);

async function supervise(program: string, folder: string, port: string): Promise<void> {
  mkdirSync(folder, { recursive: true });
  await stopLeftoverRedis(folder);
  startRedis(program, folder, port);
}

function startRedis(program: string, folder: string, port: string): void {
  const logFile = path.join(folder, LOG_FILE);
  if (existsSync(logFile)) renameSync(logFile, `${logFile}.1`);
  const redis = spawn(program, serverArgs(folder, port, logFile), {
    stdio: ["ignore", "ignore", "ignore"],
    // Use a separate process group, so that Ctrl+C does not stop Redis before the nodes.
    detached: true,
  });
  watchParent(redis);
  redis.on("spawn", () => {
    const { pid } = redis;
    if (pid === undefined) return;
    const startedAt = startTimeOf(pid);
    if (startedAt !== undefined) {
      writeRedisInfo(folder, { pid, startedAt, url: `redis://127.0.0.1:${port}` });
    }
    process.send?.({ kind: "redis", pid });
  });
  redis.on("error", (error) => exitWith(`${program} cannot be run: ${error.message}`));
  redis.on("exit", (code, signal) => {
    const log = existsSync(logFile) ? readFileSync(logFile, "utf8") : "";
    const warning = isStopping ? undefined : setAsideDamagedFiles(folder, log);
    if (warning === undefined) return exitWith(describeExit(log, code, signal));
    process.stderr.write(`WARNING: ${warning}\n`);
    startRedis(program, folder, port);
  });
}

let isStopping = false;

function watchParent(redis: ChildProcess): void {
  const stop = (): void => {
    if (isStopping) return;
    isStopping = true;
    redis.kill("SIGTERM");
    setTimeout(() => redis.kill("SIGKILL"), STOP_TIMEOUT_MS).unref();
  };
  process.on("disconnect", stop);
  process.on("SIGTERM", stop);
  redis.on("exit", () => process.off("disconnect", stop).off("SIGTERM", stop));
  // The terminal sends SIGINT to every process, and `up` handles it.
  process.on("SIGINT", () => undefined);
}

function exitWith(exitLine: string): void {
  if (isStopping) process.exit(0);
  if (process.connected) process.send?.({ kind: "failed", exitLine }, () => process.exit(1));
  else process.exit(1);
}

function serverArgs(folder: string, port: string, logFile: string): string[] {
  const settings: Readonly<Record<string, string>> = {
    bind: "127.0.0.1",
    port,
    "protected-mode": "yes",
    daemonize: "no",
    dir: folder,
    logfile: logFile,
    save: "",
    appendonly: "yes",
    appendfsync: "everysec",
    // Queue state is not a cache, so Redis must reject writes instead of evicting keys.
    "maxmemory-policy": "noeviction",
  };
  return Object.entries(settings).flatMap(([name, value]) => [`--${name}`, value]);
}

// Stops a Redis left behind by a killed supervisor. Two servers would corrupt the append-only file.
async function stopLeftoverRedis(folder: string): Promise<void> {
  const info = readRedisInfo(folder);
  if (info === undefined) return;
  const deadlineMs = performance.now() + STOP_TIMEOUT_MS;
  if (isAlive(info)) process.kill(info.pid, "SIGTERM");
  while (isAlive(info)) {
    if (performance.now() > deadlineMs) process.kill(info.pid, "SIGKILL");
    await sleep(POLL_MS);
  }
}

function describeExit(log: string, code: number | null, signal: NodeJS.Signals | null): string {
  const exitStatus = signal === null ? `exit code ${String(code)}` : `signal ${signal}`;
  const lines = log.trim().split("\n");
  const lastWarning = lines.findLast((line) => line.includes(" # ")) ?? "";
  return `redis-server exited (${exitStatus})${lastWarning === "" ? "" : `: ${lastWarning.replace(/^.* # /, "")}`}`;
}
