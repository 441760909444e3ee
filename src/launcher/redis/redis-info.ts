// Records the Redis that `up` starts in its data folder. The PID identifies a leftover server, and the URL
// keeps the port stable across runs.
import { readFileSync } from "node:fs";
import { rename, writeFile } from "node:fs/promises";
import path from "node:path";

const INFO_FILE = "redis.json";

export interface RedisInfo {
  readonly pid: number;
  /** The start time reported by the OS, needed because PIDs are reused. */
  readonly startedAt: string;
  /** With the password, if `up` has set one. */
  readonly url: string;
}

/** Returns undefined if the file is missing or invalid. */
export function readRedisInfo(folder: string): RedisInfo | undefined {
  let info: unknown;
  try {
    info = JSON.parse(readFileSync(path.join(folder, INFO_FILE), "utf8"));
  } catch {
    return undefined;
  }
  return isRedisInfo(info) ? info : undefined;
}

/** Writes the file atomically. */
export async function writeRedisInfo(folder: string, info: RedisInfo): Promise<void> {
  const file = path.join(folder, INFO_FILE);
  await writeFile(`${file}.new`, `${JSON.stringify(info)}\n`, { mode: 0o600 });
  await rename(`${file}.new`, file);
}

function isRedisInfo(info: unknown): info is RedisInfo {
  if (typeof info !== "object" || info === null) return false;
  const { pid, startedAt, url } = info as Partial<Record<keyof RedisInfo, unknown>>;
  return typeof pid === "number" && typeof startedAt === "string" && typeof url === "string";
}
