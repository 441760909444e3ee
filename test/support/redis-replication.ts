// Reads a Redis server's replication role and the log index that it has applied.
import { parseApplied } from "../../src/queue/redis/apply/applied-value.js";
import { RedisKeys } from "../../src/queue/redis/keys.js";
import type { RedisServer } from "./redis-server.js";

export interface ReplicationState {
  /** "master" or "slave", as the server reports it. */
  readonly role: string;
  /** A replica's link state, which is "connected" while it follows its primary. */
  readonly link: string;
  /** Index of the last applied entry, or 0. */
  readonly appliedIndex: number;
}

/** Reads all fields atomically. */
export async function replicationStateOf(
  redis: RedisServer,
  mesh: string,
): Promise<ReplicationState> {
  const { applied } = new RedisKeys(mesh);
  const [role, value] =
    (await redis.withClient((client) => client.multi().role().get(applied).exec())) ?? [];
  const [name, , , link = ""] = (role?.[1] ?? []) as [string, string, number, string?];
  const { index } = parseApplied((value?.[1] ?? null) as string | null);
  return { role: name, link, appliedIndex: index };
}
