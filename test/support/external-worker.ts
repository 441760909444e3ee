// Runs an external worker as a child process, for tests that kill, freeze or disconnect it.
import { type ChildProcess, spawn } from "node:child_process";
import { fileURLToPath } from "node:url";
import type { Credentials } from "../../src/sdk/client/credentials.js";
import { type ProcessResult, waitForExit } from "./built-cli.js";
import type { Journal } from "./journal.js";
import { waitFor } from "./wait-for.js";

const PROGRAM = fileURLToPath(new URL("external-worker.mjs", import.meta.url));

export interface ExternalWorkerOptions {
  readonly name: string;
  /** host:port of the nodes that it tries first. */
  readonly nodes: readonly string[];
  /** The journal handlers to register. */
  readonly types: readonly string[];
  readonly concurrency?: number;
  readonly journal: Journal;
  /** Credentials for a secured mesh. */
  readonly credentials?: Credentials;
  /** Added to this process's environment. */
  readonly env?: NodeJS.ProcessEnv;
}

export class ExternalWorkerProcess {
  readonly #child: ChildProcess;
  readonly exited: Promise<ProcessResult>;
  #output = "";

  private constructor(options: ExternalWorkerOptions) {
    const { name, nodes, types, concurrency = 4, journal, credentials = {}, env = {} } = options;
    const args = [name, nodes.join(","), types.join(","), String(concurrency)];
    args.push(JSON.stringify(credentials));
    this.#child = spawn(process.execPath, [PROGRAM, ...args], {
      env: { ...process.env, JOURNAL_FOLDER: journal.folder, ...env },
      stdio: ["ignore", "pipe", "pipe"],
    });
    this.#child.stdout?.on("data", (chunk: Buffer) => (this.#output += chunk.toString()));
    this.exited = waitForExit(this.#child);
  }

  /** Resolves once the worker is attached. */
  static async start(options: ExternalWorkerOptions): Promise<ExternalWorkerProcess> {
    const worker = ExternalWorkerProcess.launch(options);
    await worker.waitUntilAttached();
    return worker;
  }

  /** Starts the worker without waiting for it to attach. */
  static launch(options: ExternalWorkerOptions): ExternalWorkerProcess {
    return new ExternalWorkerProcess(options);
  }

  async waitUntilAttached(): Promise<void> {
    await waitFor("the worker is attached", () => this.#output.includes("attached"));
  }

  get pid(): number {
    if (this.#child.pid === undefined) throw new Error("the worker was not started");
    return this.#child.pid;
  }

  /** The worker's id in the mesh. */
  get id(): string {
    return /attached (\S+)/.exec(this.#output)?.[1] ?? "";
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal);
  }

  /** Kills the process, even if it is frozen. */
  async close(): Promise<void> {
    this.signal("SIGCONT");
    this.signal("SIGKILL");
    await this.exited;
  }
}
