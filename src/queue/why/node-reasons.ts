// Explains why no node is assigned a task: none has its type or labels, or those that do are full or cannot
// start it now.
import type { ConsideredNode, Reason } from "../../gen/mesh/v1/task_why.js";
import {
  type Candidate,
  hasHandler,
  isForeign,
  type QueuedRequirements,
  isOpenTo,
  isTypeOnHold,
  servesQueue,
} from "../balancing/policy.js";
import { listText, loadText, reason } from "./reason.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";

/** A node that is attached to the leader, and its state. */
export interface NodeAvailability {
  readonly node: Candidate & { readonly hello: { readonly handlerTrouble: string } };
  /** The state for display. */
  readonly state: "active" | "joining" | "paused" | "draining" | "lost";
  /** Whether it can be assigned work when a slot is free. */
  readonly acceptsWork: boolean;
  /** Slots that may be filled now. */
  readonly freeSlots: number;
}

/** Returns at most one reason, and none if a node has a free slot for the task. */
export function nodeReasons(
  allNodes: readonly NodeAvailability[],
  { type, requires, queue }: QueuedRequirements,
): Reason[] {
  const open = allNodes.filter(({ node }) => isOpenTo(node.hello, requires));
  const inQueue = open.filter(({ node }) => servesQueue(node, queue));
  const missingLabelsOf = ({ node }: NodeAvailability): string[] =>
    requires.filter((label) => !node.hello.labels.includes(label));
  const describe = (candidate: NodeAvailability): ConsideredNode => ({
    id: candidate.node.id,
    state: candidate.state,
    running: Math.min(candidate.node.running, candidate.node.hello.concurrency),
    concurrency: candidate.node.hello.concurrency,
    freeSlots: candidate.freeSlots,
    missingLabels: missingLabelsOf(candidate),
    relativeServiceTime: candidate.node.serviceTimes.overall,
  });
  const withType = inQueue.filter(
    ({ node }) => hasHandler(node, type) && !isForeign(node, type, queue),
  );
  const activeNodes = withType.filter(({ acceptsWork }) => acceptsWork);
  if (activeNodes.length === 0) {
    if (inQueue.some(({ node, acceptsWork }) => acceptsWork && isForeign(node, type, queue)))
      return [foreignQueueReason(type, queue, withType.map(describe))];
    const servesOtherQueues = open.some(
      ({ node, acceptsWork }) => acceptsWork && hasHandler(node, type),
    );
    return [noTypeReason(type, servesOtherQueues ? queue : undefined, withType.map(describe))];
  }
  const withLabels = activeNodes.filter((one) => missingLabelsOf(one).length === 0);
  if (withLabels.length === 0) {
    const inactive = withType.filter(
      (one) => !one.acceptsWork && missingLabelsOf(one).length === 0,
    );
    const missing = requires.filter((label) =>
      activeNodes.every((one) => missingLabelsOf(one).includes(label)),
    );
    return [noLabelsReason(type, missing, activeNodes.map(describe), inactive.map(describe))];
  }
  const eligible = withLabels.filter(({ node }) => !isTypeOnHold(node.hello, type));
  if (eligible.length === 0) {
    const nodes = withLabels.map(describe);
    if (withLabels.every(({ node }) => isRestarting(node.hello)))
      return [hostRestartingReason(type, nodes)];
    const causes = listText(withLabels, ({ node }) => `${node.id}: ${node.hello.handlerTrouble}`);
    return [reason("worker_stuck", `every eligible worker is stuck; ${causes}`, { nodes })];
  }
  const candidates = eligible.map(describe);
  return candidates.some(({ freeSlots }) => freeSlots > 0) ? [] : [noSlotReason(candidates)];
}

/** @param queue set if active workers handle the type, but none of them serves this queue */
function noTypeReason(
  type: string,
  queue: string | undefined,
  inactive: readonly ConsideredNode[],
): Reason {
  const queueText = queue === undefined ? "" : ` for the queue ${JSON.stringify(queue)}`;
  const message = `no active worker handles the type ${JSON.stringify(type)}${queueText}${inactiveText(inactive)}`;
  return reason("no_node_with_type", message, { nodes: [...inactive] });
}

function foreignQueueReason(
  type: string,
  queue: string,
  inactive: readonly ConsideredNode[],
): Reason {
  const message =
    `the active workers declare ${JSON.stringify(type)} for another queue than ${JSON.stringify(queue)}${inactiveText(inactive)}; ` +
    "start the worker that declares it for this queue, or name this queue in a worker's queues";
  return reason("no_node_with_type", message, { nodes: [...inactive] });
}

function noLabelsReason(
  type: string,
  missingLabels: string[],
  activeNodes: readonly ConsideredNode[],
  inactive: readonly ConsideredNode[],
): Reason {
  const prefix = `no active worker that handles ${JSON.stringify(type)} has`;
  const missingText = listText(
    activeNodes,
    ({ id, missingLabels }) => `${id} lacks ${missingLabels.join(" and ")}`,
  );
  const message =
    missingLabels.length > 0
      ? `${prefix} the label ${missingLabels.join(", nor ")}`
      : `${prefix} all of its labels: ${missingText}`;
  return reason("no_node_with_labels", `${message}${inactiveText(inactive)}`, {
    nodes: [...activeNodes, ...inactive],
    missingLabels,
  });
}

function hostRestartingReason(type: string, nodes: readonly ConsideredNode[]): Reason {
  const message = `the handler host that runs ${JSON.stringify(type)} is restarting on ${listText(nodes, ({ id }) => id)}`;
  return reason("handler_host_restarting", message, { nodes: [...nodes] });
}

function noSlotReason(candidates: readonly ConsideredNode[]): Reason {
  const overShare = candidates.filter(({ running, concurrency }) => running < concurrency);
  const suffix =
    overShare.length === 0
      ? ""
      : `; ${listText(overShare, ({ id }) => id)} recently ran more than a fair share and must wait for others`;
  const message = `no eligible worker has a free slot: ${listText(candidates, loadText)}${suffix}`;
  return reason("no_free_slot", message, { nodes: [...candidates] });
}

/** Describes the nodes that would be eligible if they were accepting work. */
function inactiveText(inactive: readonly ConsideredNode[]): string {
  if (inactive.length === 0) return "";
  return ` (${listText(inactive, ({ id, state }) => `${id} is ${state}`)})`;
}

/**
 * Whether the handler host is in a crash loop, which a node reports with this text. A worker
 * whose types are on hold for any other cause is stuck.
 */
export function isRestarting({ handlerTrouble }: Pick<WorkerHello, "handlerTrouble">): boolean {
  return handlerTrouble.startsWith("the handler host has ended");
}
