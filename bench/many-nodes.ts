// Voters, task distribution and idle memory as a mesh grows from 5 to 20 nodes. Fails if a node
// uses too much memory. BENCH_NODES sets other sizes.
// npm run bench -- many-nodes
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { heapFlags } from "../src/cli/launcher/child-message.js";
import { configSchema } from "../src/platform/config/schema.js";
import { cliEntry, plainEnvironment } from "../test/cli/built-cli.js";
import { freePorts } from "../test/support/free-ports.js";
import { MeshProcess } from "../test/support/mesh-process.js";
import { waitFor } from "../test/support/wait-for.js";
import { residentMemory } from "./measuring/process-memory.js";

const [INITIAL_SIZE = 5, ...LATER_SIZES] = (process.env["BENCH_NODES"] ?? "5,20")
  .split(",")
  .map(Number);
/** The number of nodes that start at the same time. */
const START_CONCURRENCY = 3;
const IDLE_MS = 20_000;
/** The benchmark fails if an idle node reaches this limit. */
const IDLE_LIMIT_MB = 120;
const TASKS_PER_NODE = 200;
const TASK_MS = 50;
const TIMEOUT_MS = 120_000;

function printLine(text: string): void {
  process.stdout.write(`${text}\n`);
}

const mesh = await MeshProcess.start({
  nodes: INITIAL_SIZE,
  config: { log: { level: "error", format: "json" } },
});
const addedNodes: ChildProcess[] = [];
try {
  await waitForActiveNodes(INITIAL_SIZE);
  await measure(INITIAL_SIZE);
  for (const size of LATER_SIZES) {
    await grow(size);
    await measure(size);
  }
} finally {
  await Promise.all(addedNodes.map(stopNode));
  await mesh.close();
}

async function grow(size: number): Promise<void> {
  const startedMs = performance.now();
  const currentSize = INITIAL_SIZE + addedNodes.length;
  const ports = await freePorts(size - currentSize);
  for (let first = 0; first < ports.length; first += START_CONCURRENCY) {
    const group = ports.slice(first, first + START_CONCURRENCY);
    group.forEach((port, at) =>
      addedNodes.push(startNode(`n${currentSize + first + at + 1}`, port)),
    );
    await waitForActiveNodes(currentSize + first + group.length);
  }
  printLine(
    `from ${currentSize} to ${size} nodes in ${formatSeconds(performance.now() - startedMs)} s`,
  );
}

function startNode(id: string, port: number): ChildProcess {
  const args = ["node", "--id", id, "--port", String(port), "--config", mesh.configFile];
  return spawn(
    process.execPath,
    [...heapFlags(configSchema.parse({}).nodes.heapMb), cliEntry, ...args],
    {
      cwd: mesh.folder,
      env: plainEnvironment({ REDIS_URL: mesh.redis().url }),
      stdio: "ignore",
    },
  );
}

async function stopNode(child: ChildProcess): Promise<void> {
  if (child.exitCode !== null) return;
  const exited = once(child, "exit");
  child.kill("SIGTERM");
  await exited;
}

/** Waits until `count` nodes are active members. */
async function waitForActiveNodes(count: number): Promise<void> {
  await waitFor(
    `${count} nodes are active`,
    async () => {
      const active = (await mesh.http.workers()).filter(({ state }) => state === "active");
      const { members } = await mesh.http.cluster();
      return active.length === count && members.length === count;
    },
    TIMEOUT_MS,
  );
}

async function measure(nodes: number): Promise<void> {
  const { members } = await mesh.http.cluster();
  const voters = members.filter(({ voter }) => voter).length;
  printLine(`${nodes} nodes: ${voters} voters, ${members.length - voters} learners`);
  await sleep(IDLE_MS);
  const before = await mesh.http.workers();
  const idleMb = before.map(({ pid }) => residentMemory(pid).now);
  const overLimit = idleMb.filter((megabytes) => megabytes >= IDLE_LIMIT_MB).length;
  const verdict = overLimit === 0 ? "yes" : `NO, ${overLimit} over the limit`;
  printLine(
    `  idle for ${IDLE_MS / 1_000} s, a node uses ${formatSpread(idleMb)} MB; under ${IDLE_LIMIT_MB} MB: ${verdict}`,
  );
  if (overLimit > 0) process.exitCode = 1;
  const tasks = nodes * TASKS_PER_NODE;
  const busyMs = await runTasks(tasks);
  const completed = (await mesh.http.workers()).map((worker) => {
    return worker.completed - (before.find(({ id }) => id === worker.id)?.completed ?? 0);
  });
  printLine(
    `  ${tasks} tasks of ${TASK_MS} ms took ${formatSeconds(busyMs)} s; a node ran ${formatSpread(completed)}`,
  );
}

/** Runs the tasks and returns the elapsed milliseconds. */
async function runTasks(tasks: number): Promise<number> {
  const items = Array.from({ length: tasks }, () => ({ type: "sleep", data: { ms: TASK_MS } }));
  const before = (await mesh.http.counts()).completed;
  const startedMs = performance.now();
  await mesh.http.expectOk("POST", "/tasks/batch", items);
  await waitFor(
    "all tasks have completed",
    async () => (await mesh.http.counts()).completed === before + tasks,
    TIMEOUT_MS,
  );
  return performance.now() - startedMs;
}

function formatSpread(values: readonly number[]): string {
  const sorted = [...values].sort((a, b) => a - b);
  const median = sorted[Math.floor(sorted.length / 2)];
  return `${sorted[0] ?? 0} to ${sorted.at(-1) ?? 0} (median ${median ?? 0})`;
}

function formatSeconds(ms: number): string {
  return (ms / 1_000).toFixed(1);
}
