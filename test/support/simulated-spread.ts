// Runs the real scheduler in virtual time against nodes with given slots and speeds, to measure how it spreads
// tasks.
import type { BalancerPolicy } from "../../src/queue/balancing/policy.js";
import { PendingSet } from "../../src/queue/pending/pending-set.js";
import { matchTasks } from "../../src/queue/leader/scheduler/matching.js";
import { WorkerDirectory } from "../../src/queue/leader/scheduler/worker-directory.js";
import { seededRandom } from "../../src/rpc/links/link-table.js";
import { NOW_MS, pendingTask, taskReport, workerHello } from "./queue-fixtures.js";

const STATISTICS_INTERVAL_MS = 100;
const MAX_ASSIGNMENTS = 1_000;
/** Random variation of a duration in each direction, as a fraction. */
const JITTER = 0.2;

export interface SimulatedNode {
  readonly id: string;
  readonly slots: number;
  /** A task's approximate duration on this node, given the time since the start. */
  readonly durationMs: (atMs: number) => number;
  readonly labels?: readonly string[];
}

export interface SimulatedLoad {
  readonly tasks: number;
  /** Interval between arrivals. With 0, all tasks arrive at once. */
  readonly everyMs: number;
  /** Labels that the nth task requires. */
  readonly requires?: (nth: number) => string[];
}

interface Completion {
  readonly nodeId: string;
  readonly startedAtMs: number;
}

/** The node of each task in start order, and the resulting worker statistics. */
export interface Spread {
  readonly started: readonly { readonly nodeId: string; readonly requires: readonly string[] }[];
  /** Peak number of concurrent tasks on each node. */
  readonly peakRunning: ReadonlyMap<string, number>;
  readonly workers: WorkerDirectory;
}

export function simulateSpread(
  policy: BalancerPolicy,
  nodes: readonly SimulatedNode[],
  { tasks, everyMs, requires = () => [] }: SimulatedLoad,
): Spread {
  const random = seededRandom(7);
  const workers = new WorkerDirectory(1_000, 0, 0);
  const byId = new Map(nodes.map((node) => [node.id, node]));
  for (const { id, slots, labels = [] } of nodes) {
    workers.attach(workerHello(id, { concurrency: slots, labels: [...labels] }), 0, 0);
    workers.recordGrant(id, 0);
  }
  const pending = new PendingSet();
  const started: { nodeId: string; requires: readonly string[] }[] = [];
  const peakRunning = new Map<string, number>();
  const completions = new Map<number, Completion[]>();
  let arrived = 0;
  for (let atMs = 0; started.length < tasks; atMs += 1) {
    for (const { nodeId, startedAtMs } of completions.get(atMs) ?? []) {
      workers.adjustRunning(nodeId, -1);
      workers.recordReport(nodeId, "process", {
        ...taskReport("t", 1),
        startedAtMs,
        finishedAtMs: atMs,
      });
    }
    completions.delete(atMs);
    if (atMs % STATISTICS_INTERVAL_MS === 0) workers.updateStatistics();
    for (; arrived < tasks && arrived * everyMs <= atMs; arrived += 1) {
      const task = pendingTask(`t${arrived}`, arrived + 1, { requires: requires(arrived) });
      pending.add(task, arrived + 1);
    }
    const { assigns } = matchTasks(pending, workers, policy, MAX_ASSIGNMENTS, NOW_MS);
    for (const { nodeId, assignments } of assigns) {
      peakRunning.set(
        nodeId,
        Math.max(peakRunning.get(nodeId) ?? 0, workers.get(nodeId)?.running ?? 0),
      );
      for (const assignment of assignments) {
        started.push({ nodeId, requires: assignment.requires });
        const usualMs = byId.get(nodeId)?.durationMs(atMs) ?? 0;
        const actualMs = usualMs * (1 + JITTER * (2 * random() - 1));
        const endsAtMs = atMs + Math.max(1, Math.round(actualMs));
        const completion = { nodeId, startedAtMs: atMs };
        const others = completions.get(endsAtMs);
        if (others === undefined) completions.set(endsAtMs, [completion]);
        else others.push(completion);
      }
    }
  }
  return { started, peakRunning, workers };
}
