// Waits for a scenario's tasks to reach a state, and checks their outcomes.
import type { PromiseCheck, Stage } from "./scenario.js";
import { completedOnce, hasEnded, type ObservedTask } from "./scenario-client.js";
import { until } from "./until.js";

const ENDED_TIMEOUT_MS = 120_000;

/** Waits until `enough` returns true, and resolves with all tasks. */
export function tasksUntil(
  stage: Stage,
  what: string,
  enough: (tasks: readonly ObservedTask[]) => boolean,
): Promise<readonly ObservedTask[]> {
  const look = async (): Promise<readonly ObservedTask[] | undefined> => {
    const tasks = await stage.mesh.client.tasks();
    return enough(tasks) ? tasks : undefined;
  };
  return until(what, look, { signal: stage.signal, timeoutMs: ENDED_TIMEOUT_MS });
}

/** Waits until the given tasks have finished, and resolves with all tasks. */
export function tasksEnded(stage: Stage, ids: readonly string[]): Promise<readonly ObservedTask[]> {
  return tasksUntil(stage, `${ids.length} tasks finish`, (tasks) => {
    const ended = new Set(tasks.filter(hasEnded).map(({ id }) => id));
    return ids.every((id) => ended.has(id));
  });
}

/** Checks that every acknowledged task completed exactly once, and that no other task exists. */
export function completedOnceCheck(
  ids: readonly string[],
  tasks: readonly ObservedTask[],
): PromiseCheck {
  const once = new Set(tasks.filter(completedOnce).map(({ id }) => id));
  const done = ids.filter((id) => once.has(id)).length;
  const strangers = tasks.length - ids.length;
  const more = strangers === 0 ? "" : `, and ${strangers} more that were not acknowledged`;
  return {
    promise: `each of the ${ids.length} acknowledged tasks completed exactly once`,
    found: `${done} of ${ids.length}${more}`,
    held: done === ids.length && strangers === 0,
  };
}

/** Checks that Redis, the assignment table and the log agree. */
export async function auditCheck(stage: Stage): Promise<PromiseCheck> {
  const find = (): Promise<number> => stage.mesh.client.contradictions();
  const count = await until("the mesh is audited", find, { signal: stage.signal });
  return {
    promise: "Redis, the assignment table and the log agree",
    found: count === 0 ? "no inconsistencies" : `${count} inconsistencies`,
    held: count === 0,
  };
}
