// Starts a mesh of real nodes in this process, with logs on disk, gRPC, its own Redis and gateway, and shorter
// timings than in production. Tests can cut or slow its links by name and check the invariants afterwards. See
// docs/internals/testing.md.
import { Metadata } from "@grpc/grpc-js";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { withToken } from "../../src/security/access/token-credentials.js";
import { ClientPool, type PeerClients } from "../../src/rpc/transport/client-pool.js";
import { withLocalDefaults } from "../../src/platform/config/load.js";
import { type Config, configSchema } from "../../src/platform/config/schema.js";
import { type RunningGateway, startGateway } from "../../src/gateway/gateway.js";
import { SubmitTaskRequest, type SubmitTaskResponse } from "../../src/gen/mesh/v1/task_service.js";
import { REDIS_PEER } from "../../src/rpc/links/link-rule.js";
import { LinkTable } from "../../src/rpc/links/link-table.js";
import { type RunningNode, startNode } from "../../src/node/assembly/node.js";
import { createLogger } from "../../src/platform/telemetry/logger.js";
import { BackgroundLoad } from "./background-load.js";
import type { TestCertificates } from "./certificates.js";
import { ShiftedClocks } from "./fake-clocks.js";
import { freePorts } from "./free-ports.js";
import { Journal } from "./journal.js";
import { MeshFaults } from "./mesh-faults.js";
import { MeshHistory } from "./mesh-history.js";
import { type HealthView, MeshHttp, type TaskView } from "./mesh-http.js";
import { violations } from "./mesh-invariants.js";
import { RedisServer } from "./redis-server.js";
import type { TestTokens } from "./tokens.js";
import { waitFor } from "./wait-for.js";

/** Ports reserved for nodes that a test starts later. */
const SPARE_NODES = 5;
/** Seed for packet loss. */
const SEED = 1;

/** Survives a stall of two seconds, which a busy machine can cause. */
const LEASE_MS = 3_000;
const MAX_RESENDS = 5;
const CALL_TIMEOUT_MS = 30_000;

const EMPTY_REQUEST = SubmitTaskRequest.decode(new Uint8Array());
const SILENT = { level: "silent", format: "json" } as const;

export interface MeshOptions {
  /** Default "test". */
  readonly name?: string;
  /** Nodes that form the mesh, n1 and up. Default 3. */
  readonly nodes?: number;
  readonly worker?: Readonly<Record<string, unknown>>;
  readonly raft?: Readonly<Record<string, unknown>>;
  readonly chaos?: Readonly<Record<string, unknown>>;
  readonly tasks?: Readonly<Record<string, unknown>>;
  readonly backups?: Readonly<Record<string, unknown>>;
  readonly retries?: Readonly<Record<string, unknown>>;
  readonly retention?: Readonly<Record<string, unknown>>;
  /**
   * A Redis server to use and close with the mesh. `settings` is the `redis` section, which defaults to its
   * URL.
   */
  readonly redis?: {
    readonly server: RedisServer;
    readonly settings?: Readonly<Record<string, unknown>>;
  };
  /**
   * Each node and the gateway keep their own link rules, as separate processes do. `faults` then has no effect.
   */
  readonly ownLinks?: boolean;
  /** Enables TLS on all connections. Needs a certificate for each node, the gateway and a client. */
  readonly certificates?: TestCertificates;
  /** Every call requires one of these tokens. The test calls as `admin`. */
  readonly tokens?: TestTokens;
  readonly gateway?: Readonly<Record<string, unknown>>;
  readonly access?: Readonly<Record<string, unknown>>;
  readonly encryption?: Readonly<Record<string, unknown>>;
  /** Overrides for the `nodes` section, such as the number of voters. */
  readonly membership?: Readonly<Record<string, unknown>>;
}

export interface StartOptions {
  /** Aborts the start. */
  readonly signal?: AbortSignal;
  /** Uses the port of this other node. */
  readonly portOf?: string;
}

export class TestMesh {
  readonly #ports: readonly number[];
  readonly journal = new Journal();
  readonly history = new MeshHistory();
  readonly nodes = new Map<string, RunningNode>();
  readonly http: MeshHttp;
  readonly config: Config;
  /** Injects cuts, delays and loss into links. `heal()` removes them all. */
  readonly faults: MeshFaults;
  readonly #links = new LinkTable(SEED);
  readonly #linkOptions: { readonly links?: LinkTable };
  readonly #folder = mkdtempSync(path.join(tmpdir(), "taskmesh-mesh-"));
  readonly #pool: ClientPool;
  readonly #clocks = new Map<string, ShiftedClocks>();
  /** Every node that was ever started. */
  readonly #knownIds = new Set<string>();
  readonly #stopping = new Map<string, Promise<void>>();
  readonly #loads: BackgroundLoad[] = [];
  readonly #logger = createLogger({ log: SILENT });
  #gateway: RunningGateway | undefined;

