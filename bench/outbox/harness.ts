// PostgreSQL with an outbox, a mesh of three nodes, and relays in their own processes.
import { type ChildProcess, spawn } from "node:child_process";
import { Database } from "../../src/sdk/outbox/database.js";
import { cliEntry, plainEnvironment } from "../../test/support/built-cli.js";
import { MeshProcess } from "../../test/support/mesh-process.js";
import { killProcess } from "../measuring/kill-process.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { type Postgres, startPostgres } from "../systems/postgres.js";

export interface OutboxHarness {
  readonly postgres: Postgres;
  readonly databaseUrl: string;
  readonly database: Database;
  readonly mesh: MeshProcess;
  readonly nodes: readonly string[];
  readonly startRelay: () => ChildProcess;
}

export async function withHarness<T>(
  use: (harness: OutboxHarness) => Promise<T>,
  settings: Readonly<Record<string, Readonly<Record<string, unknown>>>> = {},
): Promise<T> {
  const postgres = await startPostgres();
  const relays: ChildProcess[] = [];
  let mesh: MeshProcess | undefined;
  const resources = {
    async stop(): Promise<void> {
      await Promise.all(relays.map(killProcess));
      await Promise.all([mesh?.close(), postgres.stop()]);
      cancelStopOnInterrupt(resources);
    },
  };
  stopOnInterrupt(resources);
  try {
    const databaseUrl = `${postgres.url}/postgres`;
    const database = await Database.fromUrl(databaseUrl);
    await database.createTable();
    mesh = await MeshProcess.start({
      config: { log: { level: "error", format: "json" }, ...settings },
    });
    await mesh.waitUntilHealthy();
    const nodes = mesh.ports.slice(1).map((port) => `127.0.0.1:${port}`);
    const startRelay = (): ChildProcess => {
      const args = ["outbox", "relay", "--database-url", databaseUrl, "--nodes", nodes.join()];
      const relay = spawn(process.execPath, [cliEntry, ...args], {
        env: plainEnvironment(),
        stdio: ["ignore", "ignore", "inherit"],
      });
      relays.push(relay);
      return relay;
    };
    return await use({ postgres, databaseUrl, database, mesh, nodes, startRelay });
  } finally {
    await resources.stop();
  }
}
