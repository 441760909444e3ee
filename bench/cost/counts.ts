// Counts work from outside the product, so that every release is counted in the same way.
import { existsSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { Redis } from "ioredis";
import { waitFor } from "../../test/support/wait-for.js";

const FILE_PREFIX = path.join(tmpdir(), `taskmesh-counts-${process.pid}-`);

/** Adds counter.cjs to the preloads of `env`. */
export function countingEnv(env: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  const preload = JSON.stringify(fileURLToPath(new URL("counter.cjs", import.meta.url)));
  const options = env["NODE_OPTIONS"] ?? process.env["NODE_OPTIONS"] ?? "";
  return { ...env, BENCH_COUNTS: FILE_PREFIX, NODE_OPTIONS: `${options} --require ${preload}` };
}

/** Sums the counts of processes that were started with `countingEnv`. */
export async function processCounts(pids: readonly number[]): Promise<Record<string, number>> {
  const total: Record<string, number> = {};
  for (const pid of pids) process.kill(pid, "SIGURG");
  for (const pid of pids) {
    const file = `${FILE_PREFIX}${pid}`;
    await waitFor(`process ${pid} has written its counts`, () => existsSync(file));
    const counts = JSON.parse(readFileSync(file, "utf8")) as typeof total;
    rmSync(file);
    for (const [name, count] of Object.entries(counts)) total[name] = (total[name] ?? 0) + count;
  }
  return total;
}

/** The commands include those that scripts run. */
export async function redisCounts(url: string): Promise<Readonly<Record<string, number>>> {
  const redis = new Redis(url);
  const stats = await redis.info("commandstats").finally(() => redis.disconnect());
  const callsOf = (pattern: RegExp): number =>
    [...stats.matchAll(pattern)].reduce((sum, [, calls]) => sum + Number(calls), 0);
  return {
    "script calls": callsOf(/^cmdstat_(?:eval|evalsha|fcall)(?:_ro)?:calls=(\d+)/gm),
    "Redis commands": callsOf(/:calls=(\d+)/g),
  };
}
