// Converts a worker's report into the command that ends the attempt: completed, retried later, dead or handed
// back.
import type { Dead, Finish, Release } from "../../gen/mesh/v1/command.js";
import {
  AttemptOutcome,
  type TaskError,
  type Backoff,
  BackoffType,
} from "../../gen/mesh/v1/task.js";
import type { TaskReport } from "../../gen/mesh/v1/worker_service.js";
import {
  type RunningTask,
  isIsolated,
  REDIS_FULL,
  RESTARTED,
  STALLED,
  causeText,
  LEASE_REVOKED,
  isPrefetched,
  UNSTARTED,
} from "../../contract/worker-protocol.js";
import { frameworkOf } from "../../contract/jobs.js";
import { STOPPED_ERROR } from "../../contract/workflow/journal.js";
import { DIVERGED_ERROR } from "../old-formats/worker-names.js";
import { suspensionProblem } from "./step-rules.js";
import type { Suspension } from "../../gen/mesh/v1/steps.js";

/** The cause recorded when the leader releases tasks before the lease has expired. */
export const PROCESS_EXITED = "the worker's process exited or closed all its connections";

/** A BullMQ job may be allowed many stalls, so its delay doubles only after this many. */
const STALLS_PER_DOUBLING = 20;

const UNDOS_SKIPPED: Dead = {
  error: {
    name: STOPPED_ERROR,
    message:
      "the handler returned without running the undos: deploy the workflow that declared them, and retry the task",
    stack: "",
  },
  timedOut: false,
};

const LOST_IN_SHUTDOWN = "the worker was killed or lost while it was shutting down";

/**
 * How the node was lost, as far as the leader knows. "gone": its process exited, or may have. "lapsed": it is
 * still connected but did not renew its lease, because it is short of CPU time, stopped or blocked by a
 * handler.
 */
export type Loss = "gone" | "lapsed";

/** When a task that lost its node runs again, and when it becomes dead. */
export interface LossRules {
  /** The task is dead after this many losses, because it may be what crashes the nodes. */
  readonly maxLosses: number;
  /** The task is dead after this many lapses, so that one that blocks its nodes eventually stops. */
  readonly maxLapses: number;
  /** Delay after the second loss of either kind. It doubles with each further loss. */
  readonly delayMs: number;
  readonly maxDelayMs: number;
}

export interface EndingRules {
  readonly losses: LossRules;
  readonly nowMs: number;
  /** The delay of a task that is handed back because Redis is full. Default: none. */
  readonly redisFullDelayMs?: (() => number) | undefined;
  /** In [0, 1). */
  readonly random: () => number;
}

/** A worker of 0.7.0 reports no error for a batch that has failed as a whole. */
const BATCH_FAILURE = {
  error: { name: "Error", message: "its batch failed: see the worker's log", stack: "" },
  retryable: true,
  timedOut: false,
};

export type Ending =
  | { readonly kind: "finish"; readonly finish: Finish }
  | { readonly kind: "release"; readonly release: Release };

