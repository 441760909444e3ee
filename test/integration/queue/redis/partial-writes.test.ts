// Tests scripts that fail midway. Every reader must detect the partial state, and a restore must reproduce the
// log's state byte for byte.
import * as fc from "fast-check";
import { Redis } from "ioredis";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import {
  PARTIALLY_UPDATED,
  parseApplied,
} from "../../../../src/queue/redis/apply/applied-value.js";
import { type AuditFinding, RedisAudit, auditCounts } from "../../../../src/queue/redis/audit.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import {
  AppliedIndexMismatch,
  CountingLost,
  ForeignMeshData,
  UnsupportedLayout,
  RedisRefused,
  toRedisError,
} from "../../../../src/queue/redis/errors.js";
import { RedisApplier, unusableReason } from "../../../../src/queue/redis/apply/applier.js";
import { STATE_LAYOUT } from "../../../../src/queue/state/snapshot-format.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import {
  AppliedLog,
  assign,
  completed,
  definition,
  entry,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { randomLog } from "./random-log.js";
import { type LoggedRedis, withTwoRedis } from "./stored-content.js";

const neverAborted = new AbortController().signal;
const USER = "worker";
/** Every write command that the apply script uses. */
const WRITE_COMMANDS = [
  ...["set", "mset", "del", "unlink", "zadd", "zrem", "zincrby", "xadd", "publish"],
  ...["rpush", "hset", "hsetnx", "pexpire"],
];

const freshRedis = withTwoRedis();
let client: Redis;
/** The second Redis, connected as a user with restricted permissions. */
let restricted: LoggedRedis;
let admin: Redis;

beforeAll(async () => {
  admin = (await freshRedis(1)).redis;
  await setAclRules("+@all");
  const { host = "", port = 0 } = admin.options;
  client = new Redis({ host, port, username: USER, password: "any" });
  restricted = { redis: client, log: new AppliedLog(client, "test") };
});
afterAll(() => client.disconnect());

async function setAclRules(...rules: string[]): Promise<void> {
  await admin.call("ACL", "SETUSER", USER, "on", "nopass", "~*", "&*", ...rules);
}

/** Returns the queue's keys and values, except the event stream, which a restore leaves unchanged. */
async function content({ redis, log: { keys } }: LoggedRedis): Promise<Map<string, string>> {
  const names = (await redis.keys("*")).filter((key) => key !== keys.events).sort();
  const values = await Promise.all(names.map((key) => redis.dumpBuffer(key)));
  const dumped = new Map(names.map((key, at) => [key, values[at]?.toString("hex") ?? ""]));
  const [index, term] = ((await redis.get(keys.applied)) ?? "").split(" ");
  return dumped.set(keys.applied, `${index} ${term}`);
}

async function snapshotOf({ redis, log }: LoggedRedis): Promise<DumpPiece[]> {
  const dump = await RedisDump.begin({ redis, keys: log.keys, maxItemsPerPiece: 3 });
  const pieces: DumpPiece[] = [];
  if (dump !== undefined) for await (const piece of dump.pieces()) pieces.push(piece);
  return pieces;
}

async function restoreTo(
  index: number,
  pieces: Iterable<DumpPiece>,
  foundIndex: number,
): Promise<void> {
  const restorer = new RedisRestorer(restricted.redis, restricted.log.keys);
  const source = { index, term: index === 0 ? 0 : 1, content: pieces };
  await restorer.restore(source, { foundIndex, leaderTerm: 2, signal: neverAborted });
}

async function auditFindings(): Promise<AuditFinding[]> {
  const findings: AuditFinding[] = [];
  const { redis, log } = restricted;
  const audit = new RedisAudit({
    redis,
    keys: log.keys,
    onFinding: (finding) => findings.push(finding),
  });
  await audit.checkAll(neverAborted);
  await audit.checkCounts(neverAborted);
  return findings;
}

function clientsForMesh(redis: Redis, meshId: string, supersedes: readonly string[] = []) {
  const { keys } = new AppliedLog(redis, "test");
  const owner = () => ({ meshId, supersedes });
  const applier = new RedisApplier({ redis, keys, owner });
  return { applier, restorer: new RedisRestorer(redis, keys, owner) };
}

const keyed = (id: string) => submit(definition(id, { idempotencyKey: `key of ${id}` }));

