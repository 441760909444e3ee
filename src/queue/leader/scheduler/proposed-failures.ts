// Finds the tasks that the commands of an entry may make dead or cancelled. Only Redis knows whether they do.
import type { Command, QueueNames } from "../../../gen/mesh/v1/command.js";
import type { Attempts } from "../../state/assignment-rules.js";
import type { QueueTable } from "../../state/queue-table.js";

interface Failure {
  readonly id: string;
  readonly mayDie: boolean;
}

export function failuresOf(commands: readonly Command[], found: Failure[] = []): Failure[] {
  for (const { kind } of commands) {
    if (kind?.$case === "finish") {
      for (const { taskId, outcome } of kind.value.outcomes)
        if (outcome?.$case === "dead") found.push({ id: taskId, mayDie: true });
    } else if (kind?.$case === "release") {
      for (const { taskId, suspension } of kind.value.releases)
        if (suspension?.rolledBack === true) found.push({ id: taskId, mayDie: true });
    } else if (kind?.$case === "transact") {
      for (const { ending } of kind.value.transactions)
        if (ending?.$case === "finish" && ending.value.outcome?.$case === "dead")
          found.push({ id: ending.value.taskId, mayDie: true });
    } else if (kind?.$case === "overdue" || kind?.$case === "cancel") {
      for (const id of kind.value.taskIds) found.push({ id, mayDie: kind.$case === "overdue" });
    } else if (kind?.$case === "operate" && kind.value.command !== undefined) {
      failuresOf([kind.value.command], found);
    }
  }
  return found;
}

/** See `CommandBatch.orderedQueues`. An overdue task that is not running may be in any queue. */
export function orderedQueuesOf(
  commands: readonly Command[],
  attempts: Attempts,
  queues: Pick<QueueTable, "isOrdered" | "names">,
): QueueNames | undefined {
  const dying = failuresOf(commands).filter(({ mayDie }) => mayDie);
  if (dying.length === 0) return undefined;
  const known = dying.flatMap(({ id }) => attempts.get(id)?.assignment.queue ?? []);
  const candidates = known.length === dying.length ? new Set(known) : queues.names();
  const names = [...candidates].filter((name) => queues.isOrdered(name));
  return names.length === 0 ? undefined : { names };
}
