// The leader's handlers for named queues. Settings come from the log, and task counts from Redis and the
// assignment table.
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { lineName } from "../../queue/task/backlog-query.js";
import type { Handlers } from "../api/handlers.js";
import type { QueueControls as Controls } from "../../gen/mesh/v1/queue.js";
import type {
  GetQueueResponse,
  ListQueuesRequest,
  ListQueuesResponse,
  PauseQueueRequest,
  PauseQueueResponse,
  Queue,
} from "../../gen/mesh/v1/queue_service.js";
import { QueueError, requireThat } from "../../contract/errors.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import type { NodeContext } from "../context/node-context.js";
import { readCurrent } from "../reads/catch-up.js";
import { asUnavailable, unlessUnavailable } from "../../queue/redis/api-errors.js";
import type { NodeTaskReads } from "../reads/task-reads.js";
import type { LimitHandlers } from "./leader-limits.js";
import type { VariableHandlers } from "./leader-variables.js";
import type { QueueNames } from "../../queue/leader/changes/queue-names.js";

const MAX_PAGE_SIZE = 1_000;
const DEFAULT_PAGE_SIZE = 100;

/** Every handler throws QueueError "not_leader" on another node. */
export function queueHandlers(
  node: NodeContext,
  reads: Pick<NodeTaskReads, "waitForAcknowledged" | "waitForCommitted">,
  names: Pick<QueueNames, "forget">,
): Omit<Handlers<"queues">, keyof VariableHandlers | keyof LimitHandlers> {
  const { leadership, machine, now } = node;
  const setPaused = async (
    request: PauseQueueRequest,
    isPaused: boolean,
  ): Promise<PauseQueueResponse> => {
    const { name, operation, notice } = request;
    const { queues, recall } = leadership.requireLeader();
    const { controls, published } = await queues.pause(operation, name, isPaused, request);
    await recall.recallQueue(name);
    if (notice !== undefined) return { queue: { controls, counts: undefined }, published };
    return { queue: (await addCounts(node, [controls]))[0] };
  };
  return {
    listQueues: (request) => reads.waitForCommitted().then(() => listQueues(node, request)),
    getQueue: async ({ name, linearizable, workerId, type }) => {
      const assigned = (): RunningTask[] =>
        [...machine.table.ofNode(workerId ?? "")].filter(
          ({ assignment }) => assignment.queue === name,
        );
      const assignedBefore = assigned();
      await (linearizable === true ? reads.waitForAcknowledged() : reads.waitForCommitted());
      requireThat(isName(name), "name", NAME_RULE);
      const [queue] = await addCounts(node, [leadership.requireLeader().queues.get(name)]);
      if (linearizable === true && queue?.counts === undefined) throw countsUnavailableError();
      const ofType = type === undefined ? {} : await countType(node, name, type, queue?.counts);
      const nowMs = Math.floor(now());
      const nextStartMs = machine.queues.nextStartMs(name, type);
      const workerTasks = new Set(
        [...assignedBefore, ...assigned()].map(({ assignment }) => assignment.taskId),
      );
      return {
        ...ofType,
        queue,
        nowMs,
        nextStartMs: nextStartMs > nowMs ? nextStartMs : undefined,
        workerTasks: workerId === undefined ? undefined : workerTasks.size,
      };
    },
    limitQueue: async ({ name, limits, operation, only, type }) => {
      const { queues, recall } = leadership.requireLeader();
      const controls = await queues.setLimits(operation, name, limits, only, type);
      await recall.recallQueue(name);
      return { queue: (await addCounts(node, [controls]))[0] };
    },
    pauseQueue: (request) => setPaused(request, true),
    resumeQueue: async (request) => {
      const response = await setPaused(request, false);
      if (request.forget === true) await names.forget(request.name);
      return response;
    },
    removeQueue: async ({ name, operation }) => {
      requireThat(isName(name), "name", NAME_RULE);
      await reads.waitForAcknowledged();
      const { queues, schedules } = leadership.requireLeader();
      const [queue] = await addCounts(node, [queues.get(name)]);
      const [schedule] = schedules.namesOf((task) => task.queue === name);
      await queues.clear(operation, name, inUseError(name, queue, schedule));
      await names.forget(name);
      await node.redis.history.eraseQueue(name).catch((error: unknown) => {
        throw asUnavailable(error);
      });
      return {};
    },
  };
}

