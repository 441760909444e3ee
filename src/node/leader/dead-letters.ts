// Dead tasks as a whole: run them again, or drop them.
import { requireSelection } from "../api/dead-letter-calls.js";
import type { DeadLetters, TakenDeadLetters } from "../api/task-backend.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskAction, TaskFilter } from "../../gen/mesh/v1/task_selection.js";
import type {
  DeadLetterSelection,
  DropDeadLettersRequest,
  RetryDeadLettersRequest,
} from "../../gen/mesh/v1/task_service.js";
import type { BulkChanges } from "./bulk-changes.js";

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
