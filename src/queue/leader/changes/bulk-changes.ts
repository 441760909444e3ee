// Retries, cancels or deletes many tasks. The leader resolves the selection into IDs, so the command in the log
// names each task. Redis skips those whose state has changed by the time it applies the command.
import { requireThat } from "../../../contract/errors.js";
import {
  DEPENDENTS_RULE,
  DESCENDANTS_RULE,
  requireSelection,
} from "../../../contract/input/bulk-actions.js";
import { SEARCH_LIMITS } from "../../../contract/input/request-limits.js";
import type { Command, RetryCommand } from "../../../gen/mesh/v1/command.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import {
  type ChangeTasksRequest,
  type ChangeTasksResponse,
  type PreviewTasksRequest,
  type PreviewTasksResponse,
  TaskAction,
} from "../../../gen/mesh/v1/task_selection.js";
import { decodeDeletePass, nextDeleteCursor } from "../../redis/search/bulk-cursor.js";
import type { IdPage } from "../../redis/search/task-list.js";
import {
  type ChangeableTasks,
  changeableBy,
  taskFilterOf,
} from "../../redis/search/request-filter.js";
import type { BulkEffect, SkipReason } from "../../../contract/bulk-preview.js";
import { definitionOf, type RunState } from "../../redis/records/run-state.js";
import { cancelledWith } from "../../redis/search/bulk-relatives.js";
import { uniqueKeyOf } from "../../state/definition-rules.js";
import { effectOf, skipReasonOf } from "./bulk-effects.js";
import type { FamilyChanges, RetryPlan } from "./family-changes.js";
import type { TaskChanges, TaskChangesOptions } from "./task-changes.js";

/** Time limit for the search. The tasks found by then are changed. */
const SEARCH_TIMEOUT_MS = 1_000;

export interface BulkChangesOptions extends Pick<TaskChangesOptions, "leadership" | "reader"> {
  readonly changes: TaskChanges;
  readonly family: FamilyChanges;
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
    const { action, operation, descendants = false, dependents = false } = request;
    const { leadership, changes, family } = this.#options;
    const { operations, recall } = leadership.requireLeader();
    requireSelection(request);
    const changeable = selectionOf(request);
    const limit = request.limit === 0 ? SEARCH_LIMITS.ids : request.limit;
    requireThat(limit <= SEARCH_LIMITS.ids, "limit", `must be at most ${SEARCH_LIMITS.ids}`);
    if (request.skipsUndos === true) {
      const rule =
        "applies only to a cancellation without descendants: select them with the filter";
      requireThat(action === TaskAction.CANCEL && !descendants, "skipsUndos", rule);
    }
    if (action === TaskAction.DELETE) await changes.waitUntilSettled();
    const pass = action === TaskAction.DELETE ? decodeDeletePass(request.cursor) : undefined;
    const { cursor } = pass ?? request;
    // An earlier send of this operation has selected the page. Searching again could make this one time out too.
    const { ids: found, nextCursor = "" } = operations.isNew(operation)
      ? await this.#find({ ...request, cursor }, changeable, limit)
      : { ids: [] };
    const rejected = action === TaskAction.RETRY ? await changes.rejectedRetries(found) : undefined;
    const ids = found.filter((id) => rejected?.has(id) !== true);
    // The next cursor is stored with the operation, so that a repeated call gets the same one.
    const note = Buffer.from(pass ? `${nextCursor} ${ids.length}` : nextCursor);
    const ancestors =
      action === TaskAction.RETRY ? await changes.ancestorsOf(ids, request) : undefined;
    const propose = (plan?: RetryPlan): ReturnType<typeof operations.run> =>
      operations.run(
        operation,
        commandOf(request, ids, changeable, changes, plan, ancestors),
        note,
      );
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