/** Decides how a running attempt ends, given its worker's report. */
export function endingOf(running: RunningTask, report: TaskReport, rules: EndingRules): Ending {
  const { outcome } = report;
  if (outcome === undefined) {
    return endingOfLoss(running, "gone", rules, "the worker reported no outcome");
  }
  switch (outcome.$case) {
    case "result":
      if (running.assignment.rollbackStatus !== undefined)
        return finish(running, report, rules, { $case: "dead", value: UNDOS_SKIPPED });
      return finish(running, report, rules, { $case: "completed", value: outcome.value });
    case "handedBack":
      if (outcome.value === UNSTARTED) {
        const ending = release(running, AttemptOutcome.HANDED_BACK, "", 0);
        ending.release.unstarted = true;
        return ending;
      }
      if (outcome.value === RESTARTED) return endingOfWorkerLoss(running, "gone", rules, RESTARTED);
      // The task may have caused the stall, so it must not circulate among the nodes forever.
      if (outcome.value === STALLED) return endingOfWorkerLoss(running, "lapsed", rules, STALLED);
      if (outcome.value === REDIS_FULL) {
        const runAtMs = rules.nowMs + (rules.redisFullDelayMs?.() ?? 0);
        return release(running, AttemptOutcome.HANDED_BACK, REDIS_FULL, runAtMs);
      }
      return release(running, AttemptOutcome.HANDED_BACK, outcome.value, 0);
    case "batchFailed":
      return endingOf(
        running,
        { ...report, outcome: { $case: "failure", value: BATCH_FAILURE } },
        rules,
      );
    case "suspended":
      return endingOfSuspension(running, report, outcome.value, rules);
    case "lost":
      return endingOfLoss(running, "gone", rules, outcome.value);
    case "failure": {
      const { error, retryable, timedOut, retryAfterMs } = outcome.value;
      const { maxAttempts, backoff } = running.assignment;
      const resets = outcome.value.resetsAttempts === true;
      const attempt = resets ? 1 : running.assignment.attempt;
      if (!retryable || attempt >= maxAttempts || backoff === undefined) {
        const skipsRollback =
          error?.name === STOPPED_ERROR || error?.name === DIVERGED_ERROR || undefined;
        const value = { error, timedOut, skipsRollback };
        return finish(running, report, rules, { $case: "dead", value });
      }
      const waitMs = retryAfterMs ?? retryDelayMs(backoff, attempt, rules.random);
      const runAtMs = rules.nowMs + waitMs;
      const value = { error, timedOut, runAtMs, resetsAttempts: resets || undefined };
      return finish(running, report, rules, { $case: "retry", value });
    }
  }
}

function endingOfSuspension(
  running: RunningTask,
  report: TaskReport,
  suspension: Suspension,
  rules: EndingRules,
): Ending {
  const message =
    suspension.rolledBack === true && running.assignment.rollbackStatus === undefined
      ? "rolled_back requires an active rollback"
      : suspensionProblem(suspension);
  if (message !== undefined) {
    const error = { name: "SuspensionRejected", message, stack: "" };
    return finish(running, report, rules, { $case: "dead", value: { error, timedOut: false } });
  }
  const ending = release(running, AttemptOutcome.SUSPENDED, "", 0);
  ending.release.suspension = suspension;
  return ending;
}

/**
 * Ends an attempt after its whole worker was lost. Most prefetched tasks never started, so none is charged with
 * the loss. The leader does not prefetch them again, which exposes a poison task on its next attempt.
 */
export function endingOfWorkerLoss(
  running: RunningTask,
  loss: Loss,
  rules: EndingRules,
  cause: string,
): Ending {
  if (!isPrefetched(running)) return endingOfLoss(running, loss, rules, cause);
  return release(running, AttemptOutcome.HANDED_BACK, cause, 0);
}

/**
 * Ends an attempt whose worker was lost after announcing its shutdown. The loss does not count against the
 * task.
 */
export function endingOfShutdown(running: RunningTask): Ending {
  return release(running, AttemptOutcome.HANDED_BACK, LOST_IN_SHUTDOWN, 0);
}

/**
 * The node was lost. The task is reassigned, unless it may be what crashes the nodes.
 *
 * @param cause how the loss was detected
 */
export function endingOfLoss(
  running: RunningTask,
  loss: Loss,
  rules: EndingRules,
  cause: string,
): Ending {
  const losses = running.assignment.losses + (loss === "gone" ? 1 : 0);
  const lapses = running.assignment.lapses + (loss === "lapsed" ? 1 : 0);
  const { maxLosses, maxLapses } = rules.losses;
  // BullMQ's next worker applies the application's `maxStalledCount` before it runs the job.
  const isBullmq = frameworkOf(running.assignment) === "bullmq";
  const count = losses + lapses;
  const hasOtherSuspects =
    running.assignment.batch !== undefined && !isIsolated(running.assignment);
  if (isBullmq || hasOtherSuspects || (losses < maxLosses && lapses < maxLapses)) {
    const reason = loss === "gone" ? AttemptOutcome.LOST : AttemptOutcome.LAPSED;
    const step = isBullmq ? 1 + Math.ceil((count - 1) / STALLS_PER_DOUBLING) : count;
    const delayMs = lossDelayMs(step, rules.losses);
    return release(running, reason, cause, delayMs === 0 ? 0 : rules.nowMs + delayMs);
  }
  const message =
    losses >= maxLosses
      ? `${losses} workers or handler hosts were lost while running it; last cause: ${causeText(cause)}`
      : `its worker's lease expired ${lapses} times while it ran`;
  const error: TaskError = { name: "NodeLost", message, stack: "" };
  return {
    kind: "finish",
    finish: {
      taskId: running.assignment.taskId,
      fence: running.fence,
      startedAtMs: running.assignedAtMs,
      finishedAtMs: rules.nowMs,
      outcome: { $case: "dead", value: { error, timedOut: false } },
    },
  };
}

