// Finds the state of the children that a journal's open calls wait for, and the outcome that it gives those calls.
import { SEARCH_LIMITS } from "../../../contract/input/request-limits.js";
import { isTerminal } from "../../../contract/resources/task.js";
import type { CallState } from "../../../contract/workflow/journal.js";
import { childIdOf } from "../../../contract/workflow/known-children.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import { TaskRelation } from "../../../gen/mesh/v1/task_family.js";
import {
  CallKind,
  CallStatus,
  FactType,
  type ReadyOutcome,
} from "../../../gen/mesh/v1/workflow.js";
import { countsOf } from "../family-reader.js";
import type { TaskReader } from "../reader.js";
import { hasFailed, hasStopped, type RunState } from "../records/run-state.js";
import type { StoredJournal } from "./journal-reader.js";

type Reader = Pick<TaskReader, "family" | "getStates">;

export interface InvokedChild {
  readonly call: CallState;
  readonly id: string;
  /** Undefined if it has not been submitted. */
  readonly state: RunState | undefined;
}

function openCalls({ journal }: StoredJournal, kind: CallKind): CallState[] {
  return journal.calls.filter((call) => call.kind === kind && call.status === CallStatus.OPEN);
}

/** The children of the open invocations. @throws RedisUnavailable */
export async function invokedChildren(
  reader: Reader,
  stored: StoredJournal,
): Promise<InvokedChild[]> {
  const calls = openCalls(stored, CallKind.INVOKE).map((call) => {
    const id = childIdOf(call);
    return { call, id: stored.links.get(id) ?? id };
  });
  const states = await reader.getStates(calls.map(({ id }) => id));
  return calls.map(({ call, id }) => ({ call, id, state: states.get(id) }));
}

/** The IDs of the stopped children that keep a task from continuing. A rollback waits only for its own invoked ones. */
export async function stoppedChildren(
  reader: Reader,
  stored: StoredJournal,
  invoked: readonly InvokedChild[],
): Promise<string[]> {
  const { isRollingBack } = stored.journal;
  const ids = invoked
    .filter(
      ({ state }) =>
        state !== undefined &&
        hasStopped(state) &&
        (!isRollingBack || state.options.parent === stored.id),
    )
    .map(({ id }) => id);
  const relations = new Set(
    isRollingBack ? [] : openCalls(stored, CallKind.CHILDREN).map(relationOf),
  );
  for (const relation of relations) {
    if ((countsOf(stored.state, relation).children?.dead ?? 0) === 0) continue;
    for await (const [id, state] of relativesOf(reader, stored.id, relation))
      if (hasStopped(state)) ids.push(id);
  }
  return ids;
}

/**
 * The outcome of an open wait for children, once all have finished or, with `failFast`, one has failed.
 * @param now the log index and time of the read
 * @throws RedisUnavailable, QueueError "overloaded"
 */
export async function outcomeOfChildren(
  reader: Reader,
  stored: StoredJournal,
  call: CallState,
  now: { readonly index: number; readonly atMs: number },
): Promise<ReadyOutcome | undefined> {
  const relation = relationOf(call);
  const { children, incomplete } = countsOf(stored.state, relation);
  const outcome = { atMs: now.atMs, isUncertain: false, hasFailures: false };
  if (children === undefined || incomplete !== undefined) {
    const value = JSON.stringify({ name: "NonRetryableError", message: incomplete });
    return { ...outcome, type: FactType.FAILED, value };
  }
  const { total, completed, dead, cancelled } = children;
  const hasFailures = dead + cancelled > 0;
  const failsFast = hasFailures && call.start?.fact.failFast === true;
  if (completed + dead + cancelled < total && !failsFast) return undefined;
  const failed: Record<string, string> = {};
  // The time of the last finish matters only in a race.
  const isRaced = stored.journal.calls.some(
    (other) =>
      other !== call &&
      other.status === CallStatus.OPEN &&
      ![CallKind.EACH, CallKind.ITEM].includes(other.kind),
  );
  if (hasFailures || isRaced) {
    outcome.atMs = call.start?.atMs ?? 0;
    for await (const [id, state] of relativesOf(reader, stored.id, relation)) {
      if (failsFast && !hasFailed(state)) continue;
      // An operator has retried it since the counts were read.
      if (!isTerminal(state.status) || hasStopped(state)) return undefined;
      if (state.status !== TaskStatus.COMPLETED)
        failed[id] = TaskStatus[state.status].toLowerCase();
      outcome.atMs = Math.max(outcome.atMs, state.finishedAtMs);
    }
    if (failsFast && Object.keys(failed).length === 0) return undefined;
  }
  // The counts can be newer than the read's index, and must cover the same descendants as a listing up to it.
  const index = Math.max(now.index, stored.state.changedIndex);
  const value = JSON.stringify({ ...children, index, failed });
  return { ...outcome, type: FactType.COMPLETED, value, hasFailures };
}

function relationOf({ start }: CallState): TaskRelation {
  return start?.fact.descendants === true ? TaskRelation.DESCENDANTS : TaskRelation.CHILDREN;
}

async function* relativesOf(
  reader: Reader,
  id: string,
  relation: TaskRelation,
): AsyncIterable<[string, RunState]> {
  let cursor = "";
  do {
    const page = await reader.family.relatives({ id, relation, cursor, limit: SEARCH_LIMITS.ids });
    yield* await reader.getStates(page?.tasks.map((task) => task.id) ?? []);
    cursor = page?.nextCursor ?? "";
  } while (cursor !== "");
}
