// Runs the built `taskmesh up` as a child process, with its own ports, data folder and Redis.
import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { withTokenHeader } from "../../src/security/access/token-header.js";
import type { Credentials } from "../../src/sdk/client/credentials.js";
import type {
  CertificateFiles,
  CertificateOwner,
} from "../../src/security/tls/certificate-files.js";
import type { Fetch } from "../../src/security/tls/gateway-fetch.js";
import {
  buildCli,
  cliEntry,
  type ProcessResult,
  waitForExit,
  isRunning,
  plainEnvironment,
} from "./built-cli.js";
import { TestCertificates } from "./certificates.js";
import { freePorts } from "./free-ports.js";
import { MeshHttp } from "./mesh-http.js";
import { descendantsOf, type ProcessInfo } from "./process-tree.js";
import { TestTokens } from "./tokens.js";
import { waitFor } from "./wait-for.js";

const READY_TIMEOUT_MS = 60_000;
/** Extra startup time per node, because nodes share the machine and start a few at a time. */
const READY_PER_NODE_MS = 5_000;

export interface MeshProcessOptions {
  /** Merged over the test config, section by section. */
  readonly config?: Readonly<Record<string, Readonly<Record<string, unknown>>>>;
  readonly env?: NodeJS.ProcessEnv;
  /** The token that the test sends to the gateway. */
  readonly token?: string;
  /** Whether all connections use mutual TLS. Default false. */
  readonly tls?: boolean;
  /** Whether every call requires a token. `http` then sends an admin token. Use with `tls`. Default false. */
  readonly tokens?: boolean;
  /** Number of nodes that bootstrap the mesh. Default 3. */
  readonly nodes?: number;
  /** Further arguments of `up`. */
  readonly args?: readonly string[];
  /** The CLI of another build. */
  readonly entry?: string | undefined;
}

/** The certificates and tokens of a mesh. */
interface Security {
  readonly certificates: TestCertificates | undefined;
  readonly tokens: TestTokens | undefined;
}

export class MeshProcess {
  readonly #options: MeshProcessOptions;
  readonly #security: Security;
  readonly folder = mkdtempSync(path.join(tmpdir(), "taskmesh-up-"));
  readonly dataDir = path.join(this.folder, "data");
  readonly http: MeshHttp;
  /** Calls the gateway as `http` does. */
  readonly fetch: Promise<Fetch>;
  #child: ChildProcess | undefined;
  #exit: Promise<ProcessResult> | undefined;
  #stderr = "";

  private constructor(
    readonly ports: readonly number[],
    readonly nodeIds: readonly string[],
    options: MeshProcessOptions,
    security: Security,
  ) {
    this.#options = options;
    this.#security = security;
    const [gatewayPort = 0, grpcPort = 0] = ports;
    const { certificates, tokens } = security;
    const { config: overrides = {}, token = tokens?.admin } = options;
    const getToken = (): Promise<string | undefined> => Promise.resolve(token);
    const scheme = certificates === undefined ? "http" : "https";
    const baseFetch = certificates?.fetch() ?? Promise.resolve(fetch);
    this.fetch = baseFetch.then((one) => withTokenHeader(one, getToken));
    this.http = new MeshHttp(`${scheme}://127.0.0.1:${gatewayPort}`, this.fetch);
    const { nodes, gateway, ...rest } = overrides;
    const config = {
      log: { level: "info", format: "json" },
      ...(certificates && { tls: { folder: certificates.folder } }),
      ...(tokens && { access: tokens.access }),
      ...rest,
      nodes: { count: this.nodeIds.length, grpcPort, dataDir: this.dataDir, ...nodes },
      gateway: { port: gatewayPort, ...gateway },
    };
    writeFileSync(this.configFile, JSON.stringify(config));
  }

  /** Starts `up` and waits until it reports that it is ready. */
  static async start(options: MeshProcessOptions = {}): Promise<MeshProcess> {
    buildCli();
    const { nodes = 3 } = options;
    const ids = Array.from({ length: nodes }, (_, index) => `n${index + 1}`);
    const owners: readonly CertificateOwner[] = [
      ...ids.map((id) => ({ role: "node", id }) as const),
      ...[{ role: "gateway" } as const, { role: "client" } as const],
    ];
    const mesh = new MeshProcess(await freePorts(1 + nodes), ids, options, {
      certificates:
        options.tls === true ? await TestCertificates.create("taskmesh", owners) : undefined,
      tokens: options.tokens === true ? new TestTokens() : undefined,
    });
    await mesh.startAgain();
    return mesh;
  }

  /** Credentials for an application. */
  get credentials(): Credentials {
    const { certificates, tokens } = this.#security;
    return { tls: certificates?.folder, token: tokens?.admin };
  }

