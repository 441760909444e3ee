// Names of the registry's keys in Redis. scripts/leases.lua builds some of the same names.
import { keyPrefix } from "../redis/endpoint.js";

/** Key builder of one mesh's registry; all share the hash tag, hence one slot of a Redis Cluster. */
export class RegistryKeys {
  /** What every key of the registry starts with. */
  readonly prefix: string;
  /** SET of the ids that have, or had a moment ago, a record. */
  readonly index: string;
  /** String: who formed the mesh, see formation-record.ts. */
  readonly formation: string;
  /** SET of the ids that have been seen with Raft state. */
  readonly stateful: string;
  /** String: when this registry was first asked to form a mesh, in milliseconds of Redis's clock. */
  readonly since: string;
  /** Pub/sub channel of changes, see notification.ts. */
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

  /** String with expiry: who starts under the name of a node. */
  turn(id: string): string {
    return `${this.prefix}turn:${id}`;
  }
}

// What each kind of key of the registry holds, in words for people: `taskmesh redis` shows them.

/** Every kind of key that the registry has in Redis, what varies in angle brackets. */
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
      key: keys.turn("<id>"),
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
