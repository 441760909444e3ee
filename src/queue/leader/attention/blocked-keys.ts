// Finds the dead tasks that hold an ordered key. Each needs an operator however many tasks have died since.
import type { TaskReader } from "../../redis/reader.js";
import { definitionOf, keyReleaseOf } from "../../redis/records/run-state.js";
import type { QueueTable } from "../../state/queue-table.js";
import { countText, type Problem, ProblemGroups } from "./problems.js";

const MAX_TASKS = 1_000;

/** @throws RedisUnavailable */
export async function blockedKeyProblems(
  reader: Pick<TaskReader, "deadHeads" | "getStates">,
  queues: Pick<QueueTable, "isOrdered">,
): Promise<Problem[]> {
  const groups = new ProblemGroups();
  const ids = await reader.deadHeads(MAX_TASKS);
  for (const [taskId, state] of await reader.getStates(ids.toReversed())) {
    const { queue, finishedAtMs } = state;
    const release = keyReleaseOf(state);
    if (release === undefined || !queues.isOrdered(queue)) continue;
    groups.add(queue, 1, finishedAtMs, () => {
      const { type, concurrencyKey } = definitionOf(state);
      const message = `for ${concurrencyKey}, run taskmesh retry ${taskId}, or skip the task with taskmesh ${release} ${taskId}`;
      return {
        kind: "blocked-key",
        message,
        queue,
        type,
        taskId,
        filter: { status: "dead", queue },
      };
    });
  }
  return groups.describe(
    ({ count, queue, message }) =>
      `queue ${queue} has ${countText(count, "dead task")} holding an ordered key: ${message}`,
  );
}