  /** The client certificate's files. Undefined without TLS. */
  get clientFiles(): CertificateFiles | undefined {
    return this.#security.certificates?.filesOf({ role: "client" });
  }

  get configFile(): string {
    return path.join(this.folder, "cluster.config.json");
  }

  get pid(): number {
    if (this.#child?.pid === undefined) throw new Error("up is not running");
    return this.#child.pid;
  }

  /** Starts `up` once more, on the same ports and data. */
  async startAgain(): Promise<void> {
    const { args = [], entry = cliEntry } = this.#options;
    const command = [entry, "up", "--json", "--config", this.configFile, ...args];
    const child = spawn(process.execPath, command, {
      cwd: this.folder,
      // As under npm, `up` then exits when this process exits, for any reason.
      env: { ...plainEnvironment(this.#options.env), npm_lifecycle_event: "test" },
      stdio: ["ignore", "pipe", "pipe"],
      // Linux divides the CPU between sessions, so this mesh and other test files cannot starve each other.
      detached: process.env["VITEST"] !== undefined,
    });
    this.#child = child;
    let output = "";
    child.stdout.on("data", (chunk: Buffer) => (output += chunk.toString()));
    child.stderr.on("data", (chunk: Buffer) => (this.#stderr += chunk.toString()));
    const exit = waitForExit(child);
    this.#exit = exit;
    const failure = exit.then(({ code, stdout, stderr }) => {
      throw new Error(`up ended with ${String(code)}: ${stderr}${stdout}`);
    });
    const waitLimitMs = READY_TIMEOUT_MS + READY_PER_NODE_MS * this.nodeIds.length;
    const ready = waitFor("up is ready", () => output.includes('{"gateway":'), waitLimitMs);
    await Promise.race([ready, failure]);
    failure.catch(() => undefined);
  }

  /** Returns what `up` has written to stderr so far. */
  stderr(): string {
    return this.#stderr;
  }

  /** Every process that `up` has started and that still runs. */
  descendants(): ProcessInfo[] {
    return descendantsOf(this.pid);
  }

  gatewayPid(): number {
    const gateway = this.descendants().find(({ command }) => command.includes("child.js gateway"));
    if (gateway === undefined) throw new Error("no gateway is running");
    return gateway.pid;
  }

  /** Returns the pid of a node from the process table. */
  nodePid(id: string): number {
    const node = this.descendants().find(({ command }) => command.includes(`node --id ${id} `));
    if (node === undefined) throw new Error(`no node ${id} runs`);
    return node.pid;
  }

  redis(): { readonly pid: number; readonly url: string } {
    const file = path.join(this.dataDir, "redis", "redis.json");
    return JSON.parse(readFileSync(file, "utf8")) as { pid: number; url: string };
  }

  async leaderId(): Promise<string> {
    return waitFor("there is a leader", async () => (await this.http.cluster()).leader?.id);
  }

  async followerId(): Promise<string> {
    const leader = await this.leaderId();
    return this.nodeIds.find((id) => id !== leader) ?? "";
  }

  /** Waits until all nodes are active and one is the leader. */
  async waitUntilHealthy(): Promise<void> {
    await waitFor("all nodes are active and one is the leader", async () => {
      const workers = await this.http.workers();
      const active = workers.filter(
        ({ id, state }) => state === "active" && this.nodeIds.includes(id),
      );
      return active.length === this.nodeIds.length && workers.some(({ role }) => role === "leader");
    });
  }

  /** Sends a signal to `up` and waits for it to exit. */
  async signal(signal: NodeJS.Signals): Promise<ProcessResult> {
    const exit = this.#exit;
    if (exit === undefined) throw new Error("up is not running");
    process.kill(this.pid, signal);
    return exit;
  }

  /** Stops all processes, killing them if necessary, and removes the folder. */
  async close(): Promise<void> {
    const child = this.#child;
    const exit = this.#exit;
    if (child?.pid !== undefined && isRunning(child.pid)) {
      const descendants = this.descendants();
      child.kill("SIGTERM");
      const timer = setTimeout(() => {
        for (const pid of [child.pid ?? 0, ...descendants.map((one) => one.pid)]) killQuietly(pid);
      }, 20_000);
      await exit;
      clearTimeout(timer);
    }
    this.#security.certificates?.remove();
    this.#security.tokens?.remove();
    rmSync(this.folder, { recursive: true, force: true, maxRetries: 5 });
  }
}

function killQuietly(pid: number): void {
  try {
    process.kill(pid, "SIGKILL");
  } catch {
    // It has already exited.
  }
}
