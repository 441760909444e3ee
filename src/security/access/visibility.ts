// What a token that is scoped to queues may learn about the rest of the mesh. Nodes and gateways pass workers, health and
// errors through these functions, because their free text can name any queue, type or task.
import type { QueueScope } from "./grants.js";

const HIDDEN = "its details need a token for all queues";

/** The health findings that never name a queue, a type or a task. */
const PUBLIC_FINDING =
  /^(?:no-node|no-leader|no-worker|workers-unknown|node-unreachable|(?:gateway-)?redis-unreachable|clock|certificate|unfit-.*)$/;
const FINDING_SUMMARIES: Readonly<Record<string, string>> = {
  handlers: "a worker is stuck",
  "tasks-unserved": "pending tasks have no worker",
};
/** A Redis problem that is not the failure of an entry, whose error quotes its keys. */
const PUBLIC_REDIS_ERROR = /^$|its maxmemory|^(?:rebuilding|replaying)/;

/**
 * "shared" is a worker that also runs the tasks of other queues. Only its identity and its load are visible.
 * @param homeQueues the queues that the worker belongs to; empty for all
 */
export function workerVisibility(
  homeQueues: readonly string[],
  scope: QueueScope,
): "own" | "shared" | "hidden" {
  if (scope === "all") return "own";
  const count = homeQueues.filter((queue) => scope.has(queue)).length;
  if (homeQueues.length === 0) return "shared";
  return count === 0 ? "hidden" : count === homeQueues.length ? "own" : "shared";
}

interface DescribedWorker {
  readonly queues: string[];
  readonly homeQueues: string[];
  readonly types: string[];
  readonly handlerTrouble?: string;
}

export function homeQueuesIn({
  homeQueues,
  queues,
}: Pick<DescribedWorker, "homeQueues" | "queues">): string[] {
  return queues.length > 0 ? queues : homeQueues;
}

export function visibleWorkers<Worker extends DescribedWorker>(
  workers: readonly Worker[],
  scope: QueueScope,
): Worker[] {
  return workers.flatMap((worker) => {
    const visibility = workerVisibility(homeQueuesIn(worker), scope);
    if (visibility !== "shared" || scope === "all") return visibility === "hidden" ? [] : worker;
    return {
      ...worker,
      ...{ types: [], heldTypes: [], blockingTypes: [], homeQueues: [] },
      queues: worker.queues.filter((queue) => scope.has(queue)),
      handlerTrouble: worker.handlerTrouble && HIDDEN,
    };
  });
}

export function visibleFinding<Finding extends { readonly code: string; readonly message: string }>(
  finding: Finding,
): Finding {
  const { code, message } = finding;
  if (PUBLIC_FINDING.test(code) || (code === "redis-behind" && PUBLIC_REDIS_ERROR.test(message)))
    return finding;
  return {
    ...finding,
    message: `${FINDING_SUMMARIES[code] ?? "the mesh has a problem"}: ${HIDDEN}`,
  };
}

export function visibleRedis<
  State extends { readonly connected: boolean; readonly error: string | null },
>(state: State): State {
  return !state.connected || PUBLIC_REDIS_ERROR.test(state.error ?? "")
    ? state
    : { ...state, error: HIDDEN };
}

/** For the responses of GetCluster and WatchCluster. */
export function visibleCluster<
  Cluster extends {
    readonly redis: Parameters<typeof visibleRedis>[0] | undefined;
    readonly contradictions?: string[];
  },
>(cluster: Cluster, scope: QueueScope): Cluster {
  if (scope === "all") return cluster;
  const { redis, contradictions } = cluster;
  return {
    ...cluster,
    redis: redis && visibleRedis(redis),
    contradictions: contradictions?.map(() => HIDDEN),
  };
}

/** The message of an error, or of a reason why a task waits. */
export function visibleMessage({
  code,
  message,
}: {
  readonly code: string;
  readonly message: string;
}): string {
  if (code === "worker_stuck") return "its worker is stuck: see the list of workers";
  return code === "unknown_type"
    ? message.replace(/: known types: .*/s, ": start a worker for it first")
    : message;
}
