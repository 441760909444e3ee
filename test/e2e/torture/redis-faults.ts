// Defines the Redis faults of a torture run, for a single server that `up` starts or a group with sentinels.
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import type { Prng } from "../../simulation/raft/prng.js";

export const REDIS_FAULTS = ["kill-redis", "freeze-redis", "flush-redis", "wipe-redis"] as const;
/** These faults need a group, so that a replica can take over. */
export const GROUP_FAULTS = ["fail-over-redis", "promote-replica", "stale-primary"] as const;

export type GroupFault = (typeof GROUP_FAULTS)[number];
export type RedisFault = (typeof REDIS_FAULTS)[number] | GroupFault;

export const FREEZE_MS = { min: 500, max: 6_000 };

/** Counts failovers and how far the new primary lagged. */
export interface Failovers {
  /** All failovers, whatever their cause. */
  readonly promotions: number;
  /** Failovers from `fail-over-redis` in which both servers' applied indexes were measured. */
  readonly compared: number;
  /** Number of those in which the new primary lacked entries that the old one had. */
  readonly lacking: number;
  /** Largest number of log entries that a new primary lacked. */
  readonly mostLacking: number;
}

/** A Redis that faults can be injected into. */
export interface TorturedRedis {
  /** Injects a fault, and resolves once it is lifted. Redis may still be recovering. */
  injectFault(fault: RedisFault): Promise<void>;
  /** Whether the fault may lose data, such as task outcomes that only Redis held. */
  mayLoseData(fault: RedisFault): boolean;
  /** Resolves once Redis has recovered from all faults. */
  waitUntilHealthy(): Promise<void>;
  failovers(): Promise<Failovers | undefined>;
}

export function isGroupFault(fault: string): fault is GroupFault {
  return (GROUP_FAULTS as readonly string[]).includes(fault);
}

export function sleepWithin(random: Prng, { min, max }: typeof FREEZE_MS): Promise<void> {
  return sleep(random.between(min, max));
}

/** @throws Error if Redis is already down */
export async function flush(url: string): Promise<void> {
  const redis = new Redis(url, {
    lazyConnect: true,
    maxRetriesPerRequest: 0,
    retryStrategy: () => null,
  });
  redis.on("error", () => undefined);
  try {
    await redis.connect();
    await redis.flushall();
  } finally {
    redis.disconnect();
  }
}
