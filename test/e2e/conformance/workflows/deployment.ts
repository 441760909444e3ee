// One interpreter's worker process, and the services that its handlers call. Many runs share it.
//
// A handler reads its programs from the file `FOLDER/RUN.json` when it starts. For each request it opens a connection,
// sends the line `[run, request]`, and reads the response until the connection closes.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, renameSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer, type Socket } from "node:net";
import path from "node:path";
import { createInterface } from "node:readline";
import { plainEnvironment } from "../../../support/built-cli.js";
import type { MeshProcess } from "../../../support/mesh-process.js";
import { waitFor } from "../../../support/wait-for.js";
import type { Sdk } from "./case.js";
import type { Release } from "./program.js";
import type { Response } from "./provider.js";

export type Request =
  | { readonly op: "call"; readonly action: string; readonly key: string | null }
  | { readonly op: "read"; readonly name: string; readonly except: string | null };

type Service = (request: Request) => Promise<Response>;

const INTERPRETERS: Record<Sdk, string> = {
  typescript: "./interpreters/typescript.mjs",
  "python-async": "./interpreters/python_async.py",
  "python-blocking": "./interpreters/python_blocking.py",
};

export interface DeploymentOptions {
  readonly sdk: Sdk;
  readonly python: string;
  /** A kill waits until every run has asked for it, or else until the worker has made this many requests. */
  readonly requestsPerKill?: number;
  /** Further arguments of the interpreter. */
  readonly flags?: readonly string[];
}

export class Deployment {
  /** Distinguishes its task types from those of other deployments on the mesh. */
  readonly prefix: string;
  kills = 0;
  readonly #mesh: MeshProcess;
  readonly #options: DeploymentOptions;
  readonly #folder: string;
  readonly #server = createServer((socket) => this.#accept(socket));
  readonly #services = new Map<string, Service>();
  /** What each run that has asked for a kill does while no worker runs. */
  readonly #killRequests: (() => Promise<void>)[] = [];
  #worker: ChildProcess | undefined;
  #isRestarting = false;
  #workerRequests = 0;
  #runCount = 0;
  #activeRuns = 0;

  private constructor(mesh: MeshProcess, options: DeploymentOptions) {
    this.#mesh = mesh;
    this.#options = options;
    this.#folder = mkdtempSync(path.join(mesh.folder, `${options.sdk}-`));
    this.prefix = path.basename(this.#folder);
  }

  static async start(mesh: MeshProcess, options: DeploymentOptions): Promise<Deployment> {
    const deployment = new Deployment(mesh, options);
    await once(
      deployment.#server.listen({ host: "127.0.0.1", backlog: 4_096, port: 0 }),
      "listening",
    );
    await deployment.#startWorker();
    return deployment;
  }

  /** Serves the requests of one run, whose name `body` receives. */
  async host<T>(service: Service, body: (run: string) => Promise<T>): Promise<T> {
    const run = String((this.#runCount += 1));
    this.#services.set(run, service);
    this.#activeRuns += 1;
    try {
      return await body(run);
    } finally {
      this.#activeRuns -= 1;
      this.#killIfDue();
    }
  }

  publish(run: string, release: Release): void {
    const file = path.join(this.#folder, `${run}.json`);
    writeFileSync(`${file}.new`, JSON.stringify(release));
    renameSync(`${file}.new`, file);
  }

  /** Resolves once the worker has been killed and `meanwhile` has finished. The next worker starts after that. */
  kill(meanwhile: () => Promise<void>): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#killRequests.push(() => meanwhile().then(resolve, reject));
      this.#killIfDue();
    });
  }

  close(): void {
    this.#worker?.kill("SIGKILL");
    this.#server.close();
  }

  #killIfDue(): void {
    const asked = this.#killRequests.length;
    const hasWorked = this.#workerRequests >= (this.#options.requestsPerKill ?? Infinity);
    if (!this.#isRestarting && asked > 0 && (hasWorked || asked >= this.#activeRuns))
      void this.#restart();
  }

  async #restart(): Promise<void> {
    this.#isRestarting = true;
    const requests = this.#killRequests.splice(0);
    if (this.#worker?.kill("SIGKILL")) await once(this.#worker, "exit");
    this.kills += 1;
    this.#workerRequests = 0;
    await Promise.all(requests.map((meanwhile) => meanwhile()));
    if (!this.#server.listening) return;
    await this.#startWorker();
    this.#isRestarting = false;
    this.#killIfDue();
  }

  async #startWorker(): Promise<void> {
    const { sdk, python, flags = [] } = this.#options;
    const { port } = this.#server.address() as AddressInfo;
    const nodes = `127.0.0.1:${String(this.#mesh.ports[1])}`;
    const worker = spawn(
      sdk === "typescript" ? process.execPath : python,
      [INTERPRETERS[sdk], nodes, String(port), this.#folder, ...flags],
      {
        cwd: import.meta.dirname,
        env: plainEnvironment({ PYTHONDONTWRITEBYTECODE: "1" }),
        stdio: ["ignore", "ignore", "pipe"],
      },
    );
    this.#worker = worker;
    let stderr = "";
    worker.stderr.on("data", (chunk: Buffer) => (stderr += chunk.toString()));
    // Nothing can pass after this, so it fails the file.
    worker.once("exit", (code) => {
      if (!worker.killed)
        throw new Error(`the ${sdk} worker exited with ${code}: ${stderr.slice(-5_000)}`);
    });
    await waitFor(
      "the worker is connected",
      async () =>
        worker.killed || (await this.#mesh.http.workers()).some(({ pid }) => pid === worker.pid),
    );
  }

  #accept(socket: Socket): void {
    const lines = createInterface(socket);
    // A kill resets the connections of held requests.
    socket.on("error", () => socket.destroy());
    lines.on("error", () => socket.destroy());
    lines.once("line", (line) => {
      // Another test's gRPC client can still be connecting to a server that had this port before.
      if (!line.startsWith("[")) return void socket.destroy();
      const [run, request] = JSON.parse(line) as [string, Request];
      void this.#services
        .get(run)?.(request)
        .then((response) => socket.end(JSON.stringify(response)));
      this.#workerRequests += 1;
      this.#killIfDue();
    });
  }
}
