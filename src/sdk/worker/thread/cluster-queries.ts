// What a worker asks about the mesh outside its stream: the version, and whether it can reach the leader directly.
import { type ChannelCredentials, Client } from "@grpc/grpc-js";
import {
  ClusterServiceService,
  type GetClusterResponse,
} from "../../../gen/mesh/v1/cluster_service.js";
import { MINIMUM_VERSION } from "../../../contract/input/mesh-versions.js";
import { NODE_CHANNEL_OPTIONS } from "../../../rpc/transport/channel-options.js";

const TIMEOUT_MS = 10_000;

/**
 * Returns the mesh's version if it is below the minimum. Call it once the leader has granted a lease, because a new
 * leader raises the version only just before that. Uses the connection of `client`.
 */
export async function findOldVersion(
  client: Client,
  channel: ChannelCredentials,
): Promise<number | undefined> {
  const own = await getCluster(client);
  if (own === undefined || own.version >= MINIMUM_VERSION) return undefined;
  // A follower may still be catching up.
  const isLeader = own.leaderId === own.nodeId;
  const leader = isLeader ? own : await askForCluster(own.leaderAddress, channel);
  return leader?.nodeId === own.leaderId && leader.version < MINIMUM_VERSION
    ? leader.version
    : undefined;
}

/** Returns the leader's address, unless `node` is the leader, or that address is firewalled or leads elsewhere. */
export async function findOtherLeader(
  node: string,
  channel: ChannelCredentials,
): Promise<string | undefined> {
  const own = await askForCluster(node, channel);
  if (own === undefined || own.leaderAddress === "" || own.leaderId === own.nodeId)
    return undefined;
  const other = await askForCluster(own.leaderAddress, channel);
  return other?.meshId === own.meshId && other.nodeId === own.leaderId
    ? own.leaderAddress
    : undefined;
}

function askForCluster(
  address: string,
  channel: ChannelCredentials,
): Promise<GetClusterResponse | undefined> {
  const client = new Client(address, channel, NODE_CHANNEL_OPTIONS);
  return getCluster(client).finally(() => client.close());
}

function getCluster(client: Client): Promise<GetClusterResponse | undefined> {
  const { path, requestSerialize, responseDeserialize } = ClusterServiceService.getCluster;
  return new Promise((resolve) => {
    client.makeUnaryRequest(
      path,
      requestSerialize,
      responseDeserialize,
      { withoutCounts: true },
      { deadline: Date.now() + TIMEOUT_MS },
      (_error, response) => resolve(response),
    );
  });
}
