// A child process that reads one JSON request per line and prints one response line for each.
import { type ChildProcessByStdio, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";
import { fileURLToPath } from "node:url";
import { descendantsOf } from "../../test/support/process-tree.js";
import type { Part } from "./cpu-time.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "./interrupted.js";

export interface ProgramOptions {
  /** The working directory. */
  readonly folder: URL;
  readonly env?: NodeJS.ProcessEnv;
  /** Starts a new session, so that the program's children stop with it. Default: true. */
  readonly detached?: boolean;
}

/** Runs one command at a time. */
export class Program {
  readonly #options: Required<ProgramOptions>;
  #command = "";
  #child: ChildProcessByStdio<Writable, Readable, null> | undefined;
  #lines: AsyncIterator<string> | undefined;
  #exited: Promise<unknown> | undefined;

  constructor(
    readonly name: string,
    options: ProgramOptions,
  ) {
    this.#options = { env: {}, detached: true, ...options };
  }

  /** Replaces the running command, unless it is the same one. */
  async run(program: string, ...args: readonly string[]): Promise<void> {
    const command = [program, ...args].join(" ");
    if (command === this.#command) return;
    await this.stop();
    const { folder, env, detached } = this.#options;
    const child = spawn(program, args, {
      cwd: fileURLToPath(folder),
      env: { ...process.env, ...env },
      stdio: ["pipe", "pipe", "inherit"],
      detached,
    });
    // `request` reports a process that has exited.
    child.stdin.on("error", () => undefined);
    this.#command = command;
    this.#child = child;
    this.#lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    this.#exited = new Promise((resolve) => child.once("exit", resolve));
    stopOnInterrupt(this);
  }

  /** An empty response line stands for `{}`. */
  async request<Response>(request: object = {}): Promise<Response> {
    this.#child?.stdin.write(`${JSON.stringify(request)}\n`);
    const line = await this.#lines?.next();
    if (line?.done !== false) throw new Error(`the ${this.name} process exited`);
    return JSON.parse(line.value || "{}") as Response;
  }

  get pid(): number | undefined {
    return this.#child?.pid;
  }

  parts(): readonly Part[] {
    const { pid } = this;
    if (pid === undefined) return [];
    return [{ name: this.name, processes: [[pid, ...descendantsOf(pid).map((one) => one.pid)]] }];
  }

  async stop(): Promise<void> {
    const child = this.#child;
    this.#child = undefined;
    this.#command = "";
    if (child?.pid !== undefined && child.exitCode === null && child.signalCode === null) {
      process.kill(this.#options.detached ? -child.pid : child.pid, "SIGKILL");
    }
    await this.#exited;
    cancelStopOnInterrupt(this);
  }
}
