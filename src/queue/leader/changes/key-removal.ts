// Removes a concurrency key with its schedules, tasks and settings, and the children and alerts of those tasks.
// A key can have any number of tasks, so each call does one part and returns a cursor. The mesh keeps no state in
// between, and a removal can start again at any time.
import { randomUUID } from "node:crypto";
import { QueueError } from "../../../contract/errors.js";
import { isTerminal, UNFINISHED_STATUSES } from "../../../contract/resources/task.js";
import type { RemoveKeyRequest, RemoveKeyResponse } from "../../../gen/mesh/v1/limit.js";
import {
  type ChangeTasksRequest,
  type ChangeTasksResponse,
  TaskAction,
  TaskFilter,
} from "../../../gen/mesh/v1/task_selection.js";
import { ListTasksRequest, type ListTasksResponse } from "../../../gen/mesh/v1/task_service.js";
import { newOperation } from "../../../rpc/transport/operation-id.js";
import { checkKeyScope } from "../../controls/limit-controls.js";
import { definitionOf, type RunState } from "../../redis/records/run-state.js";
import { comesFrom } from "../../task/source-keys.js";
import type { QueueLeader } from "../leader.js";

/** The pause keeps the backlog from running while it is being cancelled. A removal that fails keeps the settings. */
const STAGES = ["shared", "pause", "schedules", "cancel", "delete", "check", "settings"] as const;
type Stage = (typeof STAGES)[number];

const SCHEDULES_PER_CALL = 100;
const TASKS_PER_CHECK = 100;

export interface KeyRemovalParts {
  readonly leader: Pick<QueueLeader, "limits" | "schedules" | "operations" | "submissions">;
  readonly changeTasks: (request: ChangeTasksRequest) => Promise<ChangeTasksResponse>;
  readonly listTasks: (request: ListTasksRequest) => Promise<ListTasksResponse>;
  readonly getStates: (ids: readonly string[]) => Promise<ReadonlyMap<string, RunState>>;
}

/** What a call has deleted. Its stage continues at `cursor`, or is done if that is undefined. */
interface Progress {
  readonly tasks?: number;
  readonly schedules?: number;
  readonly cursor?: string | undefined;
}

/** @throws QueueError "invalid_field", "invalid_cursor", "not_deletable", "redis_unavailable" */
export async function removeKey(
  parts: KeyRemovalParts,
  request: RemoveKeyRequest,
): Promise<RemoveKeyResponse> {
  const [name = "", ...rest] = request.cursor.split(":");
  const stage = name === "" ? STAGES[0] : STAGES.find((one) => one === name);
  if (stage === undefined) {
    const message = "cursor is not valid: pass next_cursor of the previous response, or none";
    throw new QueueError("invalid_cursor", message, { field: "cursor" });
  }
  const progress = await runStage(parts, stage, { ...request, cursor: rest.join(":") });
  const { tasks = 0, schedules = 0, cursor } = progress;
  const nextStage = STAGES[STAGES.indexOf(stage) + 1] ?? "";
  return { tasks, schedules, nextCursor: cursor === undefined ? nextStage : `${stage}:${cursor}` };
}

async function runStage(
  parts: KeyRemovalParts,
  stage: Stage,
  request: RemoveKeyRequest,
): Promise<Progress> {
  const { leader, changeTasks, listTasks } = parts;
  const { key, queues, everywhere } = checkKeyScope(request);
  const { cursor, operation, within } = request;
  const noFilter = TaskFilter.decode(new Uint8Array());
  const filter = { ...noFilter, sourceKey: key, queues: everywhere ? [] : queues };
  const change = { filter, cursor, operation, within, limit: 0 };
  switch (stage) {
    case "shared":
      return rejectSharedTasks(parts, filter, request);
    case "pause":
      await leader.limits.pauseKeyForRemoval(request);
      return {};
    case "schedules":
      return deleteSchedules(leader, filter, request);
    case "cancel": {
      const page = await changeTasks({ ...change, action: TaskAction.CANCEL, descendants: true });
      return { cursor: page.nextCursor || undefined };
    }
    case "delete": {
      const page = await changeTasks({ ...change, action: TaskAction.DELETE });
      return { tasks: page.ids.length, cursor: page.nextCursor || undefined };
    }
    case "check": {
      const all = ListTasksRequest.decode(new Uint8Array());
      const page = await listTasks({
        ...all,
        filter,
        cursor,
        limit: TASKS_PER_CHECK,
        linearizable: true,
      });
      if (page.tasks[0] === undefined) return { cursor: page.nextCursor || undefined };
      if (page.tasks.some((task) => task.rollback && !isTerminal(task.status)))
        await leader.limits.resumeKey(request);
      throw remainingError(key, page.tasks[0].id);
    }
    case "settings":
      await leader.limits.clearKey(request);
      return {};
  }
}

/** Cancelling a child that another tenant's workflow also waits for would fail that workflow. */
async function rejectSharedTasks(
  { listTasks, getStates }: KeyRemovalParts,
  filter: TaskFilter,
  { key, cursor }: RemoveKeyRequest,
): Promise<Progress> {
  const page = await listTasks({
    ...ListTasksRequest.decode(new Uint8Array()),
    ...{ filter: { ...filter, statuses: UNFINISHED_STATUSES }, cursor, limit: TASKS_PER_CHECK },
    linearizable: true,
  });
  const keyed = page.tasks.filter(({ uniqueKey }) => uniqueKey !== "").map(({ id }) => id);
  for (const [id, { options }] of await getStates(keyed)) {
    const adopters = (await getStates(options.adopters ?? [])).values();
    if (!adopters.some((one) => !isTerminal(one.status) && !comesFrom(definitionOf(one), key)))
      continue;
    const message = `the key ${key} shares task ${id} with another tenant's task: cancel it, or remove the key once it has finished`;
    throw new QueueError("not_deletable", message, { field: "key" });
  }
  return { cursor: page.nextCursor || undefined };
}

async function deleteSchedules(
  { schedules, operations }: KeyRemovalParts["leader"],
  { queues }: TaskFilter,
  { key, operation }: RemoveKeyRequest,
): Promise<Progress> {
  // This throws for a call that has been delayed past its expiry, when the key may be in use again.
  operations.isNew(operation);
  const names = schedules
    .namesOf(
      (task) => task.concurrencyKey === key && (!queues.length || queues.includes(task.queue)),
    )
    .slice(0, SCHEDULES_PER_CALL);
  const remove = async (name: string): Promise<boolean> => {
    try {
      await schedules.delete({ name, operation: newOperation(operations.nowMs(), randomUUID()) });
      return true;
    } catch (error) {
      // A concurrent call has deleted it.
      if (error instanceof QueueError && error.code === "not_found") return false;
      throw error;
    }
  };
  const deleted = (await Promise.all(names.map(remove))).filter(Boolean);
  return { schedules: deleted.length, cursor: names.length < SCHEDULES_PER_CALL ? undefined : "" };
}

function remainingError(key: string, id: string): QueueError {
  const message =
    `the key ${key} still has tasks, such as ${id}, that are running their undos, are needed by other tasks ` +
    "or were submitted meanwhile: remove it again once they have finished";
  return new QueueError("not_deletable", message, { field: "key" });
}
