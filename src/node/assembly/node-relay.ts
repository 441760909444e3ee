// Wires up the relay for external workers, which pairs each worker's stream with one to the leader.
import { longLeaseMs, shortLeaseMs } from "../../platform/config/worker-schema.js";
import { advertisedAddress, type NodeParts } from "./node-parts.js";
import { LeaderLink } from "../relay/leader-link.js";
import { ExternalWorkers } from "../relay/external-workers.js";
import type { Consensus } from "./node-consensus.js";
import { members } from "./raft-members.js";

/** Creates the backend to which the node's server passes worker streams. */
export function createExternalWorkers(
  { config, id, meshId, port, redis, keyring, spans, logger }: NodeParts,
  { machine, raft, leadership, sessions, addressOf, peerCredentials, caller }: Consensus,
): ExternalWorkers {
  const address = advertisedAddress(config, port);
  return new ExternalWorkers({
    ...{ nodeId: id, address, meshId, machine, keyring, logger },
    leaseMs: shortLeaseMs(config.worker),
    longLeaseMs: longLeaseMs(config.worker),
    isOrdered: (queue) => machine.queues.isOrdered(queue),
    fastTakeover: config.worker.fastTakeover,
    addresses: () => [
      ...new Set([address, ...members(raft).flatMap((member) => addressOf(member.id) ?? [])]),
    ],
    fetchDefinitions: async (ids, minIndex) => {
      const found = await redis.definitions(ids, minIndex);
      spans?.trackTasks(found.values());
      return found;
    },
    link: (agent, hello) =>
      new LeaderLink({
        ...{ agent, hello, caller, sessions },
        leadership: () => leadership.leadership(),
        credentials: peerCredentials,
        sharesConnection: true,
      }),
  });
}