  /**
   * The next page of tasks that `change` would select, and what would happen to them.
   * @throws QueueError "not_leader", "invalid_field", "invalid_cursor", "redis_unavailable"
   */
  async preview(request: PreviewTasksRequest): Promise<PreviewTasksResponse> {
    const { action } = request;
    const { leadership, reader, changes } = this.#options;
    const filter = selectionOf(request);
    if (action === TaskAction.DELETE) await changes.waitUntilSettled();
    const asOfMs = request.asOfMs ?? Math.floor(leadership.requireLeader().operations.nowMs());
    const page = await this.#find({ ...request, asOfMs }, filter, SEARCH_LIMITS.ids);
    const states = await this.#read(() => reader.getStates(page.ids));
    const rejected = action === TaskAction.RETRY ? await this.#rejectedRetries(states) : undefined;
    const preview: PreviewTasksResponse = {
      ids: [],
      skipped: {},
      effects: {},
      asOfMs,
      nextCursor: page.nextCursor ?? "",
    };
    for (const [id, state] of states) {
      const [reason, effect] = [
        skipReasonOf(action, state) ?? rejected?.get(id),
        effectOf(action, state),
      ];
      if (reason === undefined) preview.ids.push(id);
      if (reason !== undefined) preview.skipped[id] = reason;
      else if (effect !== undefined) preview.effects[id] = effect;
    }
    for (const [id, effect] of await this.#relativesOf(preview.ids, request))
      preview.effects[id] ??= effect;
    return preview;
  }

  /** The retries that the leader or Redis would reject. Of several tasks with one unique key, the first wins. */
  async #rejectedRetries(states: ReadonlyMap<string, RunState>): Promise<Map<string, SkipReason>> {
    const { reader, changes } = this.#options;
    const rejected = await changes.rejectedRetries([...states.keys()]);
    const keys = new Map(
      Array.from(states, ([id, state]) => [id, uniqueKeyOf(definitionOf(state))]),
    );
    const taken = new Set(
      (await this.#read(() => reader.uniqueKeyOwners([...keys.values()]))).keys(),
    );
    for (const [id, key] of keys) {
      if (key === "" || rejected.has(id)) continue;
      if (taken.has(key)) rejected.set(id, "key-held");
      taken.add(key);
    }
    return rejected;
  }

  /** The other tasks of the caller's queues that the action changes too. */
  async #relativesOf(
    ids: readonly string[],
    { action, descendants = false, dependents, within }: PreviewTasksRequest,
  ): Promise<(readonly [string, BulkEffect])[]> {
    const { reader, family } = this.#options;
    if (dependents === true)
      return (await family.relativesOf(ids, within)).map((id) => [id, "restored"]);
    if (action !== TaskAction.CANCEL) return [];
    return this.#read(async () => {
      const others = await cancelledWith(reader, ids, descendants);
      const states = within && (await reader.getStates([...others.keys()]));
      return [...others].filter(
        ([id]) => within?.queues.includes(states?.get(id)?.queue ?? "") !== false,
      );
    });
  }

  #find(request: PreviewTasksRequest, filter: ChangeableTasks, limit: number): Promise<IdPage> {
    const { leadership, reader } = this.#options;
    const { operations, queues } = leadership.requireLeader();
    const { action, cursor, asOfMs = Infinity } = request;
    const nowMs = Math.min(asOfMs, Math.floor(operations.nowMs()));
    return this.#read(() =>
      reader.bulk.page({
        limit,
        waitLimitMs: SEARCH_TIMEOUT_MS,
        action:
          action === TaskAction.CANCEL ? "cancel" : action === TaskAction.RETRY ? "retry" : "drop",
        filter,
        cursor,
        nowMs,
        withDescendants: request.descendants === true,
        isOrdered: (queue) => queues.get(queue).limits?.perKey?.ordered === true,
      }),
    );
  }

  #read<T>(read: () => Promise<T>): Promise<T> {
    return this.#options.changes.readWhenApplied("Redis does not have all tasks yet", read);
  }
}

/** @throws QueueError "invalid_field" */
function selectionOf({
  action,
  filter,
  descendants,
  dependents,
}: PreviewTasksRequest): ChangeableTasks {
  const changeable = changeableBy(action, taskFilterOf(filter));
  requireThat(
    descendants !== true || action === TaskAction.CANCEL,
    "descendants",
    DESCENDANTS_RULE,
  );
  requireThat(dependents !== true || action === TaskAction.RETRY, "dependents", DEPENDENTS_RULE);
  return changeable;
}

function commandOf(
  { action, descendants, skipsUndos }: ChangeTasksRequest,
  ids: readonly string[],
  { statuses }: ChangeableTasks,
  changes: TaskChanges,
  plan: RetryPlan | undefined,
  ancestors: RetryCommand["ancestors"],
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
  return changes.retryCommand(taskIds, onlyDead, { descendantsReadAt: plan?.readAt, ancestors });
}
