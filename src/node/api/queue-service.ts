// mesh.v1.QueueService: every call is the leader's.
import {
  type Queue,
  type QueueServiceServer,
  QueueServiceService,
} from "../../gen/mesh/v1/queue_service.js";
import type { EdgeLog } from "../../rpc/transport/edge-log.js";
import type { Forwarder } from "./forwarding/forwarding.js";
import { changeHandler, leaderHandler } from "./forwarding/leader-call.js";
import type { LeaderQueueOperations } from "./task-backend.js";

export interface QueueServiceOptions {
  readonly queues: LeaderQueueOperations;
  readonly forwarder: Forwarder;
  readonly log: EdgeLog;
}

/** mesh.v1.QueueService; done by the leader. */
export function createQueueService(options: QueueServiceOptions): QueueServiceServer {
  const { queues } = options;
  const one = async (queue: Promise<Queue>) => ({ queue: await queue });
  return {
    listQueues: leaderHandler(
      options,
      (request) => queues.list(request),
      (peer) => peer.queues.listQueues.bind(peer.queues),
    ),
    getQueue: leaderHandler(
      options,
      ({ name }) => one(queues.get(name)),
      (peer) => peer.queues.getQueue.bind(peer.queues),
    ),
    limitQueue: changeHandler(
      options,
      QueueServiceService.limitQueue,
      (request) => one(queues.limit(request)),
      (peer) => peer.queues.limitQueue.bind(peer.queues),
    ),
    pauseQueue: changeHandler(
      options,
      QueueServiceService.pauseQueue,
      (request) => one(queues.pause(request, true)),
      (peer) => peer.queues.pauseQueue.bind(peer.queues),
    ),
    resumeQueue: changeHandler(
      options,
      QueueServiceService.resumeQueue,
      (request) => one(queues.pause(request, false)),
      (peer) => peer.queues.resumeQueue.bind(peer.queues),
    ),
  };
}