/** The node is alive and has abandoned the attempt, so the task is reassigned immediately. */
export function endingOfRevocation(running: RunningTask): Extract<Ending, { kind: "release" }> {
  return release(running, AttemptOutcome.HANDED_BACK, LEASE_REVOKED, 0);
}

/**
 * Clamps the worker's reported duration and finish time to log time, because retention depends on the finish
 * time and the worker's clock may be wrong.
 */
function finish(
  { assignedAtMs }: RunningTask,
  { taskId, fence, ...reported }: TaskReport,
  { nowMs }: EndingRules,
  outcome: NonNullable<Finish["outcome"]>,
): Ending {
  const maxDurationMs = Math.max(0, nowMs - assignedAtMs);
  const durationMs = clamp(0, reported.finishedAtMs - reported.startedAtMs, maxDurationMs);
  const finishedAtMs = clamp(
    assignedAtMs + durationMs,
    reported.finishedAtMs,
    assignedAtMs + maxDurationMs,
  );
  const startedAtMs = finishedAtMs - durationMs;
  return { kind: "finish", finish: { taskId, fence, startedAtMs, finishedAtMs, outcome } };
}

function clamp(min: number, value: number, max: number): number {
  return Math.min(Math.max(min, value), max);
}

function release(
  running: RunningTask,
  reason:
    | AttemptOutcome.LOST
    | AttemptOutcome.LAPSED
    | AttemptOutcome.HANDED_BACK
    | AttemptOutcome.SUSPENDED,
  cause: string,
  runAtMs: number,
): Extract<Ending, { kind: "release" }> {
  const { taskId } = running.assignment;
  return { kind: "release", release: { taskId, fence: running.fence, reason, cause, runAtMs } };
}

// Delays after a failed or lost attempt. Random values are drawn before the command is proposed, so that
// applying it is deterministic.

/** Beyond this exponent, the delay exceeds the largest maximum that a task can set. */
const MAX_DOUBLINGS = 40;

/**
 * The delay before the attempt after `attempt`. Exponential backoff is delay × 2^(attempt − 1), and fixed
 * backoff is delay. A random share of up to `jitter` is added, so that tasks that failed together do not retry
 * together. The result never exceeds maxMs: at the cap, the jitter range moves below it, but not below the
 * requested delay.
 *
 * @param random in [0, 1)
 */
export function retryDelayMs(backoff: Backoff, attempt: number, random: () => number): number {
  const { type, delayMs, maxMs, jitter } = backoff;
  const factor = type === BackoffType.FIXED ? 1 : 2 ** Math.min(attempt - 1, MAX_DOUBLINGS);
  const upperMs = Math.min(delayMs * factor * (1 + jitter), maxMs);
  const lowerMs = Math.max(Math.min(delayMs, maxMs), upperMs / (1 + jitter));
  return Math.round(lowerMs + (upperMs - lowerMs) * random());
}

/**
 * The delay before a task that lost its node runs again. There is none after the first loss, for fast failover.
 * From the second loss on it is delayMs × 2^(losses − 2), up to maxDelayMs, so that an overloaded mesh can
 * recover. It has no jitter, because the tasks of a lost node return together anyway.
 *
 * @param losses the number of losses, including this one
 */
function lossDelayMs(
  losses: number,
  { delayMs, maxDelayMs }: { readonly delayMs: number; readonly maxDelayMs: number },
): number {
  if (losses < 2) return 0;
  return Math.min(delayMs * 2 ** Math.min(losses - 2, MAX_DOUBLINGS), maxDelayMs);
}
