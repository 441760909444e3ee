// Three `taskmesh server` machines from `taskmesh init`, on loopback addresses.
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, openSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { promisify } from "node:util";
import type { Redis } from "ioredis";
import type { HealthReport } from "../../src/contract/resources/overview.js";
import { loadConfig } from "../../src/platform/config/load.js";
import type { Config } from "../../src/platform/config/schema.js";
import { RedisConnection } from "../../src/platform/redis/connection.js";
import { endpointOf } from "../../src/platform/redis/endpoint.js";
import { readAppliedEntry } from "../../src/queue/redis/apply/applier.js";
import { RedisKeys } from "../../src/queue/redis/keys.js";
import { isSnapshotName } from "../../src/raft/storage/snapshot-file.js";
import { plainEnvironment } from "../../test/support/built-cli.js";
import { descendantsOf } from "../../test/support/process-tree.js";
import { waitFor } from "../../test/support/wait-for.js";
import type { Part } from "../measuring/cpu-time.js";

export const IDS = ["n1", "n2", "n3"];
const CLI = "src/bootstrap/taskmesh.mjs";
/** Only a guard against hangs. */
const TIMEOUT_MS = 600_000;

interface LogLine {
  readonly time: string;
  readonly msg: string;
  readonly role?: string;
}

export class Machines {
  readonly #folder: string;
  readonly #hosts: string[];
  #cli: string;
  #servers: ChildProcess[] = [];

  /**
   * @param checkout a built checkout, whose servers run
   * @param subnet an unusual one, because `init` uses the default ports
   */
  constructor(folder: string, checkout: string, subnet = "127.0.7") {
    this.#folder = folder;
    this.#hosts = IDS.map((_, at) => `${subnet}.${at + 2}`);
    this.#cli = path.join(checkout, CLI);
  }

