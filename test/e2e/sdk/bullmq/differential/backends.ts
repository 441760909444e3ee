// The backends that the tests compare: a Redis server or a mesh, each with the means to start other processes
// on it, to inject faults, and to record which backend methods BullMQ has called.
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { createRequire } from "node:module";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { createRedisBackend, setDefaultBackendFactory } from "bullmq";
import { build } from "rolldown";
import { taskmeshBackend } from "../../../../../src/sdk/bullmq/index.js";
import { packageRoot, plainEnvironment } from "../../../../support/built-cli.js";
import { fillRedis } from "../../../../support/full-redis.js";
import { MeshProcess } from "../../../../support/mesh-process.js";
import { RedisServer } from "../../../../support/redis-server.js";
import { waitFor } from "../../../../support/wait-for.js";

/** The BullMQ objects of this process by kind, and all other processes. */
export const ROLES = ["producer", "worker", "listener", "remote"] as const;
export type Role = (typeof ROLES)[number];

// The tests start many remote processes, and a bundle loads in a fraction of the time.
const REMOTE_BUNDLE = `${packageRoot}node_modules/.cache/taskmesh-remote/${process.env["VITEST_POOL_ID"]}.mjs`;
await build({
  input: fileURLToPath(new URL("remote.mjs", import.meta.url)),
  platform: "node",
  logLevel: "silent",
  output: { file: REMOTE_BUNDLE, codeSplitting: false, comments: false },
});

const sdkOf = (root: string): string => path.join(root, "dist/sdk/bullmq/index.js");

/** A process that runs remote.mjs. */
export class Remote {
  readonly #child: ChildProcess;
  readonly #pending = new Map<number, (response: { value?: unknown; error?: string }) => void>();
  #requests = 0;

  constructor(settings: object) {
    this.#child = fork(REMOTE_BUNDLE, [JSON.stringify(settings)], {
      env: plainEnvironment(),
      execArgv: [],
    });
    this.#child.on("message", (response: { id: number; error?: string }) => {
      this.#pending.get(response.id)?.(response);
      this.#pending.delete(response.id);
    });
  }

  request<T>(request: string, queue = "", options: object = {}, ...args: unknown[]): Promise<T> {
    const id = (this.#requests += 1);
    return new Promise((resolve, reject) => {
      this.#pending.set(id, ({ value, error }) =>
        error === undefined ? resolve(value as T) : reject(new Error(error)),
      );
      this.#child.send([id, request, queue, options, ...args], (error) => error && reject(error));
    });
  }

  /** To a server, a suspended process is like one whose event loop is blocked. */
  suspend(): void {
    this.#child.kill("SIGSTOP");
  }

  resume(): void {
    this.#child.kill("SIGCONT");
  }

  async kill(): Promise<void> {
    if (this.#child.kill("SIGKILL")) await once(this.#child, "exit");
  }
}

export class Backend {
  fillsRedis = false;
  readonly calledMethods = new Set<string>();
  readonly connection: { readonly host: string; readonly port: number };
  readonly #meshOptions: { readonly nodes: string[]; readonly timeoutMs: number } | undefined;
  readonly #remotes = new Map<string, Remote>();

  #released: { readonly sdk: string; readonly roles: readonly Role[] } | undefined;

  private constructor(
    /** BullMQ's Redis, or the mesh's. */
    readonly redis: RedisServer,
    readonly mesh?: MeshProcess,
  ) {
    // On a mesh, nothing may use this connection, so it gets a port that no server can have.
    this.connection = { host: "127.0.0.1", port: mesh ? 0 : redis.port };
    const nodes = mesh?.ports.slice(1).map((port) => `127.0.0.1:${port}`);
    // BullMQ's calls to Redis have no timeout, and a busy machine can exceed the default.
    this.#meshOptions = nodes && { nodes, timeoutMs: 60_000 };
  }

  static async onRedis(options: { appendOnly?: boolean } = {}): Promise<Backend> {
    return new Backend(await RedisServer.start(options));
  }

  static async onMesh(nodes: number): Promise<Backend> {
    const redis = await RedisServer.start({ appendOnly: true });
    const config = { redis: { url: redis.url }, log: { level: "warn", format: "json" } };
    return new Backend(redis, await MeshProcess.start({ nodes, config }));
  }

  get nodes(): string[] {
    return this.#meshOptions?.nodes ?? [];
  }

  /** From now on, these roles use the SDK of the release that is built in `root`. */
  async useRelease(root: string, roles: readonly Role[]): Promise<void> {
    await this.kill();
    this.#released = { sdk: sdkOf(root), roles };
  }

