// mesh.v1.ClusterService: the node's own view of the cluster, and the leader's power over it.
import {
  type ClusterServiceServer,
  ClusterServiceService,
} from "../../gen/mesh/v1/cluster_service.js";
import type { EdgeLog } from "../../rpc/transport/edge-log.js";
import type { Forwarder } from "./forwarding/forwarding.js";
import { changeHandler, leaderHandler } from "./forwarding/leader-call.js";
import { ofNamed } from "./named-requests.js";
import type { ClusterReads, LeaderClusterOperations, SelfReads } from "./task-backend.js";
import { streamHandler } from "./server/stream-call.js";
import { unaryHandler } from "./server/unary-call.js";

export interface ClusterServiceOptions {
  readonly operations: LeaderClusterOperations;
  readonly reads: ClusterReads;
  readonly self: SelfReads;
  readonly forwarder: Forwarder;
  readonly log: EdgeLog;
}

/** mesh.v1.ClusterService: reads are answered by this node, all else by the leader. */
export function createClusterService(options: ClusterServiceOptions): ClusterServiceServer {
  const { operations, reads, self, log } = options;
  return {
    getCluster: unaryHandler((request) => reads.cluster(request), log),
    watchCluster: streamHandler((_, signal) => reads.watchCluster(signal), log),
    watchNode: streamHandler((known, signal) => self.watch(known, signal), log),
    getStatistics: unaryHandler((request) => Promise.resolve(reads.statistics(request)), log),
    listWorkers: leaderHandler(
      options,
      () => operations.workers(),
      (peer) => peer.cluster.listWorkers.bind(peer.cluster),
    ),
    verify: leaderHandler(
      options,
      (_, { signal }) => operations.verify(signal),
      (peer) => peer.cluster.verify.bind(peer.cluster),
    ),
    transferLeadership: changeHandler(
      options,
      ClusterServiceService.transferLeadership,
      (own) => operations.transfer(own),
      (peer) => peer.cluster.transferLeadership.bind(peer.cluster),
    ),
    drainWorker: ofNamed(
      changeHandler(
        options,
        ClusterServiceService.drainWorker,
        async (own) => ({ worker: await operations.drain(own) }),
        (peer) => peer.cluster.drainWorker.bind(peer.cluster),
      ),
    ),
  };
}
