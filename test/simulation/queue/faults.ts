// The faults of the leader and Redis. Each waits for a point inside the next operation that reaches it.
import type { Prng } from "../raft/prng.js";
import { copyDatabase } from "./lockstep-redis.js";
import { loseKey } from "./lost-keys.js";
import { POINTS } from "./mesh.js";
import { action, type Actions, oneOf } from "./workload/action.js";
import type { World } from "./world.js";

/** Runs with time frozen. The fault lasts for `forMs`. */
type Fault = (world: World, forMs: number, random: Prng) => Promise<void> | void;

function disconnect({ mesh, time }: World, forMs: number): void {
  for (const connection of mesh.connections) connection.disconnect(forMs);
  time.after(forMs, () => mesh.leader?.redisConnected());
}

const FAULTS: Record<string, Fault> = {
  changeLeader: async ({ mesh, time }, forMs, random) => {
    if (mesh.leader === undefined) return;
    await mesh.depose(random.below(3));
    time.after(forMs, () => mesh.elect());
  },
  // A worker stays on the old leader's side of a partition, so the new leader never hears from it.
  partition: (world, forMs, random) => {
    world.track("partition", oneOf(random, ...world.workers).disconnect(forMs + 2_000));
    return FAULTS["changeLeader"]?.(world, forMs, random);
  },
  loseReply: ({ mesh }) => mesh.connections.at(-1)?.disconnect(0),
  loseRead: ({ mesh }) => mesh.reads.disconnect(0),
  stallReply: ({ mesh }, forMs) => mesh.connections.at(-1)?.stallReplies(forMs),
  stallRead: ({ mesh }, forMs) => mesh.reads.stallReplies(forMs),
  outage: disconnect,
  wipe: async (world, forMs) => {
    disconnect(world, forMs);
    await world.databases.primary.flushdb();
  },
  // Replication stops now, and the replica is promoted later.
  promoteStaleReplica: async (world, forMs) => {
    const { primary, replica } = world.databases;
    await copyDatabase(primary, replica);
    world.time.after(forMs, () => {
      disconnect(world, 5);
      return copyDatabase(replica, primary);
    });
  },
  // After a failover, the read connection still uses the old primary.
  readStaleReplica: async ({ mesh: { reads }, databases: { primary, replica }, time }, forMs) => {
    await copyDatabase(primary, replica);
    reads.server = replica;
    time.after(forMs, () => {
      reads.disconnect(1);
      reads.server = primary;
    });
  },
  loseKey: (world, _forMs, random) => loseKey(world, random),
  snapshot: (world, _forMs, random) =>
    world.track("snapshot", world.mesh.takeSnapshot(oneOf(random, 1, 3, 50))),
};

/** @param skips how often the fault lets its point pass */
export function arm(
  world: World,
  random: Prng,
  name: string,
  skips: number,
  point = oneOf(random, "committed", "written", ...POINTS),
): void {
  const forMs = oneOf(random, 1, 5, 5, 30, 30, 100, 300, 2_500);
  const inject = async (): Promise<void> => {
    world.note(`fault: ${name} at "${point}" for ${forMs} ms`);
    world.coverage.count(`fault ${name}`);
    world.coverage.count(`point ${point}`);
    world.disturb(forMs);
    await FAULTS[name]?.(world, forMs, random);
  };
  world.armed.push({ point, skips, inject });
}

export const FAULT_NAMES = Object.keys(FAULTS);
/** Adding one would change the traces of past bugs. */
const SERIES_FAULTS = FAULT_NAMES.filter((name) => name !== "loseKey");
const COMMON_FAULTS = ["snapshot", "changeLeader", "loseReply"];

export const FAULT_ACTIONS: Actions = {
  ...Object.fromEntries(
    FAULT_NAMES.map((name) => [
      name,
      action(COMMON_FAULTS.includes(name) ? 3 : 1, (world, random) => {
        arm(world, random, name, 0);
      }),
    ]),
  ),
  // These also hit the leader's follow-up work, and its recovery from the previous fault.
  faultSeries: action(4, (world, random) => {
    const names = [oneOf(random, ...COMMON_FAULTS), oneOf(random, ...SERIES_FAULTS)];
    for (let count = 0; count < 6; count += 1)
      arm(world, random, oneOf(random, ...names), random.below(4));
  }),
};
