// The results of applying an entry that only Redis can determine.
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { VariableOutcome } from "../../../gen/mesh/v1/variable.js";
import type { QueueKey } from "../../task/backlog-query.js";
import type { StoredPendingTask } from "../../task/pending-task.js";
import {
  asArray,
  asBytes,
  asNumber,
  asText,
  readPacked,
  type Packed,
} from "../records/message-pack.js";
import { decodeRunState } from "../records/run-state.js";
import { storedStatus } from "../records/state-layout.js";
import { pendingTask } from "../records/task-view.js";
import { DUPLICATE, OUTCOME, STEP_VERDICT, TASK_RESULT, WRITE_RESULT } from "../records/layouts.js";

/** A submission that created no task because it duplicates `existingId`. */
export interface DuplicateTask {
  readonly id: string;
  readonly existingId: string;
}

/** `status` is the task's previous status, or UNSPECIFIED if it does not exist. */
export interface CancelResult {
  readonly id: string;
  readonly result: "cancelled" | "not-found" | "ended";
  readonly status: TaskStatus;
}

/** `status` is the task's previous status, or UNSPECIFIED if it does not exist. */
export type RetryResult =
  | { readonly id: string; readonly result: "pending"; readonly task: StoredPendingTask }
  | { readonly id: string; readonly result: "not-found"; readonly status: TaskStatus }
  | { readonly id: string; readonly result: "waiting"; readonly status: TaskStatus }
  | { readonly id: string; readonly result: "not-retryable"; readonly status: TaskStatus };

/** An assignment of a task that was not assignable, which means that Redis and the leader disagree. */
export interface Contradiction {
  readonly id: string;
  readonly reason: "not-found" | "not-due" | "running" | "ended";
}

export type StepVerdict = "stored" | "repeated" | "too-late" | "no-task" | "over-limit";
const STEP_VERDICTS: Readonly<Record<number, StepVerdict>> = {
  [STEP_VERDICT.STORED]: "stored",
  [STEP_VERDICT.REPEATED]: "repeated",
  [STEP_VERDICT.TOO_LATE]: "too-late",
  [STEP_VERDICT.NO_TASK]: "no-task",
  [STEP_VERDICT.OVER_LIMIT]: "over-limit",
};

/** The outcome of one entry. Only entries with something to report have one, and they arrive in log order. */
export interface ApplyOutcome {
  readonly index: number;
  readonly duplicates: readonly DuplicateTask[];
  /** Task IDs of finishes and releases whose fence was not that of the running attempt. */
  readonly stale: readonly string[];
  readonly cancelled: readonly CancelResult[];
  readonly retried: readonly RetryResult[];
  /** Tasks that became pending, the earliest first. */
  readonly promoted: readonly StoredPendingTask[];
  readonly contradictions: readonly Contradiction[];
  /** Finished tasks that have waiting dependents. A Settle command should follow. */
  readonly settling: readonly string[];
  /** Parents that have become unswept or swept, if there are any. */
  readonly sweeps?: readonly string[] | undefined;
  /** Concurrency keys that a task has stopped blocking. */
  readonly releasedKeys: readonly QueueKey[];
  /** One verdict for each step or event of the entry, if it has any. */
  readonly stepVerdicts?: readonly (StepVerdict | undefined)[] | undefined;
  /** The ID and the outcome of each write of variables, if the entry has any. */
  readonly variableWrites?: readonly (readonly [string, VariableOutcome])[] | undefined;
  /** The packed results of each Transact command, if the entry has any. */
  readonly transactions?: readonly Buffer[] | undefined;
  /** For each Transact command: whether it is not a resend. */
  readonly newCalls?: readonly boolean[] | undefined;
  /** Pending tasks that transactions have changed. Those that are still pending are also in `promoted`. */
  readonly evicted?: readonly string[] | undefined;
  /** For each transaction with `lookAhead`: its number if the next ones are predictable, and otherwise 0. */
  readonly checkedNumbers?: readonly number[] | undefined;
  /** The earliest wake time among the tasks that the entry suspended. */
  readonly wakeAtMs?: number | undefined;
}

// Decodes the apply script's reply, which scripts/lib/outcome.lua collects.

