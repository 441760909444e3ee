// Tests that the Redis of a recovered machine becomes the primary of the machines that join it.
import { rmSync } from "node:fs";
import { expect, test } from "vitest";
import { setRedisRole } from "../../../../src/cli/commands/cluster/recovery-redis.js";
import { createMachines, expectWorking, POLL, startAll } from "./machines.js";

test("a lone survivor leads a stale former primary, and a group that formed without it", async (context) => {
  const { machines } = await createMachines(context, 3);
  const [former, other, survivor] = machines;
  await startAll(machines);
  await former.redis("SET", "key", "old");
  await expect.poll(() => survivor.redis("GET", "key"), POLL).toBe("old");
  await Promise.all([former.kill(), other.kill()]);
  await survivor.stop();

  await setRedisRole(survivor.config, "primary");
  await startAll([survivor]);

  expect(await survivor.redis("GETSET", "key", "recovered")).toBe("old");
  await former.start();
  await expectWorking([survivor, former]);
  expect(await former.redis("GET", "key")).toBe("recovered");

  await Promise.all([former.kill(), survivor.kill()]);
  for (const { config } of [former, other]) rmSync(config.nodes.dataDir, { recursive: true });
  await setRedisRole(survivor.config, "primary");
  await startAll([former, other]);
  await survivor.start();

  await expectWorking(machines);
  for (const machine of [former, other])
    expect(await machine.info("master_host")).toBe(survivor.host);
});
