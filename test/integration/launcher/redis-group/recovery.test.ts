// Tests that machines with different primaries form one group again, as after a recovery.
import { rmSync } from "node:fs";
import { expect, test } from "vitest";
import { setRedisRole } from "../../../../src/cli/commands/cluster/recovery-redis.js";
import { createMachines, expectWorking, type Machine, POLL, startAll } from "./machines.js";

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

test("a Sentinel that has another primary in the same epoch rejoins the majority", async (context) => {
  const { machines } = await createMachines(context, 3);
  const [primary, replica, outvoted] = machines;
  await startAll(machines);
  const { name } = primary.member.placement.group;
  const sentinelOf =
    ({ member }: Machine) =>
    (command: string, ...args: (string | number)[]) =>
      member.sentinel.call((client) => client.call(command, ...args));
  /** Sends the message with which a Sentinel announces a failover. */
  const announce = async (from: Machine, to: Machine, promoted: Machine, epoch: number) => {
    const { sentinel, redis } = from.member.placement;
    const sender = [sentinel.host, sentinel.port, await sentinelOf(from)("SENTINEL", "MYID")];
    const hello = [...sender, epoch, name, promoted.host, redis.port, epoch].join();
    await sentinelOf(to)("PUBLISH", "__sentinel__:hello", hello);
  };
  const primaries = () =>
    Promise.all(
      machines.map(async (machine) => {
        const address = await sentinelOf(machine)("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name);
        return (address as string[])[0];
      }),
    );
  let epoch = 0;
  // A real message that arrives between these prevents the tie.
  const announceTie = async () => {
    epoch += 1;
    await Promise.all([
      announce(replica, primary, primary, epoch),
      announce(primary, replica, primary, epoch),
      announce(primary, outvoted, replica, epoch),
    ]);
    return primaries();
  };
  await expect.poll(announceTie, POLL).toEqual([primary.host, primary.host, replica.host]);

  await expect.poll(primaries, POLL).toEqual(machines.map(() => primary.host));

  await expectWorking(machines);
  expect(await outvoted.info("master_host")).toBe(primary.host);
});

test("a Sentinel that has met itself as a peer is restarted", async (context) => {
  const { machines } = await createMachines(context, 3);
  await startAll(machines);
  const { member } = machines[0];
  const { group, sentinel } = member.placement;
  const { primary } = await member.currentState();

  // A Sentinel sends this to itself while a peer still announces the address that it has taken over.
  const peers = await member.sentinel.call(async (client) => {
    const id = await client.call("SENTINEL", "MYID");
    const hello = [sentinel.host, sentinel.port, id, 0, group.name, primary.host, primary.port, 0];
    await client.publish("__sentinel__:hello", hello.join());
    return client.call("SENTINEL", "SENTINELS", group.name);
  });

  expect(peers).toHaveLength(3);
  await expectWorking(machines);
});
