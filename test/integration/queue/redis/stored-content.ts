// Helpers that provide two Redis servers to compare, and read a snapshot's expected content directly from an
// idle Redis.
import { Redis } from "ioredis";
import { afterAll, beforeAll } from "vitest";
import { RedisServer } from "../../../support/redis-server.js";
import { AppliedLog } from "../../../support/queue/redis/applied-log.js";

/** Hex-encoded values by task id and by idempotency key. */
export interface StoredContent {
  readonly tasks: ReadonlyMap<string, string>;
  readonly keys: ReadonlyMap<string, string>;
}

export interface LoggedRedis {
  readonly redis: Redis;
  readonly log: AppliedLog;
}

/**
 * Call at the top of a test file. Starts two servers and returns a function that flushes and returns one of
 * them.
 */
export function withTwoRedis(): (serverIndex: 0 | 1) => Promise<LoggedRedis> {
  const servers: RedisServer[] = [];
  const clients: Redis[] = [];
  beforeAll(async () => {
    for (let i = 0; i < 2; i++) {
      // With this encoding, small sets are scanned in pieces like large ones, and equal sets are
      // byte-identical.
      const server = await RedisServer.start({ args: ["--zset-max-ziplist-entries", "0"] });
      servers.push(server);
      clients.push(new Redis(server.url));
    }
  });
  afterAll(async () => {
    for (const client of clients) client.disconnect();
    for (const server of servers) await server.stop();
  });
  return async (serverIndex) => {
    const redis = clients[serverIndex];
    if (redis === undefined) throw new Error("no such Redis");
    await redis.flushall();
    return { redis, log: new AppliedLog(redis, "test") };
  };
}

export async function stateOf({ redis, log }: LoggedRedis): Promise<StoredContent> {
  const tasks = new Map<string, string>();
  const ids = (await redis.keys(log.keys.task("*"))).map((key) =>
    key.slice(log.keys.task("").length),
  );
  for (const id of ids.sort()) {
    const state = withResult(
      (await redis.getBuffer(log.keys.task(id))) ?? Buffer.alloc(0),
      await redis.getBuffer(log.keys.result(id)),
    );
    const data = (await redis.getBuffer(log.keys.data(id))) ?? Buffer.alloc(0);
    tasks.set(id, Buffer.concat([state, data]).toString("hex"));
  }
  const keys = new Map<string, string>();
  const prefix = log.keys.idempotent("");
  for (const name of await redis.keys(`${prefix}*`)) {
    keys.set(name.slice(prefix.length), (await redis.getBuffer(name))?.toString("hex") ?? "");
  }
  return { tasks, keys };
}

/** The offset of a state's strings, and the widths of the length prefixes before its result. */
const STRINGS_OFFSET = 41;
const LENGTHS_BEFORE_RESULT = [2, 4, 2, 4, 2];

/** Returns the state in snapshot form, with a separately stored result inlined after its marker byte. */
function withResult(state: Buffer, result: Buffer | null): Buffer {
  if (result === null) return state;
  let offset = STRINGS_OFFSET;
  for (const width of LENGTHS_BEFORE_RESULT) offset += width + state.readUIntBE(offset, width);
  const rest = state.subarray(offset + 4 + state.readUInt32BE(offset));
  const length = Buffer.alloc(4);
  length.writeUInt32BE(1 + result.length);
  return Buffer.concat([state.subarray(0, offset), length, Buffer.from([1]), result, rest]);
}
