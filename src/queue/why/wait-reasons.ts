// Explains why a task is not running, from the state that the leader schedules by. The cost does not depend on
// the size of the backlog.
import { REDIS_FULL } from "../../contract/worker-protocol.js";
import type { Reason } from "../../gen/mesh/v1/task_why.js";
import { AttemptOutcome, type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { BalancerPolicy } from "../balancing/policy.js";
import type { QueueGates } from "../controls/queue-gates.js";
import type { KeyRelease } from "../task/backlog-query.js";
import { keyReasons, namedLimitReasons, queueReasons } from "./limit-reasons.js";
import { nodeReasons, type NodeAvailability } from "./node-reasons.js";
import { listText, reason, timeText } from "./reason.js";

type SharePolicy = Pick<BalancerPolicy, "shareOf">;

/** Whether Redis is keeping up with the log. */
export interface RedisSyncState {
  readonly state:
    { readonly kind: "in-sync" } | { readonly kind: "waiting" | "stuck"; readonly reason: string };
  /** Whether the backlog in Redis has been scanned in this term. */
  readonly isBacklogLoaded: boolean;
}

export interface WaitReasonsParts {
  readonly gates: QueueGates;
  readonly workers: { statuses(policy: SharePolicy): readonly NodeAvailability[] };
  readonly policy: SharePolicy;
  /** Whether the task is pending in the leader's memory, so that it can be assigned without Redis. */
  readonly isInMemory: (id: string) => boolean;
  /** The index of the proposed entry that assigns the task. */
  readonly claimedAt: (id: string) => number | undefined;
  readonly redis: () => RedisSyncState;
  readonly now: () => number;
}

/** State that does not depend on the leader's proposals. */
export interface WaitContext {
  /** Last entry that is committed and applied here. */
  readonly appliedIndex: number;
  /** Last entry that Redis reflects. */
  readonly redisIndex: number;
  /** Number of tasks ahead of it in its queue, if Redis reports it. */
  readonly ahead: number | undefined;
  /** The oldest unfinished task with its concurrency key, if known. */
  readonly keyHeadId?: string | undefined;
  /** Present if that task is dead. */
  readonly keyRelease?: KeyRelease | undefined;
  /** Reading that task failed. The leader may not know yet that Redis is damaged. */
  readonly isKeyHeadUnknown?: boolean;
}

export class WaitReasons {
  readonly #parts: WaitReasonsParts;
  constructor(parts: WaitReasonsParts) {
    this.#parts = parts;
  }

  /** Returns at least one reason for a pending or scheduled task. */
  of(task: Task, context: WaitContext): Reason[] {
    if (task.status === TaskStatus.SCHEDULED) return this.#scheduledReasons(task, context);
    const claimedAt = this.#parts.claimedAt(task.id);
    if (claimedAt !== undefined) return [beingAssignedReason(claimedAt, context.appliedIndex)];
    const reasons = [
      ...queueReasons(this.#parts.gates, task, this.#parts.now()),
      ...this.#keyReasons(task, context),
      ...namedLimitReasons(this.#parts.gates, task, this.#parts.now()),
      ...this.#debounceReasons(task),
      ...nodeReasons(this.#parts.workers.statuses(this.#parts.policy), task),
      ...this.#redisReasons(task.id, context),
    ];
    // Tasks ahead of it do not necessarily block it, because they may need other nodes.
    return [
      ...(reasons.length > 0 ? reasons : [NEXT_IN_LINE]),
      ...aheadReasons(task.queue, context.ahead),
    ];
  }

  #scheduledReasons(task: Task, context: WaitContext): Reason[] {
    const reasons: Reason[] = [];
    if (task.waitsFor.length > 0) {
      const message = `it is waiting for ${listText(task.waitsFor, (id) => id)} to finish`;
      reasons.push(reason("waiting_for_tasks", message, { taskIds: [...task.waitsFor] }));
    }
    const nowMs = this.#parts.now();
    if (task.suspension !== undefined)
      reasons.push(...suspensionReasons(task.suspension, task.children, nowMs));
    else if (task.runAtMs > nowMs) reasons.push(notDueReason(task));
    if (reasons.length > 0) return reasons;
    const redisReasons = this.#redisReasons(task.id, context);
    const message = "it is due and is about to become pending";
    return redisReasons.length > 0
      ? redisReasons
      : [reason("due", message, { atMs: task.runAtMs })];
  }

  #debounceReasons({ queue, type, debounce }: Task): Reason[] {
    if (
      debounce === undefined ||
      !this.#parts.gates.isDebounceHeld({ queue, type, debounceKey: debounce.key })
    )
      return [];
    const message = `a cancelled handler of its debounce key ${debounce.key} has not returned`;
    return [reason("key_concurrency", message, { count: 1, limit: 1 })];
  }

  #keyReasons(task: Task, { keyHeadId = task.id, keyRelease }: WaitContext): Reason[] {
    const { id, queue, concurrencyKey: key } = task;
    if (key === undefined) return [];
    const { gates, now } = this.#parts;
    const reasons = keyReasons(gates, queue, key, now());
    if (!gates.isOrdered(queue) || keyHeadId === id) return reasons;
    const earlier = `its key ${key} is ordered, and the earlier task ${keyHeadId}`;
    const taskIds = [keyHeadId];
    const remedy = `retry that task, or skip it with taskmesh ${keyRelease ?? ""} ${keyHeadId}`;
    return [
      keyRelease === undefined
        ? reason("key_order", `${earlier} has not finished`, { taskIds })
        : reason("key_blocked", `${earlier} is dead: ${remedy}`, {
            taskIds,
            command: `taskmesh retry ${keyHeadId}`,
          }),
      ...reasons.filter(({ code }) => code !== "key_concurrency"),
    ];
  }

  /** Only tasks that are not in memory wait for Redis. */
  #redisReasons(id: string, { redisIndex, appliedIndex, isKeyHeadUnknown }: WaitContext): Reason[] {
    if (this.#parts.isInMemory(id)) return [];
    const { state, isBacklogLoaded } = this.#parts.redis();
    const isBehind = state.kind !== "in-sync" || !isBacklogLoaded || redisIndex < appliedIndex;
    if (!isBehind) return isKeyHeadUnknown === true ? [KEY_UNREADABLE] : [];
    const detail = state.kind === "in-sync" ? "" : ` (${state.reason})`;
    const message = `it must be loaded from Redis, which is behind the log${detail}: Redis has applied entry ${redisIndex} of ${appliedIndex}`;
    return [reason("redis_behind", message, { count: redisIndex, limit: appliedIndex })];
  }
}

const NEXT_IN_LINE = reason("next", "nothing is blocking it: it is about to be assigned");

const KEY_UNREADABLE = reason(
  "redis_behind",
  "it must be loaded from Redis, which cannot read the tasks of its key right now",
);

function beingAssignedReason(index: number, appliedIndex: number): Reason {
  const message =
    index > appliedIndex
      ? `entry ${index} assigns it and is waiting to be committed`
      : `entry ${index} assigned it, but the assignment is not visible in Redis yet`;
  return reason("being_assigned", message, { index });
}

function aheadReasons(queue: string, ahead: number | undefined): Reason[] {
  if (ahead === undefined || ahead === 0) return [];
  const tasks = ahead === 1 ? "1 task" : `${ahead} tasks`;
  const message = `it is behind ${tasks} with a higher priority or an earlier position in queue ${queue}`;
  return [reason("tasks_ahead", message, { count: ahead })];
}

/** One reason per kind of open wait; none once the task is due. */
function suspensionReasons(
  suspension: NonNullable<Task["suspension"]>,
  counts: Task["children"],
  nowMs: number,
): Reason[] {
  const {
    sleeps,
    events,
    retries,
    children,
    descendants,
    blockingChildren,
    wakeAtMs: atMs,
  } = suspension;
  if (atMs !== undefined && atMs <= nowMs) return [];
  // With parallel waits, this is the earliest of their timers.
  const resumeText = atMs === undefined ? "" : ` and resumes by ${timeText(atMs)}`;
  const quoted = (names: readonly string[]): string =>
    listText(names, (name) => JSON.stringify(name));
  const reasons: Reason[] = [];
  if (events.length > 0) {
    const message = `it is waiting for the event${events.length === 1 ? "" : "s"} ${quoted(events)}${resumeText}`;
    reasons.push(reason("waiting_for_event", message, { atMs }));
  }
  if (retries.length > 0) {
    const message = `it is waiting to retry the step${retries.length === 1 ? "" : "s"} ${quoted(retries)}${resumeText}`;
    reasons.push(reason("sleeping", message, { atMs }));
  }
  if (sleeps.length > 0) {
    reasons.push(reason("sleeping", `it is sleeping in ${quoted(sleeps)}${resumeText}`, { atMs }));
  }
  if (children && counts !== undefined) {
    const { total, completed, dead, cancelled } = counts;
    const count = total - completed - dead - cancelled;
    const deadBlockers = (blockingChildren ?? count) - count;
    const deadText =
      deadBlockers > 0 ? `, and ${deadBlockers} dead that must be retried or deleted` : "";
    const [code, message] =
      descendants === true
        ? [
            "waiting_for_descendants",
            `it is waiting for its children (${count} of ${total} unfinished) and all their descendants`,
          ]
        : [
            "waiting_for_children",
            `it is waiting for its children: ${count} of ${total} unfinished${deadText}`,
          ];
    reasons.push(reason(code, message, { count, limit: total }));
  }
  if (blockingChildren !== undefined && !children)
    reasons.push(reason("waiting_for_event", "it is parked until a transaction releases it"));
  return reasons.length > 0
    ? reasons
    : [reason("snoozed", `it was snoozed${resumeText}`, { atMs })];
}

/** Attempt outcomes that may be followed by a backoff. */
const OUTCOMES_WITH_BACKOFF: ReadonlySet<AttemptOutcome> = new Set([
  AttemptOutcome.FAILED,
  AttemptOutcome.TIMED_OUT,
  AttemptOutcome.LOST,
  AttemptOutcome.LAPSED,
]);

function notDueReason({ runAtMs, history, schedule }: Task): Reason {
  const last = history.at(-1);
  if (last !== undefined && OUTCOMES_WITH_BACKOFF.has(last.outcome)) {
    const message = `attempt ${last.attempt} did not complete, and its backoff lasts until ${timeText(runAtMs)}`;
    return reason("retry_backoff", message, { atMs: runAtMs, index: last.endedIndex });
  }
  if (last?.outcome === AttemptOutcome.HANDED_BACK && last.error === REDIS_FULL) {
    const message = `Redis was too full for its writes, so it runs again at ${timeText(runAtMs)}`;
    return reason("delayed", message, { atMs: runAtMs, index: last.endedIndex });
  }
  const scheduleText = schedule === "" ? "" : ` by the schedule ${schedule}`;
  return reason(
    "delayed",
    `it was submitted${scheduleText} to run no earlier than ${timeText(runAtMs)}`,
    {
      atMs: runAtMs,
    },
  );
}
