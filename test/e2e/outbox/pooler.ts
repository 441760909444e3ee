// PgBouncer in transaction mode, with one server connection that all its clients share.
import { spawn } from "node:child_process";
import { chmodSync, existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { onTestFinished } from "vitest";
import { killProcess } from "../../../bench/measuring/kill-process.js";
import { freePorts } from "../../support/free-ports.js";

const PGBOUNCER_PATH = "/usr/sbin/pgbouncer";

export const hasPooler = existsSync(PGBOUNCER_PATH);

/**
 * Starts a pooler that stops with the test, and returns the database's URL through it. The pooler may not be
 * listening yet.
 */
export async function startPooler(databaseUrl: string): Promise<string> {
  const url = new URL(databaseUrl);
  const [port = 0] = await freePorts(1);
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-pooler-"));
  chmodSync(folder, 0o755);
  const file = path.join(folder, "pgbouncer.ini");
  const settings = [
    "[databases]",
    `${url.pathname.slice(1)} = host=127.0.0.1 port=${url.port} user=postgres`,
    "[pgbouncer]",
    ...["listen_addr = 127.0.0.1", `listen_port = ${port}`, "unix_socket_dir ="],
    ...["auth_type = any", "pool_mode = transaction", "default_pool_size = 1"],
  ];
  writeFileSync(file, `${settings.join("\n")}\n`);
  const user = process.getuid?.() === 0 ? ["--user", "nobody"] : [];
  const child = spawn(PGBOUNCER_PATH, [...user, file], { stdio: "ignore" });
  onTestFinished(async () => {
    await killProcess(child);
    rmSync(folder, { recursive: true });
  });
  url.port = String(port);
  return url.href;
}
