// Scenario: the leader is partitioned from the other nodes under steady load. The majority elects a new leader
// and continues, and the old leader rejects submissions. After healing, all nodes converge with no task lost or
// completed twice.
import { credentials } from "@grpc/grpc-js";
import {
  ClusterServiceClient,
  type GetClusterResponse,
} from "../../gen/mesh/v1/cluster_service.js";
import { SubmitTaskRequest, TaskServiceClient } from "../../gen/mesh/v1/task_service.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import { callUnary } from "../../rpc/transport/unary-client.js";
import { type TargetNode, statusLine } from "../connect/grpc-call.js";
import { ExitError } from "../../tooling/exit.js";
import { until } from "../../tooling/until.js";
import { QUEUE } from "./scenario-client.js";
import {
  type Outcome,
  type Scenario,
  type ScenarioContext,
  figure,
  auditCheck,
  completedOnceCheck,
  waitUntilFinished,
  waitOutFault,
} from "./scenario.js";
import { SteadySubmitter } from "./steady-submitter.js";

const NODES = ["n1", "n2", "n3"] as const;
const SUBMIT_INTERVAL_MS = 50;
const TASK_MS = 500;
/** Extra time after which the partition heals automatically, in case this process has exited. */
const AUTO_HEAL_AFTER_MS = 3_600_000;

/** Observations made during the partition. */
interface PartitionObservations {
  readonly oldLeaderId: string;
  readonly oldTerm: number;
  readonly atMs: number;
  readonly leader: NodeView;
  readonly newLeaderMs: number;
  /** Why the old leader rejected a task. Undefined if it accepted the task. */
  readonly rejection: string | undefined;
}

export const partition: Scenario = {
  meshSpec: { nodes: NODES.length, chaos: true },

  async run(context: ScenarioContext): Promise<Outcome> {
    const { mesh, narration, steps, signal } = context;
    const submitter = new SteadySubmitter(context, TASK_MS, SUBMIT_INTERVAL_MS);
    narration.announce(`a task of ${TASK_MS} ms is submitted every ${SUBMIT_INTERVAL_MS} ms`);
    await submitter.start();

    const { oldLeaderId, oldTerm, atMs, leader, newLeaderMs, rejection } =
      await isolateLeader(context);
    const progress = (): string => `s cut; ${submitter.acknowledged.length} tasks acknowledged`;
    await waitOutFault(context, atMs, progress);
    // On a busy machine, the gateway may still be looking for the new leader when the requested time is over.
    const hasResumed = await submitter.waitForAcknowledgement(atMs + newLeaderMs);
    const duringPartition = submitter.sentIn(atMs, Date.now());
    await steps.next(
      "the links are healed",
      `${oldLeaderId} sees the newer term, becomes a follower and discards its uncommitted entries`,
      { path: "/cluster" },
    );
    await mesh.client.heal(signal);
    const healedAtMs = Date.now();
    const convergedView = await until("all nodes agree", () => getConvergedView(context), {
      signal,
    });
    const agreedMs = Date.now() - healedAtMs;
    narration.announce(
      `after ${agreedMs} ms all agree that ${convergedView.leaderId} leads, in term ${convergedView.term}, with one log`,
    );
    await submitter.continueLoad();
    await submitter.stop();
    const ids = submitter.acknowledged.map(({ id }) => id);
    const tasks = await waitUntilFinished(context, ids);
    narration.announce("every task has finished");
    const reassigned = tasks.filter(
      ({ history }) => new Set(history.map(({ workerId }) => workerId)).size > 1,
    );
    const longestMs = Math.max(0, ...duringPartition.map(({ latencyMs: tookMs }) => tookMs));
    return {
      figures: [
        figure("cutMs", "cut for", healedAtMs - atMs, "ms"),
        figure("newLeaderMs", "new leader after", newLeaderMs, "ms"),
        figure("longestAckMs", "slowest response during the partition", longestMs, "ms"),
        figure(
          "acknowledgedDuring",
          "tasks acknowledged during the partition",
          duringPartition.length,
        ),
        figure("refused", "submissions rejected", submitter.rejections.length),
        figure("movedTasks", "tasks that ran elsewhere instead", reassigned.length),
        figure("agreedMs", "time to converge after healing", agreedMs, "ms"),
        figure("acknowledged", "total tasks acknowledged", ids.length),
      ],
      promises: [
        {
          promise: "the majority elects a leader in a later term",
          found: `${leader.leaderId} in term ${leader.term}, after ${oldLeaderId} in term ${oldTerm}`,
          held: leader.leaderId !== oldLeaderId && leader.term > oldTerm,
        },
        {
          promise: "the old leader acknowledges nothing",
          found: rejection ?? `${oldLeaderId} accepted a task`,
          held: rejection !== undefined,
        },
        {
          promise: "submissions are still acknowledged",
          found: `${duringPartition.length} acknowledged, ${submitter.rejections[0] ?? "none rejected"}`,
          held: hasResumed,
        },
        completedOnceCheck(ids, tasks, submitter.unknownOutcomes),
        await auditCheck(context),
      ],
    };
  },
};

