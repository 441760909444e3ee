// Runs the Go program in `asynq/` and sends it one command per line.
import { type ChildProcessByStdio, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";
import { fileURLToPath } from "node:url";
import { killProcess } from "../measuring/kill-process.js";
import { runProgram } from "../../test/support/run-program.js";
import type { Task } from "./queue-system.js";

const SOURCE = fileURLToPath(new URL("./asynq", import.meta.url));
const PROGRAM = fileURLToPath(new URL("../../node_modules/.cache/taskmesh-asynq", import.meta.url));

export interface AsynqCommand extends Partial<Task> {
  readonly do:
    "submit" | "run" | "unfinished" | "running" | "handling" | "completions" | "pause" | "resume";
  readonly tasks?: number;
}

interface AsynqResponse {
  readonly id: number;
  readonly value?: unknown;
  readonly error?: string;
}

interface PendingRequest {
  readonly resolve: (value: unknown) => void;
  readonly reject: (error: Error) => void;
}

/**
 * Builds the program, which is fast if nothing has changed. Go fetches any missing modules.
 * @returns the reason if the build failed, otherwise undefined
 */
export async function buildAsynq(): Promise<string | undefined> {
  const args = ["-C", SOURCE, "build", "-buildvcs=false", "-o", PROGRAM, "."];
  const { ok, output } = await runProgram("go", args);
  if (ok) return undefined;
  const lines = output.split("\n").filter((line) => !line.startsWith("go: downloading"));
  return lines[0] ?? "";
}

export class AsynqProcess {
  readonly #child: ChildProcessByStdio<Writable, Readable, null>;
  readonly #pending = new Map<number, PendingRequest>();
  #lastRequestId = 0;

  /**
   * The program must already be built.
   * @param concurrency maximum concurrent tasks, or 0 for a client only
   */
  constructor(port: number, queue: string, concurrency: number) {
    const args = [port, queue, concurrency].map(String);
    this.#child = spawn(PROGRAM, args, { stdio: ["pipe", "pipe", "inherit"] });
    createInterface({ input: this.#child.stdout }).on("line", (line) => this.#handleResponse(line));
    this.#child.on("error", (error) => this.#fail(error));
    this.#child.on("exit", () => this.#fail(new Error("an Asynq process exited")));
    // The process may exit before it has read all its input.
    this.#child.stdin.on("error", () => undefined);
  }

  get pid(): number {
    if (this.#child.pid === undefined) throw new Error("an Asynq process did not start");
    return this.#child.pid;
  }

  async ready(): Promise<void> {
    await this.request({ do: "running" });
  }

  request(command: AsynqCommand): Promise<unknown> {
    const id = (this.#lastRequestId += 1);
    return new Promise((resolve, reject) => {
      this.#pending.set(id, { resolve, reject });
      this.#child.stdin.write(`${JSON.stringify({ id, ...command })}\n`);
    });
  }

  async kill(): Promise<void> {
    await killProcess(this.#child);
  }

  #handleResponse(line: string): void {
    const { id, value, error } = JSON.parse(line) as AsynqResponse;
    const pending = this.#pending.get(id);
    this.#pending.delete(id);
    if (error === undefined) pending?.resolve(value);
    else pending?.reject(new Error(`Asynq: ${error}`));
  }

  #fail(error: Error): void {
    for (const { reject } of this.#pending.values()) reject(error);
    this.#pending.clear();
  }
}
