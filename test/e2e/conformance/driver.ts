// Controls an SDK through its driver: a process with a client and a one-slot worker. A driver reads one
// call per line, `[method, ...arguments]`, and prints `{value}` or `{error}` with the HTTP API's field names.
import { type ChildProcessByStdio, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";
import type { TaskJson } from "../../../src/contract/resources/task.js";
import { plainEnvironment } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";

/** The worker's handler interprets a script and returns the value of each instruction. */
export type Script = readonly Instruction[];
export type Instruction =
  | readonly ["value", unknown]
  /** Adds the text to the task's trace, which the driver keeps across runs. */
  | readonly ["trace", string]
  | readonly ["step", name: string, body: Instruction]
  | readonly ["sleep", name: string, ms: number]
  /** Returns "timed out" on a timeout. */
  | readonly ["event", name: string, timeoutMs?: number]
  | readonly ["snooze", ms: number]
  | readonly ["submit", Script, key?: string]
  | readonly ["progress", unknown]
  /** "hold" keeps the slot until the driver's "release" method is called. */
  | readonly ["createdAt" | "hold"]
  | readonly ["children" | "results" | "context" | "fail" | "die"]
  /** "once" acts only in the task's first run; "catch" swallows whatever is thrown. */
  | readonly ["once" | "catch", Instruction]
  /** If the body throws (see "decline"), runs the cleanup, and then returns the error's code. */
  | readonly ["recover", body: Instruction, cleanup: Instruction]
  | readonly ["decline"]
  | readonly ["parallel" | "race", Script];

export class Driver {
  readonly #child: ChildProcessByStdio<Writable, Readable, Readable>;
  readonly #lines: AsyncIterator<string, undefined>;
  #stderr = "";

  /** @param type the task type of this driver's handler */
  constructor(
    [program = "", ...args]: readonly string[],
    address: string,
    readonly type: string,
    env: NodeJS.ProcessEnv = {},
  ) {
    this.#child = spawn(program, [...args, address, type], { env: plainEnvironment(env) });
    this.#child.stderr.on("data", (chunk: Buffer) => (this.#stderr += chunk.toString()));
    this.#child.stdin.on("error", (error) => (this.#stderr += error.message));
    this.#lines = createInterface(this.#child.stdout)[Symbol.asyncIterator]();
  }

  async call<Value>(method: string, ...args: readonly unknown[]): Promise<Value> {
    this.#child.stdin.write(`${JSON.stringify([method, ...args])}\n`);
    const { value: line } = await this.#lines.next();
    if (line === undefined) throw new Error(`the driver exited: ${this.#stderr}`);
    const { value, error } = JSON.parse(line) as { value: Value; error?: { message: string } };
    if (error !== undefined) throw Object.assign(new Error(error.message), error);
    return value;
  }

  submit(script: Script, options: object = {}): Promise<string> {
    return this.call("submit", script, options);
  }

  result(id: string): Promise<unknown[]> {
    return this.call("result", id);
  }

  /** Waits until the task is suspended for this event. */
  waitUntilAwaiting(id: string, event: string): Promise<TaskJson> {
    return waitFor(`${id} waits for ${event}`, async () => {
      const task = await this.call<TaskJson>("get", id);
      return task.suspension?.events.includes(event) === true && task;
    });
  }

  close(): void {
    this.#child.kill("SIGKILL");
  }
}
