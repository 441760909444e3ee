// Runs a Redis primary, a replica and three sentinels. The sentinels promote the replica if the primary fails,
// and make a returning server a replica of the new primary.
import { RedisServer, type RedisServerOptions } from "./redis-server.js";
import { waitFor } from "./wait-for.js";

const NAME = "tasks";
const SENTINELS = 3;
const QUORUM = 2;
const DOWN_AFTER_MS = 500;
const FAILOVER_TIMEOUT_MS = 5_000;
/**
 * Shortens the sentinels' polling and gossip periods, which default to seconds. A returning primary keeps its
 * role for four times the last period.
 */
const PERIODS = ["INFO-PERIOD", 500, "PING-PERIOD", 200, "PUBLISH-PERIOD", 500] as const;
/** A sentinel that stalls for 2 s makes no decisions for 30 s. */
const HEALTHY_TIMEOUT_MS = 120_000;

/** Server arguments that do not depend on the password. */
const SERVER_ARGS = ["--repl-diskless-sync-delay", "0"];

export type RedisGroupOptions = Pick<RedisServerOptions, "password" | "tls">;

export class RedisGroup {
  readonly #sentinels: readonly RedisServer[];
  readonly #options: RedisGroupOptions;
  private constructor(
    /** The initial primary. */
    readonly first: RedisServer,
    /** The initial replica. */
    readonly second: RedisServer,
    sentinels: readonly RedisServer[],
    options: RedisGroupOptions,
  ) {
    this.#sentinels = sentinels;
    this.#options = options;
  }

  /** Resolves when every sentinel knows the others and the replica. */
  static async start(options: RedisGroupOptions = {}): Promise<RedisGroup> {
    const { password, tls } = options;
    const tlsOption = tls === undefined ? {} : { tls };
    const args = password === undefined ? SERVER_ARGS : [...SERVER_ARGS, "--masterauth", password];
    const server = { appendOnly: true, args, ...options };
    const [first, second] = await Promise.all([
      RedisServer.start(server),
      RedisServer.start(server),
    ]);
    // Not a startup argument, because after a restart the server could become a replica of its own replica.
    await second.withClient((client) => client.replicaof("127.0.0.1", first.port));
    const sentinel = [
      `sentinel monitor ${NAME} 127.0.0.1 ${first.port} ${QUORUM}`,
      `sentinel down-after-milliseconds ${NAME} ${DOWN_AFTER_MS}`,
      `sentinel failover-timeout ${NAME} ${FAILOVER_TIMEOUT_MS}`,
      ...(password === undefined ? [] : [`sentinel auth-pass ${NAME} ${password}`]),
    ];
    const sentinels = await Promise.all(
      Array.from({ length: SENTINELS }, () => RedisServer.start({ sentinel, ...tlsOption })),
    );
    for (const one of sentinels) await shortenPeriods(one);
    const group = new RedisGroup(first, second, sentinels, options);
    try {
      await group.waitUntilHealthy();
    } catch (error) {
      await group.stop();
      throw error;
    }
    return group;
  }

  /** The `redis` section of the configuration. */
  get settings(): Readonly<Record<string, unknown>> {
    const sentinels = this.#sentinels.map(({ port }) => `127.0.0.1:${port}`);
    const { password, tls } = this.#options;
    const passwordOption = password === undefined ? {} : { password };
    return {
      sentinels,
      name: NAME,
      ...passwordOption,
      ...(tls === undefined ? {} : { tls: true, ...tls }),
    };
  }

