// Finds the dead children that a retry of a task's failed work includes.
import { isFailure } from "../../../contract/workflow/journal.js";
import { childIdOf } from "../../../contract/workflow/known-children.js";
import { CallKind, CallStatus } from "../../../gen/mesh/v1/workflow.js";
import { SEARCH_LIMITS } from "../../../contract/input/request-limits.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { TaskReader } from "../reader.js";
import type { RunState } from "../records/run-state.js";
import type { StoredJournal } from "./journal-reader.js";
import { seenFailureError } from "./retry-rules.js";

type Reader = Pick<TaskReader, "family" | "getStates" | "getJournal" | "withJournal">;
type StoredTask = readonly [id: string, state: RunState];

/**
 * The IDs of the dead children of `roots`, of their dead children and so on, parents first.
 * @param queues those that the caller may access. Default: all.
 */
export async function deadDescendants(
  reader: Reader,
  roots: readonly StoredTask[],
  queues: readonly string[] | undefined,
): Promise<string[]> {
  // Iteration also visits the entries that it adds.
  const found = new Map(roots);
  for (const parent of found) {
    for await (const [id, state] of deadChildren(reader, parent))
      if (queues?.includes(state.queue) !== false) found.set(id, state);
  }
  return [...found.keys()].slice(roots.length);
}

/** Omits a child that a plain retry would not help, and all children of a parent that must finish its rollback. */
async function* deadChildren(
  reader: Reader,
  [parentId, { sequence, options }]: StoredTask,
): AsyncIterable<StoredTask> {
  let remaining = options.children?.dead ?? 0;
  if (remaining === 0 || options.rollback?.isActive === true) return;
  const stored = await reader.getJournal(parentId);
  if (stored === undefined) return;
  const isRepeatable = repeatableChildrenOf(stored);
  for (let after = sequence; remaining > 0;) {
    const { tasks, isExhausted } = await reader.family.countedChildren(
      parentId,
      after,
      SEARCH_LIMITS.ids,
    );
    const dead = [...(await reader.getStates(tasks.map((task) => task.id)))].filter(
      ([
        ,
        {
          status,
          options: { parent, adopters = [] },
        },
      ]) => status === TaskStatus.DEAD && (parent === parentId || adopters.includes(parentId)),
    );
    remaining -= dead.length;
    const children = new Map(dead.filter(isRepeatable));
    for (const id of await reader.withJournal([...children.keys()])) {
      const child = await reader.getJournal(id);
      if (child !== undefined && seenFailureError(child) !== undefined) children.delete(id);
    }
    yield* children;
    if (isExhausted) return;
    after = tasks.at(-1)?.sequence ?? after;
  }
}

/** A child's failure must stay if the parent has made a call after it. After a rollback, the parent restarts its children. */
function repeatableChildrenOf({
  journal,
  state,
  oldChildren,
}: StoredJournal): (child: StoredTask) => boolean {
  const seenWaits = journal.calls.filter(
    (call) => call.kind === CallKind.CHILDREN && isFailure(call) && call.isSeen,
  );
  const seenUntilMs = seenWaits.reduce(
    (latestMs, { end }) => Math.max(latestMs, end?.atMs ?? 0),
    0,
  );
  return ([id, { finishedAtMs }]) => {
    if (oldChildren.replaced.has(id) || journal.isRolledBack(id)) return false;
    const call = journal.invocationOf(id);
    if (call === undefined) return finishedAtMs > seenUntilMs;
    // A later rollback would not know that it runs, so a parent with undos retries it when it reaches the call.
    if (state.options.hasUndos === true && call.status !== CallStatus.OPEN) return false;
    return (
      childIdOf(call) === id &&
      call.status !== CallStatus.COMPLETED &&
      !call.isSeen &&
      !call.isUndone
    );
  };
}
