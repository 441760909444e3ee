// Checks Redis, the assignment table and the log for consistency, and reports every contradiction.
import type { VerifyResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import { QueueError } from "../../contract/errors.js";
import { CountingLost } from "../../queue/redis/errors.js";
import type { AuditFinding, StoredRunningTask } from "../../queue/redis/audit.js";
import { RedisScrubber } from "../../queue/redis/scrubber.js";
import { readFrames, currentContent } from "../../queue/state/snapshot-format.js";
import { SnapshotReplaced, SnapshotContent } from "../../raft/index.js";
import { committedLog } from "../context/committed-log.js";
import type { NodeContext } from "../context/node-context.js";
import { LogAudit } from "./log-audit.js";
import { asUnavailable } from "../../queue/redis/api-errors.js";

/** Contradictions beyond this limit are only counted. */
const MAX_REPORTED_FINDINGS = 100;
/** How long to wait for Redis to catch up with the table. */
const CATCH_UP_TIMEOUT_MS = 10_000;
const RETRY_AFTER_MS = 5_000;

export class Audit {
  readonly #node: NodeContext;
  #isRunning = false;

  constructor(node: NodeContext) {
    this.#node = node;
  }

  /** @throws QueueError "overloaded" while another audit is in progress, "redis_unavailable" */
  async run(signal: AbortSignal): Promise<VerifyResponse> {
    if (this.#isRunning) {
      throw new QueueError("overloaded", "another audit is in progress", {
        retryAfterMs: RETRY_AFTER_MS,
      });
    }
    this.#isRunning = true;
    try {
      return await this.#run(signal);
    } catch (error) {
      const message = interruptionMessage(error);
      if (message === undefined) throw asUnavailable(error);
      throw new QueueError("redis_unavailable", message, {
        retryAfterMs: RETRY_AFTER_MS,
        cause: error,
      });
    } finally {
      this.#isRunning = false;
    }
  }

  async #run(signal: AbortSignal): Promise<VerifyResponse> {
    const startedMs = performance.now();
    const contradictions: AuditFinding[] = [];
    let count = 0;
    const report = (finding: AuditFinding): void => {
      count += 1;
      if (contradictions.length < MAX_REPORTED_FINDINGS) contradictions.push(finding);
    };
    const tableIndex = this.#node.machine.appliedIndex;
    const assigned = new Map<string, RunningTask>();
    for (const running of this.#node.machine.table.tasks())
      assigned.set(running.assignment.taskId, running);
    if (!(await this.#node.redis.appliedWatch.waitFor(tableIndex, CATCH_UP_TIMEOUT_MS))) {
      const message = "Redis is not in sync with the log: verify it later";
      throw new QueueError("redis_unavailable", message, { retryAfterMs: RETRY_AFTER_MS });
    }
    const response = (tasks: number, redisIndex: number): VerifyResponse => ({
      tasks,
      assignments: assigned.size,
      tableIndex,
      redisIndex,
      contradictions,
      contradictionCount: count,
      tookMs: Math.round(performance.now() - startedMs),
    });
    const scrubber = new RedisScrubber(this.#node.redis.dump);
    for (const damage of await scrubber.findDamage(() => signal.throwIfAborted()))
      report({ taskId: "", text: `${damage}, so Redis is being rebuilt from the log` });
    if (count > 0) return response(0, 0);
    const audit = this.#node.redis.audit(tableIndex, report);
    const { tasks, running } = await audit.checkAll(signal);
    await audit.checkCounts(signal);
    await createLogAudit(this.#node).run(tableIndex, report, signal);
    // An attempt that started or ended after the table was read is not a contradiction.
    for (const storedTask of running) {
      if (storedTask.changedIndex > tableIndex) continue;
      const owner = assigned.get(storedTask.taskId);
      if (owner === undefined)
        report({ taskId: storedTask.taskId, text: `${runText(storedTask)}, without an owner` });
      else if (!isSameAttempt(owner, storedTask))
        report({ taskId: storedTask.taskId, text: differenceText(owner, storedTask) });
    }
    await this.#checkAssigned(assigned, tableIndex, report);
    return response(tasks, await this.#checkAppliedEntry(report));
  }

  /** Checks that each task in the table is also running in Redis, unless a later entry ended the attempt. */
  async #checkAssigned(
    assigned: ReadonlyMap<string, RunningTask>,
    tableIndex: number,
    report: (finding: AuditFinding) => void,
  ): Promise<void> {
    const stored = new Map<string, StoredRunningTask>();
    // The full scan has already reported any findings about their sets.
    const audit = this.#node.redis.audit(tableIndex, () => undefined);
    for (const storedTask of await audit.checkTasks("", [...assigned.keys()]))
      stored.set(storedTask.taskId, storedTask);
    for (const [taskId, owner] of assigned) {
      const storedTask = stored.get(taskId);
      if (storedTask !== undefined && storedTask.fence >= owner.fence) continue;
      // If Redis shows the attempt as ended, so must the table, which is never behind Redis.
      if (this.#node.machine.table.get(taskId)?.fence !== owner.fence) continue;
      const text =
        storedTask === undefined ? "is not running in Redis" : differenceText(owner, storedTask);
      report({ taskId, text: `is run by ${owner.nodeId} (fence ${owner.fence}), and ${text}` });
    }
  }

  async #checkAppliedEntry(report: (finding: AuditFinding) => void): Promise<number> {
    const { index, term } = await this.#node.redis.applier.appliedEntry();
    const logTerm = this.#node.termAt(index);
    if (index > this.#node.raft.status().commit) {
      report({ taskId: "", text: `Redis has applied entry ${index}, which is not committed` });
    } else if (logTerm !== undefined && logTerm !== term) {
      const text = `Redis has applied entry ${index} with term ${term}, but the log has term ${logTerm}`;
      report({ taskId: "", text });
    }
    return index;
  }
}

function interruptionMessage(error: unknown): string | undefined {
  if (error instanceof CountingLost) {
    return "Redis lost writes while its tasks were counted: verify it later";
  }
  return error instanceof SnapshotReplaced ? `${error.message}: verify it later` : undefined;
}

function isSameAttempt(owner: RunningTask, storedTask: StoredRunningTask): boolean {
  return owner.nodeId === storedTask.nodeId && owner.fence === storedTask.fence;
}

function runText({ nodeId, fence }: StoredRunningTask): string {
  return `runs on ${nodeId} (fence ${fence}) in Redis`;
}

function differenceText(owner: RunningTask, storedTask: StoredRunningTask): string {
  return `${runText(storedTask)}, on ${owner.nodeId} (fence ${owner.fence}) in the assignment table`;
}

/** Audits Redis against this node's own snapshot and log. */
function createLogAudit({ redis, storage, machine }: NodeContext): LogAudit {
  return new LogAudit({
    log: committedLog(storage, machine),
    reader: redis.reader,
    logTimeMs: () => machine.lastAtMs,
    snapshot: (signal) => {
      const meta = storage.snapshot();
      if (meta === undefined) return undefined;
      const frames = readFrames(new SnapshotContent(storage, meta, signal));
      return { index: meta.index, content: currentContent(frames) };
    },
  });
}
