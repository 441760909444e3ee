// Decides from a task's journal whether it may be retried, what an operator's verdict applies to, and which ancestors
// continue with it. Redis cannot, because a replay of the log may lack the relatives.
import type { SkipReason } from "../../../contract/bulk-preview.js";
import { QueueError } from "../../../contract/errors.js";
import {
  type CallState,
  factOf,
  isAddressable,
  isFailure,
  stepNameOf,
  UNDO_PREFIX,
} from "../../../contract/workflow/journal.js";
import { shellWord } from "../../../contract/workflow/rollback-plan.js";
import { StepKind, type StepWrite } from "../../../gen/mesh/v1/steps.js";
import { isTerminal } from "../../../contract/resources/task.js";
import {
  CallKind,
  CallStatus,
  type Fact,
  FactType,
  type Resolution,
} from "../../../gen/mesh/v1/workflow.js";
import { unknownStepError } from "../../task/step-rules.js";
import type { TaskReader } from "../reader.js";
import { hasStopped, type RunState } from "../records/run-state.js";
import { invokedChildren, stoppedChildren } from "./awaited-children.js";
import type { StoredJournal } from "./journal-reader.js";

type Reader = Pick<TaskReader, "family" | "getStates" | "getJournal">;

export interface RetryRejection {
  readonly reason: SkipReason;
  readonly error: QueueError;
}

/** Why a plain retry of a dead or cancelled task would only repeat its end. @throws RedisUnavailable */
export async function plainRetryRejection(
  reader: Reader,
  stored: StoredJournal,
): Promise<RetryRejection | undefined> {
  const error = seenFailureError(stored);
  if (error !== undefined) return { reason: "seen-failure", error };
  const [child] = await blockersOf(reader, stored);
  if (child === undefined) return undefined;
  const message = `task ${stored.id} has stopped with its child ${child}: retry or resolve that task, and this one continues too`;
  return { reason: "child-stopped", error: new QueueError("not_retryable", message) };
}

/** A retry must replay a failure that later calls have depended on, so the task would die of it again. */
export function seenFailureError({ id, journal, hasFacts }: StoredJournal): QueueError | undefined {
  if (!hasFacts || journal.isRollingBack) return undefined;
  const call = journal.calls.find(
    (one) => isFailure(one) && one.isFatal && one.isSeen && !one.isUndone,
  );
  if (call === undefined) return undefined;
  const message =
    `task ${id} made other calls after ${JSON.stringify(call.name)} failed, so a retry would replay that failure: ` +
    `run taskmesh retry ${id} --from-step ${shellWord(call.name)}, which also repeats every later step`;
  return new QueueError("not_retryable", message, { field: "fromStep" });
}

/** For a task without facts, Redis decides. */
export function fromStepError(
  { id, journal, hasFacts }: StoredJournal,
  fromStep: string,
): QueueError | undefined {
  if (!hasFacts) return undefined;
  if (!journal.isRollingBack)
    return journal.positionOf(fromStep) === undefined ? unknownStepError(id, fromStep) : undefined;
  const message = `task ${id} has not finished its rollback: retry or resolve it first, and then retry it from the step`;
  return new QueueError("not_retryable", message, { field: "fromStep" });
}

async function blockersOf(reader: Reader, stored: StoredJournal): Promise<string[]> {
  return hasStopped(stored.state)
    ? stoppedChildren(reader, stored, await invokedChildren(reader, stored))
    : [];
}

/**
 * The ancestors that only these tasks keep stopped, nearest first.
 * @param queues those that the caller may access. Default: all.
 * @throws RedisUnavailable
 */
export async function stoppedAncestors(
  reader: Reader,
  tasks: ReadonlyMap<string, RunState>,
  queues: readonly string[] | undefined,
): Promise<string[]> {
  const retried = new Set(tasks.keys());
  const passed = new Set<string>();
  let level = [...tasks.values()].filter(hasStopped);
  while (level.length > 0) {
    const ids = new Set(
      level.flatMap(({ options: { parent, adopters = [] } }) => [parent ?? [], adopters].flat()),
    );
    level = [];
    for (const [id, state] of await reader.getStates(
      [...ids].filter((one) => !retried.has(one) && !passed.has(one)),
    )) {
      if (!hasStopped(state)) {
        // A wait for descendants reaches through it.
        passed.add(id);
        if (isTerminal(state.status)) level.push(state);
        continue;
      }
      const stored =
        queues?.includes(state.queue) === false ? undefined : await reader.getJournal(id);
      const blockers = stored === undefined ? [] : await blockersOf(reader, stored);
      if (blockers.length === 0 || !blockers.every((child) => retried.has(child))) continue;
      retried.add(id);
      level.push(state);
    }
  }
  return [...retried].slice(tasks.size);
}

/** The fact that records an operator's verdict, or why there is none. */
export function resolutionOf(
  stored: StoredJournal,
  { step, done, value }: Resolution,
): StepWrite | QueueError {
  const { id, state, problem } = stored;
  if (!hasStopped(state)) {
    const message = `only a stopped task can be resolved, and ${id} has not stopped: retry it if it is dead or cancelled`;
    return new QueueError("not_retryable", message, { field: "resolution" });
  }
  if (problem !== undefined)
    return new QueueError("not_retryable", problem, { field: "resolution" });
  const subject = subjectOf(stored, step);
  if (subject === undefined) {
    const fault = step === "" ? "has not stopped at a step" : `has no step ${JSON.stringify(step)}`;
    const message = `task ${id} ${fault}: name one that taskmesh steps ${id} lists, or follow the remedy in its error`;
    return new QueueError("invalid_field", message, { field: "resolution.step" });
  }
  if (done && (subject.kind === CallKind.EACH || subject.kind === CallKind.CHILDREN)) {
    const message = `${JSON.stringify(subject.name)} is a list or a wait for children, so it can only be resolved as not done`;
    return new QueueError("invalid_field", message, { field: "resolution.done" });
  }
  const { kind, name, scope, isNested, isInserted, reversal } = subject;
  const type = done ? FactType.RESOLVED_DONE : FactType.RESOLVED_NOT_DONE;
  const fact = factOf({ type, kind, name, scope, isNested, isInserted, reversal });
  return { taskId: id, fence: 0, kind: StepKind.FACT, name: "", value, fact };
}

function subjectOf({ journal, stoppedAt }: StoredJournal, step: string): Fact | undefined {
  if (stoppedAt !== undefined && (step === "" || step === stepNameOf(stoppedAt))) {
    const { kind, name } = stoppedAt;
    return (
      journal.stop?.fact ??
      journal.find(kind, name)?.first.fact ??
      factOf({ type: FactType.STOPPED, kind, name })
    );
  }
  const named = (name: string): CallState | undefined =>
    journal.find(CallKind.STEP, name) ??
    journal.calls.find((call) => isAddressable(call) && call.name === name);
  const call = named(step);
  if (call !== undefined) return { ...call.first.fact, reversal: call.reversal };
  const undone =
    journal.isRollingBack && step.startsWith(UNDO_PREFIX)
      ? named(step.slice(UNDO_PREFIX.length))
      : undefined;
  const isDue = undone?.status === CallStatus.COMPLETED && !undone.isUndone;
  return isDue ? { ...undone.first.fact, kind: CallKind.UNDO } : undefined;
}
