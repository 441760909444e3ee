// Tests the outbox with a real PostgreSQL server and a mesh that requires TLS and tokens.
import { spawn } from "node:child_process";
import { cpSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { Queue } from "bullmq";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { taskmeshBackend } from "taskmesh/bullmq";
import { type Client, connect, defineTasks, RefusedError, task } from "taskmesh/client";
import { createOutbox, fromDrizzle, OUTBOX_SQL, startRelay } from "taskmesh/outbox";
import { createWorker } from "taskmesh/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { killProcess } from "../../../bench/measuring/kill-process.js";
import { hasPostgres, type Postgres, startPostgres } from "../../../bench/systems/postgres.js";
import { cli, waitForExit, packageRoot, startCli } from "../../support/built-cli.js";
import { codeBlocks } from "../docs/code-blocks.js";
import { TestCertificates } from "../../support/certificates.js";
import { freePorts } from "../../support/free-ports.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";
import { hasPooler, startPooler } from "./pooler.js";

const [INSERT_EXAMPLE = "", RETRY_EXAMPLE = ""] = codeBlocks("guide/outbox.md", "sql");
const IDS = ["n1", "n2", "n3"];

describe.skipIf(!hasPostgres())("the outbox (needs PostgreSQL)", () => {
  let postgres: Postgres;
  let databaseUrl: string;
  let pool: pg.Pool;
  let tokens: TestTokens;
  let certificates: TestCertificates;
  let mesh: TestMesh;
  let connectionOptions: { nodes: string[]; tls: string; token: string };
  let relayToken: string;
  let scopedToken: string;
  let client: Client;

  beforeAll(async () => {
    tokens = new TestTokens();
    relayToken = tokens.add("relay", "submit", "read");
    scopedToken = tokens.add("scoped", "submit:mail");
    const nodes = IDS.map((id) => ({ role: "node", id }) as const);
    const principals = [...nodes, { role: "gateway" }, { role: "client" }] as const;
    certificates = await TestCertificates.create("test", principals);
    postgres = await startPostgres();
    mesh = await startMesh({ certificates, tokens, worker: { leaseMs: 30_000 } });
    const addresses = IDS.map((id) => mesh.addressOf(id));
    connectionOptions = { nodes: addresses, tls: certificates.folder, token: tokens.admin };
    client = await connect({ ...connectionOptions, timeoutMs: 60_000 });
    databaseUrl = `${postgres.url}/postgres`;
    pool = new pg.Pool({ connectionString: databaseUrl }).on("error", () => undefined);
    await pool.query(OUTBOX_SQL);
    await client.queues.limit("ledger", { perKey: { ordered: true } });
  });
  beforeEach(async () => {
    await pool.query("DELETE FROM taskmesh_outbox");
  });
  afterAll(async () => {
    await Promise.all([client.close(), pool.end()]);
    await Promise.all([mesh.close(), postgres.stop()]);
    certificates.remove();
    tokens.remove();
  });

  async function startTestRelay(more: object = {}) {
    const lines: string[] = [];
    const log = (line: object): void => void lines.push(JSON.stringify(line));
    const running = await startRelay({
      ...connectionOptions,
      token: relayToken,
      databaseUrl,
      log,
      ...more,
    });
    onTestFinished(() => running.stop());
    return { running, lines };
  }

  /**
   * Starts a worker for the type. Returns an array that collects the data of its tasks in the order in which
   * they start.
   */
  async function startRecordingWorker(type: string): Promise<unknown[]> {
    const received: unknown[] = [];
    const handlers = { [type]: ({ data }: { data: unknown }) => void received.push(data) };
    const worker = createWorker({
      ...connectionOptions,
      handlers,
      stopOnSignals: false,
      log: () => undefined,
    });
    onTestFinished(() => worker.stop());
    await worker.start();
    return received;
  }

  async function insert(
    type: string,
    data: string,
    options: unknown = {},
    database: pg.Pool | pg.PoolClient = pool,
  ) {
    const text =
      "INSERT INTO taskmesh_outbox (type, data, options) VALUES ($1, $2, $3) RETURNING id";
    const { rows } = await database.query<{ id: string }>(text, [
      type,
      data,
      JSON.stringify(options),
    ]);
    return rows[0]?.id ?? "";
  }

  async function begin(): Promise<pg.PoolClient> {
    const connection = await pool.connect();
    onTestFinished(() => connection.release(true));
    await connection.query("BEGIN");
    return connection;
  }

  async function storedRows() {
    const text = "SELECT id, status, error FROM taskmesh_outbox ORDER BY seq";
    return (await pool.query<{ id: string; status: string; error: string }>(text)).rows;
  }

  const statuses = async () => (await storedRows()).map(({ status }) => status);
  const waitUntilDrained = () =>
    waitFor("the outbox is empty", async () => (await storedRows()).length === 0);
  const waitForTask = (id: string) => waitFor(`task ${id} exists`, () => client.get(id));

  async function idsIn(queue: string): Promise<string[]> {
    const ids = [];
    for await (const { id } of client.list({ queue })) ids.push(id);
    return ids;
  }

  test("a commit creates a task, a rollback does not, and a late commit is not skipped", async () => {
    await startTestRelay();
    const [slow, failing] = [await begin(), await begin()];
    const late = await insert("process", '"late"', {}, slow);
    const rolledBack = await insert("process", '"never"', {}, failing);
    await failing.query("ROLLBACK");

    expect(await waitForTask(await insert("process", '"early"'))).toMatchObject({ data: "early" });
    await expect(client.get(late)).rejects.toMatchObject({ code: "not_found" });
    await slow.query("COMMIT");

    expect(await waitForTask(late)).toMatchObject({ data: "late" });
    await waitUntilDrained();
    await expect(client.get(rolledBack)).rejects.toMatchObject({ code: "not_found" });
  });

  test("BullMQ lists a relayed job, also if the relay's token may only submit it", async () => {
    const queue = new Queue("jobs", { connection: {} }, taskmeshBackend(connectionOptions));
    onTestFinished(() => queue.close());
    await queue.add("own", {});
    const relay = async (name: string) => {
      const job = JSON.stringify({ name, data: {}, opts: { priority: 2 } });
      const id = await insert("bullmq:jobs", job, {
        queue: "jobs",
        tracestate: "taskmesh=declared",
      });
      await waitUntilDrained();
      return id;
    };

    const { running } = await startTestRelay({ token: tokens.admin });
    const listedId = await relay("listed");
    expect(await client.get(listedId)).toMatchObject({ externalId: listedId });
    await running.stop();
    await startTestRelay();
    const id = await relay("unlisted");

    expect(await queue.getPrioritizedCount()).toBe(2);
    expect(await queue.getJob(id)).toMatchObject({ name: "unlisted" });
  });

  test("a commit notifies the relays, even while another transaction is open", async () => {
    const listener = await pool.connect();
    onTestFinished(() => listener.release(true));
    let notifications = 0;
    await listener.on("notification", () => (notifications += 1)).query("LISTEN taskmesh_outbox");
    await startTestRelay({ pollMs: 60_000 });
    await insert("process", "2", {}, await begin());

    await waitForTask(await insert("process", "3"));

    await expect.poll(() => notifications).toBe(1);
  });

  test("options have the same format as in POST /tasks, and delayMs counts from the insert", async () => {
    await startRecordingWorker("welcome");
    const { rows } = await pool.query<{ id: string }>(INSERT_EXAMPLE);
    await pool.query("UPDATE taskmesh_outbox SET created_at = created_at - interval '20 seconds'");
    const options = {
      runAt: "2030-01-31T12:00:00Z",
      priority: "high",
      queue: null,
      uniqueKey: "u",
    };
    const dated = await insert("process", '{"b": "\\u0000", "a": 1e21}', options);
    const duplicate = await insert("process", "2", { uniqueKey: "u" });
    await pool.query(
      "INSERT INTO taskmesh_outbox (type, data) VALUES ('process', jsonb_build_object('a', 1))",
    );
    await pool.query("INSERT INTO taskmesh_outbox (type) VALUES ('process')");
    await startTestRelay();
    await waitUntilDrained();

    const { runAt, createdAt, queue } = await waitForTask(rows[0]?.id ?? "");
    expect(queue).toBe("mail");
    expect(Number(runAt) - Number(createdAt)).toBeGreaterThan(0);
    expect(Number(runAt) - Number(createdAt)).toBeLessThanOrEqual(40_000);
    expect(await waitForTask(dated)).toMatchObject({
      data: { b: "\0", a: 1e21 },
      priority: 8,
      runAt: new Date(options.runAt),
    });
    await expect(client.get(duplicate)).rejects.toMatchObject({ code: "not_found" });
  });

  test("a deadline counts from the insert, and an overdue task dies without running", async () => {
    const received = await startRecordingWorker("urgent");
    const overdue = await insert("urgent", "1", { deadlineMs: 60_000, uniqueKey: "urgent" });
    const inTime = await insert("urgent", "2", { deadlineMs: 7_200_000, uniqueKey: "urgent" });
    await pool.query("UPDATE taskmesh_outbox SET created_at = created_at - interval '1 hour'");
    await startTestRelay();
    await waitUntilDrained();

    expect(await client.wait(overdue)).toMatchObject({ status: "dead", attempts: 0 });
    expect(await client.wait(inTime)).toMatchObject({ status: "completed" });
    expect(received).toEqual([2]);
  });

  test("a debounced burst whose delay passed in the table runs once, immediately", async () => {
    const received = await startRecordingWorker("reindex");
    for (const data of ["1", "2", "3"])
      await insert("reindex", data, { debounce: { key: "page", delayMs: 600_000 } });
    await pool.query("UPDATE taskmesh_outbox SET created_at = created_at - interval '1 hour'");
    await startTestRelay();

    await expect.poll(() => received).toEqual([3]);
  });

  test("a rejected row keeps its error, blocks nothing, and can be retried", async () => {
    const key = { queue: "ledger", concurrencyKey: "rejected" };
    const invalid = [
      ["1", { ...key, maxAttempts: 0 }, "maxAttempts must be 1 to"],
      ['{"order": 9007199254740993}', key, "data.order is outside the safe integer range"],
      ['{"\\u0000": 9007199254740993}', key, "data.\\u0000 is outside"],
      ["1", { colour: "red" }, "colour is not a valid option"],
      ["1", { runAt: "tomorrow" }, "runAt must be an ISO 8601 time"],
      ["1", "fast", "options must be a JSON object"],
      [JSON.stringify("x".repeat(5_000_000)), key, "must have at most"],
      [JSON.stringify("x".repeat(9_000_000)), key, "must have at most 8388608 bytes"],
    ] as const;
    const ids = [];
    for (const [data, options] of invalid) ids.push(await insert("process", data, options));
    const valid = await insert("process", "9007199254740991", key);
    const { running, lines } = await startTestRelay();

    expect(await waitForTask(valid)).toMatchObject({ data: Number.MAX_SAFE_INTEGER });
    await expect.poll(statuses).toEqual(invalid.map(() => "rejected"));
    for (const [at, { error }] of (await storedRows()).entries())
      expect(error).toContain(invalid[at]?.[2]);
    expect(lines.join()).toContain("rows of taskmesh_outbox are rejected");
    const metrics = await running.metrics();
    expect(metrics).toContain(`taskmesh_outbox_rows{status="rejected"} ${invalid.length}\n`);
    expect(metrics).toContain("taskmesh_outbox_lag_seconds 0\n");

    await pool.query("UPDATE taskmesh_outbox SET options = options - 'maxAttempts' WHERE id = $1", [
      ids[0],
    ]);
    await pool.query(RETRY_EXAMPLE);
    expect(await waitForTask(ids[0] ?? "")).toMatchObject({ data: 1 });
  });

  test("a row of an unknown type waits for its worker, and blocks only rows that must follow it", async () => {
    const key = { queue: "ledger", concurrencyKey: "deploy" };
    const first = await insert("deployed-later", "1", key);
    await insert("deployed-later", "2", { queue: "tenants", concurrencyKey: "acme" });
    await startTestRelay();
    await expect.poll(statuses).toEqual(["waiting", "waiting"]);
    const second = await insert("process", "3", key);
    const dependent = await insert("process", "4", { after: [second] });
    await waitForTask(await insert("process", "5", { ...key, concurrencyKey: "other" }));
    await waitForTask(await insert("process", "6", { queue: "tenants", concurrencyKey: "acme" }));

    await expect.poll(statuses).toEqual(["waiting", "waiting", "waiting", "waiting"]);
    expect((await storedRows()).map(({ error }) => error.split(/:| with/)[0])).toEqual([
      ...["unknown_type", "unknown_type"],
      ...["waits for the row", "waits for the row"],
    ]);
    await startRecordingWorker("deployed-later");
    await waitUntilDrained();

    expect(await client.wait(dependent)).toMatchObject({ status: "completed" });
    const order = (await idsIn("ledger")).filter((id) => id === first || id === second);
    expect(order).toEqual([second, first]);
  });

  test("more waiting rows than fit in a batch do not block a new row", async () => {
    await pool.query(
      "INSERT INTO taskmesh_outbox (type) SELECT 'misspelled' FROM generate_series(1, 1100)",
    );
    await startTestRelay();

    expect(await waitForTask(await insert("process", "1"))).toMatchObject({ data: 1 });
  });

  test("a row that the token may not submit waits for a relay that may", async () => {
    const denied = await insert("process", "1");
    const allowed = await insert("process", "2", { queue: "mail" });
    const scoped = await startTestRelay({ token: scopedToken });
    await waitForTask(allowed);
    await expect.poll(storedRows).toMatchObject([{ id: denied, status: "waiting" }]);
    await scoped.running.stop();

    await startTestRelay();

    expect(await waitForTask(denied)).toMatchObject({ data: 1 });
  });

  test("a row whose deletion was lost does not run again after its task was removed", async () => {
    const options = { queue: "removed", retention: { completedMs: 0 } };
    const received = await startRecordingWorker("once");
    await startTestRelay();
    const id = await insert("once", "1", options);
    await expect.poll(() => received).toEqual([1]);
    await waitFor("the task is removed", async () => (await idsIn("removed")).length === 0);

    await pool.query(
      `INSERT INTO taskmesh_outbox (id, type, data, options, created_at)
       VALUES ($1, 'once', '1', $2, now() - interval '6 hours')`,
      [id, options],
    );
    await insert("once", "2", options);
    await waitUntilDrained();

    await expect.poll(() => received).toEqual([1, 2]);
  });

  test("debounced rows become one task with the latest data, even if an earlier one is resent", async () => {
    const options = { queue: "debounced", debounce: { key: "document", delayMs: 600_000 } };
    const ids = [];
    for (const data of ["1", "2", "3"]) ids.push(await insert("process", data, options));
    await startTestRelay();
    await waitUntilDrained();
    const resend =
      "INSERT INTO taskmesh_outbox (id, type, data, options) VALUES ($1, 'process', '2', $2)";
    await pool.query(resend, [ids[1], options]);
    await waitForTask(await insert("process", "4"));
    await waitUntilDrained();

    expect(await idsIn("debounced")).toEqual([ids[0]]);
    expect(await client.get(ids[0] ?? "")).toMatchObject({ data: 3 });
  });

  test("a row older than the lifetime of an idempotency key is looked up by its ID", async () => {
    const { id } = await client.submit("process", "original", { delayMs: 600_000 });
    const neverSent = await insert("process", '"old"');
    await pool.query("INSERT INTO taskmesh_outbox (id, type) VALUES ($1, 'unknown-if-sent')", [id]);
    await pool.query("UPDATE taskmesh_outbox SET created_at = now() - interval '3 days'");
    await startTestRelay();
    await waitUntilDrained();

    expect(await waitForTask(neverSent)).toMatchObject({ data: "old" });
    expect(await client.get(id)).toMatchObject({ data: "original" });
  });

  describe("createOutbox", () => {
    const tasks = defineTasks({
      greet: task({ data: z.object({ text: z.string() }), queue: "helpers" }),
    });
    const outbox = createOutbox({ tasks });
    const data = { text: "'); -- $1 \\ \0 é" };

    test("writes on the transaction of a pg client", async () => {
      const transaction = await begin();
      await outbox.submit(transaction, "greet", data);
      await transaction.query("ROLLBACK AND CHAIN");
      const runAt = new Date("2030-01-31T12:00:00Z");
      const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
      const id = await outbox.submit(transaction, "greet", data, { runAt, traceparent });
      const more = await outbox.submitMany(transaction, [
        { type: "greet", data, after: [id] },
        { type: "greet", data, priority: 1 },
      ]);
      await transaction.query("COMMIT");

      expect((await storedRows()).map((row) => row.id)).toEqual([id, ...more]);
      await startTestRelay();
      expect(await waitForTask(id)).toMatchObject({ data, runAt, queue: "helpers" });
      expect(await waitForTask(more[0] ?? "")).toMatchObject({ after: [id] });
      expect(await mesh.http.expectOk("GET", `/tasks/${id}/why`)).toMatchObject({
        accepted: { traceId: traceparent.split("-")[1] },
      });
    });

    test("a defined task waits for its worker in the mesh, and an undefined one in the table", async () => {
      const id = await createOutbox({ tasks: defineTasks({ defined: task({}) }) }).submit(
        pool,
        "defined",
        1,
      );
      const typo = await outbox.submit(pool, "constructor" as "greet", data);
      await startTestRelay();

      await expect.poll(storedRows).toMatchObject([{ id: typo, status: "waiting" }]);
      expect(await waitForTask(id)).toMatchObject({ status: "pending" });
      await startRecordingWorker("defined");
      expect(await client.wait(id)).toMatchObject({ status: "completed" });
    });

    test("writes on a Drizzle transaction", async () => {
      const db = drizzle(pool);
      const failed = db.transaction(async (tx) => {
        await outbox.submit(fromDrizzle(tx, sql), "greet", data);
        tx.rollback();
      });
      await expect(failed).rejects.toThrow("Rollback");
      const id = await db.transaction((tx) => outbox.submit(fromDrizzle(tx, sql), "greet", data));

      expect(await storedRows()).toMatchObject([{ id }]);
      await startTestRelay();
      expect(await waitForTask(id)).toMatchObject({ data });
    });

    test.for([
      ["data.text", () => outbox.submit(pool, "greet", { text: 1 as never })],
      ["delayMs", () => outbox.submit(pool, "greet", data, { delayMs: -1 })],
      ["priority", () => outbox.submit(pool, "greet", data, { priority: 99 })],
      ["queue", () => outbox.submit(pool, "greet", data, { queue: "a b" })],
      ["uniqueKey", () => outbox.submit(pool, "greet", data, { uniqueKey: "\0" })],
      ["metadata.a", () => outbox.submit(pool, "greet", data, { metadata: { a: "\0" } })],
      ["traceparent", () => outbox.submit(pool, "greet", data, { traceparent: "\0" })],
      ["tracestate", () => outbox.submit(pool, "greet", data, { tracestate: "\ud800" })],
      ["data", () => outbox.submit(pool, "greet", { text: "x".repeat(9_000_000) })],
      ["transaction", () => outbox.submit({} as never, "greet", data)],
      ["tasks", () => outbox.submitMany(pool, [null as never])],
      ["pollMs", () => startTestRelay({ pollMs: 0 })],
      ["databaseUrl", () => startTestRelay({ databaseUrl: undefined })],
    ] as const)("names an invalid %s and writes nothing", async ([field, call]) => {
      const error = await call().catch((thrown: unknown) => thrown);

      expect(error).toBeInstanceOf(RefusedError);
      expect(error).toMatchObject({ field });
      expect(await storedRows()).toEqual([]);
    });

    test("works without pg in both module formats, and the relay reports what to install", async () => {
      const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-outbox-"));
      onTestFinished(() => rmSync(folder, { recursive: true }));
      for (const file of ["package.json", "dist/sdk"]) {
        const copy = path.join(folder, "node_modules/taskmesh", file);
        cpSync(path.join(packageRoot, file), copy, { recursive: true });
      }
      const program = `import { createRequire } from "node:module";
        import { createOutbox } from "taskmesh/outbox";
        const { startRelay } = createRequire(import.meta.url)("taskmesh/outbox");
        console.log((await createOutbox().submit({ async query() {} }, "mail", 1)).length);
        await startRelay(${JSON.stringify({ ...connectionOptions, databaseUrl })}).catch((e) => console.log(e.message));`;
      writeFileSync(path.join(folder, "main.mjs"), program);

      const { stdout } = await waitForExit(
        spawn(process.execPath, ["main.mjs"], { cwd: folder, env: {} }),
      );

      expect(stdout).toMatch(/^26\nthe outbox needs the pg package: run "npm install pg"/);
    });
  });

  test("relays work through a transaction pooler", async (context) => {
    if (!hasPooler) context.skip("PgBouncer is missing");
    const settings = { databaseUrl: await startPooler(databaseUrl), pollMs: 20 };
    await Promise.all([startTestRelay({ ...settings, listen: false }), startTestRelay(settings)]);

    for (const data of [1, 2, 3]) {
      expect(await waitForTask(await insert("process", String(data)))).toMatchObject({ data });
    }
    await waitUntilDrained();
  });

  describe("the outbox command", () => {
    test("init creates the table, can run again, and prints its SQL", async () => {
      await pool.query("CREATE DATABASE fresh");
      const url = `${postgres.url}/fresh`;
      const { running, lines } = await startTestRelay({ databaseUrl: url });
      await expect.poll(() => lines.join()).toContain("run taskmesh outbox init");
      expect(await running.metrics()).toContain("taskmesh_outbox_database_up 0\n");

      const [printed, ...runs] = await Promise.all([
        cli(["outbox", "init", "--print"]),
        cli(["outbox", "init", "--database-url", url]),
        cli(["outbox", "init"], { DATABASE_URL: url }),
      ]);

      expect(printed.stdout).toBe(OUTBOX_SQL);
      expect(runs).toMatchObject([{ code: 0 }, { code: 0 }]);
      await expect.poll(() => lines.join()).toContain("recovered");
    });

    test("no error shows the password", async () => {
      const { host } = new URL(databaseUrl);
      const urls = [
        `postgresql://nobody:hunter2@${host}/postgres`,
        `postgres://${host}/hunter2@db/shop`,
      ];

      const runs = await Promise.all(
        urls.map((url) => cli(["outbox", "init", "--database-url", url])),
      );
      const { lines } = await startTestRelay({ databaseUrl: urls[0] });
      await expect.poll(() => lines.join()).toContain("does not exist");

      expect(runs.map(({ code }) => code)).toEqual([1, 2]);
      expect(runs[1]?.stderr).toContain("percent-encode");
      expect(JSON.stringify([runs, lines])).not.toContain("hunter2");
    });

    test("relay starts while PostgreSQL is down, serves the lag metric, and stops on SIGTERM", async () => {
      await insert("misspelled", "1");
      await pool.query("UPDATE taskmesh_outbox SET created_at = now() - interval '1 hour'");
      const id = await insert("process", "1");
      await postgres.kill();
      const [port = 0] = await freePorts(1);
      const child = startCli(
        ["outbox", "relay", "--url", mesh.http.url, "--metrics-port", String(port)],
        {
          ...{ DATABASE_URL: databaseUrl, TASKMESH_TOKEN: relayToken },
          ...{ TASKMESH_MESH: "test", TASKMESH_TLS_FOLDER: certificates.folder },
        },
      );
      onTestFinished(() => killProcess(child));
      const exit = waitForExit(child);
      const scrape = async () => (await fetch(`http://127.0.0.1:${port}/metrics`)).text();
      try {
        expect(await waitFor("the relay serves metrics", scrape)).toContain("database_up 0\n");
      } finally {
        await postgres.restart();
      }

      await waitForTask(id);
      await expect.poll(scrape).toMatch(/_lag_seconds 3[67]\d\d\.[^]*_relayed_total 1\n/);
      child.kill("SIGTERM");
      expect(await exit).toMatchObject({ code: 0, stderr: "" });
    });
  });

  test("two relays keep each key's order and create each task once, through failures", async () => {
    const KEYS = 10;
    const ROWS = 600;
    await client.queues.limit("faults", { perKey: { ordered: true } });
    await client.queues.pause("faults");
    const { rows } = await pool.query<{ id: string }>(
      `INSERT INTO taskmesh_outbox (type, data, options)
       SELECT 'process', to_json(n), jsonb_build_object('queue', 'faults', 'concurrencyKey', 'k' || n % ${KEYS})
       FROM generate_series(0, ${ROWS - 1}) n RETURNING id`,
    );
    // The relays cannot delete these rows, so PostgreSQL dies with submitted rows still in the table.
    const lockingClient = new pg.Client(databaseUrl).on("error", () => undefined);
    await lockingClient.connect();
    await lockingClient.query("BEGIN; SELECT FROM taskmesh_outbox FOR UPDATE");
    const [leader, follower] = [await mesh.leader(), await mesh.follower()];
    for (const id of [leader, follower]) mesh.kill(id);
    const relays = await Promise.all([startTestRelay(), startTestRelay()]);
    await expect.poll(() => relays.map(({ lines }) => lines).join()).toContain("the mesh failed");
    await mesh.restart(follower);
    await waitForTask(rows[0]?.id ?? "");
    await postgres.kill();
    await mesh.stopRedis();
    await postgres.restart();
    await Promise.all([mesh.startRedis(), mesh.restart(leader)]);
    await waitUntilDrained();

    await expect.poll(async () => (await idsIn("faults")).length).toBe(ROWS);
    const accepted: number[] = [];
    for await (const { data } of client.list({ queue: "faults", order: "oldest" }))
      accepted.push(Number(data));
    const byKey = (a: number, b: number): number => (a % KEYS) - (b % KEYS);
    expect(accepted.toSorted(byKey)).toEqual([...rows.keys()].toSorted(byKey));
  });
});
