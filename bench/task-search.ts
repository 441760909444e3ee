// Time to list, search, count and group a million tasks. Erases the Redis at REDIS_URL.
// npm run bench -- task-search
import { Redis } from "ioredis";
import type { Command, Finish } from "../src/gen/mesh/v1/command.js";
import { TaskDefinition, TaskStatus } from "../src/gen/mesh/v1/task.js";
import { RedisApplier } from "../src/queue/redis/apply/applier.js";
import { RedisKeys } from "../src/queue/redis/keys.js";
import { TaskReader } from "../src/queue/redis/reader.js";

const TASKS = Number(process.env["BENCH_TASKS"] ?? 1_000_000);
const PER_ENTRY = 500;
const ROUNDS = 20;
const TYPES = ["email", "resize", "report", "import"];
const ERRORS = ["no route to host", "order # is gone", "quota of # exceeded"];

const NO_ASSIGNMENT = {
  ...{ type: "", queue: "", priority: 5, sequence: 0, attempt: 1, maxAttempts: 3 },
  ...{ backoff: undefined, timeoutMs: 0, requires: [], losses: 0, lapses: 0, runAtMs: 0 },
  deadlineAtMs: 0,
};

const url = process.env["REDIS_URL"];
if (url === undefined)
  throw new Error("set REDIS_URL to a disposable Redis; this benchmark erases its data");
const redis = new Redis(url, { protocol: 2 });
const keys = new RedisKeys("bench");
const applier = new RedisApplier({ redis, keys });
const reader = new TaskReader({ redis, keys });
const startMs = Date.now() - TASKS;
let index = 0;
let nowMs = startMs;

// Reuse the previous run's tasks.
const isPopulated = (await redis.zcard(keys.all)) === TASKS;
if (!isPopulated) await redis.flushall();
for (let first = isPopulated ? TASKS : 0; first < TASKS; first += PER_ENTRY) await populate(first);
await redis.config("SET", "slowlog-log-slower-than", "1000");
await redis.config("SET", "slowlog-max-len", "1000");

const page = { limit: 50 };
const waitLimitMs = 500;
const middle = startMs + TASKS / 2;
const { PENDING, DEAD, RUNNING, SCHEDULED } = TaskStatus;
const { groups } = await reader.deadLetterGroups({ waitLimitMs });
await measure("a page", () => reader.list(page));
await measure("1,000 tasks", () => reader.list({ limit: 1_000 }));
await measure("pending in a queue", () =>
  reader.list({ ...page, statuses: [PENDING], queues: ["q3"] }),
);
await measure("by type", () => reader.list({ ...page, types: ["email"] }));
await measure("dead by type and error", () =>
  reader.list({ ...page, statuses: [DEAD], types: ["email"], error: "quota" }),
);
await measure("dead by group", () => reader.list({ ...page, errorGroup: groups[0]?.id }));
await measure("old time range", () =>
  reader.list({ ...page, fromMs: middle, toMs: middle + 60_000 }),
);
await measure("by idempotency key", () => reader.list({ ...page, text: "key-17" }));
await measure("text in data, rare", () => reader.list({ ...page, text: "needle" }));
await measure("text in data, no match", () => reader.list({ ...page, text: "in no task" }));
await measure("count to cancel", () =>
  reader.count({ statuses: [SCHEDULED, PENDING, RUNNING], waitLimitMs }),
);
await measure("count by type", () =>
  reader.count({ statuses: [PENDING], types: ["email"], waitLimitMs }),
);
await measure("dead-letter groups", () => reader.deadLetterGroups({ waitLimitMs }));
process.stdout.write(`text search of all tasks: ${await searchAll()}\n`);
redis.disconnect();

/** Submits one entry of tasks. Of every ten, two complete and one becomes dead. */
async function populate(first: number): Promise<void> {
  const numbers = Array.from({ length: Math.min(PER_ENTRY, TASKS - first) }, (_, i) => first + i);
  const finished = numbers.filter((i) => i % 10 < 3);
  nowMs = startMs + first + PER_ENTRY;
  await apply({ $case: "submit", value: { tasks: numbers.map(definition) } });
  const assignments = finished.map((i) => ({ ...NO_ASSIGNMENT, taskId: idOf(i) }));
  await apply({ $case: "assign", value: { nodeId: `n${index % 3}`, assignments } });
  const fence = index;
  await apply({ $case: "finish", value: { outcomes: finished.map((i) => outcome(i, fence)) } });
}

