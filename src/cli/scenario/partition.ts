// Scenario: the leader is partitioned from the other nodes under steady load. The majority elects a new leader
// and continues, and the old leader rejects submissions. After healing, all nodes converge with no task lost or
// completed twice.
import { setTimeout as sleep } from "node:timers/promises";
import { credentials } from "@grpc/grpc-js";
import {
  ClusterServiceClient,
  type GetClusterResponse,
} from "../../gen/mesh/v1/cluster_service.js";
import { SubmitTaskRequest, TaskServiceClient } from "../../gen/mesh/v1/task_service.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import { callUnary } from "../../rpc/transport/unary-client.js";
import { type CalledNode, statusLine } from "../connect/grpc-call.js";
import { ExitError } from "../exit.js";
import { QUEUE } from "./scenario-client.js";
import type { Outcome, Scenario, Stage } from "./scenario.js";
import { SteadySubmitter } from "./steady-submitter.js";
import { auditCheck, completedOnceCheck, tasksEnded } from "./task-watch.js";
import { until } from "./until.js";

const NODES = ["n1", "n2", "n3"] as const;
const EVERY_MS = 50;
const TASK_MS = 500;
/** How long to submit before the partition and after healing. */
const AROUND_MS = 2_000;
/** Extra time after which the partition heals automatically, in case this process has exited. */
const HEALS_ITSELF_AFTER_MS = 3_600_000;

/** Observations made during the partition. */
interface Cut {
  readonly old: string;
  readonly oldTerm: number;
  readonly atMs: number;
  readonly leader: NodeSight;
  readonly newLeaderMs: number;
  /** Why the old leader rejected a task. Undefined if it accepted the task. */
  readonly refusal: string | undefined;
}

export const partition: Scenario = {
  shape: () => ({ nodes: NODES.length, chaos: true }),

  async play(stage: Stage): Promise<Outcome> {
    const { mesh, narration, steps, sizes, signal } = stage;
    const task = { type: "sleep", data: { ms: TASK_MS } } as const;
    const submitter = new SteadySubmitter(mesh.client, task, EVERY_MS);
    signal.addEventListener("abort", () => void submitter.stop(), { once: true });
    narration.say(`a task of ${TASK_MS} ms is submitted every ${EVERY_MS} ms`);
    submitter.start();
    await sleep(AROUND_MS, undefined, { signal });

    const cut = await cutLeaderOff(stage);
    await lastUntil(stage, submitter, cut.atMs + sizes.forMs);
    const during = submitter.sentIn(cut.atMs, Date.now());
    await steps.next(
      "the links are healed",
      `${cut.old} sees the newer term, becomes a follower and discards its uncommitted entries`,
      { path: "/cluster" },
    );
    await mesh.client.heal();
    const healedAtMs = Date.now();
    const agreed = await until("all nodes agree", () => agreement(stage), { signal });
    const agreedMs = Date.now() - healedAtMs;
    narration.say(
      `after ${agreedMs} ms all agree that ${agreed.leaderId} leads, in term ${agreed.term}, with one log`,
    );
    await sleep(AROUND_MS, undefined, { signal });
    await submitter.stop();
    const ids = submitter.acknowledged.map(({ id }) => id);
    const tasks = await tasksEnded(stage, ids);
    narration.say("every task has finished");
    const moved = tasks.filter(
      ({ history }) => new Set(history.map(({ workerId }) => workerId)).size > 1,
    );
    const longestMs = Math.max(0, ...during.map(({ tookMs }) => tookMs));
    return {
      figures: [
        { key: "cutMs", label: "cut for", value: healedAtMs - cut.atMs, unit: "ms" },
        { key: "newLeaderMs", label: "new leader after", value: cut.newLeaderMs, unit: "ms" },
        {
          key: "longestAckMs",
          label: "slowest response during the partition",
          value: longestMs,
          unit: "ms",
        },
        {
          key: "acknowledgedDuring",
          label: "tasks acknowledged during the partition",
          value: during.length,
        },
        { key: "refused", label: "submissions rejected", value: submitter.rejections.length },
        { key: "movedTasks", label: "tasks that ran elsewhere instead", value: moved.length },
        { key: "agreedMs", label: "time to converge after healing", value: agreedMs, unit: "ms" },
        { key: "acknowledged", label: "total tasks acknowledged", value: ids.length },
      ],
      promises: [
        {
          promise: "the majority elects a leader in a later term",
          found: `${cut.leader.leaderId} in term ${cut.leader.term}, after ${cut.old} in term ${cut.oldTerm}`,
          held: cut.leader.leaderId !== cut.old && cut.leader.term > cut.oldTerm,
        },
        {
          promise: "the old leader acknowledges nothing",
          found: cut.refusal ?? `${cut.old} accepted a task`,
          held: cut.refusal !== undefined,
        },
        {
          promise: "submissions are still acknowledged",
          found: `${during.length} acknowledged, ${submitter.rejections[0] ?? "none rejected"}`,
          held: during.some(({ sentAtMs }) => sentAtMs > cut.atMs + cut.newLeaderMs),
        },
        completedOnceCheck(ids, tasks),
        await auditCheck(stage),
      ],
    };
  },
};

