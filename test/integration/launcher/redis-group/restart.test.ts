// Tests that a clean restart of a machine's Redis copies nothing, and which files a start loads.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync, truncateSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { expect, onTestFinished, test } from "vitest";
import { withRedis } from "../../../../src/cli/commands/cluster/recovery-redis.js";
import { socketEndpoint } from "../../../../src/launcher/redis/control-socket.js";
import { hasCurrentDump, recordDump } from "../../../../src/launcher/redis/data-files.js";
import { connectRedis } from "../../../../src/node/recovery/redis-evidence.js";
import { withClient } from "../../../../src/platform/redis/sentinel.js";
import { createMachines, expectWorking, type Machine, POLL, startAll } from "./machines.js";

const WRITE_EVERY_MS = 20;

const logOf = (machine: Machine): string =>
  readFileSync(path.join(machine.redisFolder, "redis.log"), "utf8");
const dumpOf = (machine: Machine): string => path.join(machine.redisFolder, "dump.rdb");

async function fullSyncsOf(machines: readonly Machine[]): Promise<number[]> {
  return Promise.all(machines.map(async (machine) => Number(await machine.info("sync_full"))));
}

/** Keeps writing to whichever Redis accepts it. The returned function stops, and counts the acknowledged writes. */
function keepWriting(machines: readonly Machine[]): () => Promise<number> {
  const abort = new AbortController();
  onTestFinished(() => abort.abort());
  const writers = machines.map(async (machine) => {
    let acknowledged = 0;
    while (!abort.signal.aborted) {
      acknowledged += await machine.redis("INCR", "count").then(
        () => 1,
        () => 0,
      );
      await sleep(WRITE_EVERY_MS);
    }
    return acknowledged;
  });
  return async () => {
    abort.abort();
    return (await Promise.all(writers)).reduce((sum, count) => sum + count);
  };
}

async function expectSettled(machines: readonly Machine[]): Promise<void> {
  await expectWorking(machines);
  for (const machine of machines) {
    const state = async () => [
      await machine.info("aof_enabled"),
      await machine.info("aof_rewrite_in_progress"),
      existsSync(dumpOf(machine)),
    ];
    await expect.poll(state, POLL).toEqual(["1", "0", false]);
  }
}

test("clean restarts copy nothing and lose no write, and a crashed replica loads nothing", async (context) => {
  const { machines } = await createMachines(context, 3);
  const [first, second] = machines;
  await startAll(machines);
  const stopWriting = keepWriting(machines);

  await first.stop();
  await first.start();
  await expectWorking(machines);
  expect(await fullSyncsOf(machines)).toEqual([0, 0, 0]);
  await second.stop();
  await second.start();
  await expectSettled(machines);

  const acknowledged = await stopWriting();
  expect(first.lines.join()).toContain("handed the Redis primary over");
  expect(await fullSyncsOf(machines)).toEqual([0, 0, 0]);
  await expect
    .poll(async () => Number(await first.redis("GET", "count")), POLL)
    .toBeGreaterThanOrEqual(acknowledged);

  await Promise.all(machines.map((machine) => machine.stop()));
  await startAll(machines);
  await expectSettled(machines);

  // The primary of Redis 6 does not restore its position in the stream.
  if ((await first.info("redis_version"))?.startsWith("6.") === false) {
    expect(await fullSyncsOf(machines)).toEqual([0, 0, 0]);
  }

  const replica = (await first.info("role")) === "slave" ? first : second;
  await replica.kill();
  await replica.start();
  await expectSettled(machines);

  expect(logOf(replica)).not.toContain("DB loaded from");
  expect(Number(await replica.redis("GET", "count"))).toBeGreaterThanOrEqual(acknowledged);
});

test("a primary is handed to a replica that its Sentinel has yet to discover", async (context) => {
  const { machines } = await createMachines(context, 2);
  const [primary, replica] = machines;
  // Sentinel lists the primary's replicas when it connects, and then every 10 s.
  await primary.start();
  const view = () => primary.member.sentinel.call((one) => one.call("SENTINEL", "MASTERS"));
  await expect.poll(() => view().then(String), POLL).toContain(await primary.info("run_id"));
  await replica.start();
  await expectWorking(machines);

  await primary.stop();

  expect(await replica.info("role")).toBe("master");
});

test("a start never depends on the dump, and never loads a stale one", async (context) => {
  const { machines } = await createMachines(context, 3);
  const [primary, replica] = machines;
  await startAll([primary, replica]);
  await primary.redis("SET", "key", "saved");
  await expect.poll(() => replica.redis("GET", "key"), POLL).toBe("saved");
  await expectSettled([primary, replica]);
  await Promise.all([primary.stop(), replica.stop()]);
  expect(await hasCurrentDump(primary.redisFolder)).toBe(true);

  // As a release that knows nothing of the dump would, this Redis changes only the append-only file.
  const plain = ["--dir", primary.redisFolder, "--appendonly", "yes", "--save", "", "--port", "0"];
  const socketPath = path.join(primary.redisFolder, "control.sock");
  const other = spawn(primary.program, [...plain, "--unixsocket", socketPath], { stdio: "ignore" });
  onTestFinished(() => void other.kill("SIGKILL"));
  const setNewer = () =>
    withClient(socketEndpoint(socketPath, undefined), 5_000, (redis) => redis.set("key", "newer"));
  await expect.poll(setNewer, POLL).toBe("OK");
  other.kill();
  await once(other, "exit");
  await primary.start();

  await expect.poll(() => primary.redis("GET", "key"), POLL).toBe("newer");
  await primary.kill();

  const recovered = await withRedis(replica.config, async (target) => {
    const redis = await connectRedis(target ?? expect.unreachable());
    return redis.get("key").finally(() => redis.disconnect());
  });
  expect(recovered).toBe("saved");

  truncateSync(dumpOf(replica), 20);
  await recordDump(replica.redisFolder);
  await replica.start();

  await expect.poll(() => replica.redis("GET", "key"), POLL).toBe("saved");
  expect(replica.lines.join()).toContain("could not load the dump");
});
