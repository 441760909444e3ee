// Freezes the leader's machine under a steady load, and measures how long no task finishes.
import { setTimeout as sleep } from "node:timers/promises";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import type { Results } from "../measuring/results.js";
import type { Deployment, SteadyLoad } from "./deployment.js";
import { WORKLOADS } from "./workloads.js";

const CAP_SECONDS = 90;
/** A failover can stall more than once, so it is over only after `forMs` without a longer gap. */
const STEADY = { forMs: 10_000, maxGapMs: 1_000 };
const POLL_MS = 250;

export interface Leader {
  readonly name: string;
  /** All processes of its machine. */
  readonly pids: readonly number[];
}

export interface Cluster {
  leader(queue: string): Promise<Leader>;
  /** Returns once the cluster can lose a machine again. */
  recover(thawed: Leader): Promise<unknown>;
}

export interface Outage {
  readonly machine: string;
  readonly seconds: number | "capped";
  /** Excludes a call that is still blocked at the cap. */
  readonly failedCalls: number;
}

export async function freezeLeader(system: Deployment, cluster: Cluster): Promise<Outage> {
  const load = await system.startSteadyLoad();
  const leader = await cluster.leader(load.queue);
  const outage = await whileFrozen(leader, async () => {
    const seconds = await longestGapSeconds(load);
    await load.stop();
    return { machine: leader.name, seconds, failedCalls: load.failedCalls() };
  });
  await cluster.recover(leader);
  return outage;
}

export function describeOutage({ machine, seconds, failedCalls }: Outage): string {
  const gap =
    seconds === "capped"
      ? `capped, not recovered after ${CAP_SECONDS} s`
      : `no task finished for ${seconds.toFixed(1)} s`;
  return `froze ${machine}: ${gap}; failed calls: ${failedCalls}`;
}

export function addOutages(results: Results, system: string, outages: readonly Outage[]): void {
  const add = (metric: string, value: number) =>
    results.add(system, WORKLOADS.freeze, metric, value);
  const measured = outages.map(({ seconds }) => seconds).filter((one) => one !== "capped");
  const cappedRounds = outages.length - measured.length;
  // A median that omits the capped rounds would be too low.
  if (cappedRounds === 0) for (const one of measured) add("longest s with no task finished", one);
  add(`rounds capped at ${CAP_SECONDS} s`, cappedRounds);
  for (const { failedCalls } of outages) add("failed calls", failedCalls);
}

async function whileFrozen({ pids }: Leader, measure: () => Promise<Outage>): Promise<Outage> {
  // A frozen server cannot handle the SIGTERM that follows an interrupt.
  const freeze = { stop: () => Promise.resolve().then(() => signalAll(pids, "SIGCONT")) };
  stopOnInterrupt(freeze);
  try {
    signalAll(pids, "SIGSTOP");
    return await measure();
  } finally {
    await freeze.stop();
    cancelStopOnInterrupt(freeze);
  }
}

function signalAll(pids: readonly number[], signal: NodeJS.Signals): void {
  for (const pid of pids) {
    try {
      process.kill(pid, signal);
    } catch (error) {
      // A short-lived child, such as a Redis fork, may have exited.
      if ((error as NodeJS.ErrnoException).code !== "ESRCH") throw error;
    }
  }
}

async function longestGapSeconds(load: SteadyLoad): Promise<Outage["seconds"]> {
  const frozenAtMs = Date.now();
  for (;;) {
    await sleep(POLL_MS);
    const nowMs = Date.now();
    const gaps = [...load.finishTimesMs(), nowMs]
      .toSorted((a, b) => a - b)
      .map((endMs, at, timesMs) => ({ endMs, ms: endMs - (timesMs[at - 1] ?? endMs) }))
      .filter(({ endMs }) => endMs > frozenAtMs);
    const steadySinceMs = gaps.findLast(({ ms }) => ms > STEADY.maxGapMs)?.endMs ?? frozenAtMs;
    if (steadySinceMs - frozenAtMs > CAP_SECONDS * 1_000) return "capped";
    if (nowMs - steadySinceMs >= STEADY.forMs) return Math.max(...gaps.map(({ ms }) => ms)) / 1_000;
  }
}
