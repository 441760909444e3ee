// Runs a program that may not be installed, and captures all its output.
import { spawn } from "node:child_process";
import { plainEnvironment } from "./built-cli.js";

export interface ProgramResult {
  readonly ok: boolean;
  readonly output: string;
}

/**
 * `ok` is also false if the program does not exist.
 * @param input the program's standard input
 */
export function runProgram(
  program: string,
  args: readonly string[],
  input = "",
): Promise<ProgramResult> {
  return new Promise((resolve) => {
    const child = spawn(program, args, { env: plainEnvironment() });
    const chunks: Buffer[] = [];
    child.stdout.on("data", (chunk: Buffer) => chunks.push(chunk));
    child.stderr.on("data", (chunk: Buffer) => chunks.push(chunk));
    child.on("error", (error) => resolve({ ok: false, output: error.message }));
    child.on("close", (code) => {
      resolve({ ok: code === 0, output: Buffer.concat(chunks).toString("utf8") });
    });
    // It may exit before it has read all input.
    child.stdin.on("error", () => undefined);
    child.stdin.end(input);
  });
}
