// Checks that Redis depends only on the log, and not on faults, batching or the snapshot that it was restored from.
import type { Redis } from "ioredis";
import { RedisAudit } from "../../../src/queue/redis/audit.js";
import { KEY_KINDS } from "../../../src/queue/redis/key-kinds.js";
import { asArray, asBytes, readPacked } from "../../../src/queue/redis/records/message-pack.js";
import { RedisScrubber } from "../../../src/queue/redis/scrubber.js";
import { committedEntry } from "../../../src/queue/state/committed-entry.js";
import { type Databases, KEYS } from "./lockstep-redis.js";
import { type Mesh, NEVER_ABORTED } from "./mesh.js";
import { checkEqual, checkSameText, Violation } from "./violation.js";
import { pairsOf } from "../../../src/queue/redis/keyspace.js";

/** Snapshots omit the event stream, the loss of live output, the names of empty queues, and the bookkeeping of dumps and scrubs. */
const NOT_REPLICATED = /^(applied|events|large-events|streams-lost|queues|ledger.*|dump.*)$/;
const UNGUARDED = /^(applied|backlog:applied|events|large-events|streams-lost|ledger|dump.*)$/;

const READ_ALL = `
local all = {}
for _, key in ipairs(redis.call("KEYS", ARGV[1] .. "*")) do
  local kind, values = redis.call("TYPE", key).ok, {}
  if kind == "string" then values = { redis.call("GET", key) } end
  if kind == "zset" then values = redis.call("ZRANGE", key, 0, -1, "WITHSCORES") end
  if kind == "hash" then
    values = redis.call("HKEYS", key)
    table.sort(values)
    for i, field in ipairs(values) do values[i] = field .. "=" .. redis.call("HGET", key, field) end
  end
  all[#all + 1], all[#all + 2] = string.sub(key, #ARGV[1] + 1), table.concat(values, " ")
end
return cmsgpack.pack(all)`;

export async function contentOf(redis: Redis): Promise<Map<string, string>> {
  const reply = (await redis.callBuffer("EVAL", READ_ALL, 0, KEYS.prefix)) as Buffer;
  const texts = asArray(readPacked(reply)).map((value) => asBytes(value).toString("latin1"));
  return new Map(pairsOf(texts).filter(([key]) => !NOT_REPLICATED.test(key)));
}

/** The scrub compares the recorded sizes, but cannot notice a key that is not listed. */
async function checkLedger(redis: Redis, name: string): Promise<void> {
  const damage = await new RedisScrubber({ redis, keys: KEYS }).findDamage();
  checkEqual(damage, [], "ledger", `the damage of the ${name} Redis`);
  const membersOf = async (set: string, prefix: string) =>
    (await redis.zrange(set, "0", "-1")).map((member) => prefix + member);
  const lists = await Promise.all([
    membersOf(KEYS.prefix + KEY_KINDS.ledger.name, ""),
    membersOf(KEYS.all, KEYS.task("")),
    membersOf(KEYS.idempotentUntil, KEYS.idempotent("")),
  ]);
  const listed = new Set(lists.flat());
  const unlisted = (await redis.keys("*")).filter(
    (key) => !listed.has(key) && !UNGUARDED.test(key.slice(KEYS.prefix.length)),
  );
  checkEqual(unlisted.sort(), [], "ledger", `what the ${name} Redis could lose unnoticed`);
}

/** Call it with time frozen and the real timers in place. It skips a primary that is behind the log, or may have lost a key. */
export async function checkRebuild(
  mesh: Mesh,
  { primary, faultless, rebuilt }: Databases,
  mayBeDamaged: boolean,
): Promise<void> {
  await mesh.restartedMachine();
  await rebuilt.flushdb();
  const { applier, snapshots } = mesh.writersOf(rebuilt);
  await snapshots.restore(0, NEVER_ABORTED);
  await applier.apply(mesh.log.slice(snapshots.newest().index).map(committedEntry));
  const isCurrent =
    !mayBeDamaged && (await mesh.writersOf(primary).applier.appliedIndex()) === mesh.log.length;
  const expected = await contentOf(faultless);
  for (const [name, redis] of Object.entries(isCurrent ? { rebuilt, primary } : { rebuilt })) {
    const found = await contentOf(redis);
    for (const key of [...new Set([...found.keys(), ...expected.keys()])].sort())
      checkSameText(found.get(key), expected.get(key), `the key ${key} of the ${name} Redis`);
    await checkLedger(redis, name);
  }
  const keyspace = { redis: rebuilt, keys: KEYS };
  await checkLedger(faultless, "faultless");
  const audit = new RedisAudit({
    ...keyspace,
    onFinding: ({ taskId, text }) => {
      throw new Violation("audit", `${taskId} ${text}`);
    },
  });
  await audit.checkAll(NEVER_ABORTED);
  await audit.checkCounts(NEVER_ABORTED);
}
