// Wires up a node's task statistics, which are counted from the applied log and sampled once per step.
import { setTimeout as sleep } from "node:timers/promises";
import type { GetStatisticsRequest, GetStatisticsResponse } from "../../gen/mesh/v1/statistics.js";
import { isRedisFailure } from "../../queue/redis/errors.js";
import { QueueError } from "../../contract/errors.js";
import { HistoryRecorder } from "../../queue/statistics/history-recorder.js";
import { FINE_STEP_MS, STEP_MS } from "../../queue/statistics/task-series.js";
import { type TaskDepths, TaskStatistics } from "../../queue/statistics/task-statistics.js";
import type { NodeContext } from "../context/node-context.js";
import { TaskDepthReader } from "../reads/task-depths.js";

/** If Redis takes longer, the step in progress is returned without fresh task counts. */
const CURRENT_DEPTHS_TIMEOUT_MS = 500;
/** Counting reads every queue, so beyond 10 queues it happens less than once a second. */
const COUNT_INTERVAL_PER_QUEUE_MS = 90;
/** Short enough that every coarse step gets a count. */
const MAX_COUNT_INTERVAL_MS = STEP_MS - FINE_STEP_MS;
/** How long a stopping node waits for Redis to store its last counts. */
const FLUSH_TIMEOUT_MS = 1_000;

export interface NodeStatistics {
  readonly tasks: TaskStatistics;
  readonly depths: TaskDepthReader;
  read(request: GetStatisticsRequest): Promise<GetStatisticsResponse>;
  stop(): void;
  /** Saves the last counts, which a snapshot could hide from the next start. Call after Raft has stopped. */
  flush(): Promise<void>;
}

/** Must be called before Raft starts, so that it sees every entry. */
export function createStatistics(node: NodeContext): NodeStatistics {
  const { config, machine, raft, now, logger } = node;
  const tasks = new TaskStatistics((id) => machine.definitions.get(id));
  const depths = new TaskDepthReader(node);
  /** Terms that this node led and whose entries may still be applied. */
  const ledTerms = new Set<number>();
  raft.onSoftState(({ role, term }) => {
    if (role === "leader") ledTerms.add(term);
  });
  const history =
    config.history.maxBytes > 0 ? recordHistory(node, { tasks, depths }, ledTerms) : undefined;
  machine.onApplied(({ index, changes, term, forgottenQueues }) => {
    for (const ledTerm of ledTerms) if (ledTerm < term) ledTerms.delete(ledTerm);
    tasks.recordApplied(changes, machine.lastAtMs, ledTerms.has(term));
    if (forgottenQueues.length === 0) return;
    tasks.forgetQueues(forgottenQueues);
    depths.forgetQueues(forgottenQueues, index);
  });
  machine.onRestored(() => tasks.skipTo(machine.lastAtMs));
  const replayDeadlineMs = performance.now() + STEP_MS;
  let isReplayed = false;
  let nextCountAtMs = 0;
  let taskDepths: TaskDepths | undefined;
  const sample = async (): Promise<void> => {
    const startMs = performance.now();
    // Advancing to the present during the replay would count old entries in the current step.
    const { leader, applied, commit } = raft.status();
    isReplayed ||= (leader !== undefined && applied >= commit) || startMs >= replayDeadlineMs;
    if (!isReplayed) return;
    tasks.sample(undefined, now());
    history?.tick(taskDepths);
    if (startMs < nextCountAtMs) return;
    nextCountAtMs = startMs + MAX_COUNT_INTERVAL_MS;
    try {
      taskDepths = await depths.read();
      tasks.sample(taskDepths, now());
      nextCountAtMs = Math.min(
        nextCountAtMs,
        startMs + taskDepths.queues.size * COUNT_INTERVAL_PER_QUEUE_MS,
      );
    } catch (error) {
      taskDepths = undefined;
      if (!isRedisFailure(error)) logger.error({ err: error }, "failed to count tasks");
    }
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
  const read = createReader(node, { tasks, depths });
  return { tasks, depths, read, stop, flush: async () => history?.flush() };
}

function createReader(
  { redis, now }: NodeContext,
  { tasks, depths }: Pick<NodeStatistics, "tasks" | "depths">,
): NodeStatistics["read"] {
  /** Shared by concurrent requests. */
  let pendingRead: Promise<TaskDepths | undefined> | undefined;
  return async (request) => {
    if (request.range !== undefined) {
      return redis.history.read(request.range, request, now()).catch((cause: unknown) => {
        if (!isRedisFailure(cause)) throw cause;
        throw new QueueError("redis_unavailable", "the history is in Redis, which is unavailable", {
          cause,
        });
      });
    }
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
}

interface HistoryHooks extends Pick<NodeStatistics, "flush"> {
  /** Saves the finished steps in the background, once per step. */
  tick(latestDepths: TaskDepths | undefined): void;
}

/** Must subscribe to the log before `tasks` does. */
function recordHistory(
  { redis, logger, machine, raft, leadership, now }: NodeContext,
  { tasks, depths: reader }: Pick<NodeStatistics, "tasks" | "depths">,
  ledTerms: ReadonlySet<number>,
): HistoryHooks {
  const recorder = new HistoryRecorder(tasks, redis.history);
  const currentStep = (): number => Math.floor(now() / STEP_MS);
  let appliedTerm = 0;
  let savedStep = 0;
  let hasLed = false;
  let isSaving = false;
  machine.onApplied(({ index, term, removedQueues }) => {
    appliedTerm = term;
    hasLed ||= ledTerms.has(term);
    recorder.beginEntry(index, term, machine.lastAtMs);
    for (const queue of removedQueues) recorder.eraseQueue(queue);
  });
  machine.onRestored(() => recorder.close(Infinity));
  const save = async (untilMs: number, depths?: TaskDepths): Promise<void> => {
    if (depths !== undefined)
      recorder.sample(depths, await reader.pendingByType(), untilMs - STEP_MS);
    // Only the leader of a term can know that the term has no further entries.
    if (ledTerms.has(appliedTerm) && machine.appliedIndex === raft.lastIndex)
      recorder.close(untilMs);
    await recorder.save(now());
  };
  const onError = (error: unknown): void => {
    // The frames are kept for the next attempt.
    if (!isRedisFailure(error)) logger.error({ err: error }, "failed to save the history");
  };
  return {
    tick: (depths) => {
      if (isSaving || savedStep === currentStep()) return;
      isSaving = true;
      savedStep = currentStep();
      const work = leadership.leader === undefined ? recorder.dropSaved() : save(now(), depths);
      void work.catch(onError).finally(() => (isSaving = false));
    },
    flush: async () => {
      if (!hasLed) return;
      await Promise.race([
        save(Infinity).catch(onError),
        sleep(FLUSH_TIMEOUT_MS, undefined, { ref: false }),
      ]);
    },
  };
}
