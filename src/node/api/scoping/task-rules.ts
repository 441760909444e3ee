// Scoping rules for mesh.v1.TaskService.
import { QueueError } from "../../../contract/errors.js";
import { SUBMISSION_LIMITS } from "../../../contract/input/request-limits.js";
import {
  type QueueScope,
  type RelatedResult,
  TaskRelation,
} from "../../../gen/mesh/v1/task_family.js";
import { goneResult } from "../../../queue/redis/family-reader.js";
import { HIDDEN_PAYLOAD } from "../../../security/access/grants.js";
import {
  type ChangeTasksRequest,
  type ChangeTasksResponse,
  TaskAction,
} from "../../../gen/mesh/v1/task_selection.js";
import type {
  SubmitTaskRequest,
  SubmitTaskResponse,
  SubmitTaskResult,
} from "../../../gen/mesh/v1/task_service.js";
import { problemFrom } from "../../../rpc/transport/status.js";
import { taskIds } from "../../../rpc/transport/task-ids.js";
import { changeDeadLetters } from "../dead-letters.js";
import type { Ask, ScopeRules, NarrowCaller } from "./caller.js";

export const TASK_RULES = {
  submitTask: async (request, caller, ask) => {
    const { item, inHisWords } = await requireSubmission(request, caller);
    try {
      return ownResponse(await ask("submitTask", item), request, caller);
    } catch (error) {
      if (!(error instanceof QueueError) || caller.queues === undefined) throw error;
      if (error.code === "gone") throw notThere(request);
      const message = inHisWords(error.message);
      throw message === error.message ? error : noDependency(message);
    }
  },
  submitTasks: async (request, caller, ask) => {
    const held = await Promise.all(request.items.map((item) => heldOrRejected(item, caller)));
    const asked = held.filter((one) => "item" in one);
    const items = asked.map(({ item }) => item);
    // Scoping needs the full task to decide what the caller may see.
    const { results, creditBytes } = await ask("submitTasks", { ...request, items, brief: false });
    const answers = results.map((result, at) => shownResult(result, asked[at], caller));
    const all = held.map((one) => ("item" in one ? (answers.shift() ?? NO_RESULT) : one));
    return { results: all, creditBytes };
  },
  listTaskSteps: async (request, caller, ask) => {
    const isOpen = request.id === "" || (await caller.opensTask(request.id));
    const page = await ask("listTaskSteps", request);
    if (isOpen) return page;
    const steps = page.steps.map((step) =>
      step.value === undefined ? step : { ...step, value: HIDDEN_PAYLOAD },
    );
    return { ...page, steps, payloadHidden: true };
  },
  // The leader knows the queue of every running task, which saves a read per step.
  recordSteps: (request, caller, ask) =>
    ask("recordSteps", { ...request, queues: [...(caller.queues ?? request.queues)] }),
  listTaskLogs: async (request, caller, ask) => {
    if (request.id !== "") await caller.requirePayload(request.id);
    return ask("listTaskLogs", request);
  },
  listTaskResults: async (request, caller, ask) => {
    if (request.id !== "") await caller.requireTask(request.id);
    const page = await ask("listTaskResults", request);
    const results = page.results.flatMap((one): RelatedResult[] => {
      if (!caller.reaches(one.queue))
        return request.relation === TaskRelation.DEPENDENCIES ? [goneResult(one.id)] : [];
      if (one.result === undefined || caller.opens(one.queue)) return [one];
      return [{ ...one, result: HIDDEN_PAYLOAD, payloadHidden: true }];
    });
    return { ...page, results };
  },
  cancelTask: async (request, caller, ask) => {
    if (request.id !== "") await caller.requireTask(request.id);
    return ask("cancelTask", request.descendants === true ? scoped(request, caller) : request);
  },
  retryTask: async (request, caller, ask) => {
    if (request.id !== "") await caller.requireTask(request.id);
    try {
      return await ask(
        "retryTask",
        request.dependents === true ? scoped(request, caller) : request,
      );
    } catch (error) {
      const isTaken = error instanceof QueueError && error.field === "uniqueKey";
      throw isTaken && caller.queues !== undefined ? keyTaken(request.id) : error;
    }
  },
  listTasks: async (request, caller, ask) => {
    const filter = caller.filter(request.filter, request.queue);
    if (filter === undefined) return { tasks: [], nextCursor: "", searched: 0 };
    return ask("listTasks", { ...request, queue: "", filter });
  },
  changeTasks,
  retryDeadLetters: (request, caller, ask) =>
    changeDeadLetters(TaskAction.RETRY, request, (page) => changeTasks(page, caller, ask)),
  dropDeadLetters: (request, caller, ask) =>
    changeDeadLetters(TaskAction.DROP, request, (page) => changeTasks(page, caller, ask)),
  watchTasks: (message, caller) => {
    const isVisible = ({ queue, notice }: typeof message): boolean =>
      caller.reaches(queue) && (notice === undefined || caller.opens(queue));
    if (message.queue !== "") return isVisible(message) ? message : undefined;
    // A batch of changes. It is sent even if empty, because it reports the watch's position.
    const changes = message.changes.filter(isVisible);
    return { ...message, changes };
  },
} satisfies Partial<ScopeRules>;

function scoped<Request extends { readonly within?: QueueScope | undefined }>(
  request: Request,
  caller: NarrowCaller,
): Request {
  const queues = (request.within?.queues ?? caller.queues)?.filter((queue) =>
    caller.reaches(queue),
  );
  return { ...request, within: queues && { queues } };
}

