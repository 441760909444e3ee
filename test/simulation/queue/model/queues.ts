// The reference model of what may start: pauses, concurrency, rates and the order of keys.
import type { ConfigureQueueCommand } from "../../../../src/gen/mesh/v1/command.js";
import type { QueueLimits, RateLimit } from "../../../../src/gen/mesh/v1/queue.js";
import { type Certainty, exceedsSpacing, Limits, type Start } from "./limits.js";
import type { Task, Tasks } from "./tasks.js";

interface Queue {
  isPaused: boolean;
  limits?: QueueLimits;
  unorderedUntilIndex?: number;
  /** The starts since the limits were set. */
  starts: (Start & { readonly hasOwnRate: boolean })[];
}

export class Queues {
  readonly #queues = new Map<string, Queue>();

  readonly limits: Limits;

  constructor(readonly tasks: Tasks) {
    this.limits = new Limits(tasks);
  }

  configure({ name, paused, limits }: ConfigureQueueCommand): void {
    const queue = this.#queue(name);
    queue.isPaused = paused ?? queue.isPaused;
    if (limits === undefined) return;
    if (queue.limits?.perKey?.ordered !== true) queue.unorderedUntilIndex = this.tasks.index;
    Object.assign(queue, { limits, starts: [] });
  }

  /** Whether the queue has been ordered since before the entries that can be in flight together with this one. */
  isKnownAsOrdered(name: string): boolean {
    const { limits, unorderedUntilIndex = 0 } = this.#queue(name);
    return limits?.perKey?.ordered === true && unorderedUntilIndex + 4 < this.tasks.index;
  }

  recordStart(task: Task): void {
    const hasOwnRate = this.limits.overrideOf(task).rate !== undefined;
    this.#queue(task.definition.queue).starts.push({ task, atMs: this.tasks.nowMs, hasOwnRate });
    this.limits.recordStart(task);
  }

  /**
   * Why a task cannot start at `nowMs`. Some cases are unspecified, such as whether a retried task already blocks its
   * key. They count as obstacles only if `certainty` is "possible".
   */
  obstacle(task: Task, nowMs: number, certainty: Certainty): string | undefined {
    const { queue, concurrencyKey: key } = task.definition;
    const { isPaused, limits, starts } = this.#queue(queue);
    if (isPaused) return "its queue is paused";
    const obstacle = this.limits.obstacle(task, nowMs, certainty);
    if (obstacle !== undefined || limits === undefined) return obstacle;
    const inQueue = ({ definition }: Task): boolean => definition.queue === queue;
    const hasKey = (other: Task): boolean =>
      inQueue(other) && other.definition.concurrencyKey === key;
    const isFull = (
      covers: typeof inQueue,
      concurrency: number,
      rate: RateLimit | undefined,
    ): boolean => {
      const running = this.tasks.where((other) => covers(other) && other.status === "running");
      if (concurrency > 0 && running.length >= concurrency) return true;
      const counted = starts.filter(
        (start) => covers(start.task) && !(covers === hasKey && start.hasOwnRate),
      );
      return rate !== undefined && exceedsSpacing(rate, counted, nowMs, certainty);
    };
    if (isFull(inQueue, limits.concurrency, limits.rate)) return "its queue is at a limit";
    if (key === undefined || limits.perKey === undefined) return undefined;
    const { ordered, concurrency, rate } = limits.perKey;
    const own = this.limits.overrideOf(task);
    if (isFull(hasKey, ordered ? 1 : own.concurrency || concurrency, own.rate ? undefined : rate))
      return "its key is at a limit";
    const blocks = (other: Task): boolean =>
      other === task || certainty === "possible" || !(other.wasRetried || other.children.size > 0);
    const holds = (other: Task): boolean =>
      other.holdsKey && (certainty === "possible" || !other.diedAwaitingChildren);
    const [head] = this.tasks.where(
      (other) => hasKey(other) && (holds(other) || (!other.isFinished && blocks(other))),
    );
    return ordered && head !== task ? `${head?.id} precedes it in its key` : undefined;
  }

  #queue(name: string): Queue {
    const queue = this.#queues.get(name) ?? { isPaused: false, starts: [] };
    this.#queues.set(name, queue);
    return queue;
  }
}
