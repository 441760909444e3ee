// A real mesh for integration tests. The server runs as a child process, so the SDK does not include it.
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { createRequire } from "node:module";
import path from "node:path";
import { createInterface } from "node:readline";
import type { TaskTypes } from "../../contract/task-types/index.js";
import {
  FLAG,
  validateOptions,
  type Rules,
  STRING,
  STRINGS,
} from "../../rpc/calls/option-rules.js";
import type { Client } from "../client/client.js";
import { connect, type ConnectOptions } from "../client/connect.js";
import type { MeshAddress } from "../client/mesh-location.js";
import { createWorker, type Worker } from "../worker/create-worker.js";
import type { WorkerOptions } from "../worker/worker-options.js";
import { RUNTIME } from "../../worker/attempts/runtime.js";

const MAX_LOG_LENGTH = 65_536;
/** Unlike `taskmesh`, this name cannot be the Python package's command. */
const SERVER_COMMAND = "taskmesh-js";

export interface TestMeshOptions {
  /** Path of a config file. Its ports, node count and data directory are ignored. Default: none. */
  readonly config?: string | undefined;
  /** The server's command and leading arguments. Default: the installed package, or else the one on PATH. */
  readonly command?: readonly string[] | undefined;
  /** Accepts tasks of types that no worker has declared, for tests that only submit. Default: false. */
  readonly acceptUnknownTypes?: boolean | undefined;
}

const RULES: Rules<TestMeshOptions> = {
  config: STRING,
  command: STRINGS,
  acceptUnknownTypes: FLAG,
};

export interface TestMesh {
  /** The node's address, for `connect` and `createWorker`. */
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
   * Stops the workers of `startWorker`, deletes all schedules and cancels all unfinished tasks. Call it after
   * each test. Clients stay connected.
   */
  reset(): Promise<void>;
  /** Stops the mesh and deletes its data. This also happens if the test process exits. */
  stop(): Promise<void>;
}

interface Addresses {
  readonly gateway: string;
  readonly nodes: readonly { readonly address: string }[];
}

/**
 * Starts one node, a gateway and Redis on free ports, with empty data.
 *
 * @throws Error if the server is not installed or does not start
 */
export async function startTestMesh(options: TestMeshOptions = {}): Promise<TestMesh> {
  validateOptions(RULES, options);
  const [program = SERVER_COMMAND, ...args] = options.command ?? installedServer();
  const config = options.config === undefined ? [] : ["--config", options.config];
  const server = spawn(program, [...args, "up", "--temporary", ...config]);
  const exited = new Promise((resolve) => server.once("close", resolve));
  let log = "";
  const logs = (): string => log;
  server.stderr.setEncoding("utf8").on("data", (text: string) => {
    log = (log + text).slice(-MAX_LOG_LENGTH);
  });
  const addresses = await addressesOf(server, logs);
  const nodes = addresses.nodes.map(({ address }) => address);
  const clients: Pick<Client, "close">[] = [];
  const workers: Worker[] = [];
  const stopWorkers = () => workers.splice(0).map((worker) => worker.stop());
  let ownClient: Client | undefined;
  const mesh: TestMesh = {
    nodes,
    gateway: addresses.gateway,
    logs,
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
    async reset() {
      await Promise.all(stopWorkers());
      const client = (ownClient ??= await mesh.connect());
      for await (const { name } of client.schedules.list()) await client.schedules.delete(name);
      await client.cancelMany(
        { status: ["scheduled", "pending", "running"] },
        { descendants: true },
      );
    },
    async stop() {
      await Promise.allSettled([
        ...stopWorkers(),
        ...clients.splice(0).map((client) => client.close()),
      ]);
      server.stdin.destroy();
      await exited;
    },
  };
  if (options.acceptUnknownTypes === true) await declareAllTypes(mesh);
  return mesh;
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

function installedServer(): readonly string[] {
  try {
    const manifest = createRequire(path.resolve("package.json")).resolve("taskmesh/package.json");
    const node = RUNTIME === "node" ? process.execPath : "node";
    return [node, path.join(path.dirname(manifest), "src/bootstrap/taskmesh.mjs")];
  } catch {
    return [SERVER_COMMAND];
  }
}

function addressesOf(
  server: ChildProcessWithoutNullStreams,
  logs: () => string,
): Promise<Addresses> {
  return new Promise((resolve, reject) => {
    createInterface({ input: server.stdout }).on("line", (line) => {
      // A wrapper command or a preloaded module may print other lines.
      if (line.startsWith('{"gateway":')) resolve(JSON.parse(line) as Addresses);
    });
    server.once("error", (cause) => {
      const remedy = "install the server package as a development dependency, or set command";
      reject(new Error(`cannot run the taskmesh server (${cause.message}); ${remedy}`, { cause }));
    });
    server.once("close", (code, signal) => {
      reject(new Error(`the test mesh exited with ${signal ?? code} while starting:\n${logs()}`));
    });
  });
}
