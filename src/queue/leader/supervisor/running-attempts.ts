// Ends running attempts when their worker reports a result or is lost.
import type { TaskLog, TaskProgress, TaskReport } from "../../../gen/mesh/v1/worker_service.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import type { LeaderLogger, LeaderSettings } from "../leader-parts.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { AttemptLines, AttemptProgress } from "../../redis/apply/background-writes.js";
import type { CommittedLog } from "../redis-pipeline/redis-sync.js";
import {
  type Ending,
  endingOf,
  endingOfWorkerLoss,
  endingOfRevocation,
  endingOfShutdown,
  type EndingRules,
  type Loss,
  PROCESS_EXITED,
} from "../../task/attempt-ending.js";
import {
  LEASE_EXPIRED,
  isPrefetched,
  type RunningTask,
} from "../../../contract/worker-protocol.js";
import type { WorkerDirectory } from "../scheduler/worker-directory.js";
import type { PrefetchCredit } from "../scheduler/prefetch-credit.js";

export interface RunningAttemptsParts {
  readonly settings: Pick<LeaderSettings, "losses" | "longLeaseMs">;
  readonly table: AssignmentTable;
  readonly workers: WorkerDirectory;
  /** Default: no prefetch. */
  readonly credit?: PrefetchCredit;
  readonly redisFullDelayMs?: EndingRules["redisFullDelayMs"];
  readonly proposer: Pick<EntryProposer, "finish" | "release">;
  readonly committedLog: Pick<CommittedLog, "appliedIndex">;
  readonly now: () => number;
  readonly random: () => number;
  /** Stores the progress of running tasks. Default: it is discarded. */
  readonly storeProgress?: ((updates: readonly AttemptProgress[]) => void) | undefined;
  /** Stores the log lines of handlers. Default: they are discarded. */
  readonly storeLogLines?: ((updates: readonly AttemptLines[]) => void) | undefined;
  readonly logger: LeaderLogger;
}

export class RunningAttempts {
  readonly #parts: RunningAttemptsParts;
  /**
   * Reports for assignments that the leader has not applied yet. Only the latest per node and task is kept, so
   * the slot count bounds the size.
   */
  readonly #earlyReports = new Map<
    string,
    { readonly nodeId: string; readonly report: TaskReport }
  >();

  constructor(parts: RunningAttemptsParts) {
    this.#parts = parts;
  }

  /**
   * Ends the attempts that a worker reports. Reports with a stale fence or for another worker's task are
   * ignored.
   */
  report(nodeId: string, reports: readonly TaskReport[]): void {
    const rules = this.#rules();
    const { table, workers, committedLog, credit } = this.#parts;
    const worker = workers.get(nodeId);
    const appliedIndex = committedLog.appliedIndex();
    for (const report of reports) {
      // A quorum of followers can be ahead of the leader's own disk, and so of its table.
      if (report.fence > appliedIndex) {
        this.#earlyReports.set(`${nodeId} ${report.taskId}`, { nodeId, report });
        continue;
      }
      const running = table.get(report.taskId);
      if (running?.nodeId !== nodeId || running.fence !== report.fence) continue;
      workers.recordReport(nodeId, running.assignment.type, report);
      const ending = endingOf(running, report, rules);
      if (report.chunkCount !== undefined)
        (ending.kind === "finish" ? ending.finish : ending.release).chunkCount = report.chunkCount;
      if (!this.#endAttempt(running, ending) || worker === undefined) continue;
      if (running.assignment.batch !== undefined) continue;
      if (ending.kind === "finish" || ending.release.suspension !== undefined)
        credit?.recordCompletion(worker, rules.nowMs);
      else credit?.revoke(worker);
    }
  }

  /** Stores the progress of running tasks, ignoring stale fences and other workers' tasks. */
  recordProgress(nodeId: string, updates: readonly TaskProgress[]): void {
    const owned = this.#filterOwned(nodeId, updates);
    if (owned.length > 0) this.#parts.storeProgress?.(owned);
  }

  /** Stores handlers' log lines, with the same checks as `recordProgress`. */
  recordLogLines(nodeId: string, updates: readonly TaskLog[]): void {
    const owned = this.#filterOwned(nodeId, updates);
    if (owned.length > 0) this.#parts.storeLogLines?.(owned);
  }

  #filterOwned<T extends { readonly taskId: string; readonly fence: number }>(
    nodeId: string,
    updates: readonly T[],
  ): T[] {
    const { table, committedLog } = this.#parts;
    const appliedIndex = committedLog.appliedIndex();
    return updates.filter(({ taskId, fence }) => {
      // The worker may be ahead of this table, as with reports. No other worker can have that fence.
      if (fence > appliedIndex) return true;
      const running = table.get(taskId);
      return running?.nodeId === nodeId && running.fence === fence;
    });
  }

