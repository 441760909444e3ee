// Reads queue names and per-queue task counts from Redis.
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { laneName } from "./keys.js";
import { runPipeline, Keyspace, chunksOf, pairsOf } from "./keyspace.js";
import { callRedis } from "./errors.js";

/** A queue's task counts by status. Running tasks are counted in the assignment table. */
export interface StoredQueueCounts {
  readonly scheduled: number;
  readonly pending: number;
  readonly pendingByPriority: readonly number[];
  readonly completed: number;
  readonly dead: number;
  readonly cancelled: number;
}

export class QueueReader extends Keyspace {
  /** The sorted names of queues that have ever had a task, starting after `after`. */
  async names(after: string, limit: number): Promise<readonly string[]> {
    const from = after === "" ? "-" : `(${after}`;
    return callRedis(() => this.redis.zrangebylex(this.keys.queues, from, "+", "LIMIT", 0, limit));
  }

  /** A cheaper part of `counts`. */
  async scheduledAndDead(
    names: readonly string[],
  ): Promise<Pick<StoredQueueCounts, "scheduled" | "dead">[]> {
    const replies = (await runPipeline(this.redis, (pipeline) => {
      for (const name of names) pipeline.zrange(this.keys.counts(name), 0, "-1", "WITHSCORES");
    })) as readonly string[][];
    return replies.map((scores) => ({
      scheduled: countOf(scores, TaskStatus.SCHEDULED),
      dead: countOf(scores, TaskStatus.DEAD),
    }));
  }

  /**
   * Counts the queue's pending tasks that have a higher priority, or the same priority and are older. Undefined
   * if the task is not pending.
   */
  async tasksAhead(id: string, queue: string, priority: number): Promise<number | undefined> {
    const [rank, ...higherLaneSizes] = (await runPipeline(this.redis, (pipeline) => {
      pipeline.zrank(this.keys.lane(laneName(queue, priority)), id);
      for (let higher = priority + 1; higher <= MAX_PRIORITY; higher += 1) {
        pipeline.zcard(this.keys.lane(laneName(queue, higher)));
      }
    })) as [number | null, ...number[]];
    return rank === null ? undefined : higherLaneSizes.reduce((sum, size) => sum + size, rank);
  }

  /** Returns the counts in the order of `names`. */
  async counts(names: readonly string[]): Promise<readonly StoredQueueCounts[]> {
    const replies = await runPipeline(this.redis, (pipeline) => {
      for (const name of names) {
        pipeline.zrange(this.keys.counts(name), 0, "-1", "WITHSCORES");
        for (let priority = 0; priority <= MAX_PRIORITY; priority += 1) {
          pipeline.zcard(this.keys.lane(laneName(name, priority)));
        }
      }
    });
    return chunksOf(replies, MAX_PRIORITY + 2).map((queueReplies) => {
      const [statusScores, ...lanes] = queueReplies as [string[], ...number[]];
      return {
        scheduled: countOf(statusScores, TaskStatus.SCHEDULED),
        pending: lanes.reduce((sum, size) => sum + size, 0),
        pendingByPriority: lanes,
        completed: countOf(statusScores, TaskStatus.COMPLETED),
        dead: countOf(statusScores, TaskStatus.DEAD),
        cancelled: countOf(statusScores, TaskStatus.CANCELLED),
      };
    });
  }
}

/** Reads one count from a reply of alternating statuses and scores. */
function countOf(statusScores: readonly string[], status: TaskStatus): number {
  return Number(pairsOf(statusScores).find(([name]) => name === String(status))?.[1] ?? 0);
}