  /** Makes this the backend of the BullMQ objects that are created from now on. */
  select(): void {
    const options = this.#meshOptions;
    const factory = options ? taskmeshBackend(options) : createRedisBackend;
    const { sdk, roles = [] } = this.#released ?? {};
    const load = createRequire(import.meta.url) as (file: string) => {
      taskmeshBackend: typeof taskmeshBackend;
    };
    const released = options && sdk ? load(sdk).taskmeshBackend(options) : factory;
    setDefaultBackendFactory((...args) => {
      const { withBlockingConnection, blocking } = args[2] ?? {};
      const isWorker = withBlockingConnection === true || "actsAsWorker" in args[1];
      const role = isWorker ? "worker" : blocking ? "listener" : "producer";
      return this.#recording((roles.includes(role) ? released : factory)(...args));
    });
  }

  /** Returns the process with this role. It is reused, because starting one takes longer than most programs. */
  remote(role: string): Remote {
    const sdk = this.#released?.roles.includes("remote") ? this.#released.sdk : sdkOf(packageRoot);
    const settings = { connection: this.connection, mesh: this.#meshOptions, sdk };
    const remote = this.#remotes.get(role) ?? new Remote(settings);
    this.#remotes.set(role, remote);
    return remote;
  }

  /** Kills the process with this role, or all of them. */
  async kill(role?: string): Promise<void> {
    for (const [key, remote] of [...this.#remotes]) {
      if (role !== undefined && role !== key) continue;
      this.#remotes.delete(key);
      await remote.kill();
    }
  }

  /** Runs workers. With `fillsRedis`, a mesh rejects producers meanwhile. */
  async whileWorking<T>(work: () => Promise<T>): Promise<T> {
    if (this.mesh === undefined || !this.fillsRedis) return work();
    const free = await fillRedis(this.mesh, this.redis.url);
    return work().finally(free);
  }

  /** Kills Redis, and starts it with its data after `durationMs`. */
  async restartRedis(durationMs: number): Promise<void> {
    await this.redis.kill();
    await sleep(durationMs);
    await this.redis.restart();
  }

  /** Kills every server that clients connect to, and waits until they have restarted with their data. */
  async restartServers(): Promise<void> {
    await (this.mesh ? restartNodes(this.mesh, this.mesh.nodeIds) : this.restartRedis(0));
  }

  /** Kills a mesh's leader, and waits until it has restarted. */
  async restartLeader(): Promise<void> {
    if (this.mesh !== undefined) await restartNodes(this.mesh, [await this.mesh.leaderId()]);
  }

  /** Injects one of the faults every few seconds until the signal aborts. Returns how many it injected. */
  async injectFaults(faults: readonly string[], signal: AbortSignal): Promise<number> {
    const { mesh } = this;
    let count = 0;
    while (mesh !== undefined && faults.length > 0) {
      await sleep(1_000 + Math.random() * 4_000, undefined, { signal }).catch(() => undefined);
      if (signal.aborted) break;
      const fault = faults[count++ % faults.length];
      if (fault === "wipe") await this.redis.flush();
      else if (fault === "leader") await this.restartLeader();
      else throw new Error(`unknown fault ${fault}; use leader or wipe`);
    }
    return count;
  }

  async close(): Promise<void> {
    setDefaultBackendFactory(undefined);
    await this.kill();
    await this.mesh?.close();
    await this.redis.stop();
  }

  /** Methods run on the backend itself, so its calls to its own methods are not recorded. */
  #recording<T extends object>(backend: T): T {
    return new Proxy(backend, {
      get: (_, name: string) => {
        const member: unknown = Reflect.get(backend, name);
        if (typeof member !== "function") return member;
        return (...args: unknown[]): unknown => {
          this.calledMethods.add(name);
          const result: unknown = Reflect.apply(member, backend, args);
          return name === "forQueue" ? this.#recording(result as object) : result;
        };
      },
    });
  }
}

/** Kills the nodes, and waits until `taskmesh up` has restarted them. */
async function restartNodes(mesh: MeshProcess, ids: readonly string[]): Promise<void> {
  const pids = ids.map((id) => mesh.nodePid(id));
  for (const pid of pids) process.kill(pid, "SIGKILL");
  const hasRestarted = (id: string) => !pids.includes(mesh.nodePid(id));
  await waitFor("the nodes have restarted", () => ids.every(hasRestarted), 120_000);
  await mesh.waitUntilHealthy();
}
