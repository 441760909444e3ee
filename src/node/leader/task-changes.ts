// Cancels and runs again single tasks, where this node leads: Redis decides as it applies the command, and
// keeps what it decided for a call that comes again.
import type { Command, RetryCommand } from "../../gen/mesh/v1/command.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { CancelTaskRequest, RetryTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { QueueError } from "../../contract/errors.js";
import type { AppliedIndexWatch } from "../../queue/redis/apply/applied-watch.js";
import type { OperationAnswer, OperationReader } from "../../queue/redis/operation-reader.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import { FAMILY_SINCE } from "../../queue/state/mesh-version.js";
import type { KnownOperation } from "../../queue/state/operation-table.js";
import { unavailable } from "../reads/task-reads.js";
import type { LeadershipTracker } from "./leadership-tracker.js";

/** How long Redis is waited for: who asked waits little longer, and would not hear what has become of it. */
const APPLY_MS = 3_000;
const RETRY_AFTER_MS = 1_000;

export interface TaskChangesOptions {
  readonly leadership: LeadershipTracker;
  readonly reader: TaskReader;
  /** Of the same connection as `reader`. */
  readonly operationReader: OperationReader;
  readonly appliedWatch: AppliedIndexWatch;
  /** Added to the wait for Redis while the nodes are short of CPU time. Default: none. */
  readonly slackMs?: () => number;
  /** The active mesh version. */
  readonly version: () => number;
}

export class TaskChanges {
  readonly #options: TaskChangesOptions;

  constructor(options: TaskChangesOptions) {
    this.#options = options;
  }

  /** @throws QueueError "not_found", "already_ended", and what an operation is refused with */
  async cancel({ id, operation, descendants }: CancelTaskRequest): Promise<Task> {
    const { operations, recall } = this.#options.leadership.requireLeader();
    const value = { taskIds: [id], root: descendants === true ? id : undefined };
    const { known } = await operations.run(operation, { $case: "cancel", value });
    await recall.ofCancelled([id], known.index);
    const { task, before } = await this.answerTo(known);
    if (task !== undefined) return task;
    if (before === TaskStatus.UNSPECIFIED) throw notFound(id);
    const status = statusText(before);
    throw new QueueError("already_ended", `task ${id} is ${status} and cannot be cancelled`);
  }

  /** @throws QueueError "not_found", "not_retryable", and what an operation is refused with */
  async retry({ id, operation }: RetryTaskRequest, descendantsReadAt?: number): Promise<Task> {
    const { operations } = this.#options.leadership.requireLeader();
    const { known } = await operations.run(
      operation,
      this.retryCommand([id], false, { descendantsReadAt }),
    );
    const { task, before, holder } = await this.answerTo(known);
    if (task !== undefined) return task;
    if (before === TaskStatus.UNSPECIFIED) throw notFound(id);
    if (before !== TaskStatus.DEAD && before !== TaskStatus.CANCELLED) {
      const status = statusText(before);
      const message = `only a dead or cancelled task can be retried, and ${id} is ${status}`;
      throw new QueueError("not_retryable", message);
    }
    const other = holder === undefined ? "another task" : `task ${holder}`;
    const message = `unfinished task ${other} has the uniqueKey of ${id}: retry after it finishes`;
    throw new QueueError("not_retryable", message, { field: "uniqueKey" });
  }

  retryCommand(
    taskIds: string[],
    onlyDead: boolean,
    family: Pick<RetryCommand, "descendantsReadAt" | "keepsDelays"> = {},
  ): NonNullable<Command["kind"]> {
    const awaitsDependencies = this.#options.version() >= FAMILY_SINCE || undefined;
    return { $case: "retry", value: { taskIds, onlyDead, awaitsDependencies, ...family } };
  }

  /** Waits until Redis has the entry at `index`. @throws QueueError "redis_unavailable", with the message */
  async reflected(index: number, otherwise: string): Promise<void> {
    if (
      await this.#options.appliedWatch.waitFor(index, APPLY_MS + (this.#options.slackMs?.() ?? 0))
    )
      return;
    throw new QueueError("redis_unavailable", otherwise, { retryAfterMs: RETRY_AFTER_MS });
  }

  /**
   * What the operation did when it took effect.
   * @throws QueueError "redis_unavailable", "outcome_unknown"
   */
  async answerTo({ id, index }: KnownOperation): Promise<OperationAnswer> {
    const { reader, operationReader } = this.#options;
    await this.reflected(index, "the change will be applied when Redis is available again");
    try {
      const answer = await reader.reflecting(index, () => operationReader.answerOf(id));
      if (answer !== undefined) return answer;
    } catch (error) {
      throw unavailable(error);
    }
    throw new QueueError(
      "outcome_unknown",
      "the change was applied, but its result is no longer retained",
    );
  }
}

function notFound(id: string): QueueError {
  return new QueueError("not_found", `there is no task ${id}`, { field: "id" });
}

function statusText(status: TaskStatus): string {
  return TaskStatus[status].toLowerCase();
}
