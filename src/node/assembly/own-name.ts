// A node's name is one process's. A copy of a living node's data folder, or a node with an empty one that
// was given its name, would vote beside it and be called in its place: it ends before anybody hears of it.
import type { ChannelCredentials } from "@grpc/grpc-js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { responders } from "../api/peers/sighting.js";
import type { NodeRecord } from "../../platform/discovery/records.js";
import { NodeFailure } from "./errors.js";

export interface OwnName {
  readonly id: string;
  /** Undefined where neither disk nor registry knows one: nobody can be this node then. */
  readonly meshId: string | undefined;
  /** host:port at which this process will be reached. */
  readonly address: string;
  /**
   * Whether the node last lived on another host: that one may answer at this very address, as two containers do
   * that share a name. Default: no; on its own host it finds out when it listens.
   */
  readonly hasMoved?: boolean;
  /** Default: no TLS. */
  readonly channel?: ChannelCredentials | undefined;
}

/**
 * Looks whether another process answers as this node.
 * @param places where the node was last known to be, host:port
 * @throws NodeFailure
 */
export async function requireOwnName(
  { id, meshId, address, hasMoved = false, channel }: OwnName,
  places: readonly (string | undefined)[],
): Promise<void> {
  const clients = new ClientPool({ credentials: channel });
  try {
    for (const place of new Set(places)) {
      if (place === undefined || (place === address && !hasMoved)) continue;
      const seen = await responders(clients, place);
      if (seen.kind !== "node" || seen.nodeId !== id || seen.meshId !== meshId) continue;
      throw new NodeFailure(
        `another process is running as ${id} at ${place}: stop it, or use a different ID; ` +
          "to run a separate mesh, use a different mesh name or Redis",
      );
    }
  } finally {
    clients.close();
  }
}

type Registered = Pick<NodeRecord, "id" | "meshId" | "address" | "startedAtMs">;

/**
 * What is to end this process where another one registers in its name. Two can only live at once where the
 * first was frozen or cut off when the second looked for it: the mesh has gone on with the second.
 */
export async function heirOf(
  own: Registered,
  rival: Registered,
  channel?: ChannelCredentials,
): Promise<NodeFailure | undefined> {
  // Both look: what they go by must tell them the same.
  const isLater =
    rival.startedAtMs === own.startedAtMs
      ? rival.address > own.address
      : rival.startedAtMs > own.startedAtMs;
  if (!isLater || rival.address === own.address) return undefined;
  const clients = new ClientPool({ credentials: channel });
  try {
    const seen = await responders(clients, rival.address);
    if (seen.kind !== "node" || seen.nodeId !== own.id || seen.meshId !== own.meshId) {
      return undefined;
    }
    return new NodeFailure(
      `exiting because another process started as ${own.id} at ${rival.address} while ` +
        "this one was unresponsive. Give each node its own ID and data directory",
    );
  } finally {
    clients.close();
  }
}
