// Installs DBOS on demand and runs a temporary PostgreSQL server for it.
import { execFileSync, spawn } from "node:child_process";
import { chownSync, existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { ended } from "../../test/cli/built-cli.js";
import { freePorts } from "../../test/support/free-ports.js";
import { runProgram } from "../../test/support/run-program.js";
import { waitFor } from "../../test/support/wait-for.js";
import { build, CACHE } from "../headline/environments.js";
import { forget, remember } from "../measuring/interrupted.js";

const VERSION = "5.3.0";
const PACKAGE = "@dbos-inc/dbos-sdk";
export const DBOS = `DBOS ${VERSION}`;
/** PostgreSQL does not run as root. */
const NOBODY = { uid: 65_534, gid: 65_534 };

/**
 * Returns the directory from which DBOS can be imported.
 * @throws MissingTool
 */
export function installDbos(): string {
  build("PostgreSQL on PATH", "initdb", ["--version"]);
  const folder = path.join(CACHE, `dbos-${VERSION}`);
  if (!existsSync(path.join(folder, "node_modules", PACKAGE))) {
    const flags = ["--prefix", folder, "--ignore-scripts", "--no-audit"];
    build("the npm registry", "npm", ["install", ...flags, `${PACKAGE}@${VERSION}`]);
  }
  return folder;
}

/** The server has default settings, so it syncs every commit and has no replica. */
export async function withPostgres(use: (url: string) => Promise<void>): Promise<void> {
  const [port = 0] = await freePorts(1);
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-postgres-"));
  const isRoot = process.getuid?.() === 0;
  if (isRoot) chownSync(folder, NOBODY.uid, NOBODY.gid);
  const options = { cwd: folder, ...(isRoot && NOBODY) };
  execFileSync("initdb", ["-D", folder, "-U", "postgres", "-A", "trust", "-E", "UTF8"], options);
  const address = ["-h", "127.0.0.1", "-p", String(port)];
  const child = spawn("postgres", ["-D", folder, "-k", folder, ...address], options);
  const exit = ended(child);
  const server = {
    async stop(): Promise<void> {
      child.kill("SIGQUIT");
      await exit;
      rmSync(folder, { recursive: true, force: true });
      forget(server);
    },
  };
  remember(server);
  try {
    await waitFor("PostgreSQL is ready", async () => (await runProgram("pg_isready", address)).ok);
    await use(`postgresql://postgres@127.0.0.1:${port}/bench`);
  } finally {
    await server.stop();
  }
}
