// CPU time of applying each log command to Redis. Erases the Redis at REDIS_URL.
// npm run bench -- redis-apply
import { cpuUsage } from "node:process";
import { Redis } from "ioredis";
import type { Command } from "../src/gen/mesh/v1/command.js";
import { BackoffType, OnDependencyFailure, type TaskDefinition } from "../src/gen/mesh/v1/task.js";
import { RedisApplier } from "../src/queue/redis/apply/applier.js";
import { RedisKeys } from "../src/queue/redis/keys.js";

const TASKS = Number(process.env["BENCH_TASKS"] ?? 40_000);
const PER_ENTRY = Number(process.env["BENCH_PER_ENTRY"] ?? 100);
/** Entries per `apply` call. */
const ENTRIES_PER_APPLY = Number(process.env["BENCH_ENTRIES_PER_APPLY"] ?? 1);

const url = process.env["REDIS_URL"];
if (url === undefined)
  throw new Error("set REDIS_URL to a disposable Redis; this benchmark erases its data");
const redis = new Redis(url, { protocol: 2 });
await redis.flushall();
const applier = new RedisApplier({ redis, keys: new RedisKeys("bench") });
const atMs = Date.now();
let index = 0;

type Kind = Command["kind"];

const fenceById = new Map<string, number>();
const rows: Record<string, string>[] = [];
const groups = groupsOf("01JBENCH");

await measure("submit", groups, (group) => [submit(group)]);
await measure("assign", groups, (group, entryIndex) => [assign(group, entryIndex)]);
await measure("finish", groups, (group) => [finish(group)]);
const otherGroups = groupsOf("01JOTHER");
await measure("all three", [...otherGroups, [], []], (group, entryIndex, position) => [
  submit(group),
  assign(otherGroups[position - 1] ?? [], entryIndex),
  finish(otherGroups[position - 2] ?? []),
]);
process.stdout.write(
  `${TASKS} tasks, ${PER_ENTRY} per entry, ${ENTRIES_PER_APPLY} entries per call\n`,
);
process.stdout.write(
  rows
    .map((row) =>
      Object.values(row)
        .map((cell) => cell.padStart(16))
        .join(""),
    )
    .join("\n") + "\n",
);
const memory = /used_memory:(\d+)/.exec(await redis.info("memory"))?.[1];
process.stdout.write(
  `${Math.round(Number(memory) / (2 * TASKS))} bytes of Redis memory per finished task\n`,
);
redis.disconnect();

/** Returns new task IDs, in one group per log entry. */
function groupsOf(prefix: string): string[][] {
  const ids = Array.from({ length: TASKS }, (_, i) => `${prefix}${String(i).padStart(18, "0")}`);
  return Array.from({ length: Math.ceil(TASKS / PER_ENTRY) }, (_, i) =>
    ids.slice(i * PER_ENTRY, (i + 1) * PER_ENTRY),
  );
}

function submit(group: readonly string[]): Kind {
  return { $case: "submit", value: { tasks: group.map(definition) } };
}

function assign(group: readonly string[], entryIndex: number): Kind {
  for (const id of group) fenceById.set(id, entryIndex);
  return { $case: "assign", value: { nodeId: "node-1", assignments: group.map(assignment) } };
}

function finish(group: readonly string[]): Kind {
  return { $case: "finish", value: { outcomes: group.map(completedOutcome) } };
}

async function measure(
  name: string,
  tasks: readonly (readonly string[])[],
  kindsOf: (group: readonly string[], index: number, position: number) => readonly Kind[],
): Promise<void> {
  const entries = tasks.map((group, position) => {
    index += 1;
    const commands = kindsOf(group, index, position).map((kind) => ({ kind }));
    return { index, term: 1, batch: { atMs, commands } };
  });
  const redisBefore = await redisCpuUs();
  const nodeBefore = cpuUsage();
  const started = performance.now();
  for (let i = 0; i < entries.length; i += ENTRIES_PER_APPLY) {
    await applier.apply(entries.slice(i, i + ENTRIES_PER_APPLY));
  }
  const wallUs = (performance.now() - started) * 1_000;
  const node = cpuUsage(nodeBefore);
  const redisUs = (await redisCpuUs()) - redisBefore;
  rows.push({
    name,
    redis: `${(redisUs / TASKS).toFixed(2)} us redis`,
    node: `${((node.user + node.system) / TASKS).toFixed(2)} us node`,
    wall: `${(wallUs / TASKS).toFixed(2)} us wall`,
  });
}

async function redisCpuUs(): Promise<number> {
  const info = await redis.info("cpu");
  const seconds = ["used_cpu_sys_main_thread", "used_cpu_user_main_thread"].map((field) =>
    Number(new RegExp(`${field}:([0-9.]+)`).exec(info)?.[1]),
  );
  return seconds.reduce((sum, value) => sum + value, 0) * 1_000_000;
}

function definition(id: string): TaskDefinition {
  return {
    id,
    type: "process",
    data: '"Hello World"',
    queue: "default",
    priority: 5,
    maxAttempts: 3,
    backoff: { type: BackoffType.EXPONENTIAL, delayMs: 1_000, maxMs: 60_000, jitter: 0.2 },
    timeoutMs: 0,
    requires: [],
    idempotencyKey: "",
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

function assignment(id: string) {
  return {
    taskId: id,
    type: "process",
    queue: "default",
    priority: 5,
    sequence: 0,
    attempt: 1,
    maxAttempts: 3,
    backoff: undefined,
    timeoutMs: 0,
    requires: [],
    losses: 0,
    lapses: 0,
    runAtMs: atMs,
    deadlineAtMs: 0,
  };
}

function completedOutcome(id: string) {
  return {
    taskId: id,
    fence: fenceById.get(id) ?? 0,
    startedAtMs: atMs,
    finishedAtMs: atMs + 5,
    outcome: { $case: "completed" as const, value: '{"output":"Hello World"}' },
  };
}
