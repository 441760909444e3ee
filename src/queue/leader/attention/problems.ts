// The rules that turn schedules, dead tasks and queue statistics into problems.
import { commonMessage, jobNamesText } from "../../../contract/error-groups.js";
import type { ProblemKind } from "../../../contract/resources/attention.js";
import { failedRuns } from "../../../contract/resources/schedule.js";
import type { QueueSummary, WorkProblem } from "../../../gen/mesh/v1/attention.js";
import { TaskError, TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { DeadLetterEviction } from "../redis-pipeline/retention.js";
import type { TaskReader } from "../../redis/reader.js";
import { decodeRunState, definitionOf, isStopped } from "../../redis/records/run-state.js";
import { StateView } from "../../redis/records/state-view.js";
import { JobNameCollector } from "../../redis/search/dead-letter-groups.js";
import { errorGroupKey, errorGroupOf } from "../../redis/search/task-filter.js";
import type { QueueMachine } from "../../state/queue-machine.js";
import { MAX_RUNS } from "../../state/schedule-runs.js";
import { decryptError } from "../../../security/encryption/decrypt.js";
import type { Keyring } from "../../../security/encryption/keyring.js";

export const DAY_MS = 86_400_000;
const DEAD_SCAN = { statuses: [TaskStatus.DEAD], maxSearched: 10_000, waitLimitMs: 300 };
/** The ID that a BullMQ job scheduler gives its jobs. */
const SCHEDULED_JOB_ID = /^repeat:(.+):\d+$/;
const MAX_BLOCKED_PARENTS = 1_000;
const MAX_ERROR_GROUPS = 1_000;
const MIN_BACKLOG = 10;
const MAX_ERROR_LENGTH = 200;
/** A queue is failing if at least this many recent attempts failed, and at least this share. */
const FAILING = { attempts: 10, share: 0.5 };

export type Problem = WorkProblem & { readonly kind: ProblemKind };

export const countText = (count: number, noun: string): string =>
  `${count} ${noun}${count === 1 ? "" : "s"}`;

/** Merges the problems that have the same key, adding up their counts. */
export class ProblemGroups extends Map<string, Problem> {
  add(key: string, count: number, sinceMs: number, create: () => Omit<Problem, "count">): Problem {
    const problem = this.get(key) ?? { ...create(), count: 0 };
    problem.count += count;
    problem.sinceMs = Math.floor(Math.min(problem.sinceMs ?? sinceMs, sinceMs));
    this.set(key, problem);
    return problem;
  }

  describe(messageOf: (problem: Problem) => string): Problem[] {
    return Array.from(this.values(), (problem) => ({ ...problem, message: messageOf(problem) }));
  }
}

/** A schedule that will not run again is reported for a day, and a paused one not at all. */
export function scheduleProblems(
  { schedules, scheduleRuns }: QueueMachine,
  nowMs: number,
): Problem[] {
  return [...schedules.all()].flatMap(({ schedule: { name, task, paused }, nextAtMs }) => {
    const failed = failedRuns(scheduleRuns.of(name).runs);
    const [latest] = failed;
    if (latest === undefined || task === undefined || paused) return [];
    if (nextAtMs === undefined && (latest.finishedAtMs ?? 0) < nowMs - DAY_MS) return [];
    const { queue, type } = task;
    return {
      kind: "failing-schedule",
      message: `schedule ${name} is failing: its last ${failed.length === 1 ? "run" : `${failed.length} runs`} died`,
      ...{ queue, type, schedule: name, taskId: latest.taskId, count: failed.length },
      // Earlier failures may have been evicted.
      sinceMs: failed.length < MAX_RUNS ? failed.at(-1)?.finishedAtMs : undefined,
      filter: { status: "dead", queue, type },
    };
  });
}

export function evictionProblems(
  eviction: DeadLetterEviction | undefined,
  nowMs: number,
): Problem[] {
  if (eviction === undefined) return [];
  const { setting, limit, count, atMs } = eviction;
  if (setting === "maxBytes" && atMs < nowMs - DAY_MS) return [];
  const message = `dead letters have reached retention.dead.${setting} (${limit}), so each new one deletes the oldest early: retry or drop some, or raise that limit`;
  return [{ kind: "dead-letter-limit", message, queue: "", count, filter: { status: "dead" } }];
}

export function hasStopped({ status, error, options }: StateView): boolean {
  return isStopped(status, TaskError.decode(error).name, options);
}

export interface DeadTaskProblems {
  readonly problems: readonly Problem[];
  readonly partial: boolean;
  readonly stoppedIds: readonly string[];
  /** Where a scan of the older dead tasks starts, if there are any. */
  readonly next: number | undefined;
}

/**
 * Finds stopped tasks, new error groups, failing job schedulers and blocked parents in one pass over the newest dead tasks.
 * @throws RedisUnavailable
 */
export async function deadTaskProblems(
  reader: TaskReader,
  keyring: Keyring,
  nowMs: number,
): Promise<DeadTaskProblems> {
  const errors = new ProblemGroups();
  const isNew = ({ sinceMs = 0 }: Problem): boolean => sinceMs > nowMs - DAY_MS;
  const names = new JobNameCollector<Problem>(reader);
  const stoppedIds: string[] = [];
  const schedulers = new ProblemGroups();
  const blockedSinceMs = new Map<string, number>();
  const { next } = await reader.scan(DEAD_SCAN, (taskId, state) => {
    const view = new StateView(state);
    if (hasStopped(view)) {
      stoppedIds.push(taskId);
      return true;
    }
    const { queue, type, parent, finishedAtMs } = view;
    const error = decryptError(taskId, TaskError.decode(view.error), keyring);
    const message = `${error.name}: ${error.message}`.slice(0, MAX_ERROR_LENGTH);
    const group = errors.add(`${queue} ${errorGroupKey(type, error)}`, 1, finishedAtMs, () => {
      const filter = { status: "dead", queue, group: errorGroupOf(type, error) };
      return { kind: "new-errors", message, queue, type, taskId, filter };
    });
    group.message = commonMessage(group.message, message);
    if (isNew(group)) names.add(group, taskId, view);
    const scheduler = SCHEDULED_JOB_ID.exec(view.externalId ?? "")?.[1];
    if (scheduler !== undefined && finishedAtMs > nowMs - DAY_MS) {
      const subject = `job scheduler ${scheduler} of queue ${queue}`;
      schedulers.add(subject, 1, finishedAtMs, () => {
        const filter = { status: "dead", queue, q: `repeat:${scheduler}:` };
        return { kind: "failing-schedule", message: subject, queue, type, taskId, filter };
      });
    }
    if (parent !== undefined && decodeRunState(state).listing?.blocks === true)
      blockedSinceMs.set(parent, finishedAtMs);
    return errors.size < MAX_ERROR_GROUPS;
  });
  const flows = new ProblemGroups();
  const parents = await reader.getStates([...blockedSinceMs.keys()].slice(0, MAX_BLOCKED_PARENTS));
  for (const [taskId, state] of parents) {
    if (state.suspension?.children !== true) continue;
    const { queue, type } = definitionOf(state);
    flows.add(`${queue} ${type}`, 1, blockedSinceMs.get(taskId) ?? nowMs, () => {
      const filter = { status: "scheduled", waitingFor: "children", queue, type };
      return { kind: "stuck-flow", message: "", queue, type, taskId, filter };
    });
  }
  await names.readLargeJobs();
  const subjectOf = (group: Problem): string => {
    const jobNames = jobNamesText(names.of(group));
    return jobNames
      ? `${countText(group.count, "job")} of queue ${group.queue} (${jobNames})`
      : `${countText(group.count, "task")} of type "${group.type}"`;
  };
  const problems = [
    ...errors.describe((group) => `${subjectOf(group)} died with ${group.message}`).filter(isNew),
    ...schedulers.describe(
      ({ count, message }) => `${message}: ${countText(count, "run")} died in the last day`,
    ),
    ...flows.describe(
      ({ count, queue }) =>
        `queue ${queue} has ${countText(count, "task")} waiting for a dead child: retry or delete the child`,
    ),
  ];
  const partial = next !== undefined || blockedSinceMs.size > MAX_BLOCKED_PARENTS;
  return { problems, partial, stoppedIds, next };
}

/** A queue's last minutes. */
export interface RecentActivity {
  /** The most pending tasks in each step, oldest first. */
  readonly peaks: readonly number[];
  readonly stepMs: number;
  /** The length of the last step. */
  readonly currentMs: number;
  readonly completed: number;
  readonly failed: number;
}

/** Adds a queue's trends to its summary. @param waitMs how long its tasks may wait before growth is a problem */
export function assessQueue(
  summary: QueueSummary,
  { peaks, stepMs, currentMs, completed, failed }: RecentActivity,
  waitMs: number,
): { readonly summary: QueueSummary; readonly problems: Problem[] } {
  const { name: queue, pending, paused, workers, oldestWaitingMs } = summary;
  const [latest = 0, previous = Infinity, earlier = 0] = peaks.toReversed();
  const isGrowing = Math.max(latest, pending) > previous && pending > earlier;
  const problems: Problem[] = [];
  if (isGrowing && pending >= MIN_BACKLOG && !paused && oldestWaitingMs >= waitMs) {
    const message = `the backlog of queue ${queue} has grown from ${earlier} to ${countText(pending, "task")}`;
    const filter = { status: "pending", queue };
    problems.push({ kind: "growing-backlog", message, queue, count: pending, filter });
  }
  const attempts = completed + failed;
  if (failed >= Math.max(FAILING.attempts, attempts * FAILING.share)) {
    const message = `${failed} of the last ${attempts} attempts in queue ${queue} failed`;
    const filter =
      summary.scheduled > 0
        ? { status: "scheduled", waitingFor: "retry", queue }
        : { status: "dead", queue };
    problems.push({ kind: "failing-queue", message, queue, count: failed, filter });
  }
  // Measured from the peak, because the rate of submissions would include the burst that caused it.
  const peak = Math.max(0, ...peaks);
  const sincePeakMs = (peaks.length - 1 - peaks.lastIndexOf(peak)) * stepMs + currentMs;
  const isShrinking = pending < peak && !paused && workers > 0 && !(isGrowing && earlier > 0);
  const estimateMs = isShrinking
    ? Math.ceil((pending * sincePeakMs) / (peak - pending))
    : undefined;
  const failureRate = attempts === 0 ? undefined : failed / attempts;
  return {
    summary: { ...summary, failureRate, drainMs: pending === 0 ? 0 : estimateMs },
    problems,
  };
}