/** Partitions the leader and waits until the other nodes elect a new one. */
async function isolateLeader({
  mesh,
  narration,
  steps,
  sizes,
  signal,
}: ScenarioContext): Promise<PartitionObservations> {
  const { id: oldLeaderId, term: oldTerm } = await until(
    "there is a leader",
    async () => (await mesh.client.cluster()).leader ?? undefined,
    { signal },
  );
  const others = NODES.filter((id) => id !== oldLeaderId);
  await steps.next(
    `${oldLeaderId}, the leader of term ${oldTerm}, is cut off from ${others.join(" and ")}`,
    "the majority elects a new leader; the old leader cannot commit anything",
    { path: "/cluster" },
  );
  const forMs = sizes.forMs + AUTO_HEAL_AFTER_MS;
  await Promise.all(others.map((other) => mesh.client.cut(oldLeaderId, other, forMs, signal)));
  const atMs = Date.now();
  const leader = await until(
    "the majority elects a leader",
    async () => {
      const views = await Promise.all(others.map((id) => getNodeView(mesh.nodeAt(id))));
      return views.find(
        ({ leaderId, term }) => leaderId !== oldLeaderId && leaderId !== "" && term > oldTerm,
      );
    },
    { signal },
  );
  const newLeaderMs = Date.now() - atMs;
  narration.announce(
    `${leader.leaderId} leads the majority in term ${leader.term}, after ${newLeaderMs} ms`,
  );
  const rejection = await trySubmit(mesh.nodeAt(oldLeaderId));
  narration.announce(
    `a task is submitted to ${oldLeaderId}: ${rejection ?? "unexpectedly accepted"}`,
  );
  return { oldLeaderId, oldTerm, atMs, leader, newLeaderMs, rejection };
}

/** Returns the leader's view if all nodes agree on the leader and term, and have applied its commit index. */
async function getConvergedView({ mesh }: ScenarioContext): Promise<NodeView | undefined> {
  const views = await Promise.all(NODES.map((id) => getNodeView(mesh.nodeAt(id))));
  const leader = views.find(({ nodeId, leaderId }) => nodeId === leaderId);
  if (leader === undefined) return undefined;
  const laterViews = await Promise.all(NODES.map((id) => getNodeView(mesh.nodeAt(id))));
  const allAgree = laterViews.every(
    ({ leaderId, term, appliedIndex }) =>
      leaderId === leader.leaderId && term === leader.term && appliedIndex >= leader.commitIndex,
  );
  return allAgree ? leader : undefined;
}

// These calls go directly to one node over gRPC, because the gateway would fail over to another.

const CALL_TIMEOUT_MS = 5_000;

export type NodeView = Readonly<
  Pick<GetClusterResponse, "nodeId" | "leaderId" | "term" | "commitIndex" | "appliedIndex">
>;

/**
 * Returns the node's view of the mesh.
 * @throws ExitError if the node does not respond
 */
async function getNodeView({
  address,
  channel = credentials.createInsecure(),
}: TargetNode): Promise<NodeView> {
  const client = new ClusterServiceClient(address, channel, NODE_CHANNEL_OPTIONS);
  try {
    const limits = { deadlineMs: Date.now() + CALL_TIMEOUT_MS };
    const result = await callUnary(client.getCluster.bind(client), { withoutCounts: true }, limits);
    if (result.error === null) return result.response;
    throw new ExitError(`${address} is unreachable (${statusLine(result.error)})`);
  } finally {
    client.close();
  }
}

/** Submits a task and returns why the node rejected it, or undefined if it was acknowledged. */
async function trySubmit({
  address,
  channel = credentials.createInsecure(),
}: TargetNode): Promise<string | undefined> {
  const client = new TaskServiceClient(address, channel, NODE_CHANNEL_OPTIONS);
  // Decoding an empty message yields all the defaults.
  const defaults = SubmitTaskRequest.decode(new Uint8Array());
  const task: SubmitTaskRequest = { ...defaults, type: "process", data: "1", queue: QUEUE };
  try {
    const limits = { deadlineMs: Date.now() + CALL_TIMEOUT_MS };
    const { error } = await callUnary(client.submitTask.bind(client), task, limits);
    return error === null ? undefined : statusLine(error);
  } finally {
    client.close();
  }
}
