// Time to dump and restore a snapshot, idle and under load. Erases the Redis at REDIS_URL.
// npm run bench -- redis-snapshot
import { Redis } from "ioredis";
import type { Command } from "../src/gen/mesh/v1/command.js";
import { BackoffType, OnDependencyFailure, type TaskDefinition } from "../src/gen/mesh/v1/task.js";
import { RedisApplier } from "../src/queue/redis/apply/applier.js";
import { type DumpPiece, RedisDump } from "../src/queue/redis/dump.js";
import { RedisKeys } from "../src/queue/redis/keys.js";
import { RedisRestorer } from "../src/queue/redis/restorer.js";

const TASKS = Number(process.env["BENCH_TASKS"] ?? 100_000);
const PER_ENTRY = 100;
const LOAD_MS = 3_000;

const url = process.env["REDIS_URL"];
if (url === undefined)
  throw new Error("set REDIS_URL to a disposable Redis; this benchmark erases its data");
const redis = new Redis(url, { protocol: 2 });
/** The dump uses its own connection, as it does in a node. */
const reader = new Redis(url, { protocol: 2 });
await redis.flushall();
const keys = new RedisKeys("bench");
const applier = new RedisApplier({ redis, keys });
const atMs = Date.now();
let index = 0;
let idCount = 0;

const printLine = (text: string): void => void process.stdout.write(`${text}\n`);
const newIds = (count: number): string[] =>
  Array.from({ length: count }, () => `01JBENCH${String(idCount++).padStart(18, "0")}`);

for (let remaining = TASKS; remaining > 0; remaining -= PER_ENTRY)
  await apply(submit(newIds(PER_ENTRY)));
printLine(`${TASKS} pending tasks of ${JSON.stringify(definition("x").data)}`);

const idleDump = await runDump();
printLine(`dump while idle: ${formatSeconds(idleDump.tookMs)}, ${idleDump.tasks} tasks`);

const started = performance.now();
const baseline = await load(() => performance.now() - started < LOAD_MS);
printLine(
  `submit, assign and finish: ${formatRate(baseline)}, slowest call ${baseline.slowestMs.toFixed(0)} ms`,
);

let isDumping = true;
const dumping = runDump().finally(() => (isDumping = false));
const duringDump = await load(() => isDumping);
const { tookMs, pieces, tasks } = await dumping;
printLine(
  `the same during a dump: ${formatRate(duringDump)}, slowest call ${duringDump.slowestMs.toFixed(0)} ms`,
);
printLine(`dump under load: ${formatSeconds(tookMs)}, ${tasks} tasks`);

await redis.flushall();
const restoreStartMs = performance.now();
await new RedisRestorer(redis, keys).restore(
  { index, term: 1, content: pieces },
  { foundIndex: 0, leaderTerm: 1, signal: new AbortController().signal },
);
printLine(
  `restore of ${tasks} tasks into an empty Redis: ${formatSeconds(performance.now() - restoreStartMs)}`,
);
redis.disconnect();
reader.disconnect();

async function runDump(): Promise<{ tookMs: number; pieces: DumpPiece[]; tasks: number }> {
  const startMs = performance.now();
  const dump = await RedisDump.begin({ redis: reader, keys });
  const dumpedPieces: DumpPiece[] = [];
  if (dump !== undefined) for await (const piece of dump.pieces()) dumpedPieces.push(piece);
  const count = dumpedPieces.reduce(
    (sum, one) => sum + (one.kind === "tasks" ? one.tasks.length : 0),
    0,
  );
  return { tookMs: performance.now() - startMs, pieces: dumpedPieces, tasks: count };
}

interface LoadResult {
  tasks: number;
  tookMs: number;
  slowestMs: number;
}

/** Submits, assigns and finishes tasks with back-to-back calls. */
async function load(shouldContinue: () => boolean): Promise<LoadResult> {
  const startMs = performance.now();
  const result = { tasks: 0, tookMs: 0, slowestMs: 0 };
  while (shouldContinue()) {
    const taskIds = newIds(PER_ENTRY);
    for (const step of [submit, assign, finish]) {
      const before = performance.now();
      await apply(step(taskIds, index + 1));
      result.slowestMs = Math.max(result.slowestMs, performance.now() - before);
    }
    result.tasks += PER_ENTRY;
  }
  result.tookMs = performance.now() - startMs;
  return result;
}

async function apply(kind: Command["kind"]): Promise<void> {
  index += 1;
  await applier.apply([{ index, term: 1, batch: { atMs, commands: [{ kind }] } }]);
}

function formatRate({ tasks: count, tookMs: ms }: LoadResult): string {
  return `${Math.round((count / ms) * 1_000)} tasks/s`;
}

function formatSeconds(ms: number): string {
  return `${(ms / 1_000).toFixed(2)} s`;
}

function submit(taskIds: readonly string[]): Command["kind"] {
  return { $case: "submit", value: { tasks: taskIds.map(definition) } };
}

function assign(taskIds: readonly string[]): Command["kind"] {
  const assignments = taskIds.map((taskId) => ({
    ...{ taskId, type: "process", queue: "default", priority: 5, sequence: 0, attempt: 1 },
    ...{ maxAttempts: 3, backoff: undefined, timeoutMs: 0, requires: [], losses: 0, lapses: 0 },
    ...{ runAtMs: atMs, deadlineAtMs: 0 },
  }));
  return { $case: "assign", value: { nodeId: "node-1", assignments } };
}

function finish(taskIds: readonly string[], entryIndex: number): Command["kind"] {
  const outcomes = taskIds.map((taskId) => ({
    ...{ taskId, fence: entryIndex - 1, startedAtMs: atMs, finishedAtMs: atMs + 5 },
    outcome: { $case: "completed" as const, value: '{"output":"Hello World"}' },
  }));
  return { $case: "finish", value: { outcomes } };
}

function definition(id: string): TaskDefinition {
  return {
    id,
    type: "process",
    data: JSON.stringify("x".repeat(200)),
    queue: "default",
    priority: 5,
    maxAttempts: 3,
    backoff: { type: BackoffType.EXPONENTIAL, delayMs: 1_000, maxMs: 60_000, jitter: 0.2 },
    timeoutMs: 0,
    requires: [],
    idempotencyKey: `key-${id}`,
    createdAtMs: atMs,
    runAtMs: atMs,
    traceparent: "",
    deadlineMs: 0,
    uniqueKey: "",
    after: [],
    onDependencyFailure: OnDependencyFailure.UNSPECIFIED,
    schedule: "",
    parent: "",
    metadata: {},
  };
}
