// Runs a private redis-server for tests, on a free port and in a temporary folder.
import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { accessSync, constants, readFileSync } from "node:fs";
import { mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { Redis } from "ioredis";
import type { ClientOptions } from "../../src/platform/redis/client.js";
import type { CertificateFiles } from "../../src/security/tls/certificate-files.js";
import { freePorts, isFree } from "./free-ports.js";
import { waitFor } from "./wait-for.js";

const START_TIMEOUT_MS = 10_000;
const POLL_MS = 20;

/** Arguments for a slow restart, during which Redis reports that it is loading. Each key takes 1 ms. */
export const SLOW_LOADING = [
  ...["--key-load-delay", "1000"],
  ...["--loading-process-events-interval-bytes", "1024"],
] as const;

export interface RedisServerOptions {
  /** Uses an append-only file with fsync always, so that `kill` loses nothing. Otherwise a restart is empty. */
  readonly appendOnly?: boolean;
  /** Further settings, as command line arguments. */
  readonly args?: readonly string[];
  /** Extra environment variables. */
  readonly env?: NodeJS.ProcessEnv;
  /** The password that clients need. `changePassword` replaces it. */
  readonly password?: string;
  /** Runs as a sentinel with these configuration lines. */
  readonly sentinel?: readonly string[];
  /** Accepts only TLS with these files, and requires client certificates from the same CA. */
  readonly tls?: CertificateFiles;
}

/** A redis-server child process. Always `stop` it. */
export class RedisServer {
  readonly port: number;
  readonly #folder: string;
  readonly #options: RedisServerOptions;
  #child: ChildProcess | undefined;
  #password: string;

  private constructor(port: number, folder: string, options: RedisServerOptions) {
    this.port = port;
    this.#folder = folder;
    this.#options = options;
    this.#password = options.password ?? "";
  }

  static async start(options: RedisServerOptions = {}): Promise<RedisServer> {
    const folder = await mkdtemp(join(tmpdir(), "taskmesh-redis-"));
    for (;;) {
      const server = new RedisServer(await freePort(), folder, options);
      try {
        await server.#run();
        return server;
      } catch (error) {
        await server.#terminate("SIGKILL");
        // If another process took the port in the meantime, try a different one.
        if (await isFree(server.port)) throw error;
      }
    }
  }

  get url(): string {
    return `${this.#options.tls === undefined ? "redis" : "rediss"}://127.0.0.1:${this.port}`;
  }

  get pid(): number {
    if (this.#child?.pid === undefined) throw new Error("redis-server is not running");
    return this.#child.pid;
  }

  /** Kills the process and removes its folder. */
  async stop(): Promise<void> {
    // Redis can ignore SIGTERM, for example while a replica writes its first append-only file.
    await this.#terminate("SIGKILL");
    await rm(this.#folder, { recursive: true, force: true, maxRetries: 5 });
  }

  /** Kills the process to simulate a crash. `restart` starts it again. */
  async kill(): Promise<void> {
    await this.#terminate("SIGKILL");
  }

  /** Suspends the process. Its sockets stay open, but it does not respond. */
  freeze(): void {
    this.#child?.kill("SIGSTOP");
  }

  thaw(): void {
    this.#child?.kill("SIGCONT");
  }

  /**
   * Stops the server if it is running, and starts it on the same port and folder.
   * @param args extra settings for this run only
   */
  async restart(args: readonly string[] = []): Promise<void> {
    await this.#terminate("SIGTERM");
    await this.#run(args);
  }

  /** Saves an uncompressed RDB file and returns its folder. */
  async saveRdb(): Promise<string> {
    await this.withClient(async (client) => {
      await client.config("SET", "rdbcompression", "no");
      await client.save();
    });
    return this.#folder;
  }

  /** Kills the server, deletes its files and starts it empty on the same port. */
  async restartEmpty(): Promise<void> {
    await this.kill();
    for (const name of await readdir(this.#folder)) {
      await rm(join(this.#folder, name), { recursive: true, force: true });
    }
    await this.#run();
  }

  /** Removes all data and cached scripts. */
  async flush(): Promise<void> {
    await this.withClient(async (client) => {
      await client.flushall();
      await client.script("FLUSH");
    });
  }

  /** Runs `action` on a new connection. */
  async withClient<T>(action: (client: Redis) => Promise<T>): Promise<T> {
    const password = this.#password === "" ? {} : { password: this.#password };
    const client = new Redis(this.url, { ...this.#tls, ...password, enableReadyCheck: false });
    client.on("error", () => undefined);
    try {
      return await action(client);
    } finally {
      client.disconnect();
    }
  }

  /** Rewrites the append-only file into the format that SLOW_LOADING can delay. */
  async compact(): Promise<void> {
    await this.withClient(async (client) => {
      await client.bgrewriteaof();
      await waitFor("the append-only file has been rewritten", async () => {
        const info = await client.info("persistence");
        return /aof_rewrite_in_progress:0/.test(info) && /aof_rewrite_scheduled:0/.test(info);
      });
    });
  }

  /** Changes a setting at run time. */
  async set(setting: string, value: string | number): Promise<void> {
    await this.withClient((client) => client.config("SET", setting, value));
  }

  async #run(extraArgs: readonly string[] = []): Promise<void> {
    const locationArgs = ["--bind", "127.0.0.1", "--dir", this.#folder];
    const args = [
      ...(await this.#roleArgs()),
      ...this.#portArgs(),
      ...locationArgs,
      ...(this.#options.args ?? []),
      ...extraArgs,
    ];
    const env = { ...process.env, ...this.#options.env };
    const child = spawn(redisBinary(), args, { stdio: "ignore", env });
    this.#child = child;
    await waitUntilResponding(this.url, this.#tls, child);
    // The response could have come from a concurrent test's server on the same port.
    const info = await this.withClient((client) => client.info("server"));
    if (!info.includes(`process_id:${child.pid}\r`)) {
      throw new Error(`another redis-server listens on port ${this.port}`);
    }
  }

  /** Changes the password and disconnects all clients. */
  async changePassword(password: string): Promise<void> {
    await this.set("requirepass", password);
    this.#password = password;
    await this.withClient(async (client) => {
      for (const type of ["normal", "pubsub"]) await client.call("CLIENT", "KILL", "TYPE", type);
    });
  }

  #portArgs(): readonly string[] {
    const { tls } = this.#options;
    const port = String(this.port);
    if (tls === undefined) return ["--port", port];
    return [
      ...["--port", "0", "--tls-port", port, "--tls-replication", "yes"],
      ...["--tls-ca-cert-file", tls.ca, "--tls-cert-file", tls.certificate],
      ...["--tls-key-file", tls.key],
    ];
  }

  /** TLS options for clients. */
  get #tls(): ClientOptions {
    const { tls } = this.#options;
    if (tls === undefined) return {};
    const [ca, cert, key] = [tls.ca, tls.certificate, tls.key].map((file) => readFileSync(file));
    return { tls: { ca, cert, key } };
  }

  async #roleArgs(): Promise<string[]> {
    const { sentinel, appendOnly } = this.#options;
    const passwordArgs = this.#password === "" ? [] : ["--requirepass", this.#password];
    if (sentinel === undefined) {
      const file = appendOnly ? ["yes", "--appendfsync", "always"] : ["no"];
      return ["--save", "", "--appendonly", ...file, ...passwordArgs];
    }
    // A sentinel writes its state to this file.
    const config = join(this.#folder, "sentinel.conf");
    await writeFile(config, `${sentinel.join("\n")}\n`);
    return [config, "--sentinel"];
  }

  async #terminate(signal: NodeJS.Signals): Promise<void> {
    const child = this.#child;
    this.#child = undefined;
    if (child === undefined || child.exitCode !== null || child.signalCode !== null) return;
    child.kill("SIGCONT");
    child.kill(signal);
    await once(child, "exit");
  }
}

/**
 * The memory in use, without the buffers of clients and of the append-only file. The clients' sizes
 * come from `CLIENT LIST`, because `mem_clients_normal` lags by hundreds of kilobytes.
 */
export async function usedBytes({ url }: { readonly url: string }): Promise<number> {
  const redis = new Redis(url);
  const reading = redis.multi().info("memory").client("LIST").exec();
  const replies = await reading.finally(() => redis.disconnect());
  const [info = "", clients = ""] = replies?.map(([, reply]) => String(reply)) ?? [];
  const field = (name: string): number =>
    Number(new RegExp(`^${name}:(\\d+)`, "m").exec(info)?.[1]);
  const sizes = [...clients.matchAll(/ tot-mem=(\d+)/g)].map(([, bytes]) => Number(bytes));
  const clientBytes = sizes.reduce((sum, bytes) => sum + bytes);
  return field("used_memory") - clientBytes - field("mem_aof_buffer");
}

/** The server to test with: TASKMESH_REDIS_SERVER, else the first of the known names on PATH. */
export function redisBinary(): string {
  const configured = process.env["TASKMESH_REDIS_SERVER"];
  if (configured !== undefined && configured !== "") return configured;
  const folders = (process.env["PATH"] ?? "").split(delimiter);
  for (const name of ["redis-server", "valkey-server"]) {
    for (const folder of folders) {
      const path = join(folder, name);
      if (isExecutable(path)) return path;
    }
  }
  throw new Error("redis-server or valkey-server is needed on PATH, or TASKMESH_REDIS_SERVER");
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK);
    return true;
  } catch {
    return false;
  }
}

/** A port that was free a moment ago. */
export async function freePort(): Promise<number> {
  const [port = 0] = await freePorts(1);
  return port;
}

async function waitUntilResponding(
  url: string,
  tls: ClientOptions,
  child: ChildProcess,
): Promise<void> {
  const client = new Redis(url, {
    ...tls,
    retryStrategy: () => POLL_MS,
    maxRetriesPerRequest: null,
    enableReadyCheck: false,
    protocol: 2,
  });
  client.on("error", () => undefined);
  const failed = new Promise<never>((_resolve, reject) => {
    const timer = setTimeout(
      () => reject(new Error("redis-server does not respond")),
      START_TIMEOUT_MS,
    );
    child.once("error", reject);
    child.once("exit", (code) => reject(new Error(`redis-server ended with ${String(code)}`)));
    client.once("end", () => clearTimeout(timer));
  });
  try {
    // Any reply counts, including a loading or authentication error.
    await Promise.race([client.ping().catch(ignoreReplyError), failed]);
  } finally {
    failed.catch(() => undefined);
    client.disconnect();
  }
}

function ignoreReplyError(error: unknown): void {
  if (!(error instanceof Error) || error.name !== "ReplyError") throw error;
}
