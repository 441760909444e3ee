// `taskmesh worker` belongs to the Python package, which also installs a command named `taskmesh`.
// Each command forwards the other's subcommands, so their order on PATH does not matter.
import { spawn } from "node:child_process";
import { constants } from "node:os";
import { exitCode, usageError } from "../../../tooling/exit.js";

const PYTHON_COMMAND = "taskmesh-py";

/** Runs the Python package's command, relays signals to it, and returns its exit code. */
export function runPythonWorker(args: readonly string[]): Promise<number> {
  return new Promise((resolve, reject) => {
    for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
      process.on(signal, () => child.kill(signal));
    }
    const child = spawn(PYTHON_COMMAND, args, { stdio: "inherit" });
    child.on("error", (error) => {
      const line = `"worker" runs a Python worker and needs ${PYTHON_COMMAND} on PATH (${error.message}); activate your Python environment, or use "taskmesh workers" to list workers`;
      reject(usageError(line));
    });
    child.on("exit", (code, signal) => {
      resolve(signal === null ? (code ?? exitCode.failed) : 128 + constants.signals[signal]);
    });
  });
}