function countsUnavailableError(): QueueError {
  const message = "the counts are in Redis, which is unavailable or is being rebuilt";
  return new QueueError("redis_unavailable", message);
}

/** Why the queue cannot be removed, if it cannot. @throws QueueError "redis_unavailable" */
function inUseError(name: string, queue?: Queue, schedule?: string): QueueError | undefined {
  if (queue?.counts === undefined) throw countsUnavailableError();
  const { scheduled, pending, running, completed, dead, cancelled } = queue.counts;
  const [unfinished, finished] = [scheduled + pending + running, completed + dead + cancelled];
  const error = (cause: string): QueueError =>
    new QueueError("not_deletable", `queue ${name} ${cause} first`, { field: "name" });
  if (queue.controls?.configured !== undefined)
    return error("has limits in the configuration: remove them there");
  if (schedule !== undefined) return error(`has schedules, such as ${schedule}: delete them`);
  if (unfinished > 0) return error(`has unfinished tasks (${unfinished}): cancel and delete them`);
  return finished > 0 ? error(`has finished tasks (${finished}): delete them`) : undefined;
}

/** Reads Redis again only if the queue has pending tasks, so that an idle worker's call costs no more. */
async function countType(
  node: NodeContext,
  queue: string,
  type: string,
  counts: Queue["counts"],
): Promise<Pick<GetQueueResponse, "typePending" | "typeRunning">> {
  const lines = counts?.pendingByPriority.flatMap((count, priority) =>
    count === 0 ? [] : lineName({ queue, priority, type, requires: [] }),
  );
  const sizes = lines?.length
    ? await unlessUnavailable(readCurrent(node, () => node.redis.reader.lineSizes(lines)))
    : lines && [];
  return {
    typePending: sizes?.reduce((sum, [count]) => sum + count, 0),
    typeRunning: [...node.machine.table.tasks()].filter(
      ({ assignment }) => assignment.queue === queue && assignment.type === type,
    ).length,
  };
}

/** Lists, by name, the queues that Redis lists or that have settings. */
async function listQueues(
  node: NodeContext,
  request: ListQueuesRequest,
): Promise<ListQueuesResponse> {
  const { leadership, machine, redis } = node;
  const { queues } = leadership.requireLeader();
  requireThat(request.limit <= MAX_PAGE_SIZE, "limit", `must be at most ${MAX_PAGE_SIZE}`);
  const limit = request.limit === 0 ? DEFAULT_PAGE_SIZE : request.limit;
  const stored = await readCurrent(node, () =>
    Promise.all([
      redis.queues.names(request.after, limit + 1),
      request.withVariables === true ? redis.queues.namesWithVariables() : [],
    ]),
  ).catch((error: unknown) => {
    throw asUnavailable(error);
  });
  const names = [...new Set([...stored.flat(), ...machine.queues.names()])]
    .filter((name) => name > request.after)
    .sort();
  const pageNames = names.slice(0, limit);
  const controls = pageNames.map((name) => queues.get(name));
  const page = await addCounts(node, controls);
  return { queues: page, nextAfter: names.length > limit ? (pageNames.at(-1) ?? "") : "" };
}

/** Omits the counts while Redis is unavailable, or has lost data and is being rebuilt. */
async function addCounts(node: NodeContext, allControls: readonly Controls[]): Promise<Queue[]> {
  const { redis, machine } = node;
  const running = new Map<string, number>();
  /** The priorities of each queue's prefetched tasks. */
  const prefetched = new Map<string, number[]>();
  const waiting = machine.table.awaitingSlot();
  for (const task of machine.table.tasks()) {
    const { queue, priority } = task.assignment;
    if (waiting.has(task)) {
      const priorities = prefetched.get(queue) ?? [];
      priorities.push(priority);
      prefetched.set(queue, priorities);
    } else {
      running.set(queue, (running.get(queue) ?? 0) + 1);
    }
  }
  const names = allControls.map(({ name }) => name);
  const stored = await unlessUnavailable(readCurrent(node, () => redis.queues.counts(names)));
  return allControls.map((controls, index) => {
    const counts = stored?.[index];
    const prefetchedPriorities = prefetched.get(controls.name) ?? [];
    return {
      controls,
      counts: counts && {
        ...counts,
        pending: counts.pending + prefetchedPriorities.length,
        pendingByPriority: counts.pendingByPriority.map(
          (count, priority) =>
            count + prefetchedPriorities.filter((one) => one === priority).length,
        ),
        running: running.get(controls.name) ?? 0,
      },
    };
  });
}
