// Formats server-sent events: one frame per change, with IDs from which a client can resume. See WHATWG HTML,
// "Server-sent events".
import type { WatchClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { EndedAttempt, WatchTasksResponse } from "../../gen/mesh/v1/task_service.js";
import type { WatchPosition, WatchStep } from "../../rpc/calls/task-watch.js";
import { outcomeName, statusName } from "../../contract/resources/task.js";
import { CLUSTER_EVENT } from "../../contract/resources/cluster.js";

/** Formats one step of a watch. A step without changes only advances the client's last event ID. */
export function framesOf(step: WatchStep): string {
  if (step.kind === "reset") {
    const data = JSON.stringify({ oldestIndex: step.next.index });
    return `id: ${idBefore(step.next)}\nevent: reset\ndata: ${data}\n\n`;
  }
  return step.changes.map(changeFrame).join("") + `id: ${idBefore(step.next)}\n\n`;
}

/** Formats a cluster state. It has no ID, because a reconnecting client always gets the latest state. */
export function clusterFrame(state: WatchClusterResponse): string {
  return `event: cluster\ndata: ${JSON.stringify(CLUSTER_EVENT.value(state))}\n\n`;
}

function changeFrame(change: WatchTasksResponse): string {
  const data = JSON.stringify({
    id: change.id,
    type: change.type,
    queue: change.queue,
    status: statusName[change.status],
    attempt: change.attempt === 0 ? null : change.attempt,
    workerId: change.workerId === "" ? null : change.workerId,
    at: new Date(change.atMs).toISOString(),
    index: change.index,
    ended: change.ended && finishedAttemptJson(change.ended),
  });
  return `id: ${change.index}-${change.position}\nevent: task\ndata: ${data}\n\n`;
}

function finishedAttemptJson({ attempt, outcome, error }: EndedAttempt): object {
  return { attempt, outcome: outcomeName[outcome], error: error === "" ? null : error };
}

/** The ID of the last event before a position. */
function idBefore({ index, position }: WatchPosition): string {
  return position === 0 ? String(Math.max(0, index - 1)) : `${index}-${position - 1}`;
}
