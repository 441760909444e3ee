// `taskmesh redis`: describes the mesh's keys and decodes task records. It is read-only.
import { Command } from "commander";
import type { Redis } from "ioredis";
import { registryKeyKinds } from "../../../platform/discovery/keys.js";
import { type DescribedKey, queueKeyKinds } from "../../../queue/redis/key-kinds.js";
import { baseCommand } from "../../context.js";
import { ExitError } from "../../../tooling/exit.js";
import {
  paint,
  formatPairs,
  print,
  printJson,
  printLines,
  printOutput,
} from "../../terminal/output.js";
import type { RedisSession, RedisOptions, withRedis } from "./redis-access.js";
import { readRecord, recordLines } from "./redis-record.js";

/** Options follow the subcommand name. */
export function redisCommand(): Command {
  return new Command("redis")
    .description("inspect the keys and task records in Redis")
    .addCommand(
      inspectCommand("keys", "describe each kind of key and its current size").action(
        (options: RedisOptions) => inspectRedis(options, (session) => showKeys(session, options)),
      ),
      { isDefault: true },
    )
    .addCommand(
      inspectCommand("task", "decode a task's record and list the sets that contain it")
        .argument("<id>", "task ID")
        .action((id: string, options: RedisOptions) =>
          inspectRedis(options, (session) => showRecord(session, id, options)),
        ),
    );
}

function inspectCommand(name: string, description: string): Command {
  return baseCommand(name, description)
    .option(
      "--redis <url>",
      "Redis to inspect (default: from the config, or the one started by `up`)",
    )
    .option("--json", "print as JSON");
}

// Imported lazily because other commands need no Redis client.
const inspectRedis: typeof withRedis = async (options, inspect) =>
  (await import("./redis-access.js")).withRedis(options, inspect);

async function showKeys(
  { redis, mesh, address }: RedisSession,
  options: RedisOptions,
): Promise<void> {
  const kinds: readonly DescribedKey[] = [...queueKeyKinds(mesh), ...registryKeyKinds(mesh)];
  const sizedKinds = await Promise.all(
    kinds.map(async (kind) => ({ ...kind, size: await sizeOf(redis, kind) })),
  );
  if (options.json === true) {
    printJson({ redis: address, mesh, keys: sizedKinds });
    return;
  }
  const prefix = `{tm:${mesh}}:`;
  print(`The keys of the mesh ${mesh} in ${address}.`);
  print(`All keys start with ${prefix}, so they share one Redis Cluster slot.`);
  print();
  const rows = sizedKinds.map(({ key, type, holds, size }) => {
    const sizeText = size === undefined ? "" : paint("cyan", ` (${size})`);
    return [key.slice(prefix.length), `${paint("dim", type)}${sizeText} ${holds}`] as const;
  });
  printLines(formatPairs(rows));
}

/** Returns the key's size in entries or bytes. Undefined for a key pattern or a channel. */
async function sizeOf(redis: Redis, { key, type }: DescribedKey): Promise<number | undefined> {
  if (key.includes("<")) return undefined;
  switch (type) {
    case "string":
      return redis.strlen(key);
    case "hash":
      return redis.hlen(key);
    case "list":
      return redis.llen(key);
    case "set":
      return redis.scard(key);
    case "zset":
      return redis.zcard(key);
    case "stream":
      return redis.xlen(key);
    case "channel":
      return undefined;
  }
}

async function showRecord(session: RedisSession, id: string, options: RedisOptions): Promise<void> {
  const record = await readRecord(session, id);
  if (record === undefined) {
    throw new ExitError(`there is no record of a task ${id} in ${session.address}`);
  }
  printOutput(options, record, () => recordLines(record));
}
