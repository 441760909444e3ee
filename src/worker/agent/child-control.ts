// Cancels an invoked child for its parent's rollback, and finds out what the child has left behind.
import { ERROR, isTerminal } from "../../contract/resources/task.js";
import { type ListTaskStepsResponse, StepKind } from "../../gen/mesh/v1/steps.js";
import { AttemptOutcome, type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { ChildState, RelatedPage, StopRequest } from "../attempts/mesh-requests.js";

/** The calls retry temporary failures, and `get` is linearizable. */
export interface ChildCalls {
  /** Undefined if the task does not exist. */
  get(id: string): Promise<Task | undefined>;
  /** Does nothing to a finished task. */
  cancel(id: string, descendants: boolean): Promise<unknown>;
  descendants(id: string, cursor: string): Promise<RelatedPage>;
  steps(id: string): Promise<ListTaskStepsResponse>;
}

/** The handler may have continued after these. */
const INTERRUPTED = new Set([AttemptOutcome.CANCELLED, AttemptOutcome.LOST, AttemptOutcome.LAPSED]);
/** The state of a tree is the first of these that any of its tasks has. */
const PRECEDENCE = ["open-descendants", "rollback-failed", "interrupted", "started", "cancelled"];

export async function stopChild(
  calls: ChildCalls,
  parentId: string,
  { id, sparesRunning }: StopRequest,
): Promise<ChildState & { readonly type: string }> {
  let child = await calls.get(id);
  if (child === undefined) return { type: "", state: "missing" };
  // Its unique key has matched the child of another task.
  if (child.parent !== parentId) return { type: "", state: "cancelled" };
  const { type } = child;
  if (sparesRunning && child.status === TaskStatus.RUNNING && !child.hasUndos && !child.rollback)
    return { type, state: "spared" };
  if (!isTerminal(child.status) && child.rollback === undefined) {
    await calls.cancel(id, false);
    child = (await calls.get(id)) ?? child;
  }
  if (!isTerminal(child.status)) return { type, state: "rolling-back" };
  if (child.status === TaskStatus.COMPLETED)
    return { type, state: "completed", resultJson: child.result ?? "null" };
  if (child.status === TaskStatus.DEAD && child.rollback?.state !== "failed")
    return { type, ...(await deathOf(calls, child)) };
  const own = await stateOf(calls, child);
  // A rollback stops its own children.
  const isAlone = child.rollback !== undefined || child.children === undefined;
  return { type, ...(isAlone ? own : await stopDescendants(calls, id, own)) };
}

async function deathOf(
  calls: ChildCalls,
  { id, error, rollback, history, children }: Task,
): Promise<ChildState> {
  const { steps, failures, nextCursor } = await calls.steps(id);
  const isForward = ({ name }: { name: string }): boolean => !name.startsWith("undo:");
  const committed = steps.filter((step) => step.kind === StepKind.RUN && isForward(step));
  const names = new Set(steps.map(({ name }) => name));
  const failedAtMs = failures.findLast(isForward)?.finishedAtMs ?? Infinity;
  const outcome = history.at(-1)?.outcome ?? AttemptOutcome.FAILED;
  const wasRunning = outcome !== AttemptOutcome.FAILED && outcome !== AttemptOutcome.SUSPENDED;
  return {
    state: "dead",
    error: error ? ERROR.value(error) : null,
    hasEffects: rollback === undefined && (committed.length > 0 || wasRunning),
    canContinue:
      !nextCursor &&
      children === undefined &&
      steps.every(({ kind }) => kind !== StepKind.EVENT) &&
      committed.every(
        ({ name, finishedAtMs = 0 }) => names.has(`undo:${name}`) && finishedAtMs <= failedAtMs,
      ),
  };
}

async function stopDescendants(
  calls: ChildCalls,
  rootId: string,
  own: ChildState,
): Promise<ChildState> {
  await calls.cancel(rootId, true);
  let [worst, cursor] = [own, ""];
  do {
    const page = await calls.descendants(rootId, cursor);
    const states = page.results.map(async ({ id }) => stateOf(calls, await calls.get(id)));
    for (const one of await Promise.all(states))
      if (PRECEDENCE.indexOf(one.state) < PRECEDENCE.indexOf(worst.state)) worst = one;
    cursor = page.nextCursor;
  } while (cursor !== "" && worst.state !== "open-descendants");
  return worst;
}

async function stateOf(calls: ChildCalls, task: Task | undefined): Promise<ChildState> {
  if (task === undefined) return { state: "cancelled" };
  const { id, status, rollback, history } = task;
  if (rollback?.state === "active") return { state: "open-descendants" };
  if (rollback?.state === "failed") return { state: "rollback-failed", failedId: id };
  if (rollback !== undefined) return { state: "cancelled" };
  if (status !== TaskStatus.CANCELLED) return { state: "started" };
  const outcome = history.at(-1)?.outcome;
  if (outcome === undefined) return { state: "cancelled" };
  if (INTERRUPTED.has(outcome)) return { state: "interrupted" };
  if (outcome !== AttemptOutcome.SUSPENDED) return { state: "started" };
  const { steps, failures } = await calls.steps(id);
  const hasRun = failures.length > 0 || steps.some(({ kind }) => kind === StepKind.RUN);
  return { state: hasRun ? "started" : "cancelled" };
}