describe("a script that fails midway", () => {
  it("is repaired by a restore and replay, whichever command was denied", async () => {
    let partialWrites = 0;
    const cases = [randomLog, fc.nat(20), fc.nat(20), fc.constantFrom(...WRITE_COMMANDS)] as const;
    await fc.assert(
      fc.property(...cases, async (log, faultIndex, snapshotIndex, command) => {
        const appliedBeforeFault = Math.min(faultIndex, log.length);
        const index = Math.min(snapshotIndex, appliedBeforeFault);
        const reference = await freshRedis(0);
        await reference.log.applier.apply(log.slice(0, index));
        const pieces = index === 0 ? [] : await snapshotOf(reference);
        await reference.log.applier.apply(log.slice(index));
        await freshRedis(1);
        await restricted.log.applier.apply(log.slice(0, appliedBeforeFault));

        await setAclRules(`-${command}`);
        await restricted.log.applier
          .apply(log.slice(appliedBeforeFault))
          .catch((error: unknown) => {
            expect(error).toMatchObject({ name: "RedisRefused", code: "NOPERM" });
          });
        await setAclRules("+@all");

        const foundIndex = await restricted.log.applier.appliedIndex();
        if (foundIndex === PARTIALLY_UPDATED) {
          partialWrites += 1;
          await restoreTo(index, pieces, foundIndex);
        }
        const from = foundIndex === PARTIALLY_UPDATED ? index : foundIndex;
        await restricted.log.applier.apply(log.slice(from));
        expect(await content(restricted)).toEqual(await content(reference));
        expect(await auditFindings()).toEqual([]);
      }),
      { numRuns: 150 },
    );
    expect(partialWrites).toBeGreaterThan(5);
  });

  it("blocks applies, dumps and counts until Redis is restored", async () => {
    await freshRedis(1);
    await restricted.log.applier.apply([entry(1, [keyed("a")])]);
    await setAclRules("-xadd");
    const rejected = restricted.log.applier.apply([entry(2, [keyed("b")])]);
    await expect(rejected).rejects.toThrow(RedisRefused);
    await setAclRules("+@all");

    const retried = restricted.log.applier.apply([entry(2, [keyed("b")])]);
    await expect(retried).rejects.toThrow(AppliedIndexMismatch);
    await expect(retried).rejects.toMatchObject({ applied: PARTIALLY_UPDATED });
    expect(await snapshotOf(restricted)).toEqual([]);
    const { redis, log } = restricted;
    await expect(auditCounts({ redis, keys: log.keys }, neverAborted)).rejects.toThrow(
      CountingLost,
    );
  });

  it("a restore that fails midway can be repeated and leaves no temporary keys", async () => {
    const reference = await freshRedis(0);
    for (const id of ["a", "b"]) await reference.log.append(keyed(id));
    await reference.log.append(assign(["a"]));
    await reference.log.append(finish(completed("a", 3)));
    const pieces = await snapshotOf(reference);
    const expected = await content(reference);
    for (const command of ["mset", "zadd", "zincrby", "set"]) {
      await freshRedis(1);
      await restricted.log.applier.apply(reference.log.entries);
      await admin.set(restricted.log.keys.applied, "-1 0 4 -");
      await setAclRules(`-${command}`);
      await expect(restoreTo(4, pieces, PARTIALLY_UPDATED)).rejects.toThrow(RedisRefused);
      await setAclRules("+@all");

      expect(await restricted.log.applier.appliedIndex()).toBe(PARTIALLY_UPDATED);
      await restoreTo(4, pieces, PARTIALLY_UPDATED);
      expect(await content(restricted)).toEqual(expected);
    }
  });

  it.each([
    "running",
    "task:a",
    "all",
    "dump",
    "applied",
    "restoring",
    "events",
    "queues",
    "counts:default",
  ])("a restore replaces a key of the wrong type: %s", async (name) => {
    const reference = await freshRedis(0);
    for (const id of ["a", "b"]) await reference.log.append(keyed(id));
    const pieces = await snapshotOf(reference);
    await reference.log.append(assign(["a"]));
    const expected = await content(reference);
    await freshRedis(1);
    await restricted.log.applier.apply(reference.log.entries.slice(0, 2));

    await admin.del(restricted.log.keys.prefix + name);
    await admin.rpush(restricted.log.keys.prefix + name, "mine");
    await restricted.log.applier.apply(reference.log.entries.slice(2)).catch(() => undefined);

    await restoreTo(2, pieces, await restricted.log.applier.appliedIndex());
    await restricted.log.applier.apply(reference.log.entries.slice(2));
    expect(await content(restricted)).toEqual(expected);
  });

  it("a script killed before it wrote is retried without a restore", () => {
    const killed = Object.assign(
      new Error("ERR Error running script: Script killed by user with SCRIPT KILL"),
      { name: "ReplyError" },
    );
    expect(toRedisError(killed).name).toBe("RedisUnavailable");
  });
});

