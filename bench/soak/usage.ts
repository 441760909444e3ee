// Measures what a mesh and its applications hold: memory, open files, threads and the contents of Redis.
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import type { Redis } from "ioredis";
import type { Part } from "../measuring/cpu-time.js";
import { residentMemory } from "../measuring/process-memory.js";

export interface Figure {
  readonly name: string;
  readonly value: number;
  /** A smaller increase is noise. */
  readonly tolerance: number;
}

const REDIS_TOLERANCE = 50;
const HOUR_MS = 3_600_000;
/** A variable has an element in each of these. */
const VARIABLE_KINDS = ["idempotent 5", "idempotent-until", "variables"];

const SIZE_COMMANDS: Readonly<Record<string, string>> = {
  hash: "HLEN",
  list: "LLEN",
  set: "SCARD",
  zset: "ZCARD",
  stream: "XLEN",
};

/** @param heapFolder the files of heap-probe.mjs */
export function usageOf({ name, processes }: Part, heapFolder: string): Figure[] {
  const mean = (measure: (pid: number) => number): number =>
    processes.flat().reduce((sum, pid) => sum + measure(pid), 0) / processes.length;
  const count = (folder: string) => (pid: number) => readdirSync(`/proc/${pid}/${folder}`).length;
  const heapMb = (pid: number): number =>
    readdirSync(heapFolder)
      .filter((file) => file.startsWith(`${pid}-`) && file.endsWith(".heap"))
      .reduce((sum, file) => sum + Number(readFileSync(path.join(heapFolder, file), "utf8")), 0) /
    1_024 ** 2;
  return [
    { name: `${name}, resident MB`, value: mean((pid) => residentMemory(pid).now), tolerance: 5 },
    { name: `${name}, live heap MB`, value: mean(heapMb), tolerance: 1 },
    { name: `${name}, open files`, value: mean(count("fd")), tolerance: 10 },
    { name: `${name}, threads`, value: mean(count("task")), tolerance: 10 },
  ].filter(({ value }) => value > 0);
}

/**
 * The number of elements by kind of key. A string counts as one. Variables that expire in over an hour but within a
 * week are omitted, such as the one that marks a chord as finished.
 */
export async function redisUsage(redis: Redis): Promise<Figure[]> {
  const [expiryIndex = ""] = await redis.keys("*:idempotent-until");
  const nowMs = Date.now();
  const expiring = await redis.zcount(expiryIndex, nowMs + HOUR_MS, nowMs + 7 * 24 * HOUR_MS);
  const elements = new Map(VARIABLE_KINDS.map((kind) => [kind, -expiring]));
  for await (const keys of redis.scanStream({ count: 500 }) as AsyncIterable<string[]>) {
    const countElements = async (key: string): Promise<void> => {
      const command = SIZE_COMMANDS[await redis.type(key)];
      const size = command === undefined ? 1 : Number(await redis.call(command, key));
      elements.set(kindOf(key), (elements.get(kindOf(key)) ?? 0) + size);
    };
    await Promise.all(keys.map(countElements));
  }
  return Array.from(elements, ([kind, value]) => ({
    name: `Redis, ${kind}`,
    value,
    tolerance: REDIS_TOLERANCE,
  }));
}

/** The name without the mesh's prefix, up to its first colon. A control character after that selects a subkind. */
function kindOf(key: string): string {
  const [kind = "", rest = ""] = key.replace(/^\{.*?\}:/, "").split(":");
  return rest !== "" && rest < " " ? `${kind} ${rest.charCodeAt(0)}` : kind;
}
