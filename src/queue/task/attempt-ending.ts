// From what a worker reports to the command that ends the attempt: completed, tried again later,
// dead, or handed back.
import type { Finish, Release } from "../../gen/mesh/v1/command.js";
import {
  AttemptOutcome,
  type TaskError,
  type Backoff,
  BackoffType,
  TaskStatus,
} from "../../gen/mesh/v1/task.js";
import type { TaskReport } from "../../gen/mesh/v1/worker_service.js";
import {
  type RunningTask,
  RESTARTED,
  STALLED,
  causeText,
  LEASE_REVOKED,
  isPrefetched,
  UNSTARTED,
} from "../../contract/worker-protocol.js";
import {
  ERROR_DETAILS_SINCE,
  SPOKEN_VERSION,
  START_PERMITS_SINCE,
  STEPS_SINCE,
} from "../state/mesh-version.js";
import { STEPS_NOT_SUPPORTED, suspensionFault } from "./step-rules.js";
import type { Suspension } from "../../gen/mesh/v1/steps.js";

/** Why the leader releases tasks before the lease has expired. */
export const PROCESS_EXITED = "the worker's process exited or closed all its connections";

const LOST_IN_SHUTDOWN = "the worker was killed or lost while it was shutting down";

/** Minimum wait of a task that asks to be suspended before the mesh supports it. */
const UPGRADE_WAIT_MS = 1_000;

/**
 * How the node was lost, as far as the leader can tell. "gone": its process ended, or may have. "lapsed":
 * its connection stands, so that its process lives, and it did not renew its lease: it is short of
 * processor time, or stopped, or a handler blocks it.
 */
export type Loss = "gone" | "lapsed";

/** When a task goes on that lost its node, and when it is dead. */
export interface LossRules {
  /** Dead once this many nodes have gone: it may be what ends them. */
  readonly maxLosses: number;
  /** Dead after this many lapses, so that a task that blocks its nodes ends one day, too. */
  readonly maxLapses: number;
  /** Wait after the second loss of either kind; it doubles with each further one. Milliseconds. */
  readonly delayMs: number;
  /** Bound of that wait, milliseconds. */
  readonly maxDelayMs: number;
}

export interface EndingRules {
  readonly losses: LossRules;
  readonly nowMs: number;
  /** The mesh version. Default: the latest. */
  readonly version?: number | undefined;
  /** In [0, 1). */
  readonly random: () => number;
}

export type Ending =
  | { readonly kind: "finish"; readonly finish: Finish }
  | { readonly kind: "release"; readonly release: Release };

/** How a running attempt ends by its worker's report. */
export function endingOf(running: RunningTask, report: TaskReport, rules: EndingRules): Ending {
  const { outcome } = report;
  if (outcome === undefined) {
    return endingOfLoss(running, "gone", rules, "the worker reported no outcome");
  }
  switch (outcome.$case) {
    case "result":
      return finish(running, report, rules, { $case: "completed", value: outcome.value });
    case "handedBack":
      if (outcome.value === UNSTARTED && isReturnable(running, rules)) {
        const ending = release(running, AttemptOutcome.HANDED_BACK, "", 0);
        ending.release.unstarted = true;
        return ending;
      }
      if (outcome.value === RESTARTED) return endingOfWorkerLoss(running, "gone", rules, RESTARTED);
      // What ran may be what held the node up: it must not go round the nodes for ever.
      if (outcome.value === STALLED) return endingOfWorkerLoss(running, "lapsed", rules, STALLED);
      return release(running, AttemptOutcome.HANDED_BACK, outcome.value, 0);
    case "suspended":
      return endingOfSuspension(running, report, outcome.value, rules);
    case "lost":
      return endingOfLoss(running, "gone", rules, outcome.value);
    case "failure": {
      const { retryable, timedOut, retryAfterMs } = outcome.value;
      const error = storable(outcome.value.error, rules);
      const { attempt, maxAttempts, backoff } = running.assignment;
      if (!retryable || attempt >= maxAttempts || backoff === undefined) {
        return finish(running, report, rules, { $case: "dead", value: { error, timedOut } });
      }
      const waitMs = retryAfterMs ?? retryDelayMs(backoff, attempt, rules.random);
      const runAtMs = rules.nowMs + waitMs;
      const value = { error, timedOut, runAtMs };
      return finish(running, report, rules, { $case: "retry", value });
    }
  }
}

function storable(
  error: TaskError | undefined,
  { version = SPOKEN_VERSION }: EndingRules,
): TaskError | undefined {
  return version >= ERROR_DETAILS_SINCE ? error : error && { ...error, details: undefined };
}

function isReturnable(running: RunningTask, { version = SPOKEN_VERSION }: EndingRules): boolean {
  return isPrefetched(running) || version >= START_PERMITS_SINCE;
}

