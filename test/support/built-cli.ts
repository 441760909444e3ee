// Runs the built CLI in a child process.
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { startTimeOf } from "../../src/lock/holder.mjs";

export const packageRoot = fileURLToPath(new URL("../..", import.meta.url));
export const cliEntry = path.join(packageRoot, "dist/cli/child.js");

export interface ProcessResult {
  readonly code: number | null;
  readonly stdout: string;
  readonly stderr: string;
}

let isBuilt = false;

/** Builds the CLI if needed. */
export function buildCli(): void {
  if (isBuilt) return;
  const setup = path.join(packageRoot, "src/bootstrap/setup.mjs");
  const result = spawnSync(process.execPath, [setup], { encoding: "utf8" });
  if (result.status !== 0) throw new Error(result.stderr);
  isBuilt = true;
}

/** npm may need this to reach its registry. vitest.config.ts hides it from other processes. */
export const REGISTRY_CERTIFICATES = {
  NODE_EXTRA_CA_CERTS: process.env["NODE_EXTRA_CA_CERTS"] ?? process.env["REGISTRY_CA_CERTS"],
};
const NOT_INHERITED = /^(TASKMESH_(?!REDIS_SERVER$)|npm_|REDIS_URL$|NODE_EXTRA_CA_CERTS$)/;

/** Returns this process's environment without the variables that configure a mesh. */
export function plainEnvironment(extra: NodeJS.ProcessEnv = {}): NodeJS.ProcessEnv {
  const inherited = Object.entries(process.env).filter(([name]) => !NOT_INHERITED.test(name));
  return { ...Object.fromEntries(inherited), ...extra };
}

/** Starts the CLI in an empty directory. */
export function startCli(args: readonly string[], env: NodeJS.ProcessEnv = {}): ChildProcess {
  return spawn(process.execPath, [cliEntry, ...args], {
    cwd: mkdtempSync(path.join(tmpdir(), "taskmesh-cli-")),
    env: plainEnvironment(env),
    stdio: ["ignore", "pipe", "pipe"],
  });
}

/** Collects a process's output until it exits. */
export function waitForExit(child: ChildProcess): Promise<ProcessResult> {
  let stdout = "";
  let stderr = "";
  child.stdout?.on("data", (chunk: Buffer) => (stdout += chunk.toString()));
  child.stderr?.on("data", (chunk: Buffer) => (stderr += chunk.toString()));
  return new Promise((resolve, reject) => {
    child.once("error", reject);
    child.once("close", (code) => resolve({ code, stdout, stderr }));
  });
}

/** Runs the CLI until it exits. */
export function cli(args: readonly string[], env: NodeJS.ProcessEnv = {}): Promise<ProcessResult> {
  return waitForExit(startCli(args, env));
}

/** Whether the process is running. A zombie process does not count. */
export function isRunning(pid: number): boolean {
  return startTimeOf(pid) !== undefined;
}
