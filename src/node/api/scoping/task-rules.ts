// Scoping rules for mesh.v1.TaskService and StreamService.
import { QueueError } from "../../../contract/errors.js";
import { itemError, positionIn } from "../../../contract/input/atomic-batch.js";
import { requireSelection } from "../../../contract/input/bulk-actions.js";
import { isUlid } from "../../../contract/input/identifiers.js";
import type { StreamItem } from "../../../gen/mesh/v1/stream_service.js";
import { FactType } from "../../../gen/mesh/v1/workflow.js";
import { STEP_LIMITS, SUBMISSION_LIMITS } from "../../../contract/input/request-limits.js";
import { type RelatedResult, TaskRelation } from "../../../gen/mesh/v1/task_family.js";
import { removedTaskResult } from "../../../queue/redis/family-reader.js";
import { HIDDEN_PAYLOAD } from "../../../security/access/grants.js";
import {
  type ChangeTasksRequest,
  type ChangeTasksResponse,
  PreviewTasksResponse,
  TaskAction,
} from "../../../gen/mesh/v1/task_selection.js";
import type {
  RecordStepsRequest,
  RecordStepsResponse,
  SubmitTaskRequest,
  SubmitTaskResponse,
  SubmitTaskResult,
  SubmitTasksRequest,
  SubmitTasksResponse,
} from "../../../gen/mesh/v1/task_service.js";
import { problemFrom } from "../../../rpc/transport/status.js";
import { createTaskIdGenerator } from "../../../rpc/transport/task-ids.js";
import { changeDeadLetters } from "../dead-letters.js";
import type { CallOperation, ScopeRules, ScopedCaller } from "./caller.js";

