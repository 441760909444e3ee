// The servers that BullMQ runs on, with and without durable acknowledgements.
import { createPostgresBackend, Queue } from "bullmq";
import type { RedisServer } from "../../test/support/redis-server.js";
import { waitFor } from "../../test/support/wait-for.js";
import type { Part } from "../measuring/cpu-time.js";
import { startPostgres } from "../systems/postgres.js";
import { QUEUE, type Settings } from "../systems/queue-system.js";
import { startRedis } from "../systems/redis.js";

type StoreSettings = Pick<Settings, "redisSync" | "env">;

export interface Store {
  /** The SYSTEM argument of program.mjs. */
  readonly kind: "redis" | "replicated" | "postgres";
  readonly url: string;
  readonly queue: Pick<Queue, "pause" | "resume" | "getJobCountByTypes" | "close">;
  parts(): readonly Part[];
  stop(): Promise<void>;
}

export async function redisStore(settings: StoreSettings, replicaCount: number): Promise<Store> {
  const primary = await startRedis(settings);
  const replicas: RedisServer[] = [];
  const stop = async (): Promise<void> => {
    await Promise.all([primary, ...replicas].map((server) => server.stop()));
  };
  try {
    await primary.set("repl-diskless-sync-delay", 0);
    // Otherwise a burst of large payloads disconnects the replicas.
    await primary.set("client-output-buffer-limit", "replica 0 0 0");
    while (replicas.length < replicaCount) {
      const replica = await startRedis(settings);
      replicas.push(replica);
      await replica.withClient((client) => client.replicaof("127.0.0.1", primary.port));
    }
    await waitFor("the replicas acknowledge writes", () =>
      primary.withClient(async (client) => {
        await client.set("ready", 1);
        return (await client.wait(replicaCount, 100)) === replicaCount;
      }),
    );
  } catch (error) {
    await stop();
    throw error;
  }
  const processes = replicas.map(({ pid }) => [pid]);
  return {
    kind: replicaCount > 0 ? "replicated" : "redis",
    url: primary.url,
    queue: new Queue(QUEUE, { connection: { url: primary.url } }),
    parts: () => [
      { name: "Redis", processes: [[primary.pid]] },
      ...(replicaCount > 0 ? [{ name: "each replica", processes }] : []),
    ],
    stop,
  };
}

/** @throws MissingToolError */
export async function postgresStore({ env }: StoreSettings): Promise<Store> {
  const server = await startPostgres(env);
  const url = `${server.url}/postgres`;
  const connection = { connectionString: url, migrate: true };
  const queue = new Queue(QUEUE, { connection }, createPostgresBackend);
  try {
    await queue.waitUntilReady();
  } catch (error) {
    await server.stop();
    throw error;
  }
  return {
    kind: "postgres",
    url,
    queue,
    parts: () => [{ name: "PostgreSQL", processes: [[server.pid]], includesChildren: true }],
    stop: () => server.stop(),
  };
}
