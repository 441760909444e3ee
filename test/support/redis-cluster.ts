// A real Redis Cluster for tests: three shards, each with a primary and a replica.
import { keyPrefix } from "../../src/platform/redis/endpoint.js";
import { freePort, RedisServer } from "./redis-server.js";
import { waitFor } from "./wait-for.js";

const SHARDS = 3;
const SLOTS = 16_384;

export class RedisCluster {
  private constructor(readonly servers: readonly RedisServer[]) {}

  static async start(): Promise<RedisCluster> {
    const servers: RedisServer[] = [];
    try {
      for (let i = 0; i < 2 * SHARDS; i++) {
        const busPort = await freePort();
        const server = await RedisServer.start({
          args: [
            ...["--cluster-enabled", "yes", "--cluster-port", String(busPort)],
            // Tests trigger failovers themselves; a stalled machine must not.
            ...["--cluster-replica-no-failover", "yes", "--cluster-allow-replica-migration", "no"],
            ...["--repl-diskless-sync-delay", "0", "--cluster-node-timeout", "3000"],
          ],
        });
        servers.push(server);
        await command(server, "SET-CONFIG-EPOCH", i + 1);
        for (const other of servers.slice(0, -1)) {
          await command(other, "MEET", "127.0.0.1", server.port, busPort);
        }
      }
      const cluster = new RedisCluster(servers);
      await cluster.#assignSlots();
      return cluster;
    } catch (error) {
      await new RedisCluster(servers).stop();
      throw error;
    }
  }

  /** The server that started as the primary of a shard. */
  primary(shard: number): RedisServer {
    const server = this.servers[shard];
    if (server === undefined) throw new Error(`no server ${shard}`);
    return server;
  }

  replica(shard: number): RedisServer {
    return this.primary(SHARDS + shard);
  }

  /** A mesh name whose slot starts on the given shard. */
  async meshNameOn(shard: number): Promise<string> {
    for (let i = 0; ; i++) {
      const slot = await slotOf(this.primary(shard), `mesh-${i}`);
      if (Math.floor((slot * SHARDS) / SLOTS) === shard) return `mesh-${i}`;
    }
  }

  /** Migrates a mesh's slot as `redis-cli --cluster reshard` does, pausing with half of the keys moved. */
  async migrate(
    mesh: string,
    from: RedisServer,
    to: RedisServer,
    halfway: () => Promise<void>,
  ): Promise<void> {
    const slot = await slotOf(from, mesh);
    const target = String(await command(to, "MYID"));
    const move = async (count: number): Promise<void> => {
      const keys = (await command(from, "GETKEYSINSLOT", slot, count)) as string[];
      const args = ["127.0.0.1", to.port, "", 0, 30_000, "KEYS", ...keys];
      await from.withClient((client) => client.call("MIGRATE", args));
    };
    await command(to, "SETSLOT", slot, "IMPORTING", String(await command(from, "MYID")));
    await command(from, "SETSLOT", slot, "MIGRATING", target);
    const count = await keyCount(from, mesh);
    await move(Math.ceil(count / 2));
    await halfway();
    await move(count);
    for (const server of [to, from]) await command(server, "SETSLOT", slot, "NODE", target);
  }

  async stop(): Promise<void> {
    // A graceful shutdown would wait for the replicas.
    await Promise.all(this.servers.map((server) => server.kill()));
    await Promise.all(this.servers.map((server) => server.stop()));
  }

  async #assignSlots(): Promise<void> {
    const firstSlot = (shard: number): number => Math.ceil((shard * SLOTS) / SHARDS);
    for (let shard = 0; shard < SHARDS; shard++) {
      await command(
        this.primary(shard),
        "ADDSLOTSRANGE",
        firstSlot(shard),
        firstSlot(shard + 1) - 1,
      );
      const id = String(await command(this.primary(shard), "MYID"));
      await waitFor("the replica knows its primary", () =>
        command(this.replica(shard), "REPLICATE", id),
      );
    }
    for (const server of this.servers) {
      await waitFor("the cluster is ready", async () => {
        const replication = await server.withClient((client) => client.info("replication"));
        const state = String(await command(server, "INFO"));
        return state.includes("cluster_state:ok") && !replication.includes("link_status:down");
      });
    }
  }
}

/** How many keys of a mesh a server holds. */
export async function keyCount(server: RedisServer, mesh: string): Promise<number> {
  return Number(await command(server, "COUNTKEYSINSLOT", await slotOf(server, mesh)));
}

async function slotOf(server: RedisServer, mesh: string): Promise<number> {
  return Number(await command(server, "KEYSLOT", keyPrefix(mesh)));
}

function command(server: RedisServer, ...args: (string | number)[]): Promise<unknown> {
  return server.withClient((client) => client.call("CLUSTER", args));
}