const NO_RESULT: SubmitTaskResult = { outcome: undefined };

/**
 * The submission to forward. A `parent` in another queue is accepted, because a rejection would reveal that it
 * exists, but the task does not become its child.
 * @throws QueueError "forbidden", "redis_unavailable"
 */
async function requireSubmission(
  item: SubmitTaskRequest,
  caller: NarrowCaller,
): Promise<AskedWithout> {
  caller.requireQueue(item.queue);
  const isForeign =
    item.parent !== "" && caller.queues !== undefined && (await caller.isHidden(item.parent));
  if (isForeign) return withoutHidden({ ...item, detached: true }, caller);
  const mayAdopt = item.parent !== "" && item.uniqueKey !== "";
  return withoutHidden(mayAdopt ? scoped(item, caller) : item, caller);
}

async function heldOrRejected(
  item: SubmitTaskRequest,
  caller: NarrowCaller,
): Promise<AskedWithout | SubmitTaskResult> {
  try {
    return await requireSubmission(item, caller);
  } catch (error) {
    return refused(error);
  }
}

function noDependency(message: string): QueueError {
  return new QueueError("invalid_field", message, { field: "after" });
}

function refused(error: unknown): SubmitTaskResult {
  return { outcome: { $case: "refused", value: problemFrom(error) } };
}

/**
 * A submission's key or ID may match an existing task. Its error and history are shown only to callers that may
 * read them.
 * @throws QueueError "gone" if that task is in another queue
 */
function ownResponse(
  answer: SubmitTaskResponse,
  asked: SubmitTaskRequest,
  caller: NarrowCaller,
): SubmitTaskResponse {
  const { task, created } = answer;
  if (task === undefined) return answer;
  if (caller.reaches(task.queue)) {
    if (created) caller.hasGiven(task);
    if (created || caller.opens(task.queue)) return answer;
    return { ...answer, task: { ...task, error: undefined, history: [] } };
  }
  throw notThere(asked);
}

/** Omits the ID of the task that holds the key, because it may be in another queue. */
function keyTaken(id: string): QueueError {
  const message = `another unfinished task has the uniqueKey of ${id}: retry after it finishes`;
  return new QueueError("not_retryable", message, { field: "uniqueKey" });
}

/**
 * Keys span the mesh, so one that is taken in another queue must be rejected. The error is the same as for a
 * removed task of the caller's own, and reveals nothing about the other task.
 */
function notThere({ idempotencyKey, uniqueKey }: SubmitTaskRequest): QueueError {
  const field = idempotencyKey !== "" ? "idempotencyKey" : uniqueKey !== "" ? "uniqueKey" : "id";
  const message = `this ${field} was already used and its task was not found: submit with a different one`;
  return new QueueError("gone", message, { field });
}

function shownResult(
  result: SubmitTaskResult,
  asked: AskedWithout | undefined,
  caller: NarrowCaller,
): SubmitTaskResult {
  if (result.outcome === undefined || asked === undefined) return result;
  const { item, inHisWords } = asked;
  if (result.outcome.$case === "refused") {
    const { value } = result.outcome;
    if (value.code === "gone" && caller.queues !== undefined) return refused(notThere(item));
    return {
      outcome: { $case: "refused", value: { ...value, message: inHisWords(value.message) } },
    };
  }
  if (result.outcome.$case === "like") return result;
  try {
    const value = ownResponse(result.outcome.value, item, caller);
    return { outcome: { $case: "submitted", value } };
  } catch (error) {
    return refused(error);
  }
}

async function changeTasks(
  request: ChangeTasksRequest,
  caller: NarrowCaller,
  ask: Ask,
): Promise<ChangeTasksResponse> {
  const filter = caller.filter(request.filter);
  if (filter === undefined) return { ids: [], nextCursor: "" };
  const narrowed = { ...request, filter };
  return ask("changeTasks", request.descendants === true ? scoped(narrowed, caller) : narrowed);
}

// Hides tasks in `after` that are outside the caller's queues. Each is replaced with an ID that does not exist,
// so the mesh runs its checks in the usual order and returns the same error as for an unknown ID.

const newId = taskIds();
/** Each lookup reads a whole task. */
const LOOKUPS_IN_FLIGHT = 100;

export interface AskedWithout {
  readonly item: SubmitTaskRequest;
  /** Restores the caller's IDs in an error message about the item. */
  readonly inHisWords: (message: string) => string;
}

/** @throws QueueError "redis_unavailable" */
async function withoutHidden(item: SubmitTaskRequest, caller: NarrowCaller): Promise<AskedWithout> {
  const hidden: boolean[] = [];
  const ids =
    caller.queues === undefined ? [] : item.after.slice(0, SUBMISSION_LIMITS.dependencies);
  while (hidden.length < ids.length) {
    const some = ids.slice(hidden.length, hidden.length + LOOKUPS_IN_FLIGHT);
    hidden.push(...(await Promise.all(some.map((id) => caller.isHidden(id)))));
  }
  const standIns = new Map(item.after.filter((_, at) => hidden[at]).map((id) => [id, newId()]));
  return {
    item: { ...item, after: item.after.map((id) => standIns.get(id) ?? id) },
    inHisWords: (message) =>
      [...standIns].reduce((text, [id, standIn]) => text.replaceAll(standIn, id), message),
  };
}