describe("a queue written by a later release", () => {
  it("is not read, written or overwritten, and the error says which release to start", async () => {
    const { redis, log } = await freshRedis(0);
    await log.applier.apply([entry(1, [keyed("a")])]);
    const value = await redis.get(log.keys.applied);
    expect(parseApplied(value).layout).toBe(STATE_LAYOUT);
    const later = value?.replace(/\d+$/, String(STATE_LAYOUT + 1)) ?? "";
    await redis.set(log.keys.applied, later);

    const { applier, restorer } = clientsForMesh(redis, "first");
    const reason = `layout ${STATE_LAYOUT + 1}, but this release supports up to ${STATE_LAYOUT}: start the release`;
    await expect(applier.apply([entry(2, [keyed("b")])])).rejects.toThrow(UnsupportedLayout);
    const source = { index: 0, term: 0, content: [] };
    const options = { foundIndex: 1, leaderTerm: 1, signal: neverAborted };
    await expect(restorer.restore(source, options)).rejects.toThrow(reason);
    await expect(RedisDump.begin({ redis, keys: log.keys })).rejects.toThrow(UnsupportedLayout);
    expect(await unusableReason(redis, log.keys, undefined)).toContain(reason);
    expect(await redis.get(log.keys.applied)).toBe(later);
  });
});

describe("another mesh's queue under the same keys", () => {
  it("is not written or overwritten by a restore", async () => {
    const { redis } = await freshRedis(0);
    const [first, second] = [clientsForMesh(redis, "first"), clientsForMesh(redis, "second")];
    await first.applier.apply([entry(1, [keyed("a")])]);
    const before = (await redis.keys("*")).sort();

    await expect(second.applier.apply([entry(2, [keyed("b")])])).rejects.toThrow(ForeignMeshData);
    const source = { index: 0, term: 0, content: [] };
    const options = { foundIndex: 1, leaderTerm: 1, signal: neverAborted };
    await expect(second.restorer.restore(source, options)).rejects.toThrow(
      "hold the data of another mesh (first)",
    );

    expect((await redis.keys("*")).sort()).toEqual(before);
    await first.applier.apply([entry(2, [keyed("c")])]);
  });

  it("is restored if this mesh supersedes it, because the logs may have diverged", async () => {
    const reference = await freshRedis(0);
    await reference.log.applier.apply([entry(1, [keyed("a")])]);
    const pieces = await snapshotOf(reference);
    await reference.log.applier.apply([entry(2, [keyed("c")])]);
    const other = await freshRedis(1);
    await clientsForMesh(other.redis, "old").applier.apply([
      entry(1, [keyed("a")]),
      entry(2, [keyed("b")]),
      entry(3, [assign(["a"])]),
    ]);

    const { applier, restorer } = clientsForMesh(other.redis, "new", ["older", "old"]);
    const foundIndex = await applier.appliedIndex();
    expect(foundIndex).toBe(PARTIALLY_UPDATED);
    await expect(applier.apply([entry(4, [keyed("d")])])).rejects.toMatchObject({
      applied: PARTIALLY_UPDATED,
    });
    const source = { index: 1, term: 1, content: pieces };
    await restorer.restore(source, { foundIndex, leaderTerm: 9, signal: neverAborted });
    await applier.apply([entry(2, [keyed("c")])]);

    expect(await content(other)).toEqual(await content(reference));
    await expect(clientsForMesh(other.redis, "old").applier.appliedIndex()).resolves.toBe(2);
    const late = clientsForMesh(other.redis, "old").applier.apply([entry(3, [assign(["a"])])]);
    await expect(late).rejects.toThrow(ForeignMeshData);
  });
});
