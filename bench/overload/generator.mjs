// Generates one kind of load. Arguments: KIND ENDPOINTS, where ENDPOINTS is JSON. It reads a Load per line and
// prints a Tally when that load has finished. An empty request only waits until the generator is ready.
import { randomBytes } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Pool } from "undici";
import { generate, outcomeOfResponse } from "./pacing.mjs";

/**
 * @typedef {import("./pacing.mjs").Outcome} Outcome
 * @typedef {(batch: number) => () => Promise<Outcome>} Caller Prepares a call of `batch` operations.
 */

const TASK = { type: "noop", data: { text: "0123456789" } };
const STEPS_PER_JOB = 10;
const TASKS_TO_READ = 1_000;
const PAGE = 100;
const KEEPALIVE_MS = 250;
const RECONNECT_INTERVAL_MS = 2_000;
const WELCOME_TIMEOUT_MS = 10_000;

/** @type {Record<string, () => Caller | Promise<Caller>>} */
const KINDS = { http, bullmq, sdk, steps, results, reads, reconnects };
const [kind = "", endpointsJson = ""] = process.argv.slice(2);
const { url, nodes, queue } = /** @type {import("./targets.js").Endpoints} */ (
  JSON.parse(endpointsJson)
);

/**
 * @param {Pool} pool
 * @param {string} path
 * @param {number} items
 * @param {Buffer} [body]
 */
async function request(pool, path, items, body) {
  const response = await pool.request(
    body === undefined
      ? { method: "GET", path }
      : { method: "POST", path, body, headers: { "content-type": "application/json" } },
  );
  const { statusCode: status, headers } = response;
  const text = await response.body.text();
  return outcomeOfResponse({ status, retryAfter: headers["retry-after"], body: text }, items);
}

/** @returns {Caller} */
function http() {
  const pool = new Pool(url);
  return (batch) => {
    const tasks = Array.from({ length: batch }, () => ({ ...TASK, queue }));
    const body = Buffer.from(JSON.stringify(tasks));
    return () => request(pool, "/tasks/batch", batch, body);
  };
}

/** @returns {Promise<Caller>} */
async function bullmq() {
  const { Queue } = await import("bullmq");
  const jobs = new Queue(queue, { connection: { url } });
  await jobs.waitUntilReady();
  return (batch) => {
    const bulk = Array.from({ length: batch }, () => ({ name: TASK.type, data: TASK.data }));
    return async () => ({ accepted: (await jobs.addBulk(bulk)).length });
  };
}

async function connectClient() {
  const { connect } = await import("../../dist/sdk/client/index.js");
  return connect({ nodes: [...nodes] });
}

/** @returns {Promise<Caller>} */
async function sdk() {
  const client = await connectClient();
  return () => async () => {
    await client.submit(TASK.type, TASK.data, { queue });
    return { accepted: 1 };
  };
}

/**
 * Each call submits a job and waits for its result.
 * @param {string} type
 * @param {number | null} data
 * @returns {Promise<Caller>}
 */
async function runJobs(type, data) {
  const client = await connectClient();
  return () => async () => {
    await (await client.submit(type, data, { queue })).result();
    return { accepted: 1 };
  };
}

function steps() {
  return runJobs("steps", STEPS_PER_JOB);
}

function results() {
  return runJobs("result", null);
}

/** @returns {Promise<Caller>} */
async function reads() {
  await http()(TASKS_TO_READ)();
  const pool = new Pool(url);
  return () => () => request(pool, `/tasks?limit=${PAGE}`, 1);
}

/**
 * Each call is one protocol-level worker with its own connection. It attaches, renews its lease and
 * disconnects at the same instant as all the others. The next call resumes its session.
 * @returns {Promise<Caller>}
 */
async function reconnects() {
  const { credentials, loadPackageDefinition } = await import("@grpc/grpc-js");
  const { loadSync } = await import("@grpc/proto-loader");
  const includeDirs = [new URL("../../proto", import.meta.url).pathname];
  const definition = loadSync("mesh/v1/external_worker_service.proto", { includeDirs });
  const { ExternalWorkerService } = /** @type {any} */ (loadPackageDefinition(definition)).mesh.v1;
  /** @type {{ session: string, attachment: number, sequence: number }[]} */
  const disconnected = [];
  let connections = 0;
  return () => async () => {
    const session = randomBytes(8).toString("hex");
    const worker = disconnected.pop() ?? { session, attachment: 0, sequence: 0 };
    worker.attachment += 1;
    connections += 1;
    const node = nodes[connections % nodes.length];
    const unsharedConnection = { "grpc.use_local_subchannel_pool": 1 };
    const client = new ExternalWorkerService(
      node,
      credentials.createInsecure(),
      unsharedConnection,
    );
    const stream = client.Work();
    const renew = () => stream.write({ keepalive: { sequence: (worker.sequence += 1) } });
    /** @type {NodeJS.Timeout | undefined} */
    let renewal;
    /** @type {string | undefined} */
    const failure = await new Promise((resolve) => {
      setTimeout(resolve, WELCOME_TIMEOUT_MS, "no_lease");
      stream.on("error", (/** @type {{ code: number }} */ { code }) => resolve(`grpc_${code}`));
      stream.on("data", (/** @type {{ welcome?: object, lease?: object }} */ message) => {
        if (message.lease !== undefined) resolve(undefined);
        if (message.welcome === undefined) return;
        renew();
        renewal ??= setInterval(renew, KEEPALIVE_MS);
      });
      const hello = { name: "reconnecting", slots: 1, types: ["unused"], longLeaseMs: 0 };
      stream.write({ hello: { ...hello, session: worker.session, attachment: worker.attachment } });
    });
    await sleep(RECONNECT_INTERVAL_MS - (performance.now() % RECONNECT_INTERVAL_MS));
    stream.removeAllListeners("data");
    clearInterval(renewal);
    stream.cancel();
    client.close();
    disconnected.push(worker);
    return failure === undefined ? { accepted: 1 } : { accepted: 0, errors: { [failure]: 1 } };
  };
}

const caller = await KINDS[kind]?.();
if (caller === undefined) throw new Error(`unknown kind of load: ${kind}`);
for await (const line of createInterface(process.stdin)) {
  const load = JSON.parse(line);
  const tally = "durationMs" in load ? await generate(caller(load.batch), load) : {};
  process.stdout.write(`${JSON.stringify(tally)}\n`);
}
process.exit();
