// An application's process with a worker, for tests that end it, freeze it or cut it off.
import { type ChildProcess, spawn } from "node:child_process";
import { fileURLToPath } from "node:url";
import type { Proofs } from "../../src/sdk/client/secured.js";
import { type Ended, ended } from "../cli/built-cli.js";
import type { Journal } from "./journal.js";
import { waitFor } from "./wait-for.js";

const PROGRAM = fileURLToPath(new URL("external-worker.mjs", import.meta.url));

export interface ExternalWorkerOptions {
  readonly name: string;
  /** host:port of the nodes that it tries first. */
  readonly nodes: readonly string[];
  /** Of the journal's handlers. */
  readonly types: readonly string[];
  readonly concurrency?: number;
  readonly journal: Journal;
  /** For a mesh that wants to be shown something. */
  readonly proofs?: Proofs;
  /** Beside the environment of this process. */
  readonly env?: NodeJS.ProcessEnv;
}

export class ExternalWorkerProcess {
  readonly #child: ChildProcess;
  readonly ended: Promise<Ended>;
  #output = "";

  private constructor(options: ExternalWorkerOptions) {
    const { name, nodes, types, concurrency = 4, journal, proofs = {}, env = {} } = options;
    const args = [name, nodes.join(","), types.join(","), String(concurrency)];
    args.push(JSON.stringify(proofs));
    this.#child = spawn(process.execPath, [PROGRAM, ...args], {
      env: { ...process.env, JOURNAL_FOLDER: journal.folder, ...env },
      stdio: ["ignore", "pipe", "pipe"],
    });
    this.#child.stdout?.on("data", (chunk: Buffer) => (this.#output += chunk.toString()));
    this.ended = ended(this.#child);
  }

  /** Resolves once the mesh has the worker. */
  static async start(options: ExternalWorkerOptions): Promise<ExternalWorkerProcess> {
    const worker = ExternalWorkerProcess.launch(options);
    await worker.attached();
    return worker;
  }

  /** Does not wait for anything. */
  static launch(options: ExternalWorkerOptions): ExternalWorkerProcess {
    return new ExternalWorkerProcess(options);
  }

  async attached(): Promise<void> {
    await waitFor("the worker is attached", () => this.#output.includes("attached"));
  }

  get pid(): number {
    if (this.#child.pid === undefined) throw new Error("the worker was not started");
    return this.#child.pid;
  }

  /** As the mesh names it. */
  get id(): string {
    return /attached (\S+)/.exec(this.#output)?.[1] ?? "";
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal);
  }

  /** Ends it, whatever became of it. */
  async close(): Promise<void> {
    this.signal("SIGCONT");
    this.signal("SIGKILL");
    await this.ended;
  }
}
