// Reads the Raft log of a named node. Unlike other calls it never fails over, because each node has its own log.
import { QueueError } from "../../contract/errors.js";
import type { GetClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { ReadRaftLogRequest, ReadRaftLogResponse } from "../../gen/mesh/v1/raft_log.js";
import { problemFrom } from "../transport/status.js";
import { stubOf, tryPeer } from "../transport/unary-client.js";
import { CONNECT_TIMEOUT_MS } from "./fixed-limits.js";
import { MeshRejection, unavailable } from "./mesh-rejection.js";
import type { WatchDeps } from "./task-watch.js";

const READ_TIMEOUT_MS = 5_000;

/**
 * @param readCluster finds the members that this process has not learned yet
 * @throws MeshRejection with the node's Problem, or with "not_found" or "no_node"
 */
export async function readNodeLog(
  { pool, peers, leaders }: WatchDeps,
  request: ReadRaftLogRequest,
  readCluster: () => Promise<GetClusterResponse>,
): Promise<ReadRaftLogResponse> {
  const { nodeId } = request;
  const address = peers.byId().get(nodeId) ?? memberAddress(await readCluster(), nodeId);
  const node = { peer: pool.clientsFor(address), address };
  const limits = { connectMs: CONNECT_TIMEOUT_MS + leaders.slackMs, timeoutMs: READ_TIMEOUT_MS };
  const outcome = await tryPeer(node, stubOf("readRaftLog"), request, limits);
  if (outcome.kind === "answered") return outcome.response;
  const problem = outcome.kind === "lost" ? undefined : outcome.problem;
  if (problem === undefined) {
    const message = `${nodeId} did not respond at ${address}: check that it is running and reachable, or read another node's log`;
    throw unavailable("no_node", message, outcome.error);
  }
  throw new MeshRejection(problem, outcome.error);
}

function memberAddress({ members }: GetClusterResponse, nodeId: string): string {
  const member = members.find(({ id }) => id === nodeId);
  if (member !== undefined) return member.address;
  const message = `there is no node ${nodeId}: choose one of ${members.map(({ id }) => id).join(", ")}`;
  throw new MeshRejection(problemFrom(new QueueError("not_found", message, { field: "id" })));
}
