// Finds the invoked children that only their parent may start again. On its own, such a child would run without
// the undone steps that precede it, or in addition to the child that replaces it.
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { TaskReader } from "../reader.js";
import { hasFailed, hasStopped, type RunState } from "../records/run-state.js";
import { CallStatus } from "../../../gen/mesh/v1/workflow.js";
import type { StoredJournal } from "./journal-reader.js";

/** Each read holds a journal in memory. */
const READS_IN_FLIGHT = 16;

export interface RolledBackParent {
  readonly id: string;
  readonly isRetryable: boolean;
  /** Why the child cannot be retried, and what to do instead. */
  readonly advice: string;
}

/**
 * For each dead or cancelled task, the parent that has started a rollback since invoking it.
 * @throws RedisUnavailable
 */
export async function rolledBackParents(
  reader: Pick<TaskReader, "getStates" | "getJournal">,
  tasks: Iterable<readonly [string, RunState]>,
): Promise<ReadonlyMap<string, RolledBackParent>> {
  const found = new Map<string, RolledBackParent>();
  const families = new Map<string, Map<string, RunState>>();
  for (const [id, state] of tasks) {
    const { parent } = state.options;
    if (parent === undefined || !hasFailed(state)) continue;
    families.set(parent, (families.get(parent) ?? new Map<string, RunState>()).set(id, state));
  }
  if (families.size === 0) return found;
  const sagas = [...(await reader.getStates([...families.keys()]))].filter(
    ([, { options }]) => options.rollback !== undefined || options.hasUndos === true,
  );
  while (sagas.length > 0) {
    const reads = sagas.splice(0, READS_IN_FLIGHT).map(async ([id, state]) => {
      const stored = await reader.getJournal(id);
      if (stored === undefined) return;
      const parent = { id, isRetryable: hasFailed(state), advice: adviceFor(id, state) };
      for (const [childId, child] of families.get(id) ?? [])
        if (isRolledBack(stored, childId) && !isAwaited(stored, childId, child))
          found.set(childId, parent);
    });
    await Promise.all(reads);
  }
  return found;
}

export function isRolledBack({ journal, oldChildren }: StoredJournal, childId: string): boolean {
  return journal.isRolledBack(childId) || oldChildren.replaced.has(childId);
}

/** The parent's rollback continues only once an operator has retried or resolved such a child. */
function isAwaited({ journal }: StoredJournal, childId: string, child: RunState): boolean {
  return (
    journal.isRollingBack &&
    hasStopped(child) &&
    journal.invocationOf(childId)?.status === CallStatus.OPEN
  );
}

function adviceFor(id: string, parent: RunState): string {
  const cause = "its parent started a rollback after invoking it";
  if (hasFailed(parent)) return `${cause}: retry the parent, ${id}, instead`;
  return parent.status === TaskStatus.COMPLETED
    ? `${cause}: the parent, ${id}, has completed since, so check its result`
    : `${cause}: retry the parent, ${id}, if it becomes dead or cancelled`;
}