export const TASK_RULES = {
  submitTask: async (request, caller, callOperation) => {
    const { item, restoreIds } = await scopeSubmission(request, caller);
    try {
      return scopeResponse(await callOperation("submitTask", item), request, caller);
    } catch (error) {
      if (!(error instanceof QueueError) || caller.queues === undefined) throw error;
      if (error.code === "gone") throw goneError(request);
      const message = restoreIds(error.message);
      throw message === error.message
        ? error
        : new QueueError("invalid_field", message, { field: "after" });
    }
  },
  submitTasks: async (request, caller, callOperation) => {
    if (request.atomic === true) return submitAtomic(request, caller, callOperation);
    const checked = await Promise.all(
      request.items.map((item) => scopeSubmission(item, caller).catch(rejectedResult)),
    );
    const accepted = checked.filter((one) => "item" in one);
    const items = accepted.map(({ item }) => item);
    // Scoping needs the full task to decide what the caller may see.
    const { results, creditBytes } = await callOperation("submitTasks", {
      ...request,
      items,
      brief: false,
    });
    const scopedResults = results.map((result, index) =>
      scopeResult(result, accepted[index], caller),
    );
    const allResults = checked.map((one) =>
      "item" in one ? (scopedResults.shift() ?? NO_RESULT) : one,
    );
    return { results: allResults, creditBytes };
  },
  listTaskSteps: async (request, caller, callOperation) => {
    const canReadPayloads = request.id === "" || (await caller.canReadTaskPayloads(request.id));
    const page = await callOperation("listTaskSteps", request);
    if (canReadPayloads) return page;
    const steps = page.steps.map((step) =>
      step.value === undefined ? step : { ...step, value: HIDDEN_PAYLOAD },
    );
    return { ...page, steps, payloadHidden: true };
  },
  syncWorkflow: async (request, caller, callOperation) => {
    if (request.id !== "") await caller.requirePayload(request.id, "steps");
    return callOperation("syncWorkflow", caller.restrict(request));
  },
  listKnownChildren: async (request, caller, callOperation) => {
    if (request.id !== "") await caller.requirePayload(request.id, "children");
    const page = await callOperation("listKnownChildren", request);
    const children = page.children
      .filter(({ queue = "" }) => caller.canAccess(queue))
      .map((child) =>
        caller.canReadPayloads(child.queue ?? "") ? child : { ...child, data: undefined },
      );
    return { ...page, children };
  },
  recordSteps,
  listTaskLogs: async (request, caller, callOperation) => {
    if (request.id !== "") await caller.requirePayload(request.id, "logs");
    return callOperation("listTaskLogs", request);
  },
  listTaskResults: async (request, caller, callOperation) => {
    if (request.id !== "") await caller.requireTask(request.id);
    const page = await callOperation("listTaskResults", request);
    const results = page.results.flatMap((entry): RelatedResult[] => {
      if (!caller.canAccess(entry.queue))
        return request.relation === TaskRelation.DEPENDENCIES ? [removedTaskResult(entry.id)] : [];
      if (entry.result === undefined || caller.canReadPayloads(entry.queue)) return [entry];
      return [{ ...entry, result: HIDDEN_PAYLOAD, payloadHidden: true }];
    });
    return { ...page, results };
  },
  whyTask: async (request, caller, callOperation) => {
    if (request.id !== "") await caller.requireTask(request.id);
    const why = await callOperation("whyTask", request);
    return { ...why, reasons: why.reasons.map((reason) => caller.withVisibleMessage(reason)) };
  },
  cancelTask: async (request, caller, callOperation) => {
    if (request.id !== "") await caller.requireTask(request.id);
    return callOperation(
      "cancelTask",
      request.descendants === true ? caller.restrict(request) : request,
    );
  },
  retryTask: async (request, caller, callOperation) => {
    if (request.id !== "") await caller.requireTask(request.id);
    try {
      return await callOperation("retryTask", caller.restrict(request));
    } catch (error) {
      const isKeyTaken = error instanceof QueueError && error.field === "uniqueKey";
      throw isKeyTaken && caller.queues !== undefined ? keyTakenError(request.id) : error;
    }
  },
  listTasks: async (request, caller, callOperation) => {
    const filter = caller.filter(request.filter, request.queue);
    if (filter === undefined) return { tasks: [], nextCursor: "", searched: 0 };
    return callOperation("listTasks", { ...request, queue: "", filter });
  },
  previewTasks: async (request, caller, callOperation) => {
    const filter = caller.filter(request.filter);
    if (filter === undefined) return PreviewTasksResponse.decode(new Uint8Array());
    return callOperation("previewTasks", caller.restrict({ ...request, filter }));
  },
  changeTasks,
  retryDeadLetters: (request, caller, callOperation) =>
    changeDeadLetters(TaskAction.RETRY, request, (page) =>
      changeTasks(page, caller, callOperation),
    ),
  dropDeadLetters: (request, caller, callOperation) =>
    changeDeadLetters(TaskAction.DROP, request, (page) => changeTasks(page, caller, callOperation)),
  watchTasks: (message, caller) => {
    const isVisible = ({ queue, notice }: typeof message): boolean =>
      caller.canAccess(queue) && (notice === undefined || caller.canReadPayloads(queue));
    const withoutResult = (change: typeof message): typeof message =>
      change.details?.result === undefined || caller.canReadPayloads(change.queue)
        ? change
        : { ...change, details: { ...change.details, result: undefined } };
    if (message.queue !== "") return isVisible(message) ? withoutResult(message) : undefined;
    // A batch of changes. It is sent even if empty, because it reports the watch's position.
    const changes = message.changes.filter(isVisible).map(withoutResult);
    return { ...message, changes };
  },
  appendChunks: (request, caller, callOperation) =>
    callOperation("appendChunks", caller.restrict(request)),
  readStreams: async (request, caller, callOperation) => {
    const { pages } = await callOperation("readStreams", caller.restrict(request));
    const visiblePart = (item: StreamItem): StreamItem =>
      caller.canReadPayloads(item.queue) ? item : withoutPayload(item);
    return { pages: pages.map((page) => ({ ...page, items: page.items.map(visiblePart) })) };
  },
} satisfies Partial<ScopeRules>;

