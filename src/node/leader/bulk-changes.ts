// Many tasks at a time: run again, cancelled or dropped. The leader resolves what is asked for into ids by
// reading Redis, so that the command in the log names each task, and Redis decides over each as it applies
// it: one that has moved on meanwhile is left alone.
import { requireThat } from "../../contract/errors.js";
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import type { Command } from "../../gen/mesh/v1/command.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import {
  type ChangeTasksRequest,
  type ChangeTasksResponse,
  TaskAction,
  TaskFilter,
} from "../../gen/mesh/v1/task_selection.js";
import type {
  DeadLetterSelection,
  DropDeadLettersRequest,
  RetryDeadLettersRequest,
} from "../../gen/mesh/v1/task_service.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import type { RaftNode } from "../../raft/index.js";
import { requireSelection, type DeadLetters, type TakenDeadLetters } from "../api/handlers.js";
import { type ChangeableTasks, changeableBy, taskFilterOf } from "../reads/task-filter.js";
import { refusal } from "../reads/task-reads.js";
import type { LeadershipTracker } from "./leadership-tracker.js";
import type { TaskChanges } from "./task-changes.js";

/** How long tasks are looked for that match; what is found by then is changed. */
const SEARCH_MS = 1_000;

export interface BulkChangesOptions {
  readonly raft: Pick<RaftNode, "status">;
  readonly leadership: LeadershipTracker;
  readonly reader: Pick<TaskReader, "listIds">;
  readonly changes: TaskChanges;
}

export class BulkChanges {
  readonly #options: BulkChangesOptions;
  constructor(options: BulkChangesOptions) {
    this.#options = options;
  }

  /**
   * Changes the next tasks that match, of all that was acknowledged before; answers once Redis shows it.
   * @throws QueueError "not_leader", "invalid_field", "invalid_cursor", "redis_unavailable", and what an
   *   operation is refused with
   */
  async change(request: ChangeTasksRequest): Promise<ChangeTasksResponse> {
    const { action, filter, operation, cursor } = request;
    const { leadership, raft, changes } = this.#options;
    const { operations, recall } = leadership.requireLeader();
    const wanted = changeableBy(action, taskFilterOf(filter));
    const limit = request.limit === 0 ? SEARCH_LIMITS.ids : request.limit;
    requireThat(limit <= SEARCH_LIMITS.ids, "limit", `must be at most ${SEARCH_LIMITS.ids}`);
    await changes.reflected(raft.status().commit, "Redis does not have all tasks yet");
    const { ids, nextCursor = "" } = await this.#find(wanted, limit, cursor);
    // Where to go on is part of what the first try did: a repeated call is told the same.
    const note = Buffer.from(nextCursor);
    const { known } = await operations.run(
      operation,
      commandOf(action, ids, wanted, changes),
      note,
    );
    const { changed } = await changes.answerTo(known);
    if (action === TaskAction.CANCEL) await recall.ofCancelled(changed, known.index);
    return { ids: [...changed], nextCursor: Buffer.from(known.note).toString() };
  }

  async #find(wanted: ChangeableTasks, limit: number, cursor: string) {
    const place = cursor === "" ? undefined : cursor;
    const query = { ...wanted, limit, cursor: place, patienceMs: SEARCH_MS };
    try {
      return await this.#options.reader.listIds(query);
    } catch (error) {
      throw refusal(error);
    }
  }
}

function commandOf(
  action: TaskAction,
  ids: readonly string[],
  { statuses }: ChangeableTasks,
  changes: TaskChanges,
): NonNullable<Command["kind"]> {
  const taskIds = [...ids];
  if (action === TaskAction.CANCEL) return { $case: "cancel", value: { taskIds } };
  if (action === TaskAction.DROP) return { $case: "drop", value: { taskIds } };
  const onlyDead = !statuses.includes(TaskStatus.CANCELLED);
  return changes.retryCommand(taskIds, onlyDead);
}

// Dead tasks as a whole: run them again, or drop them.

const EVERY_TASK = TaskFilter.decode(new Uint8Array());

export class LeaderDeadLetters implements DeadLetters {
  readonly #changes: BulkChanges;
  constructor(changes: BulkChanges) {
    this.#changes = changes;
  }

  /**
   * Runs those chosen again; answers once Redis shows it.
   * @throws QueueError as BulkChanges does
   */
  retry({ selection, operation }: RetryDeadLettersRequest): Promise<TakenDeadLetters> {
    return this.#take(TaskAction.RETRY, selection, operation);
  }

  /**
   * Removes those chosen for good; answers once Redis shows it.
   * @throws QueueError as BulkChanges does
   */
  drop({ selection, operation }: DropDeadLettersRequest): Promise<TakenDeadLetters> {
    return this.#take(TaskAction.DROP, selection, operation);
  }

  async #take(
    action: TaskAction,
    selection: DeadLetterSelection | undefined,
    operation: Operation | undefined,
  ): Promise<TakenDeadLetters> {
    const { ids, type, queue, limit } = requireSelection(selection);
    const filter = {
      ...EVERY_TASK,
      ids,
      statuses: [TaskStatus.DEAD],
      types: type === "" ? [] : [type],
      queues: queue === "" ? [] : [queue],
    };
    const taken = await this.#changes.change({ action, filter, limit, cursor: "", operation });
    return { ids: taken.ids, more: taken.nextCursor !== "" };
  }
}
