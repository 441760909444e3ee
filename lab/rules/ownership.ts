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
import { Trace } from "../../test/simulation/raft/trace.js";
import { PropertyViolation } from "../check/properties.js";
import { SimLeader } from "./ownership-leader.js";
import { SimWorker } from "./ownership-worker.js";
import { LEADER, LEASE_MS, type Packet, type World } from "./ownership-world.js";
import type { Run } from "../check/run.js";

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

export function ownershipRun(seed: number): Run {
  return (observer) => {
    const prng = new Prng(seed);
    const events = new EventQueue();
    const network = new Network<Packet>(events, prng.fork("network"), (from, to, packet) => {
      if (to === LEADER) leader.receive(from, packet);
      else workers.find(({ id }) => id === to)?.receive(packet);
    });
    const world: World = {
      events,
      prng,
      trace: new Trace(events, observer?.onLine),
      send: (from, to, packet) => network.send(from, to, packet),
      onEnter: (node) => observer?.onEnter(node),
    };
    const workers = ["w1", "w2"].map((id) => new SimWorker(id, world));
    const leader = new SimLeader(workers, world);
    every(events, CHECK_INTERVAL_US, () => leader.checkWorkers());
    for (const worker of workers) {
      every(events, keepaliveIntervalMs(LEASE_MS) * US_PER_MS, () => worker.heartbeat());
    }
    every(events, FAULT_INTERVAL_US, () => {
      const worker = prng.pick(workers);
      if (worker !== undefined && events.now < FAULT_PHASE_US) injectFault(worker, network, world);
    });

    network.conditions = BAD_NETWORK;
    while (events.runNext(FAULT_PHASE_US));
    network.conditions = HEALTHY_NETWORK;
    const completedBefore = leader.completed;
    while (events.runNext(FAULT_PHASE_US + HEALED_PHASE_US));
    if (leader.completed === completedBefore) {
      throw new PropertyViolation("liveness", "no task completed on a healthy network");
    }
  };
}

function injectFault(worker: SimWorker, network: Network<Packet>, world: World): void {
  const { events, prng, trace } = world;
  const durationMs = prng.between(1, MAX_FAULT_MS);
  const fault = prng.pick(["freeze", "revoke", "cut-out", "cut-in"] as const);
  if (fault === "freeze") worker.freeze(durationMs * US_PER_MS);
  else if (fault === "revoke") worker.revoke();
  else {
    const [from, to] = fault === "cut-out" ? [worker.id, LEADER] : [LEADER, worker.id];
    trace.log("net", () => `the link from ${from} to ${to} fails for ${durationMs} ms`);
    events.after(durationMs * US_PER_MS, network.cut(from, to));
  }
}

function every(events: EventQueue, intervalUs: number, action: () => void): void {
  events.after(intervalUs, () => {
    action();
    every(events, intervalUs, action);
  });
}
