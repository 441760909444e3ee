// Starts, controls and stops the benchmark's child processes.
import { type ChildProcess, fork, spawn } from "node:child_process";
import { once } from "node:events";
import type { Load, Measurement } from "./measure.js";
import type { ChildCommand, ChildMessage } from "./messages.js";

type ChildMessageOf<Kind extends ChildMessage["kind"]> = Extract<ChildMessage, { kind: Kind }>;

/** A Node.js child process that is controlled over IPC. */
export class BenchProcess {
  readonly #child: ChildProcess;
  readonly #received: ChildMessage[] = [];
  #wake: (() => void) | undefined;

  constructor(program: string, args: readonly string[], execArgv: readonly string[] = []) {
    this.#child = fork(program, args, { execArgv: [...execArgv] });
    this.#child.on("message", (message: ChildMessage) => {
      this.#received.push(message);
      this.#wake?.();
    });
    this.#child.on("exit", () => this.#wake?.());
  }

  send(command: ChildCommand): void {
    this.#child.send(command);
  }

  /** Returns the next message of this kind. Other kinds stay queued. */
  async receive<Kind extends ChildMessage["kind"]>(kind: Kind): Promise<ChildMessageOf<Kind>> {
    for (;;) {
      const at = this.#received.findIndex((message) => message.kind === kind);
      const [received] = at < 0 ? [] : this.#received.splice(at, 1);
      if (received !== undefined) return received as ChildMessageOf<Kind>;
      if (this.#child.exitCode !== null) throw new Error("a benchmark process exited");
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
  }

  async measure(load: Load): Promise<Measurement> {
    this.send({ kind: "load", load });
    return (await this.receive("measured")).measured;
  }

  async stop(): Promise<void> {
    if (this.#child.exitCode !== null) return;
    const exited = once(this.#child, "exit");
    this.#child.disconnect();
    await exited;
  }
}

/** Starts an external program and returns a function that stops it. */
export function startProgram(name: string, args: readonly string[]): () => Promise<void> {
  const child = spawn(name, args, { stdio: "ignore" });
  const exited = once(child, "exit");
  return async () => {
    child.kill();
    await exited;
  };
}
