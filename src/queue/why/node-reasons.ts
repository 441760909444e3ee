// Explains why no node takes a task: none has its type or labels, or those that do are full or cannot start it
// now.
import type { ConsideredNode, Reason } from "../../gen/mesh/v1/task_why.js";
import { type Candidate, hasHandler, isHeld, takesQueue } from "../balancing/policy.js";
import type { QueuedNeed } from "../balancing/openings.js";
import { listed, loadText, reason } from "./reason.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";

/** A node that is attached to the leader, and its state. */
export interface NodeStanding {
  readonly node: Candidate & { readonly hello: { readonly handlerTrouble: string } };
  /** The state for display. */
  readonly state: "active" | "joining" | "paused" | "draining" | "lost";
  /** Whether it can be assigned work when a slot is free. */
  readonly takesWork: boolean;
  /** Slots that may be filled now. */
  readonly freeSlots: number;
}

/** Returns at most one reason, and none if a node has a free slot for the task. */
export function nodeReasons(
  all: readonly NodeStanding[],
  { type, requires, queue }: QueuedNeed,
): Reason[] {
  const standings = all.filter(({ node }) => takesQueue(node, queue));
  const lacks = ({ node }: NodeStanding): string[] =>
    requires.filter((label) => !node.hello.labels.includes(label));
  const described = (one: NodeStanding): ConsideredNode => ({
    id: one.node.id,
    state: one.state,
    running: Math.min(one.node.running, one.node.hello.concurrency),
    concurrency: one.node.hello.concurrency,
    freeSlots: one.freeSlots,
    missingLabels: lacks(one),
    relativeServiceTime: one.node.pace.overall,
  });
  const withType = standings.filter(({ node }) => hasHandler(node, type));
  const live = withType.filter(({ takesWork }) => takesWork);
  if (live.length === 0) {
    const others = all.some(({ node, takesWork }) => takesWork && hasHandler(node, type));
    return [noType(type, others ? queue : undefined, withType.map(described))];
  }
  const fitting = live.filter((one) => lacks(one).length === 0);
  if (fitting.length === 0) {
    const away = withType.filter((one) => !one.takesWork && lacks(one).length === 0);
    const missing = requires.filter((label) => live.every((one) => lacks(one).includes(label)));
    return [noLabels(type, missing, live.map(described), away.map(described))];
  }
  const able = fitting.filter(({ node }) => !isHeld(node.hello, type));
  if (able.length === 0) {
    const nodes = fitting.map(described);
    if (fitting.every(({ node }) => isRestarting(node.hello))) return [held(type, nodes)];
    const causes = listed(fitting, ({ node }) => `${node.id}: ${node.hello.handlerTrouble}`);
    return [reason("worker_stuck", `every eligible worker is stuck; ${causes}`, { nodes })];
  }
  const full = able.map(described);
  return full.some(({ freeSlots }) => freeSlots > 0) ? [] : [noSlot(full)];
}

/** @param queue set if active workers handle the type, but none of them serves this queue */
function noType(type: string, queue: string | undefined, away: readonly ConsideredNode[]): Reason {
  const ofQueue = queue === undefined ? "" : ` for the queue ${JSON.stringify(queue)}`;
  const message = `no active worker handles the type ${JSON.stringify(type)}${ofQueue}${awayText(away)}`;
  return reason("no_node_with_type", message, { nodes: [...away] });
}

function noLabels(
  type: string,
  missingLabels: string[],
  live: readonly ConsideredNode[],
  away: readonly ConsideredNode[],
): Reason {
  const of = `no active worker that handles ${JSON.stringify(type)} has`;
  const lacking = listed(
    live,
    ({ id, missingLabels }) => `${id} lacks ${missingLabels.join(" and ")}`,
  );
  const message =
    missingLabels.length > 0
      ? `${of} the label ${missingLabels.join(", nor ")}`
      : `${of} all of its labels: ${lacking}`;
  return reason("no_node_with_labels", `${message}${awayText(away)}`, {
    nodes: [...live, ...away],
    missingLabels,
  });
}

function held(type: string, nodes: readonly ConsideredNode[]): Reason {
  const message = `the handler host that runs ${JSON.stringify(type)} is restarting on ${listed(nodes, ({ id }) => id)}`;
  return reason("handler_host_restarting", message, { nodes: [...nodes] });
}

function noSlot(full: readonly ConsideredNode[]): Reason {
  const ahead = full.filter(({ running, concurrency }) => running < concurrency);
  const note =
    ahead.length === 0
      ? ""
      : `; ${listed(ahead, ({ id }) => id)} recently ran more than a fair share and must wait for others`;
  const message = `no eligible worker has a free slot: ${listed(full, loadText)}${note}`;
  return reason("no_free_slot", message, { nodes: [...full] });
}

/** Describes the nodes that would be eligible if they were taking work. */
function awayText(away: readonly ConsideredNode[]): string {
  if (away.length === 0) return "";
  return ` (${listed(away, ({ id, state }) => `${id} is ${state}`)})`;
}

/** Nodes of every release describe a crash loop in these words. Types held for any other cause are stuck. */
export function isRestarting({ handlerTrouble }: Pick<WorkerHello, "handlerTrouble">): boolean {
  return handlerTrouble.startsWith("the handler host has ended");
}