/** @throws MalformedPacked if the reply is not in the script's format */
export function decodeOutcomes(bytes: Buffer): readonly ApplyOutcome[] {
  if (bytes.length === 0) return [];
  return asArray(readPacked(bytes)).map((packed) => {
    const fields = asArray(packed);
    const verdicts = asArray(fields[OUTCOME.STEP_VERDICTS]).map(
      (code) => STEP_VERDICTS[asNumber(code)],
    );
    const wakeTimes = asArray(fields[OUTCOME.WAKE_TIMES]).map(asNumber);
    const writes = asArray(fields[OUTCOME.VARIABLE_WRITES]).map((item) => {
      const write = asArray(item);
      return [asText(write[WRITE_RESULT.ID]), asNumber(write[WRITE_RESULT.OUTCOME])] as const;
    });
    const transactions = asArray(fields[OUTCOME.TRANSACTIONS] ?? []).map(asBytes);
    const sweeps = asArray(fields[OUTCOME.SWEEPS]).map(asText);
    return {
      transactions: transactions.length > 0 ? transactions : undefined,
      evicted: transactions.length > 0 ? asArray(fields[OUTCOME.EVICTED]).map(asText) : undefined,
      checkedNumbers:
        transactions.length > 0
          ? asArray(fields[OUTCOME.CHECKED_NUMBERS]).map(asNumber)
          : undefined,
      newCalls:
        transactions.length > 0 ? asArray(fields[OUTCOME.NEW_CALLS]).map(Boolean) : undefined,
      index: asNumber(fields[OUTCOME.INDEX]),
      duplicates: asArray(fields[OUTCOME.DUPLICATES]).map((item) => {
        const duplicate = asArray(item);
        return {
          id: asText(duplicate[DUPLICATE.ID]),
          existingId: asText(duplicate[DUPLICATE.EXISTING_ID]),
        };
      }),
      stale: asArray(fields[OUTCOME.STALE]).map(asText),
      cancelled: asArray(fields[OUTCOME.CANCELLED]).map(decodeCancelResult),
      retried: asArray(fields[OUTCOME.RETRIED]).map(decodeRetryResult),
      promoted: asArray(fields[OUTCOME.PROMOTED]).map((item) =>
        pendingTask(decodeRunState(asBytes(item))),
      ),
      contradictions: asArray(fields[OUTCOME.CONTRADICTIONS]).map(decodeContradiction),
      settling: asArray(fields[OUTCOME.SETTLING]).map(asText),
      sweeps: sweeps.length > 0 ? sweeps : undefined,
      stepVerdicts: verdicts.length > 0 ? verdicts : undefined,
      variableWrites: writes.length > 0 ? writes : undefined,
      wakeAtMs: wakeTimes.length > 0 ? wakeTimes.reduce((a, b) => Math.min(a, b)) : undefined,
      releasedKeys: asArray(fields[OUTCOME.RELEASED_KEYS]).map((item) => {
        const [queue = "", key = ""] = asText(item).split("\0");
        return { queue, key };
      }),
    };
  });
}

/** By the task's previous status. Any other status is final. */
const CANCEL_RESULTS: Partial<Record<TaskStatus, CancelResult["result"]>> = {
  [TaskStatus.UNSPECIFIED]: "not-found",
  [TaskStatus.SCHEDULED]: "cancelled",
  [TaskStatus.PENDING]: "cancelled",
  [TaskStatus.RUNNING]: "cancelled",
};
const CONTRADICTIONS: Partial<Record<TaskStatus, Contradiction["reason"]>> = {
  [TaskStatus.UNSPECIFIED]: "not-found",
  [TaskStatus.SCHEDULED]: "not-due",
  [TaskStatus.RUNNING]: "running",
};

function decodeCancelResult(packed: Packed): CancelResult {
  const { id, status } = idAndStatus(packed);
  return { id, result: CANCEL_RESULTS[status] ?? "ended", status };
}

function decodeRetryResult(packed: Packed): RetryResult {
  const { id, status } = idAndStatus(packed);
  const state = asBytes(asArray(packed)[TASK_RESULT.STATE]);
  if (state.length > 0) {
    const current = decodeRunState(state);
    if (current.status === TaskStatus.SCHEDULED) return { id, result: "waiting", status };
    return { id, result: "pending", task: pendingTask(current) };
  }
  const result = status === TaskStatus.UNSPECIFIED ? "not-found" : "not-retryable";
  return { id, result, status };
}

function decodeContradiction(packed: Packed): Contradiction {
  const { id, status } = idAndStatus(packed);
  return { id, reason: CONTRADICTIONS[status] ?? "ended" };
}

function idAndStatus(packed: Packed): { id: string; status: TaskStatus } {
  const fields = asArray(packed);
  return {
    id: asText(fields[TASK_RESULT.ID]),
    status: storedStatus(asNumber(fields[TASK_RESULT.STATUS])),
  };
}
