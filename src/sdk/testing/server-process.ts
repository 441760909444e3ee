// Runs `taskmesh up --temporary` as a child process, so that the SDK does not include the server.
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { createRequire } from "node:module";
import path from "node:path";
import { createInterface } from "node:readline";
import type { FaultCommand, FaultResponse } from "../../contract/temporary-mesh.js";
import { RefusedError } from "../../rpc/calls/client-errors.js";
import { RUNTIME } from "../../worker/attempts/runtime.js";

const MAX_LOG_LENGTH = 65_536;
/** Unlike `taskmesh`, this name cannot be the Python package's command. */
const SERVER_COMMAND = "taskmesh-js";

interface Greeting {
  readonly gateway: string;
  readonly nodes: readonly { readonly address: string }[];
}

export class ServerProcess {
  /** Rejects if the server is not installed or does not start. */
  readonly started: Promise<Greeting>;
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #exited: Promise<undefined>;
  readonly #pending = new Map<number, (response: FaultResponse) => void>();
  #lastRequestId = 0;
  #log = "";

  constructor(command: readonly string[] | undefined, flags: readonly string[]) {
    const [program = SERVER_COMMAND, ...args] = command ?? installedServer();
    const child = spawn(program, [...args, "up", "--temporary", ...flags]);
    this.#child = child;
    this.#exited = new Promise((resolve) => child.once("close", () => resolve(undefined)));
    // A write fails only if the server has exited, which `request` reports.
    child.stdin.on("error", () => undefined);
    child.stderr.setEncoding("utf8").on("data", (text: string) => {
      this.#log = (this.#log + text).slice(-MAX_LOG_LENGTH);
    });
    this.started = new Promise((resolve, reject) => {
      createInterface({ input: child.stdout }).on("line", (line) => {
        // A wrapper command or a preloaded module may print other lines.
        if (line.startsWith('{"gateway":')) resolve(JSON.parse(line) as Greeting);
        if (!line.startsWith('{"reply":')) return;
        const response = JSON.parse(line) as FaultResponse;
        this.#pending.get(response.reply)?.(response);
      });
      child.once("error", (cause) => {
        const remedy = "install the server package as a development dependency, or set command";
        reject(
          new Error(`cannot run the taskmesh server (${cause.message}); ${remedy}`, { cause }),
        );
      });
      child.once("close", (code, signal) => {
        reject(
          new Error(`the test mesh exited with ${signal ?? code} while starting:\n${this.#log}`),
        );
      });
    });
  }

  get log(): string {
    return this.#log;
  }

  /** Resolves with the command's result, which is empty if it has none. */
  async request(command: FaultCommand): Promise<string> {
    const id = (this.#lastRequestId += 1);
    this.#child.stdin.write(`${JSON.stringify({ id, ...command })}\n`);
    const response = await Promise.race([
      new Promise<FaultResponse>((resolve) => this.#pending.set(id, resolve)),
      this.#exited,
    ]);
    this.#pending.delete(id);
    if (response === undefined) throw new Error("the test mesh has stopped");
    const { result = "", error, field } = response;
    if (error === undefined) return result;
    throw field === undefined
      ? new Error(error)
      : new RefusedError("invalid_field", error, { field });
  }

  async stop(): Promise<void> {
    this.#child.stdin.destroy();
    await this.#exited;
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