  /** Retries early reports after a committed entry is applied to the table. */
  committed(): void {
    if (this.#earlyReports.size === 0) return;
    const earlyReports = [...this.#earlyReports.values()];
    this.#earlyReports.clear();
    for (const { nodeId, report } of earlyReports) this.report(nodeId, [report]);
  }

  /**
   * Handles a worker that relinquished its lease and all its assignments up to `index`.
   *
   * @param reports results that the worker had not been able to deliver
   * @returns the number of tasks to be reassigned
   */
  handleRevocation(nodeId: string, index: number, reports: readonly TaskReport[]): number {
    const { table, workers, proposer } = this.#parts;
    workers.recordRevocation(nodeId);
    this.report(nodeId, reports);
    const reportsById = new Map(
      reports.map(({ taskId, fence, outcome }) => [taskId, { fence, outcome }]),
    );
    let taskCount = 0;
    for (const running of [...table.ofNode(nodeId)]) {
      const { fence } = running;
      if (fence > index) continue;
      const report = reportsById.get(running.assignment.taskId);
      const isReported = report?.fence === fence;
      if (isReported && report.outcome?.$case !== "handedBack") continue;
      if (isReported || proposer.release(endingOfRevocation(running).release)) taskCount += 1;
    }
    return taskCount;
  }

  /** The lease that the worker requested, but never longer than a later leader would wait. */
  grantableLeaseMs(nodeId: string): number {
    const { table, workers } = this.#parts;
    let leaseMs = workers.requestedLeaseMs(nodeId);
    for (const running of table.ofNode(nodeId)) {
      leaseMs = Math.min(leaseMs, this.#leaseLimitMs(running));
    }
    return leaseMs;
  }

  /** An assignment that records no lease is limited to the default long lease. */
  #leaseLimitMs({ leaseMs }: RunningTask): number {
    return leaseMs ?? this.#parts.settings.longLeaseMs;
  }

  /** Releases the tasks of workers whose lease has certainly expired. */
  releaseLost(nowMs: number, slackMs = 0): void {
    const { table, workers } = this.#parts;
    workers.updateStatistics();
    // Do this first, so that released tasks are not reassigned to a silent worker.
    workers.markSilent(nowMs, slackMs);
    for (const nodeId of [...table.nodes()]) {
      if ((this.#leaseRemainingMs(nodeId, nowMs) ?? 0) < 0) {
        this.#releaseAll(nodeId, workers.lossOf(nodeId), LEASE_EXPIRED);
      }
    }
  }

  /** Maximum time until a silent worker's tasks are released. Undefined if it is responsive or owns none. */
  releaseInMs(nodeId: string, nowMs: number): number | undefined {
    const worker = this.#parts.workers.get(nodeId);
    if (worker?.connected === true && !worker.silent) return undefined;
    const remainingMs = this.#leaseRemainingMs(nodeId, nowMs);
    return remainingMs === undefined ? undefined : Math.max(0, Math.ceil(remainingMs));
  }

  #leaseRemainingMs(nodeId: string, nowMs: number): number | undefined {
    const { table, workers } = this.#parts;
    // A worker has one lease for all its tasks, so the limit recorded with any of them applies.
    const [oldest] = table.ofNode(nodeId);
    return oldest && workers.lostInMs(nodeId, nowMs, this.#leaseLimitMs(oldest));
  }

  /** Releases the tasks of a worker whose process is dead, without waiting for its lease. */
  releaseCrashed(nodeId: string): void {
    this.#releaseAll(nodeId, "gone", PROCESS_EXITED);
  }

  #releaseAll(nodeId: string, loss: Loss, cause: string): void {
    const { table, workers, logger } = this.#parts;
    const rules = this.#rules();
    const isShuttingDown = workers.isShuttingDown(nodeId);
    const taskCount = [...table.ofNode(nodeId)].filter((running) =>
      this.#endAttempt(
        running,
        isShuttingDown
          ? endingOfShutdown(running)
          : endingOfWorkerLoss(running, loss, rules, cause),
      ),
    ).length;
    if (taskCount === 0) return;
    logger.warn(
      { worker: nodeId, tasks: taskCount, loss, cause },
      "worker lost: reassigning its tasks",
    );
  }

  #endAttempt(running: RunningTask, ending: Ending): boolean {
    const { proposer, credit } = this.#parts;
    if (ending.kind === "finish") return proposer.finish(ending.finish);
    const { release } = ending;
    const isInterrupted = release.unstarted !== true && release.suspension === undefined;
    if (isPrefetched(running) && isInterrupted) credit?.markIneligible(release.taskId);
    return proposer.release(release);
  }

  #rules(): EndingRules {
    const { settings, now, random, redisFullDelayMs } = this.#parts;
    return { losses: settings.losses, nowMs: now(), random, redisFullDelayMs };
  }
}
