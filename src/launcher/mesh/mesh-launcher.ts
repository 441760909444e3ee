// Starts a whole mesh, or one machine of it, as child processes in dependency order, and stops them in reverse.
import { availableParallelism } from "node:os";
import path from "node:path";
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { SupervisorProblem } from "../../contract/fitness.js";
import { parseHostPort } from "../../contract/input/host-port.js";
import { hideSecrets } from "../../contract/input/secret-text.js";
import { isAddressList } from "../../platform/config/environment.js";
import { localEnvironment } from "../../platform/config/local-defaults.js";
import type { Config } from "../../platform/config/schema.js";
import {
  keyPrefix,
  endpointOf,
  type RedisEndpoint,
  formatEndpoint,
  redisPasswordsOf,
} from "../../platform/redis/endpoint.js";
import { isPretty, type Logger } from "../../platform/telemetry/logger.js";
import {
  childArguments,
  type ProcessCommand,
  type ProcessOutcome,
  type ProcessRequest,
} from "../children/child-message.js";
import { ExitError } from "../../tooling/exit.js";
import { GatewayMonitor } from "./gateway-monitor.js";
import { crashProblems } from "../children/process-problem.js";
import { NodeProcesses } from "./node-processes.js";
import { channelOf, fetchOf } from "../../tooling/credentials.js";
import {
  gatewayUrl,
  type LocalNode,
  nodeAddress,
  localNodes,
  portSettings,
} from "../../tooling/local-addresses.js";
import {
  checkGatewayReadiness,
  checkNodeReadiness,
  progressLine,
  startInGroups,
} from "./readiness.js";
import type { Placement } from "../redis/group-config.js";
import { GroupMaintenance } from "../redis/group-maintenance.js";
import { GroupMember } from "../redis/group-member.js";
import { DATA_DIRECTIVES, redisSpec } from "../redis/redis-process.js";
import { chooseRedisPassword, localRedisUrl } from "../redis/redis-password.js";
import { pingRedis, requireRedis } from "../redis/redis-ping.js";
import { chooseRedisPort } from "./ports.js";
import { ensureRedisServer } from "../redis/redis-server.js";
import { nodeStopMs, GATEWAY_STOP_MS, MARGIN_MS } from "../children/shutdown.js";
import { type ChildSpec, SupervisedChild } from "../children/supervised-child.js";

const REDIS_PING_TIMEOUT_MS = 3_000;
const REPORT_EVERY_MS = 1_000;
/** Number of nodes to start concurrently. It scales with the number of cores. */
export const START_CONCURRENCY = Math.min(Math.max(3, availableParallelism()), 8);
const READY_TIMEOUT_MS = 60_000;
/** Extra startup time per node, because the nodes share the machine. */
const READY_PER_NODE_MS = 3_000;

export interface LaunchOptions {
  readonly config: Config;
  /** The config file, which the children also read. */
  readonly file: string | undefined;
  readonly restart: boolean;
  readonly logger: Logger;
  /** Reports steps that may take a while. */
  readonly report: (line: string) => void;
  /** Base environment of the children, which the launcher's settings override. Default: this process's. */
  readonly env?: NodeJS.ProcessEnv;
  /** File descriptor for the children's output. Default: inherited from this process. */
  readonly output?: number;
  /** The nodes that this node must not reach when it starts. Default: none. */
  readonly cutFrom?: (id: string) => readonly string[];
  /**
   * Runs only this machine's node, and with a placement its Redis and Sentinel. Startup then does not wait for a
   * leader or a Redis primary, because they depend on other machines.
   */
  readonly machine?: { readonly node: LocalNode; readonly placement: Placement | undefined };
}

