// Derives the queue leader's settings from the configuration.
import { wireLimits } from "../../contract/resources/queue.js";
import { longLeaseMs, shortLeaseMs } from "../../platform/config/worker-schema.js";
import type { Config } from "../../platform/config/schema.js";
import type { BalancerSettings } from "../../queue/balancing/policies.js";
import { BackoffType } from "../../gen/mesh/v1/task.js";
import type { LeaderSettings } from "../../queue/leader/leader.js";
import { maxBodyBytes, maxJobDataBytes } from "../../platform/config/scheduling-schema.js";

export function leaderSettings(config: Config): LeaderSettings {
  const { raft, retries, worker, limits, tasks, retention, queue, queues, balancer } = config;
  const { type, delayMs, maxMs, jitter } = retries.backoff;
  return {
    leaseMs: shortLeaseMs(worker),
    longLeaseMs: longLeaseMs(worker),
    prefetch: worker.prefetch,
    // A partitioned leader notices within two election timeouts, and grants no leases after that.
    handoverMs: 2 * raft.electionTicks * raft.tickMs,
    losses: {
      maxLosses: retries.maxLosses,
      maxLapses: retries.maxLapses,
      ...retries.lossDelay,
    },
    acceptUnknownTypes: tasks.acceptUnknownTypes,
    retention,
    agingMs: queue.agingMs,
    balancer: balancerSettings(balancer),
    queues: new Map(
      Object.entries(queues).map(([name, queueConfig]) => [name, wireLimits(queueConfig)]),
    ),
    maxUnappliedBytes: limits.unappliedBytes,
    defaults: {
      maxAttempts: retries.maxAttempts,
      backoff: {
        type: type === "fixed" ? BackoffType.FIXED : BackoffType.EXPONENTIAL,
        delayMs,
        maxMs,
        jitter,
      },
      maxDataBytes: maxBodyBytes(limits),
      maxLargeDataBytes: maxJobDataBytes(limits),
    },
  };
}

function balancerSettings({ policy, weights, affinity }: Config["balancer"]): BalancerSettings {
  const labelsByType = new Map<string, string[]>();
  for (const [type, label] of affinity.map(splitPair)) {
    const labels = labelsByType.get(type);
    if (labels === undefined) labelsByType.set(type, [label]);
    else labels.push(label);
  }
  const weightByName = new Map(weights.map(splitPair).map(([name, text]) => [name, Number(text)]));
  return { policy, weights: weightByName, affinity: labelsByType };
}

/** Splits NAME=VALUE at the last equals sign, which a task type may contain but a value may not. */
function splitPair(text: string): [name: string, value: string] {
  const index = text.lastIndexOf("=");
  return [text.slice(0, index), text.slice(index + 1)];
}