/** Partitions the leader and waits until the other nodes elect a new one. */
async function cutLeaderOff({ mesh, narration, steps, sizes, signal }: Stage): Promise<Cut> {
  const { id: old, term: oldTerm } = await until(
    "there is a leader",
    async () => (await mesh.client.cluster()).leader ?? undefined,
    { signal },
  );
  const others = NODES.filter((id) => id !== old);
  await steps.next(
    `${old}, the leader of term ${oldTerm}, is cut off from ${others.join(" and ")}`,
    "the majority elects a new leader; the old leader cannot commit anything",
    { path: "/cluster" },
  );
  const forMs = sizes.forMs + HEALS_ITSELF_AFTER_MS;
  await Promise.all(others.map((other) => mesh.client.cut(old, other, forMs)));
  const atMs = Date.now();
  const leader = await until(
    "the majority elects a leader",
    async () => {
      const sights = await Promise.all(others.map((id) => clusterSeenBy(mesh.nodeAt(id))));
      return sights.find(
        ({ leaderId, term }) => leaderId !== old && leaderId !== "" && term > oldTerm,
      );
    },
    { signal },
  );
  const newLeaderMs = Date.now() - atMs;
  narration.say(
    `${leader.leaderId} leads the majority in term ${leader.term}, after ${newLeaderMs} ms`,
  );
  const refusal = await rejectionOf(mesh.nodeAt(old));
  narration.say(`a task is submitted to ${old}: ${refusal ?? "unexpectedly accepted"}`);
  return { old, oldTerm, atMs, leader, newLeaderMs, refusal };
}

async function lastUntil(
  { narration, sizes, signal }: Stage,
  submitter: SteadySubmitter,
  untilMs: number,
): Promise<void> {
  const seconds = Math.round(sizes.forMs / 1_000);
  for (;;) {
    const leftMs = untilMs - Date.now();
    if (leftMs <= 0) return;
    await sleep(Math.min(leftMs, 200), undefined, { signal });
    const passed = seconds - Math.max(0, Math.round((untilMs - Date.now()) / 1_000));
    narration.progress(
      passed,
      seconds,
      `s cut; ${submitter.acknowledged.length} tasks acknowledged`,
    );
  }
}

/** Returns the leader's view if all nodes agree on the leader and term, and have applied its commit index. */
async function agreement({ mesh }: Stage): Promise<NodeSight | undefined> {
  const sights = await Promise.all(NODES.map((id) => clusterSeenBy(mesh.nodeAt(id))));
  const leader = sights.find(({ nodeId, leaderId }) => nodeId === leaderId);
  if (leader === undefined) return undefined;
  const again = await Promise.all(NODES.map((id) => clusterSeenBy(mesh.nodeAt(id))));
  const agree = again.every(
    ({ leaderId, term, appliedIndex }) =>
      leaderId === leader.leaderId && term === leader.term && appliedIndex >= leader.commitIndex,
  );
  return agree ? leader : undefined;
}

// These calls go directly to one node over gRPC, because the gateway would fail over to another.

const CALL_MS = 5_000;

export type NodeSight = Readonly<
  Pick<GetClusterResponse, "nodeId" | "leaderId" | "term" | "commitIndex" | "appliedIndex">
>;

/**
 * Returns the node's view of the mesh.
 * @throws ExitError if the node does not respond
 */
async function clusterSeenBy({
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

/** Submits a task and returns why the node rejected it, or undefined if it was acknowledged. */
async function rejectionOf({
  address,
  channel = credentials.createInsecure(),
}: CalledNode): Promise<string | undefined> {
  const client = new TaskServiceClient(address, channel, NODE_CHANNEL_OPTIONS);
  // Decoding an empty message yields all the defaults.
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
