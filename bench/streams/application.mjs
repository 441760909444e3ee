// One side of the benchmark of live output: worker|sdk|http SETTINGS
// It responds to each input line. A chunk holds the time at which it was written, on the machine's monotonic clock.
import { get } from "node:http";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { createParser } from "eventsource-parser";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

const [role, json = ""] = process.argv.slice(2);
/** @type {import("../streams.js").Settings} */
const { nodes, gateway, streams, rate, warmUp, seconds } = JSON.parse(json);
const warmUpChunks = warmUp * rate;
const chunkCount = warmUpChunks + seconds * rate;

const nowMs = () => Number(process.hrtime.bigint()) / 1e6;

/**
 * @param {unknown} _task
 * @param {import("taskmesh/worker").HandlerContext} ctx
 */
async function write(_task, ctx) {
  const periodMs = 1_000 / rate;
  await sleep(Math.random() * periodMs);
  const startMs = nowMs();
  let n = 0;
  await new Promise((resolve) => {
    const timer = setInterval(() => {
      // A late timer must not lower the rate.
      const dueCount = Math.min(chunkCount, Math.round((nowMs() - startMs) / periodMs));
      for (; n < dueCount; n += 1) ctx.stream({ n, atMs: nowMs(), text: " token" });
      if (n === chunkCount) resolve(clearInterval(timer));
    }, periodMs);
  });
}

/** @typedef {import("taskmesh/client").StreamItem} StreamItem */

/** @type {(id: string, onItem: (item: StreamItem) => void) => Promise<void>} */
const readEvents = (id, onItem) =>
  new Promise((resolve, reject) => {
    const parser = createParser({ onEvent: ({ data }) => onItem(JSON.parse(data)) });
    get(`${gateway}/tasks/${id}/stream`, (response) => {
      response
        .setEncoding("utf8")
        .on("data", (text) => parser.feed(text))
        .on("end", resolve);
    }).on("error", reject);
  });

async function readAll() {
  const client = await connect({ nodes });
  /** @type {number[]} */
  const delaysMs = [];
  const read = async () => {
    const { id } = await client.submit("write", null);
    let expected = 0;
    /** @param {StreamItem} item */
    const onItem = (item) => {
      if (item.type !== "chunk") return;
      const { n, atMs } = /** @type {{ n: number, atMs: number }} */ (item.chunk);
      if (n !== expected++) throw new Error(`task ${id} has chunk ${n} out of order`);
      if (n >= warmUpChunks) delaysMs.push(nowMs() - atMs);
    };
    if (role === "http") await readEvents(id, onItem);
    else for await (const item of client.stream(id)) onItem(item);
    if (expected !== chunkCount) throw new Error(`task ${id} has only ${expected} chunks`);
  };
  await Promise.all(Array.from({ length: streams }, read));
  await client.close();
  return { delaysMs };
}

if (role === "worker")
  await createWorker({ nodes, concurrency: streams, handlers: { write } }).start();
for await (const line of createInterface(process.stdin))
  process.stdout.write(`${JSON.stringify(JSON.parse(line).reads ? await readAll() : {})}\n`);
process.exit();