async function apply(kind: NonNullable<Command["kind"]>): Promise<void> {
  index += 1;
  await applier.apply([{ index, term: 1, batch: { atMs: nowMs, commands: [{ kind }] } }]);
}

function idOf(i: number): string {
  return `01JBENCH${String(i).padStart(18, "0")}`;
}

function definition(i: number): TaskDefinition {
  const createdAtMs = startMs + i;
  const word = i === Math.floor(TASKS * 0.98) ? "needle" : "hay";
  return {
    ...TaskDefinition.decode(new Uint8Array()),
    id: idOf(i),
    type: TYPES[i % TYPES.length] ?? "",
    data: JSON.stringify({ to: `customer ${i}`, text: `Hello World, this is ${word}` }),
    queue: `q${i % 7}`,
    priority: 5,
    maxAttempts: 3,
    idempotencyKey: i % 100 === 17 ? `key-${i}` : "",
    createdAtMs,
    runAtMs: createdAtMs,
  };
}

function outcome(i: number, fence: number): Finish {
  const finished = {
    taskId: idOf(i),
    fence,
    startedAtMs: startMs + i,
    finishedAtMs: startMs + i + 5,
  };
  if (i % 10 > 0) return { ...finished, outcome: { $case: "completed", value: '"done"' } };
  const message = (ERRORS[(i / 10) % ERRORS.length] ?? "").replace("#", String(i));
  const error = { name: "Error", message, stack: `Error: ${message}\n    at handler` };
  return { ...finished, outcome: { $case: "dead", value: { error, timedOut: false } } };
}

async function measure(name: string, read: () => Promise<object>): Promise<void> {
  await redis.slowlog("RESET");
  const times: number[] = [];
  let result: object = {};
  for (let round = 0; round < ROUNDS; round += 1) {
    const startedAtMs = performance.now();
    result = await read();
    times.push(performance.now() - startedAtMs);
  }
  times.sort((a, b) => a - b);
  const slowest = (await redis.slowlog("GET", 1_000)) as [number, number, number, string[]][];
  const [, , durationUs = 0, commandArgs = []] = slowest.sort((a, b) => b[2] - a[2])[0] ?? [];
  const command =
    durationUs === 0
      ? "under 1 ms"
      : `${(durationUs / 1_000).toFixed(1)} ms (${commandArgs[0] ?? ""})`;
  const metrics = `p50 ${formatQuantile(times, 0.5)}  max ${formatQuantile(times, 1)}  Redis ${command.padEnd(24)}`;
  process.stdout.write(`${name.padEnd(26)}${metrics}${summary(result)}\n`);
}

function formatQuantile(sorted: readonly number[], quantile: number): string {
  const at = Math.min(sorted.length - 1, Math.floor(sorted.length * quantile));
  return `${(sorted[at] ?? 0).toFixed(1).padStart(6)} ms`;
}

function summary(result: object): string {
  const fields = Object.entries(result).map(([field, value]: [string, unknown]) => {
    return `${field} ${Array.isArray(value) ? value.length : String(value)}`;
  });
  return fields.join(", ");
}

async function searchAll(): Promise<string> {
  const startedAtMs = performance.now();
  const cpuBefore = process.cpuUsage();
  let [calls, searched] = [0, 0];
  let cursor: string | undefined;
  do {
    const found = await reader.list({ ...page, text: "in no task", cursor });
    calls += 1;
    searched += found.searched;
    cursor = found.nextCursor;
  } while (cursor !== undefined);
  const { user, system } = process.cpuUsage(cpuBefore);
  const seconds = ((performance.now() - startedAtMs) / 1_000).toFixed(1);
  const cpu = ((user + system) / searched).toFixed(1);
  return `${searched} in ${calls} calls and ${seconds} s, ${cpu} us of CPU per task outside Redis`;
}