  private constructor(
    readonly redis: RedisServer,
    ports: readonly number[],
    options: MeshOptions,
  ) {
    this.#ports = ports;
    const [gatewayPort = 0] = ports;
    this.#linkOptions = options.ownLinks === true ? {} : { links: this.#links };
    this.faults = new MeshFaults(this.#links, () => [...this.#knownIds]);
    const { certificates, tokens } = options;
    const tlsCredentials = certificates?.channel();
    const token = tokens && ((): string => tokens.admin);
    this.#pool = new ClientPool({
      credentials: token ? withToken(tlsCredentials, { token }) : tlsCredentials,
    });
    this.http = new MeshHttp(
      `${certificates === undefined ? "http" : "https"}://127.0.0.1:${gatewayPort}`,
      (certificates?.fetch() ?? Promise.resolve(fetch)).then(
        (baseFetch) => tokens?.fetch(baseFetch) ?? baseFetch,
      ),
    );
    this.config = configSchema.parse(
      withLocalDefaults({
        mesh: options.name ?? "test",
        chaos: { enabled: true, ...options.chaos },
        redis: options.redis?.settings ?? { url: redis.url },
        nodes: { count: options.nodes ?? 3, dataDir: this.#folder, ...options.membership },
        gateway: { port: gatewayPort, retryForMs: 2_000, ...options.gateway },
        tls: certificates === undefined ? {} : { folder: certificates.folder },
        access: { ...tokens?.access, ...options.access },
        encryption: options.encryption ?? {},
        raft: { tickMs: 20, ...options.raft },
        backups: options.backups ?? {},
        retries: options.retries ?? {},
        retention: options.retention ?? {},
        tasks: options.tasks ?? {},
        worker: { leaseMs: LEASE_MS, stopGraceMs: 0, ...options.worker },
      }),
    );
  }

  static async start(options: MeshOptions = {}): Promise<TestMesh> {
    const count = options.nodes ?? 3;
    const redis = options.redis?.server ?? (await RedisServer.start({ appendOnly: true }));
    const mesh = new TestMesh(redis, await freePorts(1 + count + SPARE_NODES), options);
    // As in a mesh of processes, the handlers find the journal through the environment.
    process.env["JOURNAL_FOLDER"] = mesh.journal.folder;
    const ids = Array.from({ length: count }, (_, index) => `n${index + 1}`);
    await Promise.all(ids.map((id) => mesh.startNode(id)));
    const { config } = mesh;
    mesh.#gateway = await startGateway({ config, logger: mesh.#logger, ...mesh.#linkOptions });
    await mesh.ready(count);
    return mesh;
  }

  /** Starts a node, or restarts it with its existing data. */
  async startNode(
    id: string,
    overrides: Partial<Config> = {},
    startOptions: StartOptions = {},
  ): Promise<RunningNode> {
    const port = this.#ports[Number((startOptions.portOf ?? id).slice(1))];
    if (port === undefined) throw new Error(`no port is reserved for ${id}`);
    this.#knownIds.add(id);
    const logger = this.#logger;
    const linkOptions = this.#linkOptions;
    const worker = { ...this.config.worker, handlers: this.journal.handlersOf(id) };
    const config = { ...this.config, worker, ...overrides };
    const { signal = new AbortController().signal } = startOptions;
    const clocks = this.clocksOf(id);
    const node = await startNode({ config, id, port, logger, signal, clocks, ...linkOptions });
    this.history.trackRoles(id, node);
    this.nodes.set(id, node);
    return node;
  }

  /** Returns a node's clocks for the test to shift. Raft's timers do not use them. */
  clocksOf(id: string): ShiftedClocks {
    const clocks = this.#clocks.get(id) ?? new ShiftedClocks();
    this.#clocks.set(id, clocks);
    return clocks;
  }

  /** Stops a node gracefully. It hands back its tasks and gives up leadership. */
  async stopNode(id: string): Promise<void> {
    const node = this.nodes.get(id);
    this.nodes.delete(id);
    await node?.stop();
  }