/** A percentage stays visible, as it does in the task. */
function withoutPayload(item: StreamItem): StreamItem {
  const { kind } = item;
  if (kind?.$case !== "chunk" && kind?.$case !== "progress") return item;
  const percent = kind.$case === "progress" ? Number(kind.value) : NaN;
  if (percent >= 0 && percent <= 100) return item;
  return { ...item, kind: { ...kind, value: HIDDEN_PAYLOAD }, payloadHidden: true };
}

const NO_RESULT: SubmitTaskResult = { outcome: undefined };

/**
 * The submission to forward. A `parent` in another queue is accepted, because a rejection would reveal that it
 * exists, but the task does not become its child.
 * @throws QueueError "forbidden", "redis_unavailable"
 */
async function scopeSubmission(
  submitted: SubmitTaskRequest,
  caller: ScopedCaller,
): Promise<ScopedSubmission> {
  const item = caller.inOwnQueue(caller.restrictWriter(submitted));
  const isParentHidden =
    item.parent !== "" && caller.queues !== undefined && (await caller.isHidden(item.parent));
  if (isParentHidden) return maskHiddenDependencies({ ...item, detached: true }, caller);
  const mayAdopt = item.parent !== "" && item.uniqueKey !== "";
  return maskHiddenDependencies(mayAdopt ? caller.restrict(item) : item, caller);
}

/**
 * The leader knows the queue of every running task, which saves a read per step. Only a stop can follow its attempt.
 * One for a hidden task gets a fence that no attempt has.
 */
async function recordSteps(
  request: RecordStepsRequest,
  caller: ScopedCaller,
  callOperation: CallOperation,
): Promise<RecordStepsResponse> {
  const steps = [...request.steps];
  for (const [at, step] of steps.slice(0, STEP_LIMITS.stepsPerCall).entries()) {
    const needsLookup =
      caller.queues !== undefined && step.fact?.type === FactType.STOPPED && isUlid(step.taskId);
    if (needsLookup && (await caller.isHidden(step.taskId))) steps[at] = { ...step, fence: 0 };
  }
  return callOperation("recordSteps", {
    ...request,
    steps,
    queues: [...(caller.queues ?? request.queues)],
  });
}

/** One item that the caller may not submit rejects the batch. The leader checks the tasks that its keys match. */
async function submitAtomic(
  request: SubmitTasksRequest,
  caller: ScopedCaller,
  callOperation: CallOperation,
): Promise<SubmitTasksResponse> {
  const checked = await Promise.allSettled(
    request.items.map((item) => scopeSubmission(item, caller)),
  );
  const scoped = checked.map((one, position) => {
    if (one.status === "rejected") throw itemError(position, one.reason);
    return one.value;
  });
  const items = scoped.map(({ item }) => item);
  try {
    const forwarded = caller.restrict({ ...request, items, brief: false });
    const response = await callOperation("submitTasks", forwarded);
    const results = response.results.map((result, at) => scopeResult(result, scoped[at], caller));
    return { ...response, results };
  } catch (error) {
    if (!(error instanceof QueueError) || caller.queues === undefined) throw error;
    const position = positionIn(error.field);
    if (position === undefined) throw error;
    const submission = scoped[position];
    if (submission === undefined) throw error;
    if (error.code === "gone") throw itemError(position, goneError(submission.item));
    const { code, message, field = "", retryAfterMs } = error;
    throw new QueueError(code, submission.restoreIds(message), { field, retryAfterMs });
  }
}

function rejectedResult(error: unknown): SubmitTaskResult {
  return { outcome: { $case: "refused", value: problemFrom(error) } };
}

/**
 * A submission's key or ID may match an existing task. Its error and history are shown only to callers that may
 * read them.
 * @throws QueueError "gone" if that task is in another queue
 */
