// What each kind of key of the registry holds, in words for people: `taskmesh redis` shows them.
import { RegistryKeys } from "./keys.js";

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
    { key: keys.channel, type: "channel", holds: "announces nodes that join, change or leave" },
  ] as const;
}
