// A scenario's temporary mesh, with its own processes, Redis, ports and data folder. It ignores the user's
// config and is removed afterwards.
import { closeSync, mkdtempSync, openSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { CONFIG_FILE, loadConfig } from "../../platform/config/load.js";
import type { Config } from "../../platform/config/schema.js";
import { formatEndpoint } from "../../platform/redis/endpoint.js";
import { createLogger } from "../../platform/telemetry/logger.js";
import { certificateFiles } from "../../security/tls/certificate-files.js";
import { channelOf, fetchOf } from "../../tooling/credentials.js";
import { type GatewayClient, gatewayClient } from "../../tooling/gateway-client.js";
import type { TargetNode } from "../connect/grpc-call.js";
import {
  nodeAddress,
  gatewayUrl,
  type LocalNode,
  localNodes,
} from "../../tooling/local-addresses.js";
import { ExitError } from "../../tooling/exit.js";
import { MeshLauncher, environmentWithoutMesh } from "../../launcher/mesh/mesh-launcher.js";
import { findFreePortRange } from "../../launcher/mesh/ports.js";
import { until, type UntilOptions } from "../../tooling/until.js";
import { ScenarioClient } from "./scenario-client.js";
import type { Addresses } from "./steps.js";

const LOG_FILE = "mesh.log";
/** Both paths are relative to the config's folder. */
const SECURITY_SETTINGS = {
  tls: { folder: "certs" },
  access: { tokensFile: "tokens.json" },
} as const;

export interface MeshSpec {
  /** Nodes that bootstrap the mesh. */
  readonly nodes: number;
  /** Nodes that may join later. */
  readonly spareNodes?: number;
  /** Concurrent tasks per node. Defaults to the config's default. */
  readonly concurrency?: number;
  /** Defaults to the config's default. */
  readonly leaseMs?: number;
  /** Whether links can be cut. */
  readonly chaos?: boolean;
  /** Whether to enable TLS and tokens. */
  readonly secured?: boolean;
}

export class ScenarioMesh {
  readonly client: ScenarioClient;
  readonly #config: Config;
  /** Credentials for calls to nodes. Undefined if the mesh is not secured. */
  #channelCredentials: ChannelCredentials | undefined;
  readonly #folder: string;
  readonly #logFd: number;
  #redisAddress = "";

  private constructor(
    readonly gateway: GatewayClient,
    /** The scenario's access token. Undefined if the mesh is not secured. */
    readonly token: string | undefined,
    config: Config,
    readonly launcher: MeshLauncher,
    folder: string,
    logFd: number,
  ) {
    this.client = new ScenarioClient(gateway);
    this.#config = config;
    this.#folder = folder;
    this.#logFd = logFd;
  }

  /** Creates the folder and chooses the ports, without starting anything. */
  static async prepare(spec: MeshSpec, report: (line: string) => void): Promise<ScenarioMesh> {
    const firstPort = await findFreePortRange(1 + spec.nodes + (spec.spareNodes ?? 0));
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-scenario-"));
    const file = path.join(folder, CONFIG_FILE);
    writeFileSync(file, JSON.stringify(settingsOf(spec, firstPort)));
    const { config } = loadConfig({ file, env: {}, cwd: folder, isLocal: true });
    const token = spec.secured === true ? await secureMesh(config, spec) : undefined;
    const gateway = gatewayClient(
      gatewayUrl(config),
      token === undefined ? fetch : fetchOf(config, token),
    );
    const logFd = openSync(path.join(folder, LOG_FILE), "a");
    const launcher = new MeshLauncher({
      config,
      file,
      // Killed processes stay down, because the scenario observes what happens to their tasks.
      restart: false,
      logger: createLogger({ log: { level: "silent", format: "json" } }),
      report,
      env: environmentWithoutMesh(),
      output: logFd,
    });
    return new ScenarioMesh(gateway, token, config, launcher, folder, logFd);
  }

  /** Starts the mesh and waits until every node accepts tasks. */
  async start(signal: AbortSignal): Promise<void> {
    if (this.token !== undefined)
      this.#channelCredentials = await channelOf(this.#config, this.token);
    this.#redisAddress = formatEndpoint(await this.launcher.start());
    await waitForActiveNodes(this.client, this.#config.nodes.count, { signal });
  }

  /** The addresses for inspecting the mesh. Valid once it has started. */
  get addresses(): Addresses {
    const ca = certificateFiles(this.#config, { role: "client" })?.ca;
    const { token } = this;
    const secured = ca === undefined || token === undefined ? undefined : { ca, token };
    return { gateway: this.gateway.url, redis: this.#redisAddress, secured };
  }

  /** The log file shared by all of the mesh's processes. */
  get logFile(): string {
    return path.join(this.#folder, LOG_FILE);
  }

  /** Kills, freezes or resumes a node; returns the time at which the signal was sent. */
  signalNode(id: string, signal: "SIGKILL" | "SIGSTOP" | "SIGCONT"): number {
    const pid = this.launcher.nodePid(id);
    if (pid === undefined) throw new ExitError(`${id} exited unexpectedly`);
    process.kill(pid, signal);
    return Date.now();
  }

  /** Gracefully restarts a node with its data, and resolves when it is ready. */
  async restartNode(id: string): Promise<void> {
    const node = this.#localNodeOf(id);
    await this.launcher.stopNode(id);
    await this.launcher.addNodes([node]);
  }

  /** Starts `count` more nodes and resolves with their IDs when they are ready. */
  async addNodes(count: number): Promise<readonly string[]> {
    const { nodes } = this.#config;
    const newNodes = Array.from({ length: count }, (_, index) => ({
      id: `n${nodes.count + index + 1}`,
      port: nodes.grpcPort + nodes.count + index,
    }));
    await this.launcher.addNodes(newNodes);
    return newNodes.map(({ id }) => id);
  }

  /** The address and credentials of one of the initial nodes. */
  nodeAt(id: string): TargetNode {
    const address = nodeAddress(this.#config, this.#localNodeOf(id).port);
    return { address, channel: this.#channelCredentials };
  }

  /** Stops the mesh and removes its folder unless `keep` is set. */
  async close(keep: boolean): Promise<void> {
    await this.launcher.stop();
    closeSync(this.#logFd);
    if (!keep) this.#removeFolder();
  }

  /** Kills the mesh and removes its folder immediately. */
  kill(): void {
    this.launcher.kill();
    this.#removeFolder();
  }

  #localNodeOf(id: string): LocalNode {
    const node = localNodes(this.#config).find((one) => one.id === id);
    if (node === undefined) throw new Error(`${id} is not an initial member`);
    return node;
  }

  #removeFolder(): void {
    rmSync(this.#folder, { recursive: true, force: true, maxRetries: 5 });
  }
}

/** Also issues certificates for the nodes that may join later. */
async function secureMesh(config: Config, { nodes, spareNodes = 0 }: MeshSpec): Promise<string> {
  const { createCredentials } = await import("./security.js");
  const ids = Array.from({ length: nodes + spareNodes }, (_, at) => `n${at + 1}`);
  return createCredentials(config, ids);
}

function settingsOf(spec: MeshSpec, firstPort: number): Readonly<Record<string, unknown>> {
  const { nodes, concurrency, leaseMs, chaos = false, secured = false } = spec;
  return {
    ...(secured ? SECURITY_SETTINGS : {}),
    nodes: { count: nodes, grpcPort: firstPort + 1, dataDir: "data" },
    gateway: { port: firstPort },
    // The mesh is discarded, so skip the shutdown grace period.
    worker: { stopGraceMs: 0, concurrency, leaseMs },
    chaos: { enabled: chaos },
    log: { format: "json" },
  };
}

// A ready node accepts tasks only once it has a lease.

/**
 * Resolves when `count` nodes accept tasks.
 * @throws ExitError on timeout
 */
export async function waitForActiveNodes(
  client: ScenarioClient,
  count: number,
  options: UntilOptions,
): Promise<void> {
  await until(
    "every node accepts tasks",
    async () => {
      const workers = await client.workers();
      return workers.filter(({ state }) => state === "active").length === count || undefined;
    },
    options,
  );
}
