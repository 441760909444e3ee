// Reads what a Redis or a Sentinel reports about itself.
import type { Redis } from "ioredis";
import type { HostPort } from "../../contract/input/host-port.js";
import { fieldOf, type GroupView, readView } from "../../platform/redis/sentinel.js";

export interface RedisFacts {
  /** Such as "Redis 7.0.15" or "Valkey 8.1.0". */
  readonly version: string;
  /** Changes with every start. */
  readonly runId: string;
  readonly usedBytes: number;
  readonly maxClients: number;
  /** How much of its files it has loaded, from 0 to 1. Undefined unless it is loading. */
  readonly loadedFraction: number | undefined;
  readonly hasKeys: boolean;
  readonly isAofOn: boolean;
  readonly hasAofError: boolean;
  readonly isRewriting: boolean;
  /** False for a primary that has had no replica lately. */
  readonly hasStream: boolean;
  /** The full syncs that it has started for replicas since its own start. */
  readonly fullSyncs: number;
  /** Includes those in a full sync. */
  readonly replicaCount: number;
  /** Undefined for a primary. */
  readonly priority: number | undefined;
  /** Its position in the replication stream. */
  readonly offset: number;
  /** Undefined for a primary. */
  readonly link: ReplicaLink | undefined;
}

interface ReplicaLink {
  readonly primary: HostPort;
  /** `primary.host`, as Redis has it. */
  readonly spelling: string;
  readonly state: "up" | "down" | "copying";
  /** How much of a full copy it has received. The primary does not announce the total. */
  readonly copiedBytes: number;
  readonly silentForMs: number;
}

export interface SentinelFacts extends GroupView {
  /** After a stall or a clock jump, a Sentinel takes no action for 30 s. */
  readonly isTilted: boolean;
  readonly isPrimaryDown: boolean;
  readonly replicas: readonly KnownReplica[];
  /** Every `host` of these facts, as Sentinel has it. */
  readonly spellings: readonly string[];
  /** It has met itself at an address that a peer used to have, and counts itself twice for a majority. */
  readonly isOwnPeer: boolean;
}

/** A replica as a Sentinel sees it, which can be 10 s out of date. */
interface KnownReplica extends HostPort {
  /** How long it has been considered down, or 0. */
  readonly downForMs: number;
  /** False if it is down or disconnected. */
  readonly isUp: boolean;
  readonly priority: number;
  readonly offset: number;
}

export async function readRedisFacts(redis: Redis): Promise<RedisFacts> {
  const info = parseInfo(await redis.info());
  const text = (name: string): string => info.get(name) ?? "";
  const number = (name: string): number => Number(info.get(name) ?? 0);
  const isPrimary = text("role") === "master";
  const linkState = text("master_link_status") === "up" ? "up" : "down";
  const link: ReplicaLink = {
    primary: { host: text("master_host"), port: number("master_port") },
    spelling: text("master_host"),
    state: number("master_sync_in_progress") === 1 ? "copying" : linkState,
    copiedBytes: number("master_sync_read_bytes"),
    silentForMs: 1_000 * number("master_last_io_seconds_ago"),
  };
  const writeStatuses = [text("aof_last_write_status"), text("aof_last_bgrewrite_status")];
  return {
    version: info.has("valkey_version")
      ? `Valkey ${text("valkey_version")}`
      : `Redis ${text("redis_version")}`,
    runId: text("run_id"),
    usedBytes: number("used_memory"),
    maxClients: number("maxclients"),
    loadedFraction: number("loading") === 1 ? number("loading_loaded_perc") / 100 : undefined,
    hasKeys: info.keys().some((name) => /^db\d+$/.test(name)),
    isAofOn: number("aof_enabled") === 1,
    hasAofError: writeStatuses.includes("err"),
    isRewriting: number("aof_rewrite_in_progress") === 1,
    hasStream: !isPrimary || number("repl_backlog_active") === 1,
    fullSyncs: number("sync_full"),
    replicaCount: number("connected_slaves"),
    priority: isPrimary ? undefined : number("slave_priority"),
    offset: number("master_repl_offset"),
    link: isPrimary ? undefined : link,
  };
}

export async function readSentinelFacts(sentinel: Redis, name: string): Promise<SentinelFacts> {
  const [view, info, primary, replicas, id, peers] = await Promise.all([
    readView(sentinel, name),
    sentinel.info("sentinel"),
    sentinel.call("SENTINEL", "MASTER", name) as Promise<string[]>,
    sentinel.call("SENTINEL", "REPLICAS", name) as Promise<string[][]>,
    sentinel.call("SENTINEL", "MYID"),
    sentinel.call("SENTINEL", "SENTINELS", name) as Promise<string[][]>,
  ]);
  return {
    ...view,
    spellings: [view.primary, ...view.peers, ...view.replicas].map(({ host }) => host),
    isOwnPeer: peers.some((fields) => fieldOf(fields, "runid") === id),
    isTilted: parseInfo(info).get("sentinel_tilt") === "1",
    // During a failover, MASTER still describes the former primary.
    isPrimaryDown:
      fieldOf(primary, "ip") === view.primary.host && fieldOf(primary, "flags").includes("s_down"),
    replicas: replicas.map((fields) => ({
      host: fieldOf(fields, "ip"),
      port: Number(fieldOf(fields, "port")),
      downForMs: Number(fieldOf(fields, "s-down-time")),
      isUp: !/s_down|disconnected/.test(fieldOf(fields, "flags")),
      priority: Number(fieldOf(fields, "slave-priority")),
      offset: Number(fieldOf(fields, "slave-repl-offset")),
    })),
  };
}

function parseInfo(info: string): ReadonlyMap<string, string> {
  const fields = [...info.matchAll(/^(\w+):(.*?)\r?$/gm)];
  return new Map(fields.map(([, name = "", value = ""]) => [name, value]));
}
