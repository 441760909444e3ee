// The leader's handlers for named queues. Settings come from the log, and task counts from Redis and the
// assignment table.
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import type { Handlers } from "../api/handlers.js";
import type { QueueControls as Controls } from "../../gen/mesh/v1/queue.js";
import type {
  LimitQueueRequest,
  ListQueuesRequest,
  ListQueuesResponse,
  PauseQueueRequest,
  Queue,
} from "../../gen/mesh/v1/queue_service.js";
import { QueueError, requireThat } from "../../contract/errors.js";
import { isRedisFailure } from "../../queue/redis/errors.js";
import type { QueueReader } from "../../queue/redis/queue-reader.js";
import { asUnavailable } from "../reads/task-reads.js";
import type { LeadershipTracker } from "./leadership-tracker.js";
import type { VariableHandlers } from "./leader-variables.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";

const MAX_PAGE_SIZE = 1_000;
const DEFAULT_PAGE_SIZE = 100;

export interface LeaderQueuesOptions {
  readonly leadership: LeadershipTracker;
  readonly machine: QueueMachine;
  readonly reader: QueueReader;
  /** Resolves once Redis has applied everything that was acknowledged. */
  readonly waitForAcknowledged: () => Promise<unknown>;
  readonly now: () => number;
}

export function queueHandlers(
  options: LeaderQueuesOptions,
): Omit<Handlers<"queues">, keyof VariableHandlers> {
  const queues = new LeaderQueues(options);
  return {
    listQueues: (request) => queues.list(request),
    getQueue: async ({ name, linearizable }) => {
      if (linearizable === true) await options.waitForAcknowledged();
      const queue = await queues.get(name);
      const nowMs = Math.floor(options.now());
      const nextStartMs = options.machine.queues.nextStartMs(name);
      return { queue, nowMs, nextStartMs: nextStartMs > nowMs ? nextStartMs : undefined };
    },
    limitQueue: async (request) => ({ queue: await queues.limit(request) }),
    pauseQueue: async (request) => ({ queue: await queues.pause(request, true) }),
    resumeQueue: async (request) => ({ queue: await queues.pause(request, false) }),
  };
}

/** Every method rejects with QueueError "not_leader" on another node. */
class LeaderQueues {
  readonly #options: LeaderQueuesOptions;
  constructor(options: LeaderQueuesOptions) {
    this.#options = options;
  }

  /**
   * Lists, by name, the queues that Redis has seen or that have settings.
   * @throws QueueError "not_leader", "invalid_field", "redis_unavailable"
   */
  async list(request: ListQueuesRequest): Promise<ListQueuesResponse> {
    const { leadership, machine } = this.#options;
    const { queues } = leadership.requireLeader();
    if (request.limit > MAX_PAGE_SIZE) {
      const message = `limit must be at most ${MAX_PAGE_SIZE}`;
      throw new QueueError("invalid_field", message, { field: "limit" });
    }
    const limit = request.limit === 0 ? DEFAULT_PAGE_SIZE : request.limit;
    const namesInRedis = await this.#namesInRedis(request.after, limit + 1);
    const configured = [...machine.queues.names()].filter((name) => name > request.after);
    const names = [...new Set([...namesInRedis, ...configured])].sort().slice(0, limit + 1);
    const pageNames = names.slice(0, limit);
    const page = await this.#addCounts(pageNames.map((name) => queues.get(name)));
    return { queues: page, nextAfter: names.length > limit ? (pageNames.at(-1) ?? "") : "" };
  }

  /**
   * A queue without settings has the defaults.
   * @throws QueueError "not_leader", "invalid_field"
   */
  async get(name: string): Promise<Queue> {
    requireThat(isName(name), "name", NAME_RULE);
    return this.#queueWithCounts(this.#options.leadership.requireLeader().queues.get(name));
  }

  /** @throws QueueError "not_leader", "invalid_field", "too_many_items", "overloaded" */
  async limit({ name, limits, operation, only }: LimitQueueRequest): Promise<Queue> {
    const { queues, recall } = this.#options.leadership.requireLeader();
    const controls = await queues.setLimits(operation, name, limits, only);
    await recall.recallQueue(name);
    return this.#queueWithCounts(controls);
  }

  /** @throws QueueError "not_leader", "invalid_field", "too_many_items", "overloaded" */
  async pause({ name, operation }: PauseQueueRequest, paused: boolean): Promise<Queue> {
    const { queues, recall } = this.#options.leadership.requireLeader();
    const controls = await queues.pause(operation, name, paused);
    await recall.recallQueue(name);
    return this.#queueWithCounts(controls);
  }

  async #queueWithCounts(controls: Controls): Promise<Queue> {
    const [queue] = await this.#addCounts([controls]);
    return queue ?? { controls, counts: undefined };
  }

  /** Omits the counts while Redis is unavailable. */
  async #addCounts(allControls: readonly Controls[]): Promise<Queue[]> {
    const { reader, machine } = this.#options;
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
    const stored = await reader
      .counts(allControls.map(({ name }) => name))
      .catch((error: unknown) => {
        if (!isRedisFailure(error)) throw error;
        return [];
      });
    return allControls.map((controls, index) => {
      const counts = stored[index];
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

  async #namesInRedis(after: string, limit: number): Promise<readonly string[]> {
    try {
      return await this.#options.reader.names(after, limit);
    } catch (error) {
      throw asUnavailable(error);
    }
  }
}
