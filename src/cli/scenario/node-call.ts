// Asks one node directly over gRPC, past the gateway, which would turn to another node.
import { credentials } from "@grpc/grpc-js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import { callUnary } from "../../rpc/transport/unary-client.js";
import {
  ClusterServiceClient,
  type GetClusterResponse,
} from "../../gen/mesh/v1/cluster_service.js";
import { SubmitTaskRequest, TaskServiceClient } from "../../gen/mesh/v1/task_service.js";
import { ExitError } from "../exit.js";
import { type CalledNode, statusLine } from "../connect/grpc-call.js";
import { QUEUE } from "./scenario-client.js";

const CALL_MS = 5_000;

export type NodeSight = Readonly<
  Pick<GetClusterResponse, "nodeId" | "leaderId" | "term" | "commitIndex" | "appliedIndex">
>;

/**
 * The mesh as the node sees it.
 * @throws ExitError where it does not answer
 */
export async function clusterSeenBy({
  address,
  channel = credentials.createInsecure(),
}: CalledNode): Promise<NodeSight> {
  const client = new ClusterServiceClient(address, channel, NODE_CHANNEL_OPTIONS);
  try {
    const bounds = { deadlineMs: Date.now() + CALL_MS };
    const answer = await callUnary(client.getCluster.bind(client), { withoutCounts: true }, bounds);
    if (answer.error === null) return answer.response;
    throw new ExitError(`${address} is unreachable (${statusLine(answer.error)})`);
  } finally {
    client.close();
  }
}

/** Why the node refuses a task; undefined where it acknowledges it. */
export async function refusalOf({
  address,
  channel = credentials.createInsecure(),
}: CalledNode): Promise<string | undefined> {
  const client = new TaskServiceClient(address, channel, NODE_CHANNEL_OPTIONS);
  // An empty message decodes to one with every default.
  const defaults = SubmitTaskRequest.decode(new Uint8Array());
  const task: SubmitTaskRequest = { ...defaults, type: "process", data: "1", queue: QUEUE };
  try {
    const bounds = { deadlineMs: Date.now() + CALL_MS };
    const { error } = await callUnary(client.submitTask.bind(client), task, bounds);
    return error === null ? undefined : statusLine(error);
  } finally {
    client.close();
  }
}
