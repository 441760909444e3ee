// Detects the processes that a node must not run alongside, before it contacts the mesh. A copy of a live node's data
// directory, or an empty node with its name, would vote alongside it and receive its calls.
import type { ChannelCredentials } from "@grpc/grpc-js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { identifyListener } from "../api/peers/identify-listener.js";
import type { NodeRecord } from "../../platform/discovery/records.js";
import { VERSION } from "../../platform/config/version.js";
import { NodeFailure } from "./errors.js";

export interface NodeIdentity {
  readonly id: string;
  /** Undefined if neither the disk nor the registry has one. No other process can then be this node. */
  readonly meshId: string | undefined;
  /** host:port at which this process will be reached. */
  readonly address: string;
  /**
   * Whether the node last ran on another host, which may respond at this same address, as with two containers
   * that share a name. Default: false. On the same host, binding the port detects the conflict.
   */
  readonly hasMoved?: boolean;
  /** Default: no TLS. */
  readonly channel?: ChannelCredentials | undefined;
}

/**
 * Checks that no other process responds as this node.
 * @param addresses the node's last known addresses, as host:port
 * @throws NodeFailure
 */
export async function requireNameUnused(
  { id, meshId, address, hasMoved = false, channel }: NodeIdentity,
  addresses: readonly (string | undefined)[],
): Promise<void> {
  for (const knownAddress of new Set(addresses)) {
    if (knownAddress === undefined || (knownAddress === address && !hasMoved)) continue;
    if ((await findNode({ id, meshId }, knownAddress, channel)) === undefined) continue;
    throw new NodeFailure(
      `another process is running as ${id} at ${knownAddress}: stop it, or use a different ID; ` +
        "to run a separate mesh, use a different mesh name or Redis",
    );
  }
}

/**
 * As a leader, this node would raise the mesh version and so stop the nodes of a retired release.
 * @throws NodeFailure
 */
export async function requireNoRetiredNode(
  records: readonly NodeRecord[],
  channel: ChannelCredentials | undefined,
): Promise<void> {
  for (const record of records) {
    if (record.version === VERSION) continue;
    // The record of a node that was killed stays for a few seconds.
    if ((await findNode(record, record.address, channel))?.isRetired !== true) continue;
    throw new NodeFailure(
      `${record.id} runs taskmesh ${record.version}, which cannot run alongside this release: stop every node ` +
        "before you start this one, or upgrade the mesh to 0.7.0 first",
    );
  }
}

type Registration = Pick<NodeRecord, "id" | "meshId" | "address" | "startedAtMs">;

/**
 * Returns the error with which this process must exit, if a later one has registered under its name. Both can
 * be alive only if the first was frozen or partitioned when the second checked. The mesh has then continued
 * with the second.
 */
export async function takeoverFailure(
  own: Registration,
  other: Registration,
  channel?: ChannelCredentials,
): Promise<NodeFailure | undefined> {
  // Both processes run this check, so they must agree on the order.
  const isLater =
    other.startedAtMs === own.startedAtMs
      ? other.address > own.address
      : other.startedAtMs > own.startedAtMs;
  if (!isLater || other.address === own.address) return undefined;
  if ((await findNode(own, other.address, channel)) === undefined) return undefined;
  return new NodeFailure(
    `exiting because another process started as ${own.id} at ${other.address} while ` +
      "this one was unresponsive. Give each node its own ID and data directory",
  );
}

/** Returns undefined unless that node responds at the address. */
async function findNode(
  { id, meshId }: Pick<Registration, "id" | "meshId">,
  address: string,
  credentials: ChannelCredentials | undefined,
): Promise<{ readonly isRetired: boolean } | undefined> {
  const clients = new ClientPool({ credentials });
  const listener = await identifyListener(clients, address).finally(() => clients.close());
  const isNode = listener.kind === "node" && listener.nodeId === id && listener.meshId === meshId;
  return isNode ? listener : undefined;
}