function scopeResponse(
  response: SubmitTaskResponse,
  submission: SubmitTaskRequest,
  caller: ScopedCaller,
): SubmitTaskResponse {
  const { task, created } = response;
  if (task === undefined) return response;
  if (caller.canAccess(task.queue)) {
    if (created) caller.markOwnTask(task);
    if (created || caller.canReadPayloads(task.queue)) return response;
    return { ...response, task: { ...task, error: undefined, history: [] } };
  }
  throw goneError(submission);
}

/** Omits the ID of the task that holds the key, because it may be in another queue. */
function keyTakenError(id: string): QueueError {
  const message = `another unfinished task has the uniqueKey of ${id}: retry after it finishes`;
  return new QueueError("not_retryable", message, { field: "uniqueKey" });
}

/**
 * Keys span the mesh, so one that is taken in another queue must be rejected. The error is the same as for a
 * removed task of the caller's own, and reveals nothing about the other task.
 */
function goneError({ idempotencyKey, uniqueKey }: SubmitTaskRequest): QueueError {
  const field = idempotencyKey !== "" ? "idempotencyKey" : uniqueKey !== "" ? "uniqueKey" : "id";
  const message = `this ${field} was already used and its task was not found: submit with a different one`;
  return new QueueError("gone", message, { field });
}

function scopeResult(
  result: SubmitTaskResult,
  submission: ScopedSubmission | undefined,
  caller: ScopedCaller,
): SubmitTaskResult {
  if (result.outcome === undefined || submission === undefined) return result;
  const { item, restoreIds } = submission;
  if (result.outcome.$case === "refused") {
    const { value } = result.outcome;
    if (value.code === "gone" && caller.queues !== undefined)
      return rejectedResult(goneError(item));
    const problem = caller.withVisibleMessage({ ...value, message: restoreIds(value.message) });
    return { outcome: { $case: "refused", value: problem } };
  }
  if (result.outcome.$case === "like") return result;
  try {
    const value = scopeResponse(result.outcome.value, item, caller);
    return { outcome: { $case: "submitted", value } };
  } catch (error) {
    return rejectedResult(error);
  }
}

async function changeTasks(
  request: ChangeTasksRequest,
  caller: ScopedCaller,
  callOperation: CallOperation,
): Promise<ChangeTasksResponse> {
  requireSelection(request);
  const filter = caller.filter(request.filter);
  if (filter === undefined) return { ids: [], nextCursor: "" };
  const filtered = { ...request, filter };
  return callOperation(
    "changeTasks",
    request.descendants === true || request.action === TaskAction.RETRY
      ? caller.restrict(filtered)
      : filtered,
  );
}

// Hides tasks in `after` that are outside the caller's queues. Each is replaced with an ID that does not exist,
// so the mesh runs its checks in the usual order and returns the same error as for an unknown ID.

const newId = createTaskIdGenerator();
/** Each lookup reads a whole task. */
const LOOKUPS_IN_FLIGHT = 100;

export interface ScopedSubmission {
  readonly item: SubmitTaskRequest;
  /** Restores the caller's IDs in an error message about the item. */
  readonly restoreIds: (message: string) => string;
}

/** @throws QueueError "redis_unavailable" */
async function maskHiddenDependencies(
  item: SubmitTaskRequest,
  caller: ScopedCaller,
): Promise<ScopedSubmission> {
  const hidden: boolean[] = [];
  const ids =
    caller.queues === undefined ? [] : item.after.slice(0, SUBMISSION_LIMITS.dependencies);
  while (hidden.length < ids.length) {
    const chunk = ids.slice(hidden.length, hidden.length + LOOKUPS_IN_FLIGHT);
    hidden.push(...(await Promise.all(chunk.map((id) => caller.isHidden(id)))));
  }
  const placeholders = new Map(
    item.after.filter((_, index) => hidden[index]).map((id) => [id, newId()]),
  );
  return {
    item: { ...item, after: item.after.map((id) => placeholders.get(id) ?? id) },
    restoreIds: (message) =>
      [...placeholders].reduce(
        (text, [id, placeholder]) => text.replaceAll(placeholder, id),
        message,
      ),
  };
}