  async init(...flags: string[]): Promise<void> {
    const args = [this.#cli, "init", ...this.#hosts, "--out", this.#folder, ...flags];
    await promisify(execFile)(process.execPath, args, { env: plainEnvironment() });
  }

  /** The options with which an application connects. */
  get connection(): { nodes: string[]; tls: string; token: string } {
    const folder = path.join(this.#folder, "application");
    return {
      nodes: this.#hosts.map((host) => `${host}:50051`),
      tls: path.join(folder, "certs"),
      token: readFileSync(path.join(folder, "application.token"), "utf8").trim(),
    };
  }

  get connectionString(): string {
    return readFileSync(
      path.join(this.#folder, "application/connection-string.txt"),
      "utf8",
    ).trim();
  }

  /** Starts all machines with empty log files. */
  start(env: NodeJS.ProcessEnv = {}): void {
    this.#servers = IDS.map((id) => this.#startServer(id, env));
  }

  /** Restarts one machine cleanly, from another built checkout. Later commands also use that checkout. */
  async upgrade(id: string, checkout: string): Promise<void> {
    const at = IDS.indexOf(id);
    await stopServers(this.#servers.slice(at, at + 1));
    this.#cli = path.join(checkout, CLI);
    this.#servers[at] = this.#startServer(id);
  }

  /** Runs a command with a machine's configuration, and throws if it fails. */
  async runOn(id: string, ...command: string[]): Promise<void> {
    const args = [this.#cli, ...command, "--config", this.#configOf(id)];
    await promisify(execFile)(process.execPath, args, { env: plainEnvironment() });
  }

  /** Stops all machines cleanly, at the same time. */
  async stop(): Promise<void> {
    await stopServers(this.#servers.splice(0));
  }

  /** The processes of each machine, starting with its server. */
  pids(): number[][] {
    return this.#servers.map(({ pid }) =>
      pid === undefined ? [] : [pid, ...descendantsOf(pid).map((one) => one.pid)],
    );
  }

  /** The processes of all machines that hold tasks. */
  parts(): Part[] {
    return [
      this.#part("each node", /child\.js node/),
      this.#part("each Redis", /^\S*redis-server \S+:6380/),
    ];
  }

  otherParts(): Part[] {
    return [
      this.#part("each gateway", /child\.js gateway/),
      { name: "each supervisor", processes: this.pids().map((pids) => pids.slice(0, 1)) },
    ];
  }

  /** Runs `use` with a connection to the Redis primary. */
  async withRedis<Result>(use: (redis: Redis) => Promise<Result>): Promise<Result> {
    const endpoint = endpointOf(this.#config());
    if (endpoint === undefined) throw new Error("init has configured no Redis");
    const connection = new RedisConnection({ endpoint, name: "bench", commandTimeoutMs: 10_000 });
    try {
      await waitFor("Redis is connected", () => connection.state.connected, TIMEOUT_MS);
      return await use(connection.client);
    } finally {
      connection.close();
    }
  }

  /** Waits until both replicas follow the primary, and it writes no file in the background. */
  async waitUntilSettled(): Promise<void> {
    await this.withRedis((redis) =>
      waitFor(
        "Redis has two replicas and is idle",
        async () => {
          const info = await redis.info();
          return info.match(/state=online/g)?.length === 2 && !/_in_progress:1/.test(info);
        },
        TIMEOUT_MS,
      ),
    );
  }

  /** Waits until every machine is fully back, and returns the mesh's health. */
  async waitUntilReady(): Promise<HealthReport> {
    const env = plainEnvironment({
      TASKMESH_CONFIG: path.join(this.#folder, "admin/cluster.config.json"),
      TASKMESH_TOKEN_FILE: path.join(this.#folder, "admin/admin.token"),
    });
    const args = [this.#cli, "status", "--wait-ready", "--timeout", "2m", "--json"];
    const { stdout } = await promisify(execFile)(process.execPath, args, { env });
    return (JSON.parse(stdout) as { health: HealthReport }).health;
  }

  /** The Raft leader's machine. Its name mentions the Redis primary, whose loss is a second failover. */
  async leader(): Promise<{ name: string; pids: number[] }> {
    const { leader } = await this.waitUntilReady();
    const at = IDS.findIndex((id) => id === leader?.id);
    const pids = this.pids()[at] ?? [];
    if (pids.length === 0) throw new Error("the mesh has no leader");
    const primary = await this.withRedis((redis) => Promise.resolve(redis.stream.remoteAddress));
    return {
      name: `${IDS[at]} (Redis ${primary === this.#hosts[at] ? "primary" : "replica"})`,
      pids,
    };
  }

  /** Empties Redis, and returns the time until it has all its entries again. */
  rebuildRedis(): Promise<number> {
    const keys = new RedisKeys(this.#config().mesh);
    return this.withRedis(async (redis) => {
      const { index } = await readAppliedEntry(redis, keys);
      const startMs = performance.now();
      await redis.flushall("ASYNC");
      const isComplete = async () => (await readAppliedEntry(redis, keys)).index >= index;
      await waitFor("Redis is rebuilt", isComplete, TIMEOUT_MS);
      return performance.now() - startMs;
    });
  }

  countSnapshots(): number {
    const filesOf = (id: string) => readdirSync(path.join(this.#folder, id, "data/nodes", id));
    return IDS.filter((id) => filesOf(id).some(isSnapshotName)).length;
  }

  /** The time from the first election since `start` until a node logged that it leads the mesh. */
  electionToLeadingMs(): number {
    const lines = IDS.flatMap((id) => readFileSync(this.#logOf(id), "utf8").split("\n"))
      .filter((line) => line.startsWith("{") && line.endsWith("}"))
      .map((line) => JSON.parse(line) as LogLine);
    const firstMs = (matches: (line: LogLine) => boolean): number =>
      Math.min(...lines.filter(matches).map(({ time }) => new Date(time).getTime()));
    return (
      firstMs(({ msg }) => msg === "leading the mesh") -
      firstMs(({ msg, role }) => msg === "raft role" && role === "leader")
    );
  }

  #startServer(id: string, env: NodeJS.ProcessEnv = {}): ChildProcess {
    const log = openSync(this.#logOf(id), "w");
    const server = spawn(process.execPath, [this.#cli, "server", "--config", this.#configOf(id)], {
      env: plainEnvironment(env),
      stdio: ["ignore", log, log],
      detached: true,
    });
    closeSync(log);
    return server;
  }

  #part(name: string, pattern: RegExp): Part {
    const all = this.#servers.flatMap(({ pid }) => (pid === undefined ? [] : descendantsOf(pid)));
    return {
      name,
      processes: all.filter(({ command }) => pattern.test(command)).map(({ pid }) => [pid]),
    };
  }

  #config(): Config {
    return loadConfig({ file: this.#configOf("n1"), env: {} }).config;
  }

  #configOf(id: string): string {
    return path.join(this.#folder, id, "cluster.config.json");
  }

  #logOf(id: string): string {
    return path.join(this.#folder, `${id}.log`);
  }
}

async function stopServers(servers: readonly ChildProcess[]): Promise<void> {
  const running = servers.filter((one) => (one.exitCode ?? one.signalCode) === null);
  for (const server of running) server.kill("SIGTERM");
  await Promise.all(running.map((server) => once(server, "exit")));
}
