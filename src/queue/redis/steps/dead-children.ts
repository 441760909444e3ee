// Finds the dead children that a retry of a task's failed work includes.
import { childStepOf, markedName } from "../../../contract/marker-names.js";
import { SEARCH_LIMITS } from "../../../contract/input/request-limits.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { TaskReader } from "../reader.js";
import { definitionOf, type RunState } from "../records/run-state.js";
import { readFinalErrors } from "./step-listing.js";

type Reader = Pick<TaskReader, "family" | "getStates" | "getSteps">;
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

/** Omits a child that the parent has recovered from or will replace, and all children of a parent that must finish its rollback. */
async function* deadChildren(
  reader: Reader,
  [parentId, { sequence, options }]: StoredTask,
): AsyncIterable<StoredTask> {
  let remaining = options.children?.dead ?? 0;
  if (remaining === 0 || options.rollback?.isActive === true) return;
  const errors = await readFinalErrors(reader, parentId);
  for (let after = sequence; remaining > 0;) {
    const { tasks, isExhausted } = await reader.family.countedChildren(
      parentId,
      after,
      SEARCH_LIMITS.ids,
    );
    for (const [id, state] of await reader.getStates(tasks.map((task) => task.id))) {
      const { parent, adopters = [] } = state.options;
      if (state.status !== TaskStatus.DEAD || (parent !== parentId && !adopters.includes(parentId)))
        continue;
      remaining -= 1;
      const step = markedName(childStepOf(definitionOf(state).type, id));
      const { isFatal = true, isReplaced = false } = errors.get(step) ?? {};
      if (isFatal && !isReplaced) yield [id, state];
    }
    if (isExhausted) return;
    after = tasks.at(-1)?.sequence ?? after;
  }
}
