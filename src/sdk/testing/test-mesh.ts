// A real mesh for integration tests.
import type { TaskTypes } from "../../contract/task-types/index.js";
import { type FaultCommand, MAX_TEMPORARY_NODES } from "../../contract/temporary-mesh.js";
import { TaskAction } from "../../gen/mesh/v1/task_selection.js";
import {
  FLAG,
  validateOptions,
  type Rules,
  STRING,
  STRINGS,
} from "../../rpc/calls/option-rules.js";
import { Client } from "../client/client.js";
import { connect, type ConnectOptions, lazyConnection } from "../client/connect.js";
import type { MeshAddress } from "../client/mesh-location.js";
import { requestSender, type SendRequest } from "../client/requests.js";
import { createWorker, type Worker } from "../worker/create-worker.js";
import type { WorkerOptions } from "../worker/worker-options.js";
import { ServerProcess } from "./server-process.js";

export interface TestMeshOptions {
  /** Number of nodes, 1 to 7. All of them vote, so a failover needs at least 3. Default: 1. */
  readonly nodes?: number | undefined;
  /** Path of a config file. The mesh overrides its HTTP, gRPC and Redis ports, node count, voters and data directory. Default: none. */
  readonly config?: string | undefined;
  /** The server's command and leading arguments. Default: the installed package, or else the one on PATH. */
  readonly command?: readonly string[] | undefined;
  /** Accepts tasks of types that no worker has declared, for tests that only submit. Default: false. */
  readonly acceptUnknownTypes?: boolean | undefined;
}

const MAX_CANCEL_PASSES = 20;

const RULES: Rules<TestMeshOptions> = {
  nodes: [
    (value) =>
      Number.isInteger(value) && Number(value) >= 1 && Number(value) <= MAX_TEMPORARY_NODES,
    `must be a whole number from 1 to ${MAX_TEMPORARY_NODES}; use 3 to test a failover`,
  ],
  config: STRING,
  command: STRINGS,
  acceptUnknownTypes: FLAG,
};

/**
 * Faults combine, and last until they are undone. The calls that inject or undo them run in order. Each resolves
 * once its effect holds, and rejects if a step takes over 60 s. Name a node by its address, or by its ID in the
 * log, such as "n1".
 */
export interface TestMesh {
  /** The nodes' addresses, for `connect`, `createWorker` and the faults. A restart does not change them. */
  readonly nodes: readonly string[];
  /** URL of the HTTP API and the dashboard. */
  readonly gateway: string;
  /** The last 65,536 characters of the server's log. */
  logs(): string;
  /** Connects a client, which is closed with the mesh. */
  connect<const Types extends TaskTypes = TaskTypes>(
    options?: Omit<ConnectOptions<Types>, keyof MeshAddress>,
  ): Promise<Client<Types>>;
  /** Starts a worker, which runs until `reset` or `stop`. */
  startWorker<Types extends TaskTypes = TaskTypes>(
    options: Omit<WorkerOptions<Types>, keyof MeshAddress>,
  ): Promise<Worker>;
  /**
   * The address of the leader that the majority follows, after any election in progress.
   *
   * @throws Error immediately if the faults leave no quorum
   */
  leader(): Promise<string>;
  /**
   * Drops all traffic between the groups until `heal`, even if a node restarts. A group is a node or an array of
   * nodes, and the remaining nodes form one more. Links that are already cut stay cut. Clients, workers and the
   * gateway still reach every node, and every node reaches Redis.
   */
  partition(...groups: readonly (string | readonly string[])[]): Promise<void>;
  /** Kills a node with SIGKILL. It stays down until `restart` or `heal`. */
  kill(node: string): Promise<void>;
  /**
   * Starts a node with its data, after killing it if it is running. Resolves once it has caught up with the
   * leader, or, if it cannot reach a quorum, once it responds.
   */
  restart(node: string): Promise<void>;
  /** Kills Redis with SIGKILL. It stays down until `restartRedis` or `heal`. */
  killRedis(): Promise<void>;
  /**
   * Starts Redis with its data, after killing it if it is running. Resolves once it has caught up with the log,
   * or, without a quorum, once it responds.
   */
  restartRedis(): Promise<void>;
  /** Undoes all of these faults. Resolves once the mesh has a leader, and every node and Redis have caught up. */
  heal(): Promise<void>;
  /**
   * Undoes the faults, stops the workers of `startWorker`, deletes all schedules and cancels all unfinished
   * tasks and rollbacks, without running undos. Call it after each test. Clients stay connected.
   */
  reset(): Promise<void>;
  /** Stops the mesh and deletes its data. This also happens if the test process exits. */
  stop(): Promise<void>;
}

