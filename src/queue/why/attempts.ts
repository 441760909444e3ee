// Explains why each attempt of a task ran on its node and why it ended, from the task's history and the log.
// Only the leader that made an assignment knows why it chose the node.
import {
  AttemptOutcome,
  type AttemptRecord,
  type Task,
  TaskStatus,
} from "../../gen/mesh/v1/task.js";
import type { AttemptWhy, ConsideredNode, Reason } from "../../gen/mesh/v1/task_why.js";
import type { DrainRecord } from "../state/drain-table.js";
import { PROCESS_EXITED } from "../task/attempt-ending.js";
import {
  DISCONNECTED,
  LEASE_EXPIRED,
  causeText,
  LEASE_LOST,
  RESTARTED,
} from "../../contract/worker-protocol.js";
import type { ConsideredWorker, Placement } from "./placements.js";
import { listText, reason } from "./reason.js";
import { isEligible } from "../balancing/policy.js";

export interface AttemptSources {
  /** Undefined if this leader did not propose the entry, or has evicted its record. */
  readonly placementOf: (fence: number) => Placement | undefined;
  /** Undefined if the entry has been compacted. */
  readonly termAt: (index: number) => number | undefined;
  /** The node's latest drain. */
  readonly drainOf: (nodeId: string) => DrainRecord | undefined;
}

/** The ended attempts, oldest first, followed by the running one. */
export function explainAttempts(task: Task, sources: AttemptSources): AttemptWhy[] {
  const explain = (
    attempt: number,
    { workerId, fence }: Task | AttemptRecord,
    ended?: Reason,
  ): AttemptWhy => {
    const placed = placementReason(task, workerId, sources.placementOf(fence));
    return { attempt, workerId, fence, term: sources.termAt(fence) ?? 0, placed, ended };
  };
  const attempts = task.history.map((one) =>
    explain(one.attempt, one, explainEnding(one, sources)),
  );
  // A worker reports the end of a rollback as a suspension.
  const last = attempts.at(-1);
  if (task.rollback?.state === "finished" && last?.ended !== undefined) {
    const message = `its handler on ${last.workerId} finished the rollback`;
    last.ended = { ...last.ended, code: "rolled_back", message };
  }
  if (task.status === TaskStatus.RUNNING) attempts.push(explain(task.attempts, task));
  return attempts;
}

function placementReason(
  task: Pick<Task, "type" | "requires" | "queue">,
  workerId: string,
  placement: Placement | undefined,
): Reason {
  if (placement === undefined) {
    const message =
      "only the assignment's log entry is known: the leader has changed or no longer retains the placement decision";
    return reason("placement_unknown", message);
  }
  const { atMs, policy, assigned } = placement;
  const eligible = placement.considered.filter((one) => isEligible(one, task));
  const details = { nodes: eligible.map(consideredNode), atMs };
  const [only, ...others] = eligible;
  if (only !== undefined && others.length === 0) {
    const message = `${workerId} was the only eligible worker with a free slot (${freeSlotsText(only)})`;
    return reason("only_candidate", message, details);
  }
  const batchText = assigned === 1 ? "" : `, in a batch of ${assigned} tasks`;
  const message = `the policy ${policy} chose ${workerId}${batchText}: ${listText(eligible, freeSlotsText)}`;
  return reason("chosen_by_policy", message, details);
}

function freeSlotsText({ id, hello, freeSlots }: ConsideredWorker): string {
  return `${id} ${freeSlots} of ${hello.concurrency} free`;
}

function consideredNode(worker: ConsideredWorker): ConsideredNode {
  const { hello, ...load } = worker;
  return { ...load, state: "active", concurrency: hello.concurrency, missingLabels: [] };
}

function explainEnding(record: AttemptRecord, sources: AttemptSources): Reason {
  const { finishedAtMs, endedIndex: index } = record;
  const { code, message } = describeOutcome(record, sources);
  const term = index === 0 ? 0 : (sources.termAt(index) ?? 0);
  return reason(code, message, { atMs: finishedAtMs, index, term });
}

function describeOutcome(
  record: AttemptRecord,
  { drainOf }: AttemptSources,
): { readonly code: string; readonly message: string } {
  const { workerId, outcome, error } = record;
  switch (outcome) {
    case AttemptOutcome.COMPLETED:
      return { code: "completed", message: `its handler on ${workerId} completed` };
    case AttemptOutcome.FAILED:
      return { code: "failed", message: `its handler on ${workerId} failed: ${error}` };
    case AttemptOutcome.TIMED_OUT:
      return error === DEADLINE_TEXT
        ? { code: "deadline_exceeded", message: `its deadline passed while it ran on ${workerId}` }
        : { code: "timed_out", message: `it ran on ${workerId} for longer than timeoutMs` };
    case AttemptOutcome.CANCELLED:
      return { code: "cancelled", message: `it was cancelled while it ran on ${workerId}` };
    case AttemptOutcome.LOST:
      if (error === PROCESS_EXITED) {
        return {
          code: "process_exited",
          message: `${workerId} exited or closed all its connections, so the task was released without waiting for the lease`,
        };
      }
      return error === RESTARTED
        ? { code: "node_restarted", message: `${workerId} restarted while running the task` }
        : {
            code: error === LEASE_EXPIRED ? "lease_run_out" : "node_lost",
            message: `${workerId} was lost while running the task: ${causeText(error)}`,
          };
    case AttemptOutcome.LAPSED:
      return {
        code: "lease_run_out",
        message: `${workerId} was frozen, overloaded or unreachable until its lease expired`,
      };
    case AttemptOutcome.SUSPENDED:
      return { code: "suspended", message: `its handler on ${workerId} suspended it to wait` };
    case AttemptOutcome.HANDED_BACK:
      return describeHandBack(record, drainOf(workerId));
    case AttemptOutcome.UNSPECIFIED:
    case AttemptOutcome.UNRECOGNIZED:
      return { code: "unknown", message: `the outcome on ${workerId} is unknown` };
  }
}

function describeHandBack(
  { workerId, startedAtMs, finishedAtMs, error }: AttemptRecord,
  drain: DrainRecord | undefined,
): { readonly code: string; readonly message: string } {
  if (error === DISCONNECTED) {
    return {
      code: "worker_disconnected",
      message: `${workerId} lost all its connections and aborted the task, because the leader could take that for a crash`,
    };
  }
  const message = `${workerId} handed it back: ${causeText(error)}`;
  if (error === LEASE_LOST || error === LEASE_EXPIRED) return { code: "lease_run_out", message };
  const isDrained = drain !== undefined && startedAtMs <= drain.atMs && drain.atMs <= finishedAtMs;
  return isDrained
    ? { code: "node_drained", message: `${workerId} was drained, and handed it back` }
    : { code: "handed_back", message };
}

/** Written by the Overdue command in scripts/lib/upkeep-commands.lua. */
const DEADLINE_TEXT = "deadline exceeded";
