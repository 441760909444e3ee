// Finds out whether a worker that is attached to a follower can reach the leader directly.
import { type ChannelCredentials, Metadata } from "@grpc/grpc-js";
import {
  ClusterServiceClient,
  type GetClusterResponse,
} from "../../../gen/mesh/v1/cluster_service.js";
import { NODE_CHANNEL_OPTIONS } from "../../../rpc/transport/channel-options.js";

const TIMEOUT_MS = 10_000;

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
  return new Promise((resolve) => {
    const client = new ClusterServiceClient(address, channel, NODE_CHANNEL_OPTIONS);
    const options = { deadline: Date.now() + TIMEOUT_MS };
    client.getCluster({ withoutCounts: true }, new Metadata(), options, (error, response) => {
      client.close();
      resolve(error === null ? response : undefined);
    });
  });
}