  /** Returns the primary once all sentinels agree on it. */
  async primary(): Promise<RedisServer> {
    return waitFor("the sentinels agree on a primary", async () => {
      const [port, ...others] = await Promise.all(this.#sentinels.map((one) => primaryPortOf(one)));
      if (others.some((other) => other !== port)) return false;
      return [this.first, this.second].find((server) => server.port === port);
    });
  }

  otherThan(server: RedisServer): RedisServer {
    return server === this.first ? this.second : this.first;
  }

  /** Disconnects the replica from the primary and freezes it until it is thawed. */
  async detachReplica(): Promise<void> {
    const primary = await this.primary();
    this.otherThan(primary).freeze();
    await primary.withClient((client) => client.call("CLIENT", "KILL", "TYPE", "replica"));
  }

  freezeSentinels(): void {
    for (const sentinel of this.#sentinels) sentinel.freeze();
  }

  /** Forces a failover while the primary is alive. */
  async promote(): Promise<void> {
    const [sentinel] = this.#sentinels;
    await sentinel?.withClient((client) => client.call("SENTINEL", "FAILOVER", NAME));
  }

  /** Waits until the sentinels have made the server the primary. */
  async waitForPromotion(server = this.second): Promise<void> {
    await waitFor(
      "the replica is the primary",
      async () => {
        const primaryPorts = await Promise.all(this.#sentinels.map((one) => primaryPortOf(one)));
        if (primaryPorts.some((port) => port !== server.port)) return false;
        const [role] = await server.withClient((client) => client.role());
        return role === "master";
      },
      HEALTHY_TIMEOUT_MS,
    );
  }

  /** Returns the number of failovers, whatever their cause. */
  async promotions(): Promise<number> {
    const views = await Promise.all(this.#sentinels.map((one) => sentinelView(one)));
    return Math.max(...views.map(({ epoch }) => epoch));
  }

  /**
   * Waits until the group has a primary and a connected replica, and every sentinel knows both and the other
   * sentinels.
   */
  async waitUntilHealthy(): Promise<void> {
    await waitFor(
      "the group is healthy",
      async () => {
        const views = await Promise.all(this.#sentinels.map((one) => sentinelView(one)));
        const primary = await this.primary();
        const [role] = await primary.withClient((client) => client.role());
        const [, , port, link] = await this.otherThan(primary).withClient((client) =>
          client.role(),
        );
        if (role !== "master" || port !== primary.port || link !== "connected") return false;
        return views.every(
          ({ sentinels, roles }) =>
            sentinels === SENTINELS - 1 && roles.join() === "master/master,slave/slave",
        );
      },
      HEALTHY_TIMEOUT_MS,
    );
  }

  async stop(): Promise<void> {
    await Promise.all([...this.#sentinels, this.first, this.second].map((one) => one.stop()));
  }
}

/** Older servers lack SENTINEL DEBUG, in which case everything takes a few seconds longer. */
async function shortenPeriods(sentinel: RedisServer): Promise<void> {
  await sentinel
    .withClient((client) => client.call("SENTINEL", "DEBUG", ...PERIODS))
    .catch(() => undefined);
}

async function sentinelView(sentinel: RedisServer) {
  const [primary, replicas] = await sentinel.withClient((client) =>
    Promise.all([
      client.call("SENTINEL", "MASTER", NAME),
      client.call("SENTINEL", "REPLICAS", NAME),
    ]),
  );
  const fields = fieldsOf(primary);
  return {
    sentinels: Number(fields.get("num-other-sentinels")),
    epoch: Number(fields.get("config-epoch")),
    // Each server's role according to the sentinel, and as the server last reported it. A sentinel that has not
    // seen a replica confirm its role reconfigures it, even if it has since become the primary.
    roles: [fields, ...(replicas as unknown[]).map(fieldsOf)].map(
      (one) => `${one.get("flags")}/${one.get("role-reported")}`,
    ),
  };
}

function fieldsOf(reply: unknown): ReadonlyMap<string, string> {
  const fields = new Map<string, string>();
  const flat = reply as string[];
  for (let index = 0; index + 1 < flat.length; index += 2)
    fields.set(flat[index] ?? "", flat[index + 1] ?? "");
  return fields;
}

async function primaryPortOf(sentinel: RedisServer): Promise<number> {
  const reply = await sentinel.withClient((client) =>
    client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME),
  );
  return Number((reply as string[])[1]);
}
