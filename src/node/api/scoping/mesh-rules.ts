// Scoping rules for mesh.v1.QueueService, ScheduleService and ClusterService.
import type { PauseKeyRequest } from "../../../gen/mesh/v1/limit.js";
import type { Queue } from "../../../gen/mesh/v1/queue_service.js";
import type { ScheduleState } from "../../../gen/mesh/v1/schedule.js";
import { QueueError } from "../../../contract/errors.js";
import { combinedSeries } from "../../../queue/statistics/combined-series.js";
import { visibleCluster, visibleWorkers } from "../../../security/access/visibility.js";
import type { ScopedCaller, CallOperation, ScopeRules } from "./caller.js";

const DEFAULT_PAGE_SIZE = 100;
/** Schedules scanned per page. */
const SCAN_PAGE_SIZE = 1_000;

export const MESH_RULES = {
  listQueues: async (request, caller, callOperation) => {
    const { after, limit } = request;
    if (caller.queues === undefined) return callOperation("listQueues", request);
    const names = caller.queues.filter((name) => name > after).sort();
    const pageNames = names.slice(0, limit === 0 ? DEFAULT_PAGE_SIZE : limit);
    const responses = await Promise.all(
      pageNames.map((name) => callOperation("getQueue", { name })),
    );
    // A scope also lists named limits, which are not queues.
    const { limits } = await callOperation("listLimits", {});
    const isQueue = ({ controls, counts }: Queue): boolean =>
      !limits.some(({ name }) => name === controls?.name) ||
      Object.values(counts ?? {}).some((count) => Number(count) > 0);
    return {
      queues: responses.flatMap(({ queue }) => queue ?? []).filter(isQueue),
      nextAfter: names.length > pageNames.length ? (pageNames.at(-1) ?? "") : "",
    };
  },
  listKeys: (request, caller, callOperation) => callOperation("listKeys", inScope(request, caller)),
  getKey: (request, caller, callOperation) => callOperation("getKey", caller.restrict(request)),
  limitKey: async (request, caller, callOperation) => {
    const message = "a limit for all queues needs a token for all queues: name a queue";
    if (request.queue === "" && caller.queues !== undefined)
      throw new QueueError("forbidden", message, { field: "queue" });
    return callOperation("limitKey", inScope(request, caller));
  },
  pauseKey: (request, caller, callOperation) => callOperation("pauseKey", inScope(request, caller)),
  resumeKey: (request, caller, callOperation) =>
    callOperation("resumeKey", inScope(request, caller)),
  removeKey: (request, caller, callOperation) =>
    callOperation("removeKey", inScope(request, caller)),
  listLimits: async (request, caller, callOperation) => {
    const { limits } = await callOperation("listLimits", request);
    return { limits: limits.filter(({ name }) => caller.canAccess(name)) };
  },
  // The leader rejects each transaction separately, because one call carries those of many callers.
  transact: async (request, caller, callOperation) => {
    const response = await callOperation("transact", caller.restrict(request));
    const results = response.results.map((result) =>
      result.rejected
        ? { ...result, rejected: caller.withVisibleMessage(result.rejected) }
        : result,
    );
    return { ...response, results };
  },
  putSchedule: async (request, caller, callOperation) => {
    const task = request.task && caller.inOwnQueue(request.task, "task.queue");
    const { name } = request;
    const existing = await findSchedule(name, callOperation);
    if (existing !== undefined && !isVisibleTo(existing, caller)) {
      const message = `the name ${name} is taken by a schedule of another queue: choose another one`;
      throw new QueueError("forbidden", message, { field: "name" });
    }
    return callOperation("putSchedule", { ...request, task });
  },
  getSchedule: async (request, caller, callOperation) => {
    await requireSchedule(request.name, caller, callOperation);
    return callOperation("getSchedule", request);
  },
  pauseSchedule: async (request, caller, callOperation) => {
    await requireSchedule(request.name, caller, callOperation);
    return callOperation("pauseSchedule", request);
  },
  resumeSchedule: async (request, caller, callOperation) => {
    await requireSchedule(request.name, caller, callOperation);
    return callOperation("resumeSchedule", request);
  },
  runSchedule: async (request, caller, callOperation) => {
    await requireSchedule(request.name, caller, callOperation);
    const response = await callOperation("runSchedule", request);
    if (caller.canAccess(response.task?.queue ?? "")) return response;
    const message =
      "a task of another queue holds the schedule's uniqueKey: try again when it has finished";
    throw new QueueError("forbidden", message, { field: "task.uniqueKey" });
  },
  syncSchedules: async (request, caller, callOperation) => {
    const schedules = request.schedules.map((put) => ({
      ...put,
      task: put.task && caller.inOwnQueue(put.task, `schedules.${put.name}.task.queue`),
    }));
    return callOperation("syncSchedules", caller.restrict({ ...request, schedules }));
  },
  deleteSchedule: async (request, caller, callOperation) => {
    // A schedule that is already deleted is passed through, so that a resend gets its original response.
    await requireSchedule(request.name, caller, callOperation);
    return callOperation("deleteSchedule", request);
  },
  listSchedules: async (request, caller, callOperation) => {
    if (caller.queues === undefined) return callOperation("listSchedules", request);
    const limit = request.limit === 0 ? DEFAULT_PAGE_SIZE : request.limit;
    const visible: ScheduleState[] = [];
    let { after } = request;
    do {
      const page = await callOperation("listSchedules", { limit: SCAN_PAGE_SIZE, after });
      visible.push(...page.schedules.filter((state) => isVisibleTo(state, caller)));
      after = page.nextAfter;
    } while (after !== "" && visible.length <= limit);
    const schedules = visible.slice(0, limit);
    const nextAfter = visible.length > limit ? (schedules.at(-1)?.schedule?.name ?? "") : "";
    return { schedules, nextAfter };
  },
  // Every reader may see the totals of the mesh.
  getCluster: async (request, caller, callOperation) => {
    const response = visibleCluster(await callOperation("getCluster", request), caller.scope);
    const { counts } = response;
    if (counts === undefined) return response;
    const queues = counts.queues.filter(({ name }) => caller.canAccess(name));
    return { ...response, counts: { ...counts, queues } };
  },
  watchCluster: (message, caller) => visibleCluster(message, caller.scope),
  // The reader filters before it truncates, so that other queues neither displace commands nor are counted.
  readRaftLog: (request, caller, callOperation) =>
    callOperation("readRaftLog", caller.restrict(request)),
  listWorkers: async (request, caller, callOperation) => {
    const response = await callOperation("listWorkers", request);
    if (caller.queues === undefined) return response;
    const { coverage } = response;
    const workers = visibleWorkers(response.workers, caller.scope);
    if (coverage === undefined) return { ...response, workers };
    const departed = visibleWorkers(coverage.departed, caller.scope);
    const visibleTypes = new Set([...workers, ...departed].flatMap(({ types }) => types));
    const types = coverage.types.filter((type) => visibleTypes.has(type));
    const unserved = coverage.unserved.filter(({ queue }) => caller.canAccess(queue));
    return { ...response, workers, coverage: { departed, types, unserved } };
  },
  getAttention: async (request, caller, callOperation) => {
    const { problems, queues, partial } = await callOperation("getAttention", request);
    return {
      problems: problems.filter(({ queue }) => caller.canAccess(queue)),
      queues: queues.filter(({ name }) => caller.canAccess(name)),
      partial,
    };
  },
  getStatistics: async (request, caller, callOperation) => {
    const { queues } = caller;
    const read = (queue: string) => callOperation("getStatistics", { ...request, queue, type: "" });
    const response = await callOperation("getStatistics", request);
    if (queues === undefined) return response;
    return {
      ...response,
      all: combinedSeries(response, await Promise.all(queues.map(read))),
      queues: response.queues.filter(({ name }) => caller.canAccess(name)),
      // Type statistics span all queues, so they are omitted.
      types: [],
    };
  },
} satisfies Partial<ScopeRules>;

/** Restricts a call about a key to its queue, or else to those of the caller. @throws QueueError "forbidden" */
function inScope<T extends Pick<PauseKeyRequest, "queue" | "within">>(
  request: T,
  caller: ScopedCaller,
): T {
  if (request.queue !== "") caller.requireQueue(request.queue);
  return caller.restrict(request);
}

function isVisibleTo({ schedule }: ScheduleState, caller: ScopedCaller): boolean {
  return caller.canAccess(schedule?.task?.queue ?? "");
}

async function findSchedule(
  name: string,
  callOperation: CallOperation,
): Promise<ScheduleState | undefined> {
  try {
    return (await callOperation("getSchedule", { name })).schedule;
  } catch (error) {
    if (error instanceof QueueError && error.code === "not_found") return undefined;
    throw error;
  }
}

async function requireSchedule(
  name: string,
  caller: ScopedCaller,
  callOperation: CallOperation,
): Promise<void> {
  const existing = await findSchedule(name, callOperation);
  if (existing !== undefined && !isVisibleTo(existing, caller))
    throw new QueueError("not_found", `there is no schedule ${name}`, { field: "name" });
}
