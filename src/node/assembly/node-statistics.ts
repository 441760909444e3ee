// Wires up a node's task statistics, which are counted from the applied log and sampled once per step.
import { setTimeout as sleep } from "node:timers/promises";
import type { GetStatisticsRequest, GetStatisticsResponse } from "../../gen/mesh/v1/statistics.js";
import { isRedisFailure } from "../../queue/redis/errors.js";
import { FINE_STEP_MS, STEP_MS } from "../../queue/statistics/task-series.js";
import { type TaskDepths, TaskStatistics } from "../../queue/statistics/task-statistics.js";
import { TaskDepthReader } from "../reads/task-depths.js";
import type { Consensus } from "./node-consensus.js";
import type { NodeParts } from "./node-parts.js";

/** If Redis takes longer, the step in progress is returned without fresh task counts. */
const CURRENT_DEPTHS_TIMEOUT_MS = 500;
/** Counting reads every queue, so beyond 10 queues it happens less than once a second. */
const COUNT_INTERVAL_PER_QUEUE_MS = 90;
/** Short enough that every coarse step gets a count. */
const MAX_COUNT_INTERVAL_MS = STEP_MS - FINE_STEP_MS;

export interface NodeStatistics {
  readonly tasks: TaskStatistics;
  readonly depths: TaskDepthReader;
  read(request: GetStatisticsRequest): Promise<GetStatisticsResponse>;
  stop(): void;
}

/** Must be called before Raft starts, so that it sees every entry. */
export function createStatistics(
  { redis, logger }: NodeParts,
  { machine, raft, logTime }: Consensus,
): NodeStatistics {
  const tasks = new TaskStatistics((id) => machine.definitions.get(id));
  const now = (): number => logTime.clock.now();
  const depths = new TaskDepthReader({
    ...{ reader: redis.reader, queues: redis.queues, table: machine.table, now },
    hasQueue: (name) => tasks.hasQueue(name),
    redisIndex: () => redis.appliedWatch.appliedIndex,
    logIndex: () => machine.appliedIndex,
  });
  /** Terms that this node led and whose entries may still be applied. */
  const ledTerms = new Set<number>();
  raft.onSoftState(({ role, term }) => {
    if (role === "leader") ledTerms.add(term);
  });
  machine.onApplied(({ changes, term }) => {
    for (const ledTerm of ledTerms) if (ledTerm < term) ledTerms.delete(ledTerm);
    tasks.recordApplied(changes, machine.lastAtMs, ledTerms.has(term));
  });
  machine.onRestored(() => tasks.skipTo(machine.lastAtMs));
  const replayDeadlineMs = performance.now() + STEP_MS;
  let isReplayed = false;
  let nextCountAtMs = 0;
  const sample = async (): Promise<void> => {
    const startMs = performance.now();
    // Advancing to the present during the replay would count old entries in the current step.
    const { leader, applied, commit } = raft.status();
    isReplayed ||= (leader !== undefined && applied >= commit) || startMs >= replayDeadlineMs;
    if (!isReplayed) return;
    tasks.sample(undefined, now());
    if (startMs < nextCountAtMs) return;
    nextCountAtMs = startMs + MAX_COUNT_INTERVAL_MS;
    try {
      const taskDepths = await depths.read();
      tasks.sample(taskDepths, now());
      nextCountAtMs = Math.min(
        nextCountAtMs,
        startMs + taskDepths.queues.size * COUNT_INTERVAL_PER_QUEUE_MS,
      );
    } catch (error) {
      // The sample is left empty.
      if (!isRedisFailure(error)) logger.error({ err: error }, "failed to count tasks");
    }
  };
  /** Shared by concurrent requests. */
  let pendingRead: Promise<TaskDepths | undefined> | undefined;
  const read: NodeStatistics["read"] = async (request) => {
    if (request.current !== true) return tasks.read(request);
    // The periodic sample logs unexpected errors.
    pendingRead ??= depths
      .read()
      .catch(() => undefined)
      .finally(() => (pendingRead = undefined));
    const currentDepths = await Promise.race([
      pendingRead,
      sleep(CURRENT_DEPTHS_TIMEOUT_MS, undefined, { ref: false }),
    ]);
    return tasks.readCurrent(request, currentDepths, now());
  };
  let timer: NodeJS.Timeout | undefined;
  let isStopped = false;
  const scheduleSample = (): void => {
    if (isStopped) return;
    // Sample in the middle of a step, when the previous step's entries have been applied.
    const delayMs = FINE_STEP_MS - ((now() + FINE_STEP_MS / 2) % FINE_STEP_MS);
    timer = setTimeout(() => void sample().then(scheduleSample), delayMs);
  };
  scheduleSample();
  const stop = (): void => {
    isStopped = true;
    clearTimeout(timer);
  };
  return { tasks, depths, read, stop };
}
