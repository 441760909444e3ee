// Preloaded into measured processes. SIGUSR2 starts a CPU profile of every thread, and the next
// SIGUSR2 writes the profiles to the directory BENCH_PROFILES/PID.
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { Session } from "node:inspector/promises";
import path from "node:path";
import { isMainThread } from "node:worker_threads";

const folder = path.join(process.env["BENCH_PROFILES"] ?? "", String(process.pid));
const session = new Session();
/** @type {Map<string, (method: string) => Promise<any>>} */
const threads = new Map();
/** @type {Map<string, (result: unknown) => void>} */
const replies = new Map();

session.on("NodeWorker.attachedToWorker", ({ params: { sessionId, workerInfo } }) => {
  const name = path.parse(workerInfo.url).name || "thread";
  // The lifeline thread only waits, and its heap is too small for a profile.
  if (workerInfo.url.includes("lifeline")) return;
  threads.set(`${name}-${workerInfo.workerId}`, async (method) => {
    const reply = new Promise((resolve) => replies.set(sessionId, resolve));
    const message = JSON.stringify({ id: 1, method });
    await session.post("NodeWorker.sendMessageToWorker", { sessionId, message });
    return reply;
  });
});
session.on("NodeWorker.receivedMessageFromWorker", ({ params }) => {
  replies.get(params.sessionId)?.(JSON.parse(params.message).result);
});

async function start() {
  session.connect();
  threads.set("main", (method) => session.post(method));
  await session.post("NodeWorker.enable", { waitForDebuggerOnStart: false });
  for (const post of threads.values()) {
    await post("Profiler.enable");
    await post("Profiler.start");
  }
  mkdirSync(`${folder}.started`, { recursive: true });
}

async function stop() {
  for (const [name, post] of threads) {
    const { profile } = await post("Profiler.stop");
    writeFileSync(path.join(`${folder}.started`, `${name}.cpuprofile`), JSON.stringify(profile));
  }
  threads.clear();
  session.disconnect();
  renameSync(`${folder}.started`, folder);
}

if (isMainThread) process.on("SIGUSR2", () => void (threads.size === 0 ? start() : stop()));
