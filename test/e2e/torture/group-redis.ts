// Injects faults into the current primary of a Redis group. A killed server restarts with its data, and acts as
// a primary until the sentinels demote it.
import { configSchema } from "../../../src/platform/config/schema.js";
import type { Prng } from "../../simulation/raft/prng.js";
import type { RedisGroup } from "../../support/redis-group.js";
import type { RedisServer } from "../../support/redis-server.js";
import { replicationStateOf } from "../../support/redis-replication.js";
import { waitFor } from "../../support/wait-for.js";
import {
  type Failovers,
  flush,
  FREEZE_MS,
  sleepWithin,
  type RedisFault,
  type TorturedRedis,
} from "./redis-faults.js";

/** Probability that the replica is disconnected before a failover, and for how long. */
const LAG_PROBABILITY = 0.75;
const LAG_MS = { min: 50, max: 2_000 };
/** How long a server stays down. After about a second, the replica takes over. */
const DOWN_MS = { min: 0, max: 1_500 };
/** How long the old primary stays unavailable after a failover. */
const UNAVAILABLE_MS = { min: 0, max: 2_000 };

/** The mesh name, which is part of the keys. */
const MESH = configSchema.parse({}).mesh;

export class GroupRedis implements TorturedRedis {
  readonly #group: RedisGroup;
  readonly #random: Prng;
  #compared = 0;
  #lagging = 0;
  #maxLag = 0;

  constructor(group: RedisGroup, random: Prng) {
    this.#group = group;
    this.#random = random;
  }

  async injectFault(fault: RedisFault): Promise<void> {
    // A failover needs a replica that is connected to the primary.
    await this.#group.waitUntilHealthy();
    const primary = await this.#group.primary();
    switch (fault) {
      case "kill-redis":
        await primary.kill();
        await sleepWithin(this.#random, DOWN_MS);
        return primary.restart();
      case "freeze-redis":
        primary.freeze();
        await sleepWithin(this.#random, FREEZE_MS);
        primary.thaw();
        return;
      case "flush-redis":
        return flush(primary.url);
      case "wipe-redis":
        await primary.kill();
        await sleepWithin(this.#random, DOWN_MS);
        return primary.restartEmpty();
      case "fail-over-redis":
        return this.#failOver(primary);
      case "promote-replica":
        await this.#group.promote();
        return this.#group.waitForPromotion(this.#group.otherThan(primary));
      case "stale-primary":
        return this.#makeStalePrimary(primary);
    }
  }

  /** Even a freeze can cause a failover and lose data. */
  mayLoseData(): boolean {
    return true;
  }

  waitUntilHealthy(): Promise<void> {
    return this.#group.waitUntilHealthy();
  }

  async failovers(): Promise<Failovers> {
    const [compared, lagging, maxLag] = [this.#compared, this.#lagging, this.#maxLag];
    return {
      promotions: await this.#group.promotions(),
      compared,
      lacking: lagging,
      mostLacking: maxLag,
    };
  }

  async #failOver(primary: RedisServer): Promise<void> {
    const replica = this.#group.otherThan(primary);
    let appliedIndex = 0;
    await this.#withReplicaBehind(replica, async () => {
      // A lower bound, because it may apply more before it is killed.
      ({ appliedIndex } = await replicationStateOf(primary, MESH));
      await primary.kill();
    });
    await this.#measureLag(appliedIndex, replica);
    await this.#group.waitForPromotion(replica);
    await sleepWithin(this.#random, UNAVAILABLE_MS);
    await primary.restart();
  }

  /**
   * Freezes the primary through a failover. It then processes its buffered commands, still acting as the
   * primary.
   */
  async #makeStalePrimary(primary: RedisServer): Promise<void> {
    const replica = this.#group.otherThan(primary);
    await this.#withReplicaBehind(replica, () => primary.freeze());
    try {
      await this.#group.waitForPromotion(replica);
      await sleepWithin(this.#random, UNAVAILABLE_MS);
    } finally {
      primary.thaw();
    }
  }

  /** Calls `takeDown` to take the primary down, usually after the replica has missed its latest writes. */
  async #withReplicaBehind(
    replica: RedisServer,
    takeDown: () => Promise<void> | void,
  ): Promise<void> {
    try {
      if (this.#random.chance(LAG_PROBABILITY)) {
        await this.#group.detachReplica();
        await sleepWithin(this.#random, LAG_MS);
      }
      await takeDown();
    } finally {
      replica.thaw();
    }
  }

  /**
   * Records how far the replica lagged. It can be measured only before promotion, after which it is written to
   * again.
   */
  async #measureLag(appliedIndex: number, replica: RedisServer): Promise<void> {
    const replicaState = await waitFor("the replica has lost its link to the primary", async () => {
      const state = await replicationStateOf(replica, MESH);
      return state.link !== "connected" && state;
    });
    if (replicaState.role === "master") return;
    this.#compared += 1;
    if (replicaState.appliedIndex >= appliedIndex) return;
    this.#lagging += 1;
    this.#maxLag = Math.max(this.#maxLag, appliedIndex - replicaState.appliedIndex);
  }
}
