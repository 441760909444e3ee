// Scoping rules for mesh.v1.QueueService, ScheduleService and ClusterService.
import { NodeRole } from "../../../gen/mesh/v1/cluster_service.js";
import type { ScheduleState } from "../../../gen/mesh/v1/schedule.js";
import { QueueError } from "../../../contract/errors.js";
import type { NarrowCaller, Ask, ScopeRules } from "./caller.js";

const DEFAULT_LISTED = 100;
/** Schedules scanned per page. */
const PAGE = 1_000;

export const MESH_RULES = {
  listQueues: async (request, caller, ask) => {
    const { after, limit } = request;
    if (caller.queues === undefined) return ask("listQueues", request);
    const names = caller.queues.filter((name) => name > after).sort();
    const shown = names.slice(0, limit === 0 ? DEFAULT_LISTED : limit);
    const answers = await Promise.all(shown.map((name) => ask("getQueue", { name })));
    return {
      queues: answers.flatMap(({ queue }) => queue ?? []),
      nextAfter: names.length > shown.length ? (shown.at(-1) ?? "") : "",
    };
  },
  putSchedule: async (request, caller, ask) => {
    caller.requireQueue(request.task?.queue ?? "", "task.queue");
    const { name } = request;
    const there = await scheduleNamed(name, ask);
    if (there !== undefined && !isOwn(there, caller)) {
      const message = `the name ${name} is taken by a schedule of another queue: choose another one`;
      throw new QueueError("forbidden", message, { field: "name" });
    }
    return ask("putSchedule", request);
  },
  getSchedule: async (request, caller, ask) => {
    await requireSchedule(request.name, caller, ask);
    return ask("getSchedule", request);
  },
  pauseSchedule: async (request, caller, ask) => {
    await requireSchedule(request.name, caller, ask);
    return ask("pauseSchedule", request);
  },
  resumeSchedule: async (request, caller, ask) => {
    await requireSchedule(request.name, caller, ask);
    return ask("resumeSchedule", request);
  },
  runSchedule: async (request, caller, ask) => {
    await requireSchedule(request.name, caller, ask);
    const response = await ask("runSchedule", request);
    if (caller.reaches(response.task?.queue ?? "")) return response;
    const message =
      "a task of another queue holds the schedule's uniqueKey: try again when it has finished";
    throw new QueueError("forbidden", message, { field: "task.uniqueKey" });
  },
  syncSchedules: async (request, caller, ask) => {
    for (const { name, task } of request.schedules) {
      caller.requireQueue(task?.queue ?? "", `schedules.${name}.task.queue`);
    }
    const queues = (request.within?.queues ?? caller.queues)?.filter((one) => caller.reaches(one));
    return ask("syncSchedules", { ...request, within: queues && { queues } });
  },
  deleteSchedule: async (request, caller, ask) => {
    // A schedule that is already deleted is passed through, so that a resend gets its original response.
    const there = await scheduleNamed(request.name, ask);
    if (there !== undefined && !isOwn(there, caller)) throw noSchedule(request.name);
    return ask("deleteSchedule", request);
  },
  listSchedules: async (request, caller, ask) => {
    if (caller.queues === undefined) return ask("listSchedules", request);
    const limit = request.limit === 0 ? DEFAULT_LISTED : request.limit;
    const own: ScheduleState[] = [];
    let { after } = request;
    do {
      const page = await ask("listSchedules", { limit: PAGE, after });
      own.push(...page.schedules.filter((state) => isOwn(state, caller)));
      after = page.nextAfter;
    } while (after !== "" && own.length <= limit);
    const schedules = own.slice(0, limit);
    const nextAfter = own.length > limit ? (schedules.at(-1)?.schedule?.name ?? "") : "";
    return { schedules, nextAfter };
  },
  // Every reader may see the totals of the mesh.
  getCluster: async (request, caller, ask) => {
    const answer = await ask("getCluster", request);
    const { counts } = answer;
    if (counts === undefined) return answer;
    const queues = counts.queues.filter(({ name }) => caller.reaches(name));
    return { ...answer, counts: { ...counts, queues } };
  },
  listWorkers: async (request, caller, ask) => {
    const answer = await ask("listWorkers", request);
    const workers = answer.workers
      .filter(({ role, queues }) => role !== NodeRole.EXTERNAL || serves(queues, caller))
      .map((worker) => ({ ...worker, queues: worker.queues.filter((one) => caller.reaches(one)) }));
    return { ...answer, workers };
  },
  getStatistics: async (request, caller, ask) => {
    const answer = await ask("getStatistics", request);
    if (caller.queues === undefined) return answer;
    // Type statistics span all queues, so they are omitted.
    return {
      ...answer,
      queues: answer.queues.filter(({ name }) => caller.reaches(name)),
      types: [],
    };
  },
} satisfies Partial<ScopeRules>;

/** A worker that names no queue serves all. */
function serves(queues: readonly string[], caller: NarrowCaller): boolean {
  return queues.length === 0 || queues.some((queue) => caller.reaches(queue));
}

function isOwn({ schedule }: ScheduleState, caller: NarrowCaller): boolean {
  return caller.reaches(schedule?.task?.queue ?? "");
}

async function scheduleNamed(name: string, ask: Ask): Promise<ScheduleState | undefined> {
  try {
    return (await ask("getSchedule", { name })).schedule;
  } catch (error) {
    if (error instanceof QueueError && error.code === "not_found") return undefined;
    throw error;
  }
}

async function requireSchedule(name: string, caller: NarrowCaller, ask: Ask): Promise<void> {
  const there = await scheduleNamed(name, ask);
  if (there !== undefined && !isOwn(there, caller)) throw noSchedule(name);
}

function noSchedule(name: string): QueueError {
  return new QueueError("not_found", `there is no schedule ${name}`, { field: "name" });
}
