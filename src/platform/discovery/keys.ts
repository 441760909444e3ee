// Names of the registry's keys in Redis. scripts/leases.lua builds some of the same names.
import { keyPrefix } from "../redis/endpoint.js";

/** Builds the registry keys of one mesh. They share a hash tag, and therefore a Redis Cluster slot. */
export class RegistryKeys {
  /** Prefix of every registry key. */
  readonly prefix: string;
  /** SET of the node IDs that have, or recently had, a record. */
  readonly index: string;
  /** String: the mesh's formation record. See records.ts. */
  readonly formation: string;
  /** SET of the ids that have been seen with Raft state. */
  readonly stateful: string;
  /** String: time of the first bootstrap attempt, in milliseconds on the Redis clock. */
  readonly since: string;
  /** Pub/sub channel for "changed <id>", "left <id>" and "formed <mesh id>". */
  readonly channel: string;

  constructor(mesh: string) {
    const prefix = `${keyPrefix(mesh)}registry:`;
    this.prefix = prefix;
    this.index = `${prefix}index`;
    this.formation = `${prefix}formation`;
    this.stateful = `${prefix}stateful`;
    this.since = `${prefix}since`;
    this.channel = `${prefix}changes`;
  }

  /** String with expiry: the record of one node as JSON. */
  node(id: string): string {
    return `${this.prefix}node:${id}`;
  }

  /** String with expiry: the process that is starting with this node ID. */
  startLock(id: string): string {
    return `${this.prefix}turn:${id}`;
  }
}

/** Describes each kind of registry key for `taskmesh redis`. Variable parts are in angle brackets. */
export function registryKeyKinds(mesh: string) {
  const keys = new RegistryKeys(mesh);
  return [
    {
      key: keys.node("<id>"),
      type: "string",
      holds: "record of a live node, as JSON; expires unless the node renews it",
    },
    { key: keys.index, type: "set", holds: "ids of the nodes that have, or had, a record" },
    { key: keys.formation, type: "string", holds: "mesh identity and initial members" },
    { key: keys.stateful, type: "set", holds: "ids of the nodes that were seen with Raft state" },
    { key: keys.since, type: "string", holds: "time of the first bootstrap attempt, in ms" },
    {
      key: keys.startLock("<id>"),
      type: "string",
      holds: "the process starting with this node ID; expires",
    },
    {
      key: `${keys.prefix}copy:<key>`,
      type: "string",
      holds: "copy of an expiring key that has no TTL, so it is not evicted",
    },
    { key: `${keys.prefix}deadlines`, type: "zset", holds: "when each copy expires, in ms" },
    { key: keys.channel, type: "channel", holds: "announces nodes that join, change or leave" },
  ] as const;
}