function endingOfSuspension(
  running: RunningTask,
  report: TaskReport,
  suspension: Suspension,
  rules: EndingRules,
): Ending {
  const { version = SPOKEN_VERSION } = rules;
  const message = suspensionFault(suspension, version);
  if (message !== undefined) {
    const error = { name: "SuspensionRejected", message, stack: "" };
    return finish(running, report, rules, { $case: "dead", value: { error, timedOut: false } });
  }
  // Older nodes understand a delayed hand-back, which also uses no attempt.
  if (version < STEPS_SINCE) {
    const runAtMs = rules.nowMs + Math.max(suspension.snoozeMs ?? 0, UPGRADE_WAIT_MS);
    return release(running, AttemptOutcome.HANDED_BACK, STEPS_NOT_SUPPORTED, runAtMs);
  }
  const ending = release(running, AttemptOutcome.SUSPENDED, "", 0);
  ending.release.suspension = suspension;
  return ending;
}

/**
 * A whole worker was lost. Most of its prefetched tasks never started, so none is charged with the loss. The
 * leader does not prefetch them again, which exposes a poison task on its next attempt.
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

/** The worker was lost after it had announced its shutdown, so the task is not suspected. */
export function endingOfShutdown(running: RunningTask): Ending {
  return release(running, AttemptOutcome.HANDED_BACK, LOST_IN_SHUTDOWN, 0);
}

/**
 * The node was lost: another one gets the task, unless the task may be what kills them.
 *
 * @param cause what says that it was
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
  if (losses < maxLosses && lapses < maxLapses) {
    const reason = loss === "gone" ? AttemptOutcome.LOST : AttemptOutcome.LAPSED;
    const delayMs = lossDelayMs(losses + lapses, rules.losses);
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

/** The node lives and has given up the attempt: another one gets the task, at once. */
export function endingOfRevocation(running: RunningTask): Extract<Ending, { kind: "release" }> {
  return release(running, AttemptOutcome.HANDED_BACK, LEASE_REVOKED, 0);
}

/**
 * The attempt took as long as its worker says; when that was is the worker's word as far as log time
 * bears it out, as retention goes by it, and the worker's clock may be wrong.
 */
function finish(
  { assignedAtMs }: RunningTask,
  { taskId, fence, ...reported }: TaskReport,
  { nowMs }: EndingRules,
  outcome: NonNullable<Finish["outcome"]>,
): Ending {
  const longestMs = Math.max(0, nowMs - assignedAtMs);
  const tookMs = within(0, reported.finishedAtMs - reported.startedAtMs, longestMs);
  const finishedAtMs = within(
    assignedAtMs + tookMs,
    reported.finishedAtMs,
    assignedAtMs + longestMs,
  );
  const startedAtMs = finishedAtMs - tookMs;
  return { kind: "finish", finish: { taskId, fence, startedAtMs, finishedAtMs, outcome } };
}

function within(least: number, value: number, most: number): number {
  return Math.min(Math.max(least, value), most);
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

// When an attempt that failed, or whose node was lost, is followed by another. What is random is
// drawn here, before the command is proposed, so that applying it is deterministic.

/** Past this exponent every doubling exceeds the largest bound that a task can ask for. */
const MAX_DOUBLINGS = 40;

/**
 * Wait before the attempt after `attempt`, in milliseconds. Exponential: delay × 2^(attempt − 1); fixed:
 * delay. Up to the share `jitter` of it is added at random, so that tasks that failed together do not
 * come back together. Never longer than maxMs: where that bounds it the wait is drawn from below the
 * bound, from as wide a span, though never shorter than the delay that was asked for.
 *
 * @param random in [0, 1)
 */
export function retryDelayMs(backoff: Backoff, attempt: number, random: () => number): number {
  const { type, delayMs, maxMs, jitter } = backoff;
  const factor = type === BackoffType.FIXED ? 1 : 2 ** Math.min(attempt - 1, MAX_DOUBLINGS);
  const longest = Math.min(delayMs * factor * (1 + jitter), maxMs);
  const shortest = Math.max(Math.min(delayMs, maxMs), longest / (1 + jitter));
  return Math.round(shortest + (longest - shortest) * random());
}

/**
 * Wait before a task goes on that lost its node, in milliseconds. None after the first loss:
 * takeover is quick. From the second one on delayMs × 2^(losses − 2), at most maxDelayMs, so that a
 * mesh that is short of something can recover. Nothing random: the tasks of a lost node come back
 * together either way.
 *
 * @param losses from 1 on, this one included
 */
function lossDelayMs(
  losses: number,
  { delayMs, maxDelayMs }: { readonly delayMs: number; readonly maxDelayMs: number },
): number {
  if (losses < 2) return 0;
  return Math.min(delayMs * 2 ** Math.min(losses - 2, MAX_DOUBLINGS), maxDelayMs);
}

// Which states are the end of a task.

/** Whether a task in this state has reached its end. */
export function isEnd(status: TaskStatus): boolean {
  return (
    status === TaskStatus.COMPLETED || status === TaskStatus.DEAD || status === TaskStatus.CANCELLED
  );
}
