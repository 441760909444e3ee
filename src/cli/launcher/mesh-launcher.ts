// Starts a whole mesh as child processes, in order, and stops it in the reverse order: what others
// lean on starts first and stops last.
import { availableParallelism } from "node:os";
import path from "node:path";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { fileURLToPath } from "node:url";
import { isAddressList } from "../../platform/config/environment.js";
import type { Config } from "../../platform/config/schema.js";
import { keyPrefix, endpointOf, type RedisEndpoint } from "../../platform/redis/endpoint.js";
import { isPretty, type Logger } from "../../platform/telemetry/logger.js";
import { childArguments, type ProcessRequest } from "./child-message.js";
import { ExitError } from "../exit.js";
import { NodeProcesses } from "./node-processes.js";
import { channelOf, fetchOf } from "../connect/credentials.js";
import {
  gatewayUrl,
  type NodePlace,
  nodeAddress,
  nodePlaces,
  portSettings,
} from "../connect/places.js";
import { gatewayNotReady, nodeNotReady, progressLine, startInGroups } from "./readiness.js";
import { pingRedis, requireRedis } from "./redis/redis-ping.js";
import { redisPort } from "./redis/redis-port.js";
import { ensureRedisServer } from "./redis/redis-server.js";
import { stopLimits } from "./shutdown.js";
import { type ChildSpec, SupervisedChild } from "./supervised-child.js";

const REDIS_PING_MS = 3_000;
/** Nodes that start at the same time: more where there are more cores, and within reason. */
export const NODES_AT_A_TIME = Math.min(Math.max(3, availableParallelism()), 8);
const READY_MS = 60_000;
/** What each node adds to it: they share the machine. */
const READY_PER_NODE_MS = 3_000;

export interface LaunchOptions {
  readonly config: Config;
  /** Config file that the children read, too. */
  readonly file: string | undefined;
  readonly restart: boolean;
  readonly logger: Logger;
  /** Told what is done that may take a while. */
  readonly say: (line: string) => void;
  /** Environment of the children, under what is settled here. Default: that of this process. */
  readonly env?: NodeJS.ProcessEnv;
  /** File descriptor for what the children print. Default: where this process prints. */
  readonly output?: number;
}

