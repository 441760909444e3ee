// The outbox table of a release, with rows from its SDKs and from SQL. This build's relay must turn them into the same
// tasks as the release's relay did.
import { createRequire } from "node:module";
import path from "node:path";
import { fileURLToPath } from "node:url";
import pg from "pg";
import { expect, onTestFinished } from "vitest";
import { type Postgres, startPostgres } from "../../../bench/systems/postgres.js";
import { createOutbox } from "../../../src/sdk/outbox/index.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";
import { frozenFile, readJson, writeJson } from "./frozen-files.js";
import { resumeClock } from "./frozen-mesh.js";
import { MixedMesh, type StartedProcess } from "./mixed-mesh.js";
import { buildRelease, installReleasedPython, type Release } from "./releases.js";

const DAY_MS = 86_400_000;
const FIRST_FORMAT_WITH_LIMITS = 9;
/** The second row must wait for a worker, and the third is invalid. */
const SQL_ROWS = `INSERT INTO taskmesh_outbox (type, data, options) VALUES
  ('process', '{"b": 1.0, "a": [null]}', '{"queue": "paused", "priority": 7, "delayMs": ${DAY_MS}}'),
  ('undeclared', '"waits"', '{"queue": "paused"}'),
  ('process', NULL, '{"maxAttempts": -1}')`;
/** A row without these options gets the mesh's, whose defaults differ between releases. */
const RETRIES = { maxAttempts: 3, backoff: { maxMs: 60_000 } };
const COLUMNS = "id, type, data, options, status, error";

interface Row {
  readonly id: string;
  readonly type: string;
  /** JSON text, as it was written. */
  readonly data: string | null;
  readonly options: string | null;
  readonly status: "ready" | "waiting" | "rejected";
  readonly error: string | null;
}

interface StoredOutbox {
  readonly frozenAtMs: number;
  /** The SQL that created the table. */
  readonly schema: string;
  /** A ready row has the task that the release made of it. */
  readonly rows: readonly (Row & { readonly task?: object })[];
}

export async function freezeOutbox(release: Release, file: string): Promise<void> {
  const build = await buildRelease(release);
  const load = createRequire(path.join(build, "package.json"));
  const { OUTBOX_SQL: schema } = load("taskmesh/outbox") as { OUTBOX_SQL: string };
  const setup = await OutboxSetup.create(schema);
  try {
    setup.mesh.configure({ retries: RETRIES });
    await setup.startMesh(build, release.formatVersion);
    await writeRows(setup, release);
    const frozenAtMs = Date.now();
    const written = await setup.rows();
    await setup.relayUntil(build, ["waiting", "rejected"]);
    const remaining = await setup.rows();
    const rows = written.map(
      async (row) =>
        remaining.find(({ id }) => id === row.id) ?? {
          ...row,
          task: await setup.describeTask(row.id, frozenAtMs),
        },
    );
    writeJson(file, { frozenAtMs, schema, rows: await Promise.all(rows) } satisfies StoredOutbox);
  } finally {
    await setup.close();
  }
}

async function writeRows({ mesh, database }: OutboxSetup, release: Release): Promise<void> {
  const format = String(release.formatVersion);
  const script = fileURLToPath(new URL("outbox_rows.py", import.meta.url));
  const writers: StartedProcess[] = [
    mesh.startProgram("typescript", await buildRelease(release), "outbox-rows.mjs", [format]),
    mesh.start("python", await installReleasedPython(release), [script, format]),
  ];
  for (const { end } of writers) {
    const { code, stdout, stderr } = await end;
    expect(code, stderr).toBe(0);
    for (const line of stdout.trim().split("\n"))
      await database.query(JSON.parse(line) as pg.QueryConfig);
  }
  await database.query(SQL_ROWS);
}

