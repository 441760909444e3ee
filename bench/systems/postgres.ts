// A temporary PostgreSQL server with default settings: it syncs every commit and has no replica.
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { chownSync, copyFileSync, existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { waitForExit } from "../../test/support/built-cli.js";
import { freePorts } from "../../test/support/free-ports.js";
import { descendantsOf } from "../../test/support/process-tree.js";
import { runProgram } from "../../test/support/run-program.js";
import { waitFor } from "../../test/support/wait-for.js";
import { MissingToolError } from "../headline/environments.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";

/** Debian and Ubuntu install each version here, outside PATH. */
const VERSIONS_FOLDER = "/usr/lib/postgresql";
/** PostgreSQL does not run as root. */
const NOBODY = { uid: 65_534, gid: 65_534 };

export interface Postgres {
  /** The connection URL, without a database name. */
  readonly url: string;
  /** The data directory, which also has the Unix socket. */
  readonly folder: string;
  readonly pid: number;
  /** Sends SIGKILL to the server and all its processes. */
  kill(): Promise<void>;
  /** Restarts the server with the same data and port. */
  restart(): Promise<void>;
  stop(): Promise<void>;
}

/**
 * Returns the directory of the server programs.
 * @throws MissingToolError
 */
export function findPostgres(): string {
  const versions = existsSync(VERSIONS_FOLDER) ? readdirSync(VERSIONS_FOLDER) : [];
  const found = [
    ...(process.env["PATH"] ?? "").split(path.delimiter),
    ...versions
      .toSorted((a, b) => Number(b) - Number(a))
      .map((one) => path.join(VERSIONS_FOLDER, one, "bin")),
  ].find((folder) =>
    ["initdb", "postgres", "pg_isready"].every((name) => existsSync(path.join(folder, name))),
  );
  if (found === undefined)
    throw new MissingToolError(`requires PostgreSQL on PATH or in ${VERSIONS_FOLDER}`);
  return found;
}

export function hasPostgres(): boolean {
  try {
    return findPostgres() !== "";
  } catch (error) {
    if (error instanceof MissingToolError) return false;
    throw error;
  }
}

/** @throws MissingToolError */
export async function startPostgres(env: NodeJS.ProcessEnv = {}): Promise<Postgres> {
  const bin = findPostgres();
  const [port = 0] = await freePorts(1);
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-postgres-"));
  const isRoot = process.getuid?.() === 0;
  if (isRoot) chownSync(folder, NOBODY.uid, NOBODY.gid);
  const options = { cwd: folder, ...(isRoot && NOBODY) };
  const settings = ["-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-sync"];
  execFileSync(path.join(bin, "initdb"), ["-D", folder, ...settings], options);
  const address = ["-h", "127.0.0.1", "-p", String(port)];
  let child: ChildProcess | undefined;
  let exit: Promise<unknown> | undefined;
  const server: Postgres = {
    url: `postgresql://postgres@127.0.0.1:${port}`,
    folder,
    get pid() {
      return child?.pid ?? Number.NaN;
    },
    async kill() {
      // Stop the server first, so that it can neither start nor reap a process while its children are listed.
      child?.kill("SIGSTOP");
      for (const { pid } of descendantsOf(server.pid)) process.kill(pid, "SIGKILL");
      child?.kill("SIGKILL");
      await exit;
    },
    async restart() {
      child = spawn(path.join(bin, "postgres"), ["-D", folder, "-k", folder, ...address], {
        ...options,
        env: { ...process.env, ...env, ...preloadFrom(folder, env) },
      });
      exit = waitForExit(child);
      const readyProgram = path.join(bin, "pg_isready");
      await waitFor(
        "PostgreSQL is ready",
        async () => (await runProgram(readyProgram, address)).ok,
      );
    },
    async stop() {
      child?.kill("SIGQUIT");
      await exit;
      rmSync(folder, { recursive: true, force: true });
      cancelStopOnInterrupt(server);
    },
  };
  stopOnInterrupt(server);
  try {
    await server.restart();
    return server;
  } catch (error) {
    await server.stop();
    throw error;
  }
}

/**
 * Copies the delay library into `folder`. The server's user may be unable to read the checkout, and would then
 * run without the delays.
 */
function preloadFrom(
  folder: string,
  { LD_PRELOAD: library }: NodeJS.ProcessEnv,
): NodeJS.ProcessEnv {
  if (library === undefined) return {};
  const copy = path.join(folder, path.basename(library));
  copyFileSync(library, copy);
  return { LD_PRELOAD: copy };
}

export async function withPostgres(use: (url: string) => Promise<void>): Promise<void> {
  const server = await startPostgres();
  try {
    await use(`${server.url}/bench`);
  } finally {
    await server.stop();
  }
}
