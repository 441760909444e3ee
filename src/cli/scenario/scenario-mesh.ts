// The mesh of a scenario: processes, Redis, ports and data folder of its own, with default settings
// whatever the user's config says, and nothing left of it at the end.
import { closeSync, mkdtempSync, openSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { CONFIG_FILE, loadConfig } from "../../platform/config/load.js";
import type { Config } from "../../platform/config/schema.js";
import { placeOf } from "../../platform/redis/endpoint.js";
import { createLogger } from "../../platform/telemetry/logger.js";
import { certificateFiles } from "../../security/tls/certificate-files.js";
import { channelOf, fetchOf } from "../connect/credentials.js";
import { type GatewayClient, gatewayClient } from "../connect/gateway-client.js";
import type { CalledNode } from "../connect/grpc-call.js";
import { nodeAddress, gatewayUrl, type NodePlace, nodePlaces } from "../connect/places.js";
import { ExitError } from "../exit.js";
import { MeshLauncher } from "../launcher/mesh-launcher.js";
import { freePortRun } from "../launcher/ports.js";
import { ScenarioClient } from "./scenario-client.js";
import type { Addresses } from "./steps.js";
import { until, type UntilOptions } from "./until.js";

const LOG_FILE = "mesh.log";
/** Both are made in the folder of the config. */
const SECURED = { tls: { folder: "certs" }, access: { tokensFile: "tokens.json" } } as const;

export interface MeshShape {
  /** Nodes that found it. */
  readonly nodes: number;
  /** Nodes that may join later. */
  readonly spareNodes?: number;
  /** Tasks that a node runs at a time. Default: that of the config. */
  readonly concurrency?: number;
  /** Default: that of the config. */
  readonly leaseMs?: number;
  /** Whether links can be cut. */
  readonly chaos?: boolean;
  /** Whether it has TLS and tokens. */
  readonly secured?: boolean;
}

export class ScenarioMesh {
  readonly client: ScenarioClient;
  readonly #config: Config;
  /** To the nodes; undefined where nothing is shown to them. */
  #channel: ChannelCredentials | undefined;
  readonly #launcher: MeshLauncher;
  readonly #folder: string;
  readonly #log: number;
  #redis = "";

  private constructor(
    readonly gateway: GatewayClient,
    /** What the scenario shows; undefined where nobody asks for it. */
    readonly token: string | undefined,
    config: Config,
    launcher: MeshLauncher,
    folder: string,
    log: number,
  ) {
    this.client = new ScenarioClient(gateway);
    this.#config = config;
    this.#launcher = launcher;
    this.#folder = folder;
    this.#log = log;
  }

  /** Makes its folder and chooses its ports; nothing runs yet. */
  static async prepare(shape: MeshShape, say: (line: string) => void): Promise<ScenarioMesh> {
    const firstPort = await freePortRun(1 + shape.nodes + (shape.spareNodes ?? 0));
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-scenario-"));
    const file = path.join(folder, CONFIG_FILE);
    writeFileSync(file, JSON.stringify(settingsOf(shape, firstPort)));
    const { config } = loadConfig({ file, env: {}, cwd: folder });
    const token = shape.secured === true ? await secureMesh(config, shape) : undefined;
    const gateway = gatewayClient(
      gatewayUrl(config),
      token === undefined ? fetch : fetchOf(config, token),
    );
    const log = openSync(path.join(folder, LOG_FILE), "a");
    const launcher = new MeshLauncher({
      config,
      file,
      // What a scenario kills stays dead: what becomes of its tasks is the question.
      restart: false,
      logger: createLogger({ log: { level: "silent", format: "json" } }),
      say,
      env: plainEnvironment(),
      output: log,
    });
    return new ScenarioMesh(gateway, token, config, launcher, folder, log);
  }

  /** Starts it and waits until every node takes work. */
  async start(signal: AbortSignal): Promise<void> {
    if (this.token !== undefined) this.#channel = await channelOf(this.#config, this.token);
    this.#redis = placeOf(await this.#launcher.start());
    await nodesAtWork(this.client, this.#config.nodes.count, { signal });
  }

  /** Where it can be looked at, once it is started. */
  get addresses(): Addresses {
    const ca = certificateFiles(this.#config, { role: "client" })?.ca;
    const { token } = this;
    const secured = ca === undefined || token === undefined ? undefined : { ca, token };
    return { gateway: this.client.url, redis: this.#redis, secured };
  }

  /** How many of its processes are ready, of all that there will be. */
  get readiness(): MeshLauncher["readiness"] {
    return this.#launcher.readiness;
  }

  /** File that all processes of the mesh write their log to. */
  get logFile(): string {
    return path.join(this.#folder, LOG_FILE);
  }

  /** Kills, freezes or resumes a node; returns the time at which the signal was sent. */
  signalNode(id: string, signal: "SIGKILL" | "SIGSTOP" | "SIGCONT"): number {
    const pid = this.#launcher.nodePid(id);
    if (pid === undefined) throw new ExitError(`${id} exited unexpectedly`);
    process.kill(pid, signal);
    return Date.now();
  }

  /** Stops a node as a good operator does, and starts it again on its data; resolves when it is ready. */
  async restartNode(id: string): Promise<void> {
    const place = this.#placeOf(id);
    await this.#launcher.stopNode(id);
    await this.#launcher.addNodes([place]);
  }

  /** Starts `count` further nodes and resolves with their ids when they are ready. */
  async addNodes(count: number): Promise<readonly string[]> {
    const { nodes } = this.#config;
    const places = Array.from({ length: count }, (_, index) => ({
      id: `n${nodes.count + index + 1}`,
      port: nodes.grpcPort + nodes.count + index,
    }));
    await this.#launcher.addNodes(places);
    return places.map(({ id }) => id);
  }

  /** A node that founded the mesh, to be called. */
  nodeAt(id: string): CalledNode {
    const address = nodeAddress(this.#config, this.#placeOf(id).port);
    return { address, channel: this.#channel };
  }

  /** Kills Redis; it stays down. */
  killRedis(): Promise<void> {
    return this.#launcher.killRedis();
  }

  /** Starts Redis again with the data that it had. */
  reviveRedis(): Promise<void> {
    return this.#launcher.reviveRedis();
  }

  /** Ends all of it; removes its folder unless that is to be kept. */
  async close(keep: boolean): Promise<void> {
    await this.#launcher.stop();
    closeSync(this.#log);
    if (!keep) this.#remove();
  }

  /** Ends all of it at once. */
  kill(): void {
    this.#launcher.kill();
    this.#remove();
  }

  #placeOf(id: string): NodePlace {
    const place = nodePlaces(this.#config).find((one) => one.id === id);
    if (place === undefined) throw new Error(`${id} is no founder`);
    return place;
  }

  #remove(): void {
    rmSync(this.#folder, { recursive: true, force: true, maxRetries: 5 });
  }
}

/** Also for the nodes that may join later. */
async function secureMesh(config: Config, { nodes, spareNodes = 0 }: MeshShape): Promise<string> {
  const { secure } = await import("./security.js");
  const ids = Array.from({ length: nodes + spareNodes }, (_, at) => `n${at + 1}`);
  return secure(config, ids);
}

function settingsOf(shape: MeshShape, firstPort: number): Readonly<Record<string, unknown>> {
  const { nodes, concurrency, leaseMs, chaos = false, secured = false } = shape;
  return {
    ...(secured ? SECURED : {}),
    nodes: { count: nodes, grpcPort: firstPort + 1, dataDir: "data" },
    gateway: { port: firstPort },
    // Nothing of it is needed afterwards, so nothing is waited for at the end.
    worker: { stopGraceMs: 0, concurrency, leaseMs },
    chaos: { enabled: chaos },
    log: { format: "json" },
  };
}

// What would configure the user's own mesh has no say here; where a Redis server is found does.
function plainEnvironment(): NodeJS.ProcessEnv {
  return Object.fromEntries(
    Object.entries(process.env).filter(
      ([name]) =>
        name === "TASKMESH_REDIS_SERVER" || !(name.startsWith("TASKMESH_") || name === "REDIS_URL"),
    ),
  );
}

// A node is ready before it takes work: it has yet to be given a lease.

/** Resolves when so many nodes take work. @throws ExitError when the time is up */
export async function nodesAtWork(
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