export async function expectRowsToBecomeTasks(formatVersion: number): Promise<void> {
  buildCli();
  const { frozenAtMs, schema, rows } = readJson(
    frozenFile("outbox", formatVersion),
  ) as StoredOutbox;
  const setup = await OutboxSetup.create(schema);
  const { mesh, database } = setup;
  resumeClock(mesh, frozenAtMs);
  onTestFinished(() => setup.close());
  for (const { id, type, data, options, status, error } of rows) {
    const insert = `INSERT INTO taskmesh_outbox (${COLUMNS}) VALUES ($1, $2, $3, $4, $5, $6)`;
    await database.query(insert, [id, type, data, options, status, error]);
  }
  // An upgraded application writes to the table as the release created it.
  const newId = await createOutbox().submit(database, "process", "new");

  // Accepting unknown types ends the wait of the rows whose type had no worker.
  mesh.configure({ retries: RETRIES, tasks: { acceptUnknownTypes: true } });
  await setup.startMesh(packageRoot, formatVersion);
  await setup.relayUntil(packageRoot, ["rejected"]);

  expect(await setup.rows()).toEqual(rows.filter(({ status }) => status === "rejected"));
  for (const { id, type, data, task } of rows.filter(({ status }) => status !== "rejected")) {
    const expected = task ?? { type, data: JSON.parse(String(data)) as unknown };
    expect.soft(await setup.describeTask(id, frozenAtMs), id).toMatchObject(expected);
  }
  expect((await mesh.http.waitUntilFinished(newId)).status).toBe("completed");
}

/** PostgreSQL with an outbox table, and a mesh of one node. */
class OutboxSetup {
  private constructor(
    readonly postgres: Postgres,
    readonly database: pg.Client,
    readonly mesh: MixedMesh,
  ) {}

  static async create(schema: string): Promise<OutboxSetup> {
    const postgres = await startPostgres();
    const database = new pg.Client(`${postgres.url}/postgres`);
    await database.connect();
    await database.query(schema);
    return new OutboxSetup(postgres, database, await MixedMesh.create(["n1"]));
  }

  /** The rows' queue is paused, so that their tasks stay as they were submitted. */
  async startMesh(build: string, formatVersion: number): Promise<void> {
    const { http } = this.mesh;
    await this.mesh.startAll(build);
    await waitFor("the format is active", () => http.supportsVersion(formatVersion));
    await http.expectOk("POST", "/queues/paused/pause");
    if (formatVersion >= FIRST_FORMAT_WITH_LIMITS)
      await http.expectOk("PUT", "/limits/llm", { concurrency: 1 });
  }

  /** Starts a relay, and waits until every remaining row has one of these statuses. */
  async relayUntil(build: string, statuses: Row["status"][]): Promise<void> {
    const cli = path.join(build, "dist/cli/child.js");
    const database = ["--database-url", `${this.postgres.url}/postgres`];
    const args = [cli, "outbox", "relay", ...database, "--nodes", this.mesh.addresses.join()];
    const relay = this.mesh.start("relay", process.execPath, args);
    const isDone = async () => (await this.rows()).every(({ status }) => statuses.includes(status));
    await Promise.race([
      waitFor("the rows are relayed", isDone),
      relay.end.then(({ stderr }) => expect.fail(stderr)),
    ]);
  }

  async rows(): Promise<Row[]> {
    const select = `SELECT id, type, data::text, options::text, status, error FROM taskmesh_outbox ORDER BY seq`;
    return (await this.database.query<Row>(select)).rows;
  }

  /** The task, without what depends on the moment of relaying. Times count from `startMs`. */
  async describeTask(id: string, startMs: number): Promise<object> {
    const inDays = (ms: number): string => `${Math.round(ms / DAY_MS)} days`;
    const text = JSON.stringify(await this.mesh.http.task(id));
    return JSON.parse(text, (key, value: unknown) => {
      if (key === "revision") return undefined;
      if (key.endsWith("At") && typeof value === "string")
        return inDays(Date.parse(value) - startMs);
      // The relay subtracts a row's age from its debounce.
      if (key.endsWith("Ms") && Number(value) > DAY_MS / 2) return inDays(Number(value));
      return value;
    }) as object;
  }

  async close(): Promise<void> {
    await this.mesh.close();
    await this.database.end();
    await this.postgres.stop();
  }
}