/** A mesh of child processes: Redis where none is named, the nodes, the gateway. */
export class MeshLauncher {
  readonly #options: LaunchOptions;
  #redis: SupervisedChild | undefined;
  #redisSpec: ChildSpec | undefined;
  #endpoint: RedisEndpoint | undefined;
  /** For the question whether nodes are ready. */
  #channel: ChannelCredentials | undefined;
  #nodes: readonly SupervisedChild[] = [];
  #gateway: SupervisedChild | undefined;
  #stopped: Promise<void> | undefined;
  readonly #installation = new AbortController();
  readonly #processes = new NodeProcesses(
    (id) => this.#startedNode(id),
    (held) => this.#gateway?.tell({ kind: "held", held }),
  );

  constructor(options: LaunchOptions) {
    this.#options = options;
  }

  /** Starts all and waits until all are ready; returns the Redis in use. */
  async start(): Promise<RedisEndpoint> {
    this.#channel = await channelOf(this.#options.config);
    const endpoint = await this.#startRedis();
    this.#endpoint = endpoint;
    this.#checkNotStopped();
    const { config, logger } = this.#options;
    const env = this.#childEnvironment();
    this.#gateway = new SupervisedChild(this.#gatewaySpec(env), logger);
    const nodes = this.#startNodes(nodePlaces(config), this.#initialMembers);
    await Promise.all([nodes, this.#gateway.start()]);
    return endpoint;
  }

  /** Starts Redis alone, where none is named; returns the one in use. */
  startRedis(): Promise<RedisEndpoint> {
    return this.#startRedis();
  }

  /** Starts further nodes and waits until they are ready. */
  addNodes(places: readonly NodePlace[]): Promise<void> {
    return this.#startNodes(places, NODES_AT_A_TIME);
  }

  /** How many of its processes have become ready, of all that there will be. */
  get readiness(): { readonly done: number; readonly total: number } {
    const { config } = this.#options;
    const children = [this.#redis, this.#gateway, ...this.#nodes];
    const redis = endpointOf(config) === undefined ? 1 : 0;
    const done = children.filter((child) => child?.wasReady).length;
    return { done, total: redis + 1 + Math.max(config.nodes.count, this.#nodes.length) };
  }

  /**
   * Has the nodes take up the newest code of their handlers, one after the other.
   * @returns what keeps the first of them from that; the others are not asked then
   */
  async renewHandlers(): Promise<string | undefined> {
    for (const node of this.#nodes) {
      const fault = await node.renewHandlers();
      if (fault !== undefined) return fault;
    }
    return undefined;
  }

  /** Pid of a node that was started here and runs. */
  nodePid(id: string): number | undefined {
    return this.#startedNode(id)?.pid;
  }

  /** Stops a node that was started here as a good operator does; it stays down. */
  async stopNode(id: string): Promise<void> {
    const node = this.#startedNode(id);
    if (node === undefined) throw new Error(`no node ${id} was started here`);
    await node.stop();
    this.#nodes = this.#nodes.filter((one) => one !== node);
  }

  /** Kills the Redis that was started here, as `kill -9` does; it stays down. */
  async killRedis(): Promise<void> {
    await this.#redis?.kill();
  }

  /** Starts the Redis that was killed again, with its data. */
  async reviveRedis(): Promise<void> {
    if (this.#redisSpec === undefined) throw new Error("no Redis was started here");
    this.#checkNotStopped();
    this.#redis = new SupervisedChild(this.#redisSpec, this.#options.logger);
    await this.#redis.start();
  }

  /** Stops all that was started; the same promise however often it is asked. */
  stop(): Promise<void> {
    this.#stopped ??= this.#stopInOrder();
    return this.#stopped;
  }

  /** Ends everything at once. */
  kill(): void {
    for (const child of [this.#gateway, ...this.#nodes, this.#redis]) void child?.kill();
  }

  /** Nodes that found a mesh: at least its voters, as it takes a quorum to elect a leader. The others join. */
  get #initialMembers(): number {
    const { count, voters } = this.#options.config.nodes;
    return Math.min(count, Math.max(voters, NODES_AT_A_TIME));
  }

  async #startNodes(places: readonly NodePlace[], firstGroup: number): Promise<void> {
    const { logger, say } = this.#options;
    const env = this.#childEnvironment();
    const added = places.map((place) => new SupervisedChild(this.#nodeSpec(place, env), logger));
    this.#nodes = [...this.#nodes, ...added];
    if (places.length > firstGroup) {
      const first = firstGroup === NODES_AT_A_TIME ? "" : `${firstGroup} first, then `;
      say(`starting ${places.length} nodes, ${first}${NODES_AT_A_TIME} at a time`);
    }
    await startInGroups(added, {
      groupSize: NODES_AT_A_TIME,
      firstGroup,
      check: () => this.#checkNotStopped(),
      onGroup: (progress) => say(progressLine(progress, places.length)),
    });
  }

  #checkNotStopped(): void {
    if (this.#stopped !== undefined) throw new ExitError("stopped while starting");
  }

  #startedNode(id: string): SupervisedChild | undefined {
    return this.#nodes.find(({ name }) => name === id);
  }

  /** The gateway asks only where chaos is allowed. */
  async #obey({ request, order }: ProcessRequest): Promise<void> {
    const isStopping = this.#stopped !== undefined;
    const outcome = isStopping ? "no-answer" : await this.#processes.obey(order);
    this.#gateway?.tell({ kind: "answer", request, outcome });
  }

  async #stopInOrder(): Promise<void> {
    this.#installation.abort();
    await this.#gateway?.stop();
    await Promise.all(this.#nodes.map((node) => node.stop()));
    await this.#redis?.stop();
  }

  async #startRedis(): Promise<RedisEndpoint> {
    const { config, logger, say } = this.#options;
    const named = endpointOf(config);
    const prefix = keyPrefix(config.mesh);
    if (named !== undefined) {
      await requireRedis(named, REDIS_PING_MS, prefix, say);
      return named;
    }
    const program = await ensureRedisServer(say, this.#environment(), this.#installation.signal);
    const folder = path.join(config.nodes.dataDir, "redis");
    const port = await redisPort(folder, config.redis.port, say);
    this.#checkNotStopped();
    const url = `redis://127.0.0.1:${port}`;
    this.#redisSpec = this.#specOfRedis(program, folder, port, url);
    this.#redis = new SupervisedChild(this.#redisSpec, logger);
    await this.#redis.start();
    // What is installed here may be too old.
    await requireRedis({ url }, REDIS_PING_MS, prefix, say);
    return { url };
  }

  #specOfRedis(program: string, folder: string, port: number, url: string): ChildSpec {
    const bounds = stopLimits(this.#options.config);
    return {
      name: "redis",
      args: [
        fileURLToPath(new URL("./redis/redis-keeper.js", import.meta.url)),
        program,
        folder,
        String(port),
      ],
      env: this.#environment(),
      output: this.#options.output,
      notReady: () => pingRedis(url, REDIS_PING_MS, keyPrefix(this.#options.config.mesh)),
      readyTimeoutMs: READY_MS,
      stopTimeoutMs: bounds.redisMs + bounds.marginMs,
      restart: this.#options.restart,
    };
  }

  #nodeSpec(place: NodePlace, env: NodeJS.ProcessEnv): ChildSpec {
    const { config, file, restart } = this.#options;
    const bounds = stopLimits(config);
    return {
      name: place.id,
      args: childArguments(
        ["node", "--id", place.id, "--port", String(place.port)],
        config.nodes.heapMb,
        file,
      ),
      env: { ...env, ...portSettings(config, place) },
      output: this.#options.output,
      notReady: () => nodeNotReady(nodeAddress(config, place.port), this.#channel),
      readyTimeoutMs: this.#readyTimeoutMs,
      stopTimeoutMs: bounds.nodeMs + bounds.marginMs,
      restart,
    };
  }

  #gatewaySpec(env: NodeJS.ProcessEnv): ChildSpec {
    const { config, file, restart } = this.#options;
    const send = fetchOf(config);
    const bounds = stopLimits(config);
    return {
      name: "gateway",
      args: childArguments(["gateway"], config.gateway.heapMb, file),
      env,
      output: this.#options.output,
      notReady: () => gatewayNotReady(gatewayUrl(config), send),
      readyTimeoutMs: this.#readyTimeoutMs,
      stopTimeoutMs: bounds.gatewayMs + bounds.marginMs,
      restart,
      onRequest: (request) => void this.#obey(request),
      onEnded: () => {
        if (this.#stopped === undefined) this.#processes.releaseAll();
      },
    };
  }

  get #readyTimeoutMs(): number {
    return READY_MS + READY_PER_NODE_MS * this.#options.config.nodes.count;
  }

  // What flags and search have settled here must hold in the children whatever their folder is.
  #childEnvironment(): NodeJS.ProcessEnv {
    const { config } = this.#options;
    // Handlers may need the addresses in TASKMESH_NODES to connect.
    const hasAddresses = isAddressList(this.#environment()["TASKMESH_NODES"] ?? "");
    return {
      ...this.#environment(),
      ...(this.#endpoint !== undefined && "url" in this.#endpoint
        ? { REDIS_URL: this.#endpoint.url }
        : {}),
      // To a node it says how many found a mesh together.
      [hasAddresses ? "TASKMESH_NODES_COUNT" : "TASKMESH_NODES"]: String(this.#initialMembers),
      TASKMESH_DATA: config.nodes.dataDir,
      TASKMESH_GRPC_PORT: String(config.nodes.grpcPort),
      TASKMESH_GATEWAY_PORT: String(config.gateway.port),
      TASKMESH_LOG_FORMAT: isPretty(config.log.format) ? "pretty" : "json",
    };
  }

  #environment(): NodeJS.ProcessEnv {
    return this.#options.env ?? process.env;
  }
}