/**
 * Starts the nodes, a gateway and Redis on free ports, with empty data.
 *
 * @throws Error if the server is not installed or does not start
 */
export async function startTestMesh(options: TestMeshOptions = {}): Promise<TestMesh> {
  validateOptions(RULES, options);
  const { command, config, nodes: count = 1 } = options;
  const server = new ServerProcess(command, [
    ...(config === undefined ? [] : ["--config", config]),
    ...["--nodes", String(count)],
  ]);
  const addresses = await server.started;
  const nodes = addresses.nodes.map(({ address }) => address);
  const own = lazyConnection({ nodes });
  const ownClient = new Client(own, undefined);
  const clients: Pick<Client, "close">[] = [ownClient];
  const workers: Worker[] = [];
  const stopWorkers = () => workers.splice(0).map((worker) => worker.stop());
  let injectedFaults = 0;
  let healedFaults = 0;
  const inject = async (fault: FaultCommand): Promise<void> => {
    injectedFaults += 1;
    await server.request(fault);
  };
  const mesh: TestMesh = {
    nodes,
    gateway: addresses.gateway,
    logs: () => server.log,
    async connect(settings) {
      const client = await connect({ ...settings, nodes });
      clients.push(client);
      return client;
    },
    async startWorker(settings) {
      const worker = createWorker({ stopOnSignals: false, stopGraceMs: 0, ...settings, nodes });
      workers.push(worker);
      await worker.start();
      return worker;
    },
    leader: () => server.request({ action: "leader" }),
    partition: (...groups) => inject({ action: "partition", groups }),
    kill: (node) => inject({ action: "kill", node }),
    restart: (node) => inject({ action: "restart", node }),
    killRedis: () => inject({ action: "kill-redis" }),
    restartRedis: () => inject({ action: "restart-redis" }),
    async heal() {
      const covered = injectedFaults;
      await server.request({ action: "heal" });
      healedFaults = covered;
    },
    async reset() {
      // Workers need a leader to return their tasks, and their handlers may inject faults until they stop.
      if (healedFaults < injectedFaults) await mesh.heal();
      await Promise.all(stopWorkers());
      if (healedFaults < injectedFaults) await mesh.heal();
      const { schedules } = ownClient;
      for await (const { name } of schedules.list()) await schedules.delete(name);
      await cancelAll(requestSender(own.mesh, own.calls));
      await endHolds(ownClient);
    },
    async stop() {
      await Promise.allSettled([
        ...stopWorkers(),
        ...clients.splice(0).map((client) => client.close()),
      ]);
      await server.stop();
    },
  };
  if (options.acceptUnknownTypes === true) await declareAllTypes(mesh);
  return mesh;
}

/** Takes several passes if a worker that is still running submits tasks in the meantime. */
async function cancelAll(send: SendRequest): Promise<void> {
  const all = { action: TaskAction.CANCEL, filter: undefined, cursor: "" };
  for (let pass = 0; pass < MAX_CANCEL_PASSES; pass += 1) {
    const { count, nextCursor } = await send("countTasks", all, {});
    if (count === 0 && nextCursor === "") return;
    const request = { ...all, limit: 0, all: true, skipsUndos: true };
    do request.cursor = (await send("changeTasks", request, {})).nextCursor;
    while (request.cursor !== "");
  }
  throw new Error("reset() left unfinished tasks: stop the code that submits them");
}

/** A blocked limit, or a dead task that holds its ordered key, would stall the next test. */
async function endHolds(client: Client): Promise<void> {
  for await (const { name, blockedUntil } of client.limits.list())
    if (blockedUntil !== null) await client.limits.block(name, 0);
  for await (const { name, perKey } of client.queues.list())
    if (perKey?.ordered === true) await client.deleteMany({ queue: name, status: "dead" });
}

/** A mesh accepts every type once it has had a fallback handler. Unlike a setting, this works with any `config`. */
async function declareAllTypes(mesh: TestMesh): Promise<void> {
  try {
    const handlers = { "*": () => undefined };
    const worker = await mesh.startWorker({ name: "test-mesh", handlers, log: () => undefined });
    await worker.stop();
  } catch (error) {
    await mesh.stop();
    throw error;
  }
}