/** A mesh of child processes: the nodes, the gateway, and Redis unless one is configured. */
export class MeshLauncher {
  readonly #options: LaunchOptions;
  #redis: SupervisedChild | GroupMember | undefined;
  #maintenance: GroupMaintenance | undefined;
  #reportTimer: NodeJS.Timeout | undefined;
  #voterHosts: readonly string[] = [];
  #redisSpec: ChildSpec | undefined;
  #endpoint: RedisEndpoint | undefined;
  /** Credentials for the nodes' readiness checks. */
  #channelCredentials: ChannelCredentials | undefined;
  #nodes: readonly SupervisedChild[] = [];
  #gateway: SupervisedChild | undefined;
  #stopped: Promise<void> | undefined;
  readonly #stopAbort = new AbortController();
  readonly #processes = new NodeProcesses(
    (id) => this.#startedNode(id),
    (held) => this.#gateway?.send({ kind: "held", held }),
  );

  constructor(options: LaunchOptions) {
    this.#options = options;
  }

  /** Starts every process and waits until all are ready. Returns the Redis in use. */
  async start(): Promise<RedisEndpoint> {
    const { config, logger, machine } = this.#options;
    if (machine === undefined) this.#channelCredentials = await channelOf(config);
    const endpoint = await this.startRedis();
    this.#endpoint = endpoint;
    this.#checkNotStopped();
    const env = this.#childEnvironment();
    this.#gateway = new SupervisedChild(this.#gatewaySpec(env), logger);
    if (machine !== undefined) this.#reportMachine(this.#gateway);
    const nodes = this.#startNodes(this.#initialNodes, this.#initialMemberCount);
    await Promise.all([nodes, this.#gateway.start()]);
    return endpoint;
  }

  /** Starts more nodes and waits until they are ready. */
  addNodes(newNodes: readonly LocalNode[]): Promise<void> {
    return this.#startNodes(newNodes, START_CONCURRENCY);
  }

  /** How many processes have become ready, out of the expected total. */
  get readiness(): { readonly done: number; readonly total: number } {
    const { config } = this.#options;
    const children = [this.#redis, this.#gateway, ...this.#nodes];
    const redis = endpointOf(config) === undefined || this.#redis !== undefined ? 1 : 0;
    const done = children.filter((child) => child?.wasReady).length;
    return { done, total: redis + 1 + Math.max(this.#initialNodes.length, this.#nodes.length) };
  }

  /**
   * Reloads the handlers on each node in turn.
   * @returns the first failure, after which the remaining nodes are skipped
   */
  async reloadHandlers(): Promise<string | undefined> {
    for (const node of this.#nodes) {
      const failure = await node.reloadHandlers();
      if (failure !== undefined) return failure;
    }
    return undefined;
  }

  /** The PID of a running node that this launcher started. */
  nodePid(id: string): number | undefined {
    return this.#startedNode(id)?.pid;
  }

  /** Why a node has exited, unless that was deliberate. */
  nodeExitCause(id: string): string | undefined {
    return this.#startedNode(id)?.exitCause;
  }

  /** Freezes, kills or restarts nodes for fault injection. */
  async controlNodes(command: ProcessCommand): Promise<ProcessOutcome> {
    return this.#stopped === undefined ? this.#processes.execute(command) : "no-answer";
  }

  /** Gracefully stops a node that this launcher started. It is not restarted. */
  async stopNode(id: string): Promise<void> {
    const node = this.#startedNode(id);
    if (node === undefined) throw new Error(`no node ${id} was started here`);
    await node.stop();
    this.#nodes = this.#nodes.filter((one) => one !== node);
  }

  /** Sends SIGKILL to the Redis that this launcher started. It is not restarted. */
  async killRedis(): Promise<void> {
    await this.#redis?.kill();
  }

  /** Starts this launcher's Redis with its existing data, such as after `killRedis`. */
  async restartRedis(): Promise<void> {
    if (this.#redisSpec === undefined) throw new Error("no Redis was started here");
    this.#checkNotStopped();
    this.#redis = new SupervisedChild(this.#redisSpec, this.#options.logger);
    await this.#redis.start();
  }

  /** Stops every process. Repeated calls return the same promise. */
  stop(): Promise<void> {
    this.#stopped ??= this.#stopInOrder();
    return this.#stopped;
  }

  /** Kills every process immediately. */
  kill(): void {
    for (const child of [this.#gateway, ...this.#nodes, this.#redis]) void child?.kill();
  }

  /**
   * Number of nodes that bootstrap the mesh; the others join later. It covers at least the voters, because an
   * election needs a quorum.
   */
  get #initialMemberCount(): number {
    const { count, voters } = this.#options.config.nodes;
    // Machines with different numbers of cores must agree on it.
    if (this.#options.machine !== undefined) return count;
    return Math.min(count, Math.max(voters, START_CONCURRENCY));
  }

  get #initialNodes(): readonly LocalNode[] {
    const { config, machine } = this.#options;
    return machine === undefined ? localNodes(config) : [machine.node];
  }

  async #startNodes(newNodes: readonly LocalNode[], firstGroupSize: number): Promise<void> {
    const { logger, report } = this.#options;
    const env = this.#childEnvironment();
    const added = newNodes.map(
      (localNode) => new SupervisedChild(this.#nodeSpec(localNode, env), logger),
    );
    this.#nodes = [...this.#nodes, ...added];
    if (newNodes.length > firstGroupSize) {
      const first = firstGroupSize === START_CONCURRENCY ? "" : `${firstGroupSize} first, then `;
      report(`starting ${newNodes.length} nodes, ${first}${START_CONCURRENCY} at a time`);
    }
    await startInGroups(added, {
      groupSize: START_CONCURRENCY,
      firstGroupSize,
      check: () => this.#checkNotStopped(),
      onGroup: (progress) => report(progressLine(progress, newNodes.length)),
    });
  }

  /** Sends the latest results of the checks, which run separately so that none can delay the report. */
  #reportMachine(gateway: SupervisedChild): void {
    const monitor = new GatewayMonitor(gateway, gatewayUrl(this.#options.config));
    const secrets = redisPasswordsOf(this.#options.config);
    void monitor.run(this.#stopAbort.signal);
    this.#reportTimer = setInterval(() => {
      const found: readonly SupervisorProblem[] = this.#stopAbort.signal.aborted
        ? [{ part: "gateway", message: "its service is stopping" }]
        : [...(this.#maintenance?.problems() ?? []), ...monitor.problems()];
      // They quote the errors of other processes, and the mesh publishes them.
      const problems = found.map((one) => ({ ...one, message: hideSecrets(one.message, secrets) }));
      for (const node of this.#nodes)
        node.send({ kind: "machine", problems: [...problems, ...crashProblems(node)] });
    }, REPORT_EVERY_MS).unref();
  }

  #checkNotStopped(): void {
    if (this.#stopped !== undefined) throw new ExitError("stopped while starting");
  }

  #startedNode(id: string): SupervisedChild | undefined {
    return this.#nodes.find(({ name }) => name === id);
  }

  /** The gateway sends these requests only if chaos is enabled. */
  async #handleProcessRequest({ request, order }: ProcessRequest): Promise<void> {
    const outcome = await this.controlNodes(order);
    this.#gateway?.send({ kind: "answer", request, outcome });
  }

  async #stopInOrder(): Promise<void> {
    this.#stopAbort.abort();
    const announced = this.#redis instanceof GroupMember ? this.#redis.announceStop() : undefined;
    await Promise.all([announced, this.#gateway?.stop()]);
    await Promise.all(this.#nodes.map((node) => node.stop()));
    clearInterval(this.#reportTimer);
    await this.#redis?.stop();
  }

  /** Starts only Redis, unless one is configured. Returns the Redis in use. */
  async startRedis(): Promise<RedisEndpoint> {
    const { config, report, restart, machine } = this.#options;
    const configured = endpointOf(config);
    const prefix = keyPrefix(config.mesh);
    if (configured !== undefined) {
      if (machine === undefined)
        await requireRedis(configured, REDIS_PING_TIMEOUT_MS, prefix, report);
      else if (machine.placement !== undefined) await this.#joinGroup(machine.placement);
      return configured;
    }
    const program = await ensureRedisServer(report, this.#environment(), this.#stopAbort.signal);
    const folder = path.join(config.nodes.dataDir, "redis");
    const port = await chooseRedisPort(folder, config.redis.port, report);
    const password = chooseRedisPassword(folder, config);
    const url = localRedisUrl(port, password);
    const login = password === undefined ? [] : [["requirepass", password]];
    this.#redisSpec = redisSpec({
      ...{ name: "redis", program, folder, url, restart, report },
      secrets: [password],
      env: this.#environment(),
      directives: () => [["bind", "127.0.0.1"], ["port", port], ...login, ...DATA_DIRECTIVES],
      checkReadiness: () => pingRedis(url, REDIS_PING_TIMEOUT_MS, prefix),
    });
    await this.restartRedis();
    // The installed server may be too old.
    await requireRedis({ url }, REDIS_PING_TIMEOUT_MS, prefix, report);
    return { url };
  }

  async #joinGroup(placement: Placement): Promise<void> {
    const { config, report, restart, logger } = this.#options;
    const { signal } = this.#stopAbort;
    const env = this.#environment();
    const program = await ensureRedisServer(report, env, signal);
    const { dataDir } = config.nodes;
    const member = await GroupMember.create({
      placement,
      dataDir,
      program,
      env,
      restart,
      report,
      logger,
    });
    this.#checkNotStopped();
    this.#redis = member;
    await member.start();
    const { eraseWithinMs } = config.retention;
    const voterHosts = (): readonly string[] => this.#voterHosts;
    this.#maintenance = new GroupMaintenance({ member, voterHosts, eraseWithinMs, logger });
    void this.#maintenance.run(signal);
  }

  #nodeSpec(localNode: LocalNode, env: NodeJS.ProcessEnv): ChildSpec {
    const { config, file, restart, machine } = this.#options;

    return {
      name: localNode.id,
      args: childArguments(
        [
          ...["node", "--id", localNode.id, "--port", String(localNode.port)],
          ...(machine === undefined ? [] : ["--supervised"]),
        ],
        config.nodes.heapMb,
        file,
      ),
      extraArgs: () =>
        (this.#options.cutFrom?.(localNode.id) ?? []).flatMap((peer) => ["--cut-from", peer]),
      env: { ...env, ...portSettings(config, localNode) },
      output: this.#options.output,
      checkReadiness:
        machine !== undefined
          ? undefined
          : () => checkNodeReadiness(nodeAddress(config, localNode.port), this.#channelCredentials),
      readyTimeoutMs: this.#readyTimeoutMs,
      stopTimeoutMs: nodeStopMs(config) + MARGIN_MS,
      restart,
      onAdvice: (advice) => {
        if (!this.#stopAbort.signal.aborted) this.#maintenance?.follow(advice);
      },
      onVoters: (addresses) => {
        this.#voterHosts = addresses.map((address) => parseHostPort(address)?.host ?? address);
      },
    };
  }

  #gatewaySpec(env: NodeJS.ProcessEnv): ChildSpec {
    const { config, file, restart, machine } = this.#options;
    const send = fetchOf(config);

    return {
      name: "gateway",
      args: childArguments(["gateway"], config.gateway.heapMb, file),
      env,
      output: this.#options.output,
      checkReadiness:
        machine !== undefined ? undefined : () => checkGatewayReadiness(gatewayUrl(config), send),
      readyTimeoutMs: this.#readyTimeoutMs,
      stopTimeoutMs: GATEWAY_STOP_MS + MARGIN_MS,
      restart,
      onRequest: (request) => void this.#handleProcessRequest(request),
      onExit: () => {
        if (this.#stopped === undefined) this.#processes.releaseAll();
      },
    };
  }

  get #readyTimeoutMs(): number {
    return READY_TIMEOUT_MS + READY_PER_NODE_MS * this.#options.config.nodes.count;
  }

  // Passes the resolved flags and paths to the children, so that they do not depend on the working directory.
  #childEnvironment(): NodeJS.ProcessEnv {
    const { config } = this.#options;
    // Handlers may need the addresses in TASKMESH_NODES to connect.
    const hasAddresses = isAddressList(this.#environment()["TASKMESH_NODES"] ?? "");
    return {
      ...this.#environment(),
      ...(this.#endpoint !== undefined && "url" in this.#endpoint
        ? { REDIS_URL: this.#endpoint.url }
        : {}),
      // For a node, this is the number of nodes that bootstrap the mesh together.
      [hasAddresses ? "TASKMESH_NODES_COUNT" : "TASKMESH_NODES"]: String(this.#initialMemberCount),
      ...(this.#options.machine === undefined && localEnvironment(config)),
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

/** The addresses that `up --json` prints. */
export function meshAddresses(config: Config, endpoint: RedisEndpoint) {
  const nodes = localNodes(config).map(({ id, port }) => ({
    id,
    address: nodeAddress(config, port),
  }));
  const redis = formatEndpoint(endpoint);
  return { gateway: gatewayUrl(config), nodes, redis, data: config.nodes.dataDir };
}

/** Drops the variables that configure the user's own mesh, but keeps the path of the Redis server. */
export function environmentWithoutMesh(): NodeJS.ProcessEnv {
  const ignored = /^(REDIS_URL$|TASKMESH_(?!REDIS_SERVER$))/;
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !ignored.test(name)));
}
