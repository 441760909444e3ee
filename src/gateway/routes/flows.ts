// The reads that combine several calls: a flow as a tree, and BullMQ's job schedulers.
import { z } from "zod";
import { partsOf, scalarOf, stringOf } from "../../contract/input/json-parts.js";
import { SCHEDULER_PREFIX } from "../../contract/jobs.js";
import { requirePresent, type ValueOf } from "../../contract/resources/fields.js";
import { QUEUE } from "../../contract/resources/queue.js";
import type { SchemaKeys } from "../../contract/resources/responses.js";
import { type JobSchedulerJson, statusName, TREE_TASK } from "../../contract/resources/task.js";
import { GetTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { validated } from "../http/validated.js";
import type { CallerMesh } from "../mesh.js";
import { name, namedPageQuery } from "../schemas/query-schema.js";
import { listRequestFrom } from "../schemas/task-query.js";
import type { Endpoints } from "./endpoint.js";

type TreeTask = ValueOf<typeof TREE_TASK>;

const TREE_LIMITS = { ancestors: 100, children: 100, tasks: 1_000, listCalls: 200 };
/** If a task has too many children to show, those that can block it come first. */
const STATUS_ORDER = ["dead", "scheduled,pending,running", "cancelled,completed"];
const SCHEDULER_LIMITS = { queuesPerCall: 50, calls: 20, runs: 10, searchedJobs: 1_000 };

const schedulersQuery = z.strictObject({
  queue: name.describe("Filter by queue.").optional(),
  cursor: namedPageQuery.shape.cursor,
});

const storedScheduler = z.object({
  id: z.string(),
  iteration: z.int(),
  nextAtMs: z.number().min(0).max(Date.UTC(9_999, 0)),
});

const storedRepeat = z.object({
  name: z.string().nullish(),
  pattern: z.string().nullish(),
  every: z.coerce.number().nullish(),
  tz: z.string().nullish(),
});

/** Reads only the schema's fields, because the others hold the application's values. */
function scalarsOf<Schema extends z.ZodObject>(
  schema: Schema,
  json: string | undefined,
): z.output<Schema> | undefined {
  const parts = Object.entries(partsOf(json, ...Object.keys(schema.shape)));
  return schema.safeParse(Object.fromEntries(parts.map(([key, part]) => [key, scalarOf(part)])))
    .data;
}

export const flowEndpoints = {
  getTaskTree: {
    summary: "Read a task's flow as a tree",
    description:
      "Starts at its topmost ancestor, in depth-first order. Shows about 1,000 tasks at most, and " +
      "100 children of each, preferring dead and unfinished ones. `omitted` counts the other children.",
    response: ({ schemaOf, count }) => {
      const { shape } = schemaOf(TREE_TASK) as unknown as z.ZodObject;
      const examples = [{ ...(TREE_TASK.sample as object), depth: 0, omitted: 0 }];
      const task = z.object({ ...shape, depth: count, omitted: count }).meta({ examples });
      return z.object({ tasks: z.array(task) });
    },
    errors: ["not_found"],
    handle: async ({ mesh, params }) => ({ tasks: await treeOf(mesh, params.id) }),
  },
  listJobSchedulers: {
    summary: "List BullMQ's job schedulers",
    description:
      "A page covers 1,000 queues and may be empty. Continue until `nextCursor` is null.",
    query: schedulersQuery,
    response: ({ nextCursor, count, date }) => {
      const text = (example: string): z.ZodString => z.string().meta({ examples: [example] });
      const scheduler = z.object({
        queue: text("mail"),
        id: text("daily"),
        name: text("digest"),
        cron: z.string().nullable(),
        everyMs: z.number().nullable(),
        timeZone: z.string().nullable(),
        iterations: count.describe("The jobs that it has added, including the next one."),
        nextRunAt: date,
        nextJobId: text("repeat:daily:1896091200000"),
        runs: z
          .array(z.object({ taskId: text("01J9Z3M5X8K2T4V6W7Y0ABCDEF"), outcome: text("dead") }))
          .describe("Up to 10 finished jobs that have not been removed, newest first."),
        failing: z.boolean().describe("Its latest finished job has died."),
      }) satisfies SchemaKeys<JobSchedulerJson>;
      return z.object({ schedulers: z.array(scheduler), nextCursor });
    },
    handle: async ({ mesh, request }) => {
      const { queue, cursor = "" } = validated(schedulersQuery, request.query);
      if (queue !== undefined)
        return {
          schedulers: await withRuns(mesh, await schedulersOf(mesh, queue)),
          nextCursor: null,
        };
      const schedulers: JobSchedulerJson[] = [];
      let [after, calls] = [cursor, 0];
      do {
        const page = await mesh.call("listQueues", {
          limit: SCHEDULER_LIMITS.queuesPerCall,
          after,
        });
        // A token may read more queues than it may operate.
        const lists = page.queues.map((one) =>
          schedulersOf(mesh, QUEUE.value(one).name).catch(ignoring("forbidden")),
        );
        for (const one of (await Promise.all(lists)).flat()) if (one) schedulers.push(one);
        after = page.nextAfter;
      } while (after !== "" && (calls += 1) < SCHEDULER_LIMITS.calls);
      return { schedulers: await withRuns(mesh, schedulers), nextCursor: after || null };
    },
  },
} satisfies Partial<Endpoints>;

function ignoring(code: string): (error: unknown) => undefined {
  return (error) => {
    if (!(error instanceof MeshRejection && error.problem.code === code)) throw error;
    return undefined;
  };
}

async function treeOf(mesh: CallerMesh, id: string): Promise<object[]> {
  const read = async (taskId: string): Promise<TreeTask> => {
    const request = { ...GetTaskRequest.decode(new Uint8Array()), id: taskId };
    return TREE_TASK.value(requirePresent((await mesh.call("getTask", request)).task));
  };
  let root = await read(id);
  const tasks = new Map([[root.id, root]]);
  while (root.parent !== null && !tasks.has(root.parent) && tasks.size <= TREE_LIMITS.ancestors) {
    const parent = await read(root.parent).catch(ignoring("not_found"));
    if (parent === undefined) break;
    tasks.set(parent.id, (root = parent));
  }

  // The iteration reaches the tasks that it adds, so the relatives closest to the requested task come first.
  const childrenById = new Map<string, Map<string, TreeTask>>();
  const truncatedIds = new Set<string>();
  let calls = 0;
  for (const { id: parent, children: counts } of tasks.values()) {
    if (counts === null) continue;
    const children = new Map<string, TreeTask>();
    childrenById.set(parent, children);
    for (const status of counts.total > TREE_LIMITS.children ? STATUS_ORDER : [undefined]) {
      const request = listRequestFrom({ parent, order: "oldest", ...(status && { status }) });
      do {
        const limit = Math.min(
          TREE_LIMITS.children - children.size,
          TREE_LIMITS.tasks - tasks.size,
        );
        if (limit <= 0 || (calls += 1) > TREE_LIMITS.listCalls) {
          truncatedIds.add(parent);
          break;
        }
        const page = await mesh.call("listTasks", { ...request, limit });
        for (const child of page.tasks.map(TREE_TASK.value)) {
          children.set(child.id, child);
          tasks.set(child.id, child);
        }
        request.cursor = page.nextCursor;
      } while (request.cursor !== "");
    }
  }

  tasks.delete(root.id);
  const rowsOf = (task: TreeTask, depth: number): object[] => {
    const children = childrenById.get(task.id) ?? new Map<string, TreeTask>();
    // The path to the requested task is shown even if a limit has excluded it.
    for (const other of tasks.values()) if (other.parent === task.id) children.set(other.id, other);
    const shown = [...children.values()].filter((child) => tasks.delete(child.id));
    // The total also counts deleted children.
    const total = truncatedIds.has(task.id) ? (task.children?.total ?? 0) : 0;
    const omitted = Math.max(0, total - shown.length);
    return [{ ...task, depth, omitted }, ...shown.flatMap((child) => rowsOf(child, depth + 1))];
  };
  return rowsOf(root, 0);
}

async function schedulersOf(mesh: CallerMesh, queue: string): Promise<JobSchedulerJson[]> {
  const schedulers: JobSchedulerJson[] = [];
  const selector = { taskId: "", key: SCHEDULER_PREFIX, isPrefix: true, limit: 1_000 };
  for (let after: string | undefined = ""; after !== undefined;) {
    const selectors: (typeof selector & { after: string })[] = [{ ...selector, after }];
    const [page] = (await mesh.call("readVariables", { name: queue, selectors })).pages;
    for (const { value } of page?.variables ?? []) {
      // Another application may use the same prefix.
      const stored = scalarsOf(storedScheduler, value);
      const repeat = scalarsOf(storedRepeat, partsOf(value, "repeat").repeat);
      if (stored === undefined || repeat === undefined) continue;
      const { id, iteration, nextAtMs } = stored;
      schedulers.push({
        queue,
        id,
        name: repeat.name ?? id,
        cron: repeat.pattern ?? null,
        everyMs: repeat.every ?? null,
        timeZone: repeat.tz ?? null,
        iterations: iteration,
        nextRunAt: new Date(nextAtMs).toISOString(),
        nextJobId: `repeat:${id}:${nextAtMs}`,
        runs: [],
        failing: false,
      });
    }
    after = page?.nextAfter;
  }
  return schedulers;
}

/** Finds the runs in one page of a search, so a rare scheduler in a busy queue may have none. */
async function withRuns(
  mesh: CallerMesh,
  schedulers: readonly JobSchedulerJson[],
): Promise<JobSchedulerJson[]> {
  if (schedulers.length === 0) return [];
  const request = listRequestFrom({ status: "completed,dead", q: "repeat:" });
  const { tasks } = await mesh.call("listTasks", {
    ...request,
    limit: SCHEDULER_LIMITS.searchedJobs,
  });
  const jobs = tasks.map((task) => {
    const { scheduler, opts } = partsOf(task.data, "scheduler", "opts");
    const { count } = partsOf(partsOf(opts, "repeat").repeat, "count");
    return { task, scheduler: stringOf(scheduler), count: Number(count) };
  });
  return schedulers.map((scheduler) => {
    const own = jobs.filter(
      (job) => job.scheduler === scheduler.id && job.task.queue === scheduler.queue,
    );
    const runs = own
      .slice(0, SCHEDULER_LIMITS.runs)
      .map(({ task }) => ({ taskId: task.id, outcome: statusName[task.status] }));
    // Later jobs may have completed and been removed. The last two iterations can be waiting and running.
    const isLatest = (own[0]?.count ?? 0) >= scheduler.iterations - 2;
    return { ...scheduler, runs, failing: isLatest && runs[0]?.outcome === "dead" };
  });
}
