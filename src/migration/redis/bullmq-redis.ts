// The connection to BullMQ's Redis, which may be a cluster.
import type { Redis } from "ioredis";
import { createClient, setAddress } from "../../platform/redis/client.js";
import { clusterNodes, connectToShard } from "../../platform/redis/cluster.js";
import { errorCode, isErrorReply } from "../../platform/redis/error-reply.js";

export const REDIS_TIMEOUT_MS = 10_000;

export class BullRedis {
  readonly #url: string;
  readonly client: Redis;

  constructor(url: string) {
    this.#url = url;
    this.client = this.#createClient();
  }

  /**
   * Connects to the primary that serves the queue. In a cluster, BullMQ keeps all keys of a queue in one slot.
   */
  connect(keyPrefix: string): Promise<void> {
    return connectToShard(this.client, keyPrefix);
  }

  /**
   * Returns CLIENT LIST of every server, because a worker in a cluster may have named only its
   * connection to another shard. A list is empty if the provider has disabled the command.
   */
  async clientLists(): Promise<readonly string[]> {
    const nodes = await clusterNodes(this.client).catch(() => []);
    const nodeLists = nodes.map((node) => {
      const client = this.#createClient();
      setAddress(client, node);
      return clientList(client).finally(() => client.disconnect());
    });
    return Promise.all([clientList(this.client), ...nodeLists]);
  }

  /** Returns a new client for each primary of a cluster. The caller disconnects them. */
  async primaries(): Promise<readonly Redis[]> {
    const clients = (await clusterNodes(this.client)).map(async (node) => {
      const client = this.#createClient();
      setAddress(client, node);
      // A replica may be down. A primary that is down makes the whole cluster unavailable.
      const info = await client.info("replication").catch(() => "");
      if (info.includes("role:master")) return [client];
      client.disconnect();
      return [];
    });
    return (await Promise.all(clients)).flat();
  }

  /** The client connects on its first command. */
  #createClient(): Redis {
    const options = { lazyConnect: true, retryStrategy: () => null };
    // The command in flight reports connection errors.
    return createClient({ url: this.#url }, REDIS_TIMEOUT_MS, options).on("error", () => undefined);
  }
}

/** Explains an error reply of a Redis Cluster. Undefined for any other error. */
export function clusterErrorHint(error: unknown): string | undefined {
  switch (isErrorReply(error) ? errorCode(error) : "") {
    case "CROSSSLOT":
      return "a BullMQ queue in a Redis Cluster has a hash tag; include its braces, as in --prefix '{bull}' or --queue '{mail}'";
    case "MOVED":
    case "ASK":
    case "TRYAGAIN":
    case "CLUSTERDOWN":
      return "the queue's slot in the Redis Cluster is moving or unavailable; try again when the cluster is stable";
    default:
      return undefined;
  }
}

function clientList(client: Redis): Promise<string> {
  return client.client("LIST").then(String, () => "");
}
