// Injects faults into the current primary of a Redis group. A killed server restarts with its data, and acts as
// a primary until the sentinels demote it.
import { configSchema } from "../../src/platform/config/schema.js";
import type { Prng } from "../simulation/prng.js";
import type { RedisGroup } from "../support/redis-group.js";
import type { RedisServer } from "../support/redis-server.js";
import { standingOf } from "../support/redis-standing.js";
import { waitFor } from "../support/wait-for.js";
import {
  type Failovers,
  flush,
  FREEZE_MS,
  pauseWithin,
  type RedisFault,
  type TorturedRedis,
} from "./redis-faults.js";

/** Probability that the replica is disconnected before a failover, and for how long. */
const LAG_CHANCE = 0.75;
const LAG_MS = { min: 50, max: 2_000 };
/** How long a server stays down. After about a second, the replica takes over. */
const DOWN_MS = { min: 0, max: 1_500 };
/** How long the old primary stays unavailable after a failover. */
const AWAY_MS = { min: 0, max: 2_000 };

/** The mesh name, which is part of the keys. */
const MESH = configSchema.parse({}).mesh;

export class GroupRedis implements TorturedRedis {
  readonly #group: RedisGroup;
  readonly #random: Prng;
  #compared = 0;
  #lacking = 0;
  #mostLacking = 0;

  constructor(group: RedisGroup, random: Prng) {
    this.#group = group;
    this.#random = random;
  }

  async injectFault(fault: RedisFault): Promise<void> {
    // A failover needs a replica that is connected to the primary.
    await this.#group.whole();
    const primary = await this.#group.primary();
    switch (fault) {
      case "kill-redis":
        await primary.kill();
        await pauseWithin(this.#random, DOWN_MS);
        return primary.restart();
      case "freeze-redis":
        primary.freeze();
        await pauseWithin(this.#random, FREEZE_MS);
        primary.thaw();
        return;
      case "flush-redis":
        return flush(primary.url);
      case "wipe-redis":
        await primary.kill();
        await pauseWithin(this.#random, DOWN_MS);
        return primary.loseAll();
      case "fail-over-redis":
        return this.#failOver(primary);
      case "promote-replica":
        await this.#group.promote();
        return this.#group.promoted(this.#group.otherThan(primary));
      case "stale-primary":
        return this.#leaveBehind(primary);
    }
  }

  /** Even a freeze can cause a failover and lose data. */
  mayLose(): boolean {
    return true;
  }

  whole(): Promise<void> {
    return this.#group.whole();
  }

  async failovers(): Promise<Failovers> {
    const [compared, lacking, mostLacking] = [this.#compared, this.#lacking, this.#mostLacking];
    return { promotions: await this.#group.promotions(), compared, lacking, mostLacking };
  }

  async #failOver(primary: RedisServer): Promise<void> {
    const replica = this.#group.otherThan(primary);
    let appliedIndex = 0;
    await this.#withReplicaBehind(replica, async () => {
      // A lower bound, because it may apply more before it is killed.
      ({ appliedIndex } = await standingOf(primary, MESH));
      await primary.kill();
    });
    await this.#compare(appliedIndex, replica);
    await this.#group.promoted(replica);
    await pauseWithin(this.#random, AWAY_MS);
    await primary.restart();
  }

  /**
   * Freezes the primary through a failover. It then processes its buffered commands, still acting as the
   * primary.
   */
  async #leaveBehind(primary: RedisServer): Promise<void> {
    const replica = this.#group.otherThan(primary);
    await this.#withReplicaBehind(replica, () => primary.freeze());
    try {
      await this.#group.promoted(replica);
      await pauseWithin(this.#random, AWAY_MS);
    } finally {
      primary.thaw();
    }
  }

  /** Calls `end` to take the primary down, usually after the replica has missed its latest writes. */
  async #withReplicaBehind(replica: RedisServer, end: () => Promise<void> | void): Promise<void> {
    try {
      if (this.#random.chance(LAG_CHANCE)) {
        await this.#group.detachReplica();
        await pauseWithin(this.#random, LAG_MS);
      }
      await end();
    } finally {
      replica.thaw();
    }
  }

  /**
   * Records how far the replica lagged. It can be measured only before promotion, after which it is written to
   * again.
   */
  async #compare(appliedIndex: number, replica: RedisServer): Promise<void> {
    const found = await waitFor("the replica has lost its link to the primary", async () => {
      const standing = await standingOf(replica, MESH);
      return standing.link !== "connected" && standing;
    });
    if (found.role === "master") return;
    this.#compared += 1;
    if (found.appliedIndex >= appliedIndex) return;
    this.#lacking += 1;
    this.#mostLacking = Math.max(this.#mostLacking, appliedIndex - found.appliedIndex);
  }
}
