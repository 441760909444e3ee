// A leader and two workers pass tasks over the simulator's network, under freezes, cuts and delays.
// Leases and fences are above Raft, so the log is reduced to a counter.
import { keepaliveIntervalMs } from "../../src/worker/agent/lease.js";
import { EventQueue, US_PER_MS, US_PER_S } from "../../test/simulation/raft/event-queue.js";
import {
  HEALTHY_NETWORK,
  Network,
  type NetworkConditions,
} from "../../test/simulation/raft/network.js";
import { Prng } from "../../test/simulation/raft/prng.js";
import { PropertyViolation } from "../check/properties.js";
import { oneOf } from "../simulator/world.js";
import { SimLeader } from "./ownership-leader.js";
import { SimWorker } from "./ownership-worker.js";
import { LEADER, LEASE_MS, type Packet, type World } from "./ownership-world.js";
import { planRun, type Run, seeds } from "../check/run.js";

const FAULT_PHASE_US = 30 * US_PER_S;
const HEALED_PHASE_US = 20 * US_PER_S;
const FAULT_INTERVAL_US = 2 * US_PER_S;
const MAX_FAULT_MS = 3 * LEASE_MS;
const CHECK_INTERVAL_US = 50 * US_PER_MS;

const BAD_NETWORK: NetworkConditions = {
  ...HEALTHY_NETWORK,
  lossProbability: 0.05,
  duplicateProbability: 0.1,
  stragglerProbability: 0.15,
  meanStragglerDelayUs: 500 * US_PER_MS,
};

export function runs(): Run[] {
  return seeds(1, 100).map(ownershipRun);
}

function ownershipRun(seed: number): Run {
  const faultSlots = seeds(1, FAULT_PHASE_US / FAULT_INTERVAL_US - 1);
  return planRun(faultSlots, (slots, recorder) => {
    const prng = new Prng(seed);
    const events = new EventQueue();
    const network = new Network<Packet>(events, prng.fork("network"), (from, to, packet) => {
      if (to === LEADER) leader.receive(from, packet);
      else workers.find(({ id }) => id === to)?.receive(packet);
    });
    const world: World = {
      events,
      prng,
      recorder,
      send: (from, to, packet) => network.send(from, to, packet),
    };
    const workers = ["w1", "w2"].map((id) => new SimWorker(id, world));
    const leader = new SimLeader(workers, world);
    events.every(CHECK_INTERVAL_US, () => leader.checkWorkers());
    for (const worker of workers) {
      events.every(keepaliveIntervalMs(LEASE_MS) * US_PER_MS, () => worker.heartbeat());
    }
    for (const slot of slots) {
      // Each fault has its own random stream, so that removing one leaves the others unchanged.
      const faultWorld = { ...world, prng: new Prng(seed).fork(`fault ${slot}`) };
      events.after(slot * FAULT_INTERVAL_US, () =>
        injectFault(oneOf(faultWorld.prng, workers), network, faultWorld),
      );
    }
    recorder.subject = {
      nowMs: () => events.now / US_PER_MS,
      views: () => [
        { id: LEADER, condition: "up", state: leader.state },
        ...workers.map(
          ({ id, isFrozen, state }) =>
            ({ id, condition: isFrozen ? "frozen" : "up", state }) as const,
        ),
      ],
    };

    network.conditions = BAD_NETWORK;
    while (events.runNext(FAULT_PHASE_US));
    network.conditions = HEALTHY_NETWORK;
    const completedBefore = leader.completed;
    while (events.runNext(FAULT_PHASE_US + HEALED_PHASE_US));
    if (leader.completed === completedBefore) {
      throw new PropertyViolation("liveness", "no task completed on a healthy network");
    }
  });
}

function injectFault(worker: SimWorker, network: Network<Packet>, world: World): void {
  const { events, prng, recorder } = world;
  const durationMs = prng.between(1, MAX_FAULT_MS);
  const fault = prng.pick(["freeze", "revoke", "cut-out", "cut-in"] as const);
  if (fault === "freeze") worker.freeze(durationMs * US_PER_MS);
  else if (fault === "revoke") worker.revoke();
  else {
    const [from, to] = fault === "cut-out" ? [worker.id, LEADER] : [LEADER, worker.id];
    recorder.add("fault", "", `the link from ${from} to ${to} fails for ${durationMs} ms`);
    events.after(durationMs * US_PER_MS, network.cut(from, to));
  }
}
