// Runs nodes, a gateway and applications as separate processes, each from a build that the test chooses.
import { type ChildProcess, spawn } from "node:child_process";
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { type ProcessResult, waitForExit, plainEnvironment } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { MeshHttp } from "../../support/mesh-http.js";
import { RedisServer } from "../../support/redis-server.js";
import { waitFor } from "../../support/wait-for.js";

export const NODE_IDS = ["n1", "n2", "n3"];
export const WAIT_TIMEOUT_MS = 90_000;

export interface StartedProcess {
  readonly child: ChildProcess;
  readonly end: Promise<ProcessResult>;
  stdout: string;
}

export class MixedMesh {
  readonly folder = mkdtempSync(path.join(tmpdir(), "taskmesh-mixed-"));
  readonly dataDir = path.join(this.folder, "data");
  readonly http: MeshHttp;
  /** Variables for every process that starts afterwards. `http` also sends the token among them. */
  readonly env: NodeJS.ProcessEnv = {};
  readonly #processes = new Map<string, StartedProcess>();

  private constructor(
    readonly redis: RedisServer,
    readonly ports: readonly number[],
    readonly nodeIds: readonly string[],
  ) {
    this.http = new MeshHttp(`http://127.0.0.1:${String(ports.at(-1))}`, (url, init) => {
      const token = this.env["TASKMESH_TOKEN"];
      const headers = token === undefined ? {} : { authorization: `Bearer ${token}` };
      return fetch(url, { ...init, headers: { ...headers, ...(init?.headers as object) } });
    });
    this.configure({});
  }

  static async create(nodeIds = NODE_IDS): Promise<MixedMesh> {
    return new MixedMesh(await RedisServer.start(), await freePorts(nodeIds.length + 1), nodeIds);
  }

  get addresses(): string[] {
    return this.nodeIds.map((_, at) => `127.0.0.1:${String(this.ports[at])}`);
  }

  /** Writes the config file, which applies to processes started afterwards. */
  configure(settings: object): void {
    const config = {
      redis: { url: this.redis.url },
      nodes: { count: this.nodeIds.length, dataDir: this.dataDir, grpcPort: this.ports[0] },
      gateway: { port: this.ports.at(-1) },
      ...settings,
    };
    writeFileSync(path.join(this.folder, "cluster.config.json"), JSON.stringify(config));
  }

  start(name: string, program: string, args: readonly string[], env = {}): StartedProcess {
    const child = spawn(program, args, {
      cwd: this.folder,
      env: plainEnvironment({ ...this.env, ...env }),
    });
    const started = { child, end: waitForExit(child), stdout: "" };
    child.stdout.on("data", (chunk: Buffer) => (started.stdout += chunk.toString()));
    this.#processes.set(name, started);
    return started;
  }

  /** Starts a program of this directory, with `build` as its "taskmesh" package. */
  startProgram(name: string, build: string, file: string, args: readonly string[]): StartedProcess {
    const project = mkdtempSync(path.join(this.folder, "program-"));
    mkdirSync(path.join(project, "node_modules"));
    symlinkSync(build, path.join(project, "node_modules/taskmesh"));
    cpSync(new URL(file, import.meta.url), path.join(project, file));
    const env = { TASKMESH_NODES: this.addresses.join() };
    return this.start(name, process.execPath, [path.join(project, file), ...args], env);
  }

  startNode(id: string, build: string): StartedProcess {
    const port = String(this.ports[this.nodeIds.indexOf(id)]);
    return this.#startCli(id, build, ["node", "--id", id, "--port", port]);
  }

  startGateway(build: string): void {
    this.#startCli("gateway", build, ["gateway"]);
  }

  async startAll(build: string, ids = this.nodeIds): Promise<void> {
    for (const id of ids) this.startNode(id, build);
    this.startGateway(build);
    await this.waitUntilReady(ids);
  }

  /** Runs a command, and throws if it fails. */
  async cli(build: string, ...args: string[]): Promise<void> {
    const { code, stdout, stderr } = await this.#startCli("command", build, args).end;
    if (code !== 0) throw new Error(`taskmesh ${args.join(" ")}: ${stderr}${stdout}`);
  }

  /** Waits until the current process of every node accepts tasks. */
  async waitUntilReady(ids = this.nodeIds): Promise<void> {
    const pids = ids.map((id) => this.#processes.get(id)?.child.pid);
    const areActive = async () => {
      const active = (await this.http.workers()).filter(({ state }) => state === "active");
      return pids.every((pid) => active.some((worker) => worker.pid === pid));
    };
    await waitFor("every node accepts tasks", areActive, WAIT_TIMEOUT_MS);
  }

  async stop(name: string, signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    const started = this.#processes.get(name);
    started?.child.kill(signal);
    await started?.end;
  }

  async killAll(): Promise<void> {
    await Promise.all([...this.#processes.keys()].map((name) => this.stop(name, "SIGKILL")));
  }

  async close(): Promise<void> {
    await this.killAll();
    await this.redis.stop();
    rmSync(this.folder, { recursive: true, force: true, maxRetries: 5 });
  }

  #startCli(name: string, build: string, args: readonly string[]): StartedProcess {
    const env = hasBuiltinTypesSetting(build) ? { TASKMESH_WORKER_BUILTIN_TYPES: "true" } : {};
    return this.start(
      name,
      process.execPath,
      [path.join(build, "dist/cli/child.js"), ...args],
      env,
    );
  }
}

/** The first releases always run the example handlers, and reject this setting. */
function hasBuiltinTypesSetting(build: string): boolean {
  const schema = readFileSync(path.join(build, "docs/cluster.config.schema.json"), "utf8");
  return schema.includes('"builtinTypes"');
}
