// Retries, cancels or deletes many tasks. The leader resolves the selection into IDs, so the command in the log
// names each task. Redis skips those whose state has changed by the time it applies the command.
import { requireThat } from "../../contract/errors.js";
import { DEPENDENTS_RULE, DESCENDANTS_RULE } from "../../contract/input/bulk-actions.js";
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import type { Command } from "../../gen/mesh/v1/command.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import {
  type ChangeTasksRequest,
  type ChangeTasksResponse,
  TaskAction,
} from "../../gen/mesh/v1/task_selection.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import { decodeDeletePass, nextDeleteCursor } from "../../queue/redis/search/bulk-cursor.js";
import type { IdPage } from "../../queue/redis/search/task-list.js";
import type { RaftNode } from "../../raft/index.js";
import { type ChangeableTasks, changeableBy, taskFilterOf } from "../reads/task-filter.js";
import { toApiError } from "../reads/task-reads.js";
import type { FamilyChanges, RetryPlan } from "./family-changes.js";
import type { LeadershipTracker } from "../context/leadership-tracker.js";
import type { TaskChanges } from "./task-changes.js";
import { notUpgraded, VERSION_8, requireVersion5 } from "../../contract/input/mesh-versions.js";

/** Time limit for the search. The tasks found by then are changed. */
const SEARCH_TIMEOUT_MS = 1_000;

export interface BulkChangesOptions {
  readonly raft: Pick<RaftNode, "status">;
  readonly leadership: LeadershipTracker;
  readonly reader: Pick<TaskReader, "bulk" | "readAtIndex">;
  readonly changes: TaskChanges;
  readonly family: FamilyChanges;
  /** The active mesh version. */
  readonly version: () => number;
}

export class BulkChanges {
  readonly #options: BulkChangesOptions;
  constructor(options: BulkChangesOptions) {
    this.#options = options;
  }

  /**
   * Changes the next page of matching tasks, including everything acknowledged before the call. Resolves once
   * Redis reflects the change.
   * @throws QueueError "not_leader", "invalid_field", "invalid_cursor", "redis_unavailable", or an operation's
   *   rejection
   */
  async change(request: ChangeTasksRequest): Promise<ChangeTasksResponse> {
    const { action, filter, operation, descendants = false, dependents = false } = request;
    const { leadership, changes, family, version } = this.#options;
    const { operations, recall } = leadership.requireLeader();
    const changeable = changeableBy(action, taskFilterOf(filter));
    const limit = request.limit === 0 ? SEARCH_LIMITS.ids : request.limit;
    requireThat(limit <= SEARCH_LIMITS.ids, "limit", `must be at most ${SEARCH_LIMITS.ids}`);
    requireThat(!descendants || action === TaskAction.CANCEL, "descendants", DESCENDANTS_RULE);
    requireThat(!dependents || action === TaskAction.RETRY, "dependents", DEPENDENTS_RULE);
    if (dependents) requireVersion5(version(), "dependents");
    if (request.skipsUndos === true) {
      const rule =
        "applies only to a cancellation without descendants: select them with the filter";
      requireThat(action === TaskAction.CANCEL && !descendants, "skipsUndos", rule);
      if (version() < VERSION_8) throw notUpgraded("skipsUndos", VERSION_8);
    }
    if (action === TaskAction.DELETE) await changes.waitUntilSettled();
    const pass = action === TaskAction.DELETE ? decodeDeletePass(request.cursor) : undefined;
    const { cursor } = pass ?? request;
    const { ids: found, nextCursor = "" } = await this.#find(
      { ...request, limit, cursor },
      changeable,
    );
    const ids = action === TaskAction.RETRY ? await changes.withoutRejectedRetries(found) : found;
    // The next cursor is stored with the operation, so that a repeated call gets the same one.
    const note = Buffer.from(pass ? `${nextCursor} ${ids.length}` : nextCursor);
    const propose = (plan?: RetryPlan): ReturnType<typeof operations.run> =>
      operations.run(operation, commandOf(request, ids, changeable, changes, plan), note);
    const { known } = await (dependents
      ? family.retryWithRelatives(ids, request, propose)
      : family.withFirstDescendants(descendants ? ids : [], "", request.within?.queues, propose));
    const { changed, rollbacks } = await changes.responseTo(known);
    if (action === TaskAction.CANCEL) await recall.awaitCancelled(changed, known.index);
    if (descendants) await family.cancelDescendants(changed, request);
    const [next = "", selected] = Buffer.from(known.note).toString().split(" ");
    const page = { selected: Number(selected), deleted: changed.length, nextCursor: next };
    return {
      ids: [...changed],
      nextCursor: pass ? nextDeleteCursor(pass, page) : next,
      rollingBack: rollbacks,
    };
  }

  async #find(request: ChangeTasksRequest, filter: ChangeableTasks): Promise<IdPage> {
    const { leadership, raft, reader, changes } = this.#options;
    const { operations, queues } = leadership.requireLeader();
    const { action, limit, cursor, operation } = request;
    // An earlier send of this operation has selected the page. Searching again could make this one time out
    // too.
    if (!operations.isNew(operation)) return { ids: [], nextCursor: undefined };
    const nowMs = Math.floor(operations.nowMs());
    const { commit } = raft.status();
    await changes.waitUntilApplied(commit, "Redis does not have all tasks yet");
    try {
      return await reader.readAtIndex(commit, () =>
        reader.bulk.page({
          limit,
          waitLimitMs: SEARCH_TIMEOUT_MS,
          action:
            action === TaskAction.CANCEL
              ? "cancel"
              : action === TaskAction.RETRY
                ? "retry"
                : "drop",
          filter,
          cursor,
          nowMs,
          withDescendants: request.descendants === true,
          isOrdered: (queue) => queues.get(queue).limits?.perKey?.ordered === true,
        }),
      );
    } catch (error) {
      throw toApiError(error);
    }
  }
}

function commandOf(
  { action, descendants, skipsUndos }: ChangeTasksRequest,
  ids: readonly string[],
  { statuses }: ChangeableTasks,
  changes: TaskChanges,
  plan: RetryPlan | undefined,
): NonNullable<Command["kind"]> {
  // A task that was just retried as a relative may already have failed again.
  const relatives = new Set(plan?.ids);
  const taskIds = ids.filter((id) => !relatives.has(id));
  if (skipsUndos === true) return { $case: "cancel", value: { taskIds, root: "", skipsUndos } };
  const root = descendants === true ? "" : undefined;
  if (action === TaskAction.CANCEL) return { $case: "cancel", value: { taskIds, root } };
  if (action === TaskAction.DROP) return { $case: "drop", value: { taskIds } };
  if (action === TaskAction.DELETE) return { $case: "drop", value: { taskIds, anyFinished: true } };
  const onlyDead = !statuses.includes(TaskStatus.CANCELLED);
  return changes.retryCommand(taskIds, onlyDead, { descendantsReadAt: plan?.readAt });
}
