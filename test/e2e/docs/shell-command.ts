// A command line that runs as it would in a terminal: in a shell, with its own process group.
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { expect, onTestFinished } from "vitest";
import { type ProcessResult, waitForExit, plainEnvironment } from "../../support/built-cli.js";

export class ShellCommand {
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #exited: Promise<ProcessResult>;
  #output = "";

  /** Starts the command, and stops it when the current test finishes. */
  constructor(line: string, cwd: string, env: NodeJS.ProcessEnv = {}) {
    this.#child = spawn("sh", ["-c", line], { cwd, env: plainEnvironment(env), detached: true });
    this.#exited = waitForExit(this.#child);
    for (const stream of [this.#child.stdout, this.#child.stderr]) {
      stream.on("data", (chunk: Buffer) => (this.#output += chunk.toString()));
    }
    onTestFinished(() => this.pressCtrlC());
  }

  /** Standard output and standard error so far. */
  get output(): string {
    return this.#output;
  }

  async waitForOutput(text: string): Promise<void> {
    await expect.poll(() => this.#output, { timeout: 60_000 }).toContain(text);
  }

  /** Waits for the command to exit with `code`, and returns its standard output. */
  async expectExit(code = 0): Promise<string> {
    const result = await this.#exited;
    expect(result.code, this.#output).toBe(code);
    return result.stdout;
  }

  pressEnter(): void {
    this.#child.stdin.write("\n");
  }

  async pressCtrlC(): Promise<void> {
    const { pid, exitCode, signalCode } = this.#child;
    if (pid !== undefined && exitCode === null && signalCode === null) process.kill(-pid, "SIGINT");
    await this.#exited;
  }
}