  /** Simulates a power failure. Nothing more from the node reaches the others. */
  kill(id: string): void {
    const node = this.nodes.get(id);
    if (node === undefined) throw new Error(`${id} is not running`);
    this.faults.silence(id);
    this.nodes.delete(id);
    this.#stopping.set(id, node.stop());
  }

  /** Waits until killed nodes have released their data folders. */
  async waitForKilledNodes(): Promise<void> {
    await Promise.all(this.#stopping.values());
  }

  /** Returns a node's host:port, whether or not it is running. */
  addressOf(id: string): string {
    return `127.0.0.1:${this.#ports[Number(id.slice(1))] ?? 0}`;
  }

  /** Restarts a killed node with its existing data. */
  async restart(id: string): Promise<void> {
    await this.#stopping.get(id);
    this.#stopping.delete(id);
    this.faults.revive(id);
    await this.startNode(id);
  }

  /** Cuts a node off from Redis. Other nodes can still reach it. */
  isolateFromRedis(id: string): void {
    this.faults.cut(id, REDIS_PEER);
  }

  /** Kills Redis. It keeps its acknowledged writes. */
  stopRedis(): Promise<void> {
    return this.redis.kill();
  }

  /** Restarts Redis with its existing data. */
  startRedis(): Promise<void> {
    return this.redis.restart();
  }

  /** Deletes all data in Redis. */
  wipeRedis(): Promise<void> {
    return this.redis.flush();
  }

  /** Returns gRPC clients for one node. They bypass the simulated links. */
  at(id: string): PeerClients {
    const node = this.nodes.get(id);
    if (node === undefined) throw new Error(`${id} is not running`);
    return this.#pool.clientsFor(node.address);
  }

  /** Waits for a leader that a majority of the running nodes follow, and returns its id. */
  leader(): Promise<string> {
    return waitFor("there is a leader", () => this.currentLeader());
  }

  /** The leader, if there is one at this moment. */
  currentLeader(): string | undefined {
    const states = [...this.nodes].map(([id, { raft }]) => ({ id, ...raft.softState }));
    const leading = states.filter(({ role }) => role === "leader");
    const followed = leading.find(({ id, term }) => {
      const followers = states.filter((one) => one.leader === id && one.term === term);
      return followers.length > this.nodes.size / 2;
    });
    return followed?.id;
  }

  /** Waits until one of these nodes is the leader. */
  leaderAmong(ids: readonly string[]): Promise<string> {
    return waitFor(`one of ${ids.join(", ")} leads`, () => {
      const leader = this.currentLeader();
      return leader !== undefined && ids.includes(leader) && leader;
    });
  }

  /** Whether a node believes that it is the leader, even if no node follows it. */
  claimsToLead(id: string): boolean {
    return this.nodes.get(id)?.raft.softState.role === "leader";
  }

  termOf(id: string): number {
    const node = this.nodes.get(id);
    if (node === undefined) throw new Error(`${id} is not running`);
    return node.raft.softState.term;
  }

  /** Waits until all nodes follow one leader. */
  async waitForCommonLeader(): Promise<void> {
    await waitFor("all nodes follow one leader", () => {
      const leaders = [...this.nodes.values()].map(({ raft }) => raft.softState.leader);
      return leaders[0] !== undefined && leaders.every((leader) => leader === leaders[0]);
    });
  }

  /** Waits until the leader marks a node as lost. */
  async waitUntilLost(id: string): Promise<void> {
    await waitFor(`${id} is marked as lost`, async () => {
      return (await this.http.workers()).find((worker) => worker.id === id)?.state === "lost";
    });
  }

  /** Waits until all timed link rules have expired. */
  async waitForLinksToHeal(): Promise<void> {
    await waitFor("the links have healed", () => this.#links.rules().length === 0);
  }

  /** Returns the id of a follower. */
  async follower(): Promise<string> {
    const [id] = await this.followers();
    if (id === undefined) throw new Error("there is no follower");
    return id;
  }

  async followers(): Promise<string[]> {
    const leader = await this.leader();
    return [...this.nodes.keys()].filter((one) => one !== leader);
  }

  /** Waits until `count` workers are active. */
  async ready(count: number): Promise<void> {
    await waitFor(`${count} workers are active`, async () => {
      const workers = await this.http.workers();
      return workers.filter(({ state }) => state === "active").length === count;
    });
  }

  /** Submits over HTTP and records the outcome in the history. Returns undefined if it was not acknowledged. */
  submit(task: Readonly<Record<string, unknown>>): Promise<TaskView | undefined> {
    return this.history.submit(this.http, task);
  }

  /** Starts clients that submit until they are stopped. */
  load(task: Readonly<Record<string, unknown>> = { type: "note" }): BackgroundLoad {
    const load = new BackgroundLoad(this.http, this.history, task);
    this.#loads.push(load);
    return load;
  }

  /** Heals all links, and stops the clients that `load` has started. */
  async stopFaultsAndLoads(): Promise<void> {
    this.faults.heal();
    await Promise.all(this.#loads.splice(0).map((load) => load.stop()));
  }

  /** Submits `count` tasks over HTTP. Throws unless all are acknowledged. */
  async submitMany(
    count: number,
    task: Readonly<Record<string, unknown>>,
  ): Promise<readonly TaskView[]> {
    const { history, http } = this;
    const tasks = await Promise.all(
      Array.from({ length: count }, () => history.submit(http, task, MAX_RESENDS)),
    );
    return tasks.map((one) => {
      if (one !== undefined) return one;
      const last = this.history.submissions.findLast(({ kind }) => kind !== "acknowledged");
      throw new Error(`a submission was not acknowledged: ${JSON.stringify(last)}`);
    });
  }

  /** Waits until `count` more submissions are acknowledged. A client must be submitting. */
  async waitForAcknowledgements(count: number): Promise<void> {
    const before = this.history.acknowledged().length;
    await waitFor(`${count} more submissions are acknowledged`, () => {
      return this.history.acknowledged().length >= before + count;
    });
  }

  /** Submits over gRPC to the given node, whatever its role. */
  submitAt(
    id: string,
    request: Partial<SubmitTaskRequest>,
    timeoutMs = CALL_TIMEOUT_MS,
  ): Promise<SubmitTaskResponse> {
    return new Promise((resolve, reject) => {
      const fullRequest = { ...EMPTY_REQUEST, ...request };
      const callOptions = { deadline: Date.now() + timeoutMs };
      this.at(id).tasks.submitTask(fullRequest, new Metadata(), callOptions, (error, response) => {
        if (error === null) resolve(response);
        else reject(error);
      });
    });
  }

  /** Waits until /health reports the mesh as degraded for a matching reason. */
  async waitUntilDegraded(reason: RegExp): Promise<void> {
    const seen = new Set<string>();
    await waitFor(`the mesh is degraded by ${String(reason)}`, async () => {
      const { status, reasons } = await this.http.expectOk<HealthView>("GET", "/health");
      for (const one of reasons) seen.add(one);
      if (status === "degraded" && reasons.some((one) => reason.test(one))) return true;
      throw new Error(`${status}; so far: ${[...seen].join(" | ")}`);
    });
  }

  async waitUntilHealthy(): Promise<void> {
    await waitFor("the mesh is healthy", async () => {
      const { status, reasons } = await this.http.expectOk<HealthView>("GET", "/health");
      if (status !== "healthy") throw new Error(reasons.join(" | "));
      return true;
    });
  }

  /**
   * Waits until an audit can run, and returns its contradictions between Redis, the assignment table and the
   * log.
   */
  async contradictions(): Promise<string[]> {
    const found = await waitFor("the mesh can be audited", () =>
      this.http.expectOk<{ readonly contradictions: readonly { readonly text: string }[] }>(
        "POST",
        "/cluster/verify",
      ),
    );
    return found.contradictions.map(({ text }) => text);
  }

  /** Heals all faults, waits until every acknowledged task has finished, and returns the violations. */
  async violations(): Promise<string[]> {
    this.faults.heal();
    await this.ready(this.nodes.size);
    return [...(await violations(this)), ...(await this.contradictions())];
  }

  async close(): Promise<void> {
    await this.stopFaultsAndLoads();
    await this.#gateway?.stop();
    await Promise.all([...this.nodes.keys()].map((id) => this.stopNode(id)));
    await Promise.all(this.#stopping.values());
    this.#links.heal();
    this.#pool.close();
    await this.redis.stop();
    this.journal.remove();
    rmSync(this.#folder, { recursive: true, force: true });
  }
}

/** Starts a private mesh. The caller must close it. */
export function startMesh(options: MeshOptions = {}): Promise<TestMesh> {
  return TestMesh.start(options);
}
