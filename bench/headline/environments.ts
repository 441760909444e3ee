// Simulated hardware and the Python installation that the headline benchmarks run on.
import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { ExitError } from "../../src/tooling/exit.js";

const THIS_FOLDER = fileURLToPath(new URL(".", import.meta.url));
export const CACHE_FOLDER = path.join(THIS_FOLDER, "../../node_modules/.cache/bench");

export const HARDWARE = {
  local: { label: "local disk", delays: undefined },
  "slow-disk": { label: "slow disk", delays: { BENCH_FSYNC_US: "2000" } },
  links: { label: "1 ms links", delays: { BENCH_LINK_US: "500" } },
} as const;

export type Hardware = keyof typeof HARDWARE;

/** Thrown if a benchmark cannot run on this machine. The other benchmarks still run. */
export class MissingToolError extends ExitError {}

/**
 * Returns the environment variables that put a process on the given hardware.
 * @throws MissingToolError
 */
export function simulate(hardware: Hardware): NodeJS.ProcessEnv {
  const { delays } = HARDWARE[hardware];
  if (delays === undefined) return {};
  const library = path.join(CACHE_FOLDER, "delays.so");
  const flags = ["-O2", "-shared", "-fPIC", "-pthread"];
  build("Linux and a C compiler", "cc", [...flags, "-o", library, "delays.c"]);
  // Syncs submitted through io_uring would bypass the library.
  return { ...delays, LD_PRELOAD: library, UV_USE_IO_URING: "0" };
}

/**
 * Returns an interpreter that has Celery and this checkout's Python package.
 * @throws MissingToolError
 */
export function installPython(): string {
  const requirements = "Python 3.15 with venv and pip";
  const folder = path.join(CACHE_FOLDER, "venv");
  const python = path.join(folder, "bin/python");
  if (!existsSync(path.join(folder, "bin/pip")))
    build(requirements, "python3", ["-m", "venv", folder]);
  build(requirements, python, [
    "-m",
    "pip",
    "install",
    "-r",
    "requirements.txt",
    "../../clients/python",
  ]);
  return python;
}

/** @throws MissingToolError */
export function build(requirements: string, program: string, args: readonly string[]): void {
  mkdirSync(CACHE_FOLDER, { recursive: true });
  const { status, error, stderr } = spawnSync(program, args, {
    cwd: THIS_FOLDER,
    encoding: "utf8",
  });
  if (status !== 0)
    throw new MissingToolError(`requires ${requirements}: ${error?.message ?? stderr.trim()}`);
}
