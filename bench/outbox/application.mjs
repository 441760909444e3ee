// An application that commits jobs and also runs them, with the outbox or with pg-boss. It prints its
// measurements as JSON. The relay is a separate process.
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { createOutbox } from "taskmesh/outbox";
import { createWorker } from "taskmesh/worker";

/**
 * @typedef {(client: pg.PoolClient, numbers: number[]) => Promise<unknown>} Write
 */
/**
 * @type {{ databaseUrl: string, nodes?: string[], pgBoss?: string, warmUpMs: number, samples: number, loads: { rows: number, perCommit: number }[] }}
 */
const {
  databaseUrl,
  nodes = [],
  pgBoss,
  warmUpMs,
  samples,
  loads,
} = JSON.parse(process.argv[2] ?? "");
const CONNECTIONS = 16;
const BATCH = 1_000;
const pool = new pg.Pool({ connectionString: databaseUrl, max: CONNECTIONS });

let written = 0;
let started = 0;
let lastStartMs = 0;
function handle(count = 1) {
  started += count;
  lastStartMs = performance.now();
}

/** @returns {Promise<Write>} */
async function startOutbox() {
  const outbox = createOutbox();
  await createWorker({ nodes, concurrency: BATCH, handlers: { job: () => handle() } }).start();
  return (client, numbers) =>
    outbox.submitMany(
      client,
      numbers.map((n) => ({ type: "job", data: { n } })),
    );
}

/**
 * pg-boss's own workers pause for at least 500 ms between fetches, so this fetches without that limit.
 * @param {string} folder
 * @returns {Promise<Write>}
 */
async function startPgBoss(folder) {
  const { PgBoss } = createRequire(import.meta.url)(folder);
  const boss = new PgBoss(databaseUrl);
  await boss.start();
  await boss.createQueue("job");
  const work = async () => {
    for (;;) {
      /** @type {{ id: string }[]} */
      const jobs = await boss.fetch("job", { batchSize: BATCH });
      if (jobs.length > 0) {
        handle(jobs.length);
        await boss.complete(
          "job",
          jobs.map(({ id }) => id),
        );
      }
      if (jobs.length < BATCH) await sleep(50);
    }
  };
  void Promise.all([work(), work()]);
  return (client, numbers) => {
    const db = { executeSql: client.query.bind(client) };
    const jobs = numbers.map((n) => ({ data: { n } }));
    return jobs.length === 1
      ? boss.send("job", jobs[0]?.data, { db })
      : boss.insert("job", jobs, { db });
  };
}

const write = await (pgBoss === undefined ? startOutbox() : startPgBoss(pgBoss));

/** Returns the time at which COMMIT was sent. @param {number} count */
async function commit(count) {
  const numbers = Array.from({ length: count }, () => written++);
  const client = await pool.connect();
  await client.query("BEGIN");
  await write(client, numbers);
  const atMs = performance.now();
  await client.query("COMMIT");
  client.release();
  return atMs;
}

async function waitUntilAllStarted() {
  while (started < written) await sleep(5);
}

/** Jobs per second, from the first BEGIN to the last start. @param {number} rows @param {number} perCommit */
async function measureThroughput(rows, perCommit) {
  const end = written + rows;
  const fromMs = performance.now();
  const writer = async () => {
    while (written < end) await commit(Math.min(perCommit, end - written));
  };
  await Promise.all(Array.from({ length: CONNECTIONS }, writer));
  await waitUntilAllStarted();
  return (1_000 * rows) / (lastStartMs - fromMs);
}

const warmAtMs = performance.now() + warmUpMs;
while (performance.now() < warmAtMs)
  for (const perCommit of [1, 100]) await measureThroughput(BATCH, perCommit);
const latenciesMs = [];
for (let sample = 0; sample < samples; sample += 1) {
  // Uneven pauses keep the commits out of step with the relay's polls.
  await sleep(30 + Math.random() * 40);
  const atMs = await commit(1);
  await waitUntilAllStarted();
  latenciesMs.push(lastStartMs - atMs);
}
const perSecond = [];
for (const { rows, perCommit } of loads) perSecond.push(await measureThroughput(rows, perCommit));
process.stdout.write(JSON.stringify({ latenciesMs, perSecond }), () => process.exit(0));
