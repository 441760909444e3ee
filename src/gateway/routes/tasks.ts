// /tasks: submit, inspect, edit, cancel, retry and delete tasks, singly or in bulk.
import { withClientSignal, sendJson } from "./context.js";
import { stoppingProblem, invalidField } from "../http/problem.js";
import {
  TASK_LOG,
  TASK_RESULTS,
  pageSuffixJson,
  taskJson,
  isTerminal,
  WAIT_REASONS,
} from "../../contract/resources/task.js";
import { rejectSubmissionQuery, validated } from "../http/validated.js";
import {
  batchQuery,
  getRequestFrom,
  pageQuery,
  getQuery,
  logsQuery,
  cancelQuery,
  resultsQuery,
  retryQuery,
  revisionQuery,
  intBetween,
} from "../schemas/query-schema.js";
import { textOfBody, userValue } from "../http/json-body.js";
import { submissionContext, submittedJson } from "../submissions/submission-http.js";
import {
  batchItem,
  editFrom,
  submissionFrom,
  submission,
  taskEdit,
} from "../submissions/submission-schema.js";
import {
  listRequestFrom,
  filterBody,
  filterOf,
  groupsQuery,
  groupsRequestFrom,
  listQuery,
} from "../schemas/task-query.js";
import { WHY } from "../../contract/resources/why.js";
import { pathPrefix } from "../http/public-address.js";
import { z } from "zod";
import type { TaskPage, SchemaKeys } from "../../contract/resources/responses.js";
import { TaskRelation } from "../../gen/mesh/v1/task_family.js";
import { PreviewTasksResponse, TaskAction } from "../../gen/mesh/v1/task_selection.js";
import {
  DEPENDENTS_RULE,
  DESCENDANTS_RULE,
  EMPTY_FILTER_RULE,
  selectsNothing,
} from "../../contract/input/bulk-actions.js";
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import type { Call, Section } from "./endpoint.js";
import { flowEndpoints } from "./flows.js";
import { STEP_PAGE } from "../../contract/resources/step.js";

const actionByName = {
  retry: TaskAction.RETRY,
  cancel: TaskAction.CANCEL,
  drop: TaskAction.DROP,
  delete: TaskAction.DELETE,
} as const;

/** The body of POST /tasks/actions/preview. Selectors reject null: ignoring one would change more tasks. */
const previewBody = z.strictObject({
  action: z.enum(Object.keys(actionByName) as [keyof typeof actionByName]),
  ids: z.array(z.string().min(1).max(64)).max(SEARCH_LIMITS.ids).optional(),
  filter: filterBody.optional(),
  all: z.boolean().describe("Required to select every task.").optional(),
  descendants: z
    .boolean()
    .describe("With `cancel`: also cancel the unfinished descendants of each task.")
    .optional(),
  dependents: z
    .boolean()
    .describe(
      "With `retry`: also retry the dependents and descendants that were cancelled with each task.",
    )
    .optional(),
  asOfMs: z
    .int()
    .min(0)
    .describe("From a preview: skip tasks that have finished since.")
    .optional(),
  cursor: pageQuery.cursor.nullable(),
});

const taskActionBody = previewBody.extend({
  dryRun: z.boolean().describe("Count the matching tasks without changing them.").optional(),
  limit: intBetween(1, SEARCH_LIMITS.ids).optional(),
});

const retryBody = z.strictObject({
  resolution: z
    .strictObject({
      step: z
        .string()
        .min(1)
        .describe("A step's name, or `undo:` and its name. Default: the step at which it stopped.")
        .optional(),
      done: z.boolean().describe("Whether the step's effect holds."),
      value: userValue.describe("With `done`: the step's result, as any JSON.").optional(),
    })
    .describe("Resolves a step of a stopped task first.")
    .optional(),
});

const eventQuery = z.strictObject({
  eventId: z.string().describe("Queues the event behind earlier ones of its name.").optional(),
});
const stepsQuery = z.strictObject({
  cursor: pageQuery.cursor,
  fromStep: z
    .string()
    .describe("Mark the steps that a retry from this step would discard.")
    .optional(),
});

export const taskSection = {
  title: "Tasks",
  description: "Submit, inspect and cancel tasks.",
  endpoints: {
    submitTask: {
      summary: "Submit a task",
      description: "Responds once the task is stored durably on a majority of the voters.",
      body: {
        schema: submission,
        examples: {
          "Minimal request": { type: "process", data: "Hello World" },
          "High priority, delayed, with five attempts": {
            type: "process",
            data: { order: 17 },
            priority: "high",
            runAt: "2030-01-31T12:00:00+01:00",
            maxAttempts: 5,
            backoff: { type: "fixed", delayMs: 2_000 },
          },
          "Idempotent submission": { type: "process", idempotencyKey: "order-17" },
        },
      },
      headers: {
        "Idempotency-Key": "Same as `idempotencyKey` in the body, which takes precedence.",
        traceparent: "W3C Trace Context to propagate to the task.",
        tracestate:
          "W3C vendor data that accompanies `traceparent`. Up to 512 characters are kept.",
      },
      statuses: {
        201: "The task was created.",
        200: "Duplicate submission; returns the existing task.",
      },
      response: ({ submittedTask }) => submittedTask,
      errors: ["unknown_type", "gone", "key_reused", "outcome_unknown"],
      preHandler: rejectSubmissionQuery,
      handle: async ({ request, reply, mesh, context: { config } }) => {
        const item = submissionFrom(request.body, submissionContext(request, config));
        const submitted = await mesh.submitUnordered(item);
        reply.code(submitted.created ? 201 : 200);
        reply.header("location", `${pathPrefix(request)}/tasks/${submitted.task?.id ?? ""}`);
        return sendJson(reply, submittedJson(submitted, item));
      },
    },
    submitTasks: {
      summary: "Submit many tasks",
      description:
        "A JSON array, or one JSON object per line as `application/x-ndjson`. Each item is " +
        "accepted or rejected independently. Results are in request order. With `atomic=true`, " +
        "all items are stored or none, and the error names the rejected item. An atomic " +
        "batch has at most 10,000 items, 8 MiB of data and options, and 20,000 entries in `after`.",
      query: batchQuery,
      body: {
        schema: z.array(batchItem),
        examples: {
          "One accepted, one rejected": [
            { type: "process", data: 1 },
            { type: "process", priority: 99 },
          ],
        },
      },
      response: ({ submittedTask, problem }) =>
        z.object({
          results: z.array(
            z.union([z.object({ task: submittedTask }), z.object({ error: problem })]),
          ),
        }),
      errors: [
        "too_many_items",
        "unknown_type",
        "gone",
        "key_reused",
        "already_ended",
        "outcome_unknown",
      ],
      handle: "manual",
    },
    listTasks: {
      summary: "List tasks",
      description:
        "A page may be short or empty if few tasks match. Continue until `nextCursor` is null.",
      query: listQuery,
      response: ({ nextCursor, searched, retained, task }) =>
        z.object({
          tasks: z.array(task),
          nextCursor,
          searched,
          retained,
        }) satisfies SchemaKeys<TaskPage>,
      errors: ["invalid_cursor"],
      handle: async ({ rpc, request, reply }) => {
        const page = await rpc(listRequestFrom(request.query));
        return sendJson(
          reply,
          `{"tasks":[${page.tasks.map(taskJson).join(",")}],${pageSuffixJson(page)}}`,
        );
      },
    },
    countWaitingTasks: {
      summary: "Count scheduled tasks by reason",
      description: "Each call scans for up to 500 ms. Sum the pages until `nextCursor` is null.",
      query: groupsQuery,
      response: ({ count, nextCursor }) =>
        z.object({
          waitingFor: z.object(Object.fromEntries(WAIT_REASONS.map((reason) => [reason, count]))),
          nextCursor,
        }),
      errors: ["invalid_cursor"],
      handle: async ({ mesh, request }) => {
        const { filter, cursor } = groupsRequestFrom(request.query);
        filter.waitingFor ??= { reasons: [...WAIT_REASONS] };
        // Every scheduled task can be cancelled, so this action excludes none.
        const page = await mesh.call("countTasks", { action: TaskAction.CANCEL, filter, cursor });
        const waitingFor = Object.fromEntries(WAIT_REASONS.map((reason) => [reason, 0]));
        for (const { reason, count } of page.waitingFor) waitingFor[reason] = count;
        return { waitingFor, nextCursor: page.nextCursor || null };
      },
    },
    previewTasks: {
      summary: "Preview a bulk action",
      description:
        "Changes nothing. To change only the previewed tasks, send their `ids` and `asOfMs` to `POST /tasks/actions`, with the same filter.",
      body: {
        schema: previewBody,
        examples: { "A cancellation": { action: "cancel", filter: { queue: "mail" } } },
      },
      response: ({ taskIdSchema, count, nextCursor }) =>
        z.object({
          ids: z.array(taskIdSchema).describe("In the order in which to change them."),
          skipped: z.record(z.string(), z.string()).describe("The reason for each skipped task."),
          effects: z.record(z.string(), z.string()).describe("What else happens, by task."),
          asOfMs: count,
          nextCursor,
        }),
      errors: ["invalid_cursor"],
      handle: async ({ rpc, request }) => {
        const selection = selectionFrom(validated(previewBody, request.body));
        const page = selection
          ? await rpc(selection)
          : PreviewTasksResponse.decode(new Uint8Array());
        return { ...page, nextCursor: page.nextCursor || null };
      },
    },
    changeTasks: {
      summary: "Retry, cancel or delete many tasks",
      description:
        "Select tasks by `ids`, `filter` or both, or with `all`. Each call handles up to 1,000; pass `nextCursor` to continue. " +
        "`delete` removes any finished task, and `drop` only dead ones.",
      body: {
        schema: taskActionBody,
        examples: {
          "Count matching tasks": { action: "retry", filter: { error: "timeout" }, dryRun: true },
          "Retry them": { action: "retry", filter: { error: "timeout" } },
        },
      },
      response: ({ taskIdSchema, count, nextCursor, searched }) =>
        z.object({
          count,
          rollingBack: count
            .describe("How many cancelled tasks run their undos first, if any.")
            .optional(),
          ids: z.array(taskIdSchema).describe("Absent for a `dryRun`.").optional(),
          nextCursor,
          searched: searched.optional(),
        }),
      errors: ["invalid_cursor"],
      handle: changeTasks,
    },
    getTask: {
      summary: "Read a task, or wait for it to finish",
      query: getQuery,
      response: ({ task }) => task,
      errors: ["not_found"],
      handle: async ({ request, reply, params, mesh, context: { config, stopping } }) => {
        const { id } = params;
        const longPoll = getRequestFrom(id, request.query, config.limits.waitMs);
        const task = await withClientSignal(reply, stopping, (signal) =>
          mesh.get(longPoll.request, { signal }).catch((error: unknown) => {
            throw signal.aborted ? stoppingProblem() : error;
          }),
        );
        const shouldContinueWait = longPoll.next !== undefined && !isTerminal(task.status);
        if (shouldContinueWait)
          reply.header("link", `<${pathPrefix(request)}${longPoll.next}>; rel="next"`);
        return sendJson(reply, taskJson(task));
      },
    },
    whyTask: {
      summary: "Explain a task's state",
      description:
        "Explains what blocks a waiting task, and the placement and outcome of each attempt.",
      response: ({ why }) => why,
      errors: ["not_found"],
      handle: async ({ rpc, params }) => WHY.value(await rpc({ id: params.id })),
    },
    listTaskLogs: {
      summary: "Read a task's logs",
      query: logsQuery,
      response: ({ logLines }) => logLines,
      errors: ["not_found", "invalid_cursor"],
      handle: async ({ rpc, params, request, reply }) => {
        const { id } = params;
        const { attempt = 0, limit = 0, cursor = "" } = validated(logsQuery, request.query);
        return sendJson(reply, TASK_LOG.json(await rpc({ id, attempt, limit, cursor })));
      },
    },
    listTaskSteps: {
      summary: "List a task's steps, waits and events",
      description: "In the order of recording. A page ends after 1,000 steps or about 1 MiB.",
      query: stepsQuery,
      response: ({ schemaOf }) => schemaOf(STEP_PAGE),
      errors: ["not_found", "invalid_cursor"],
      handle: async ({ rpc, params, request, reply }) => {
        const { cursor = "", fromStep } = validated(stepsQuery, request.query);
        return sendJson(
          reply,
          STEP_PAGE.json(await rpc({ id: params.id, fence: 0, cursor, fromStep })),
        );
      },
    },
    sendEvent: {
      summary: "Send an event to a task",
      description:
        "The body is the event's value: any JSON, or null if empty. An event that arrives before " +
        "the wait is kept. Resending is safe, and another value needs its own `eventId`.",
      query: eventQuery,
      body: {
        schema: z.unknown(),
        optional: true,
        examples: { "An approval": { approvedBy: "ada" } },
      },
      response: () =>
        z.object({ created: z.boolean().describe("False if the task already had this event.") }),
      errors: ["not_found", "already_ended", "key_reused", "too_many_items", "outcome_unknown"],
      handle: ({ rpc, params, request }) =>
        rpc({
          id: params.id,
          name: params.name,
          value: textOfBody(request.body) ?? "null",
          eventId: validated(eventQuery, request.query).eventId,
        }),
    },
    listTaskResults: {
      summary: "Read the results of a task's children or dependencies",
      description:
        "A page holds up to 1,000 results and about 2 MiB. Continue until `nextCursor` is null.",
      query: resultsQuery,
      response: ({ taskResults }) => taskResults,
      errors: ["not_found", "invalid_cursor"],
      handle: async ({ rpc, params, request, reply }) => {
        const { of, limit = 0, cursor = "", minIndex = 0 } = validated(resultsQuery, request.query);
        const relation = of === "dependencies" ? TaskRelation.DEPENDENCIES : TaskRelation.CHILDREN;
        const page = await rpc({ id: params.id, relation, limit, cursor, minIndex });
        return sendJson(reply, TASK_RESULTS.json(page));
      },
    },
    ...flowEndpoints,
    editTask: {
      summary: "Edit a task that is waiting",
      description:
        "Changes the given fields of a task that is neither running nor finished. To change the data of a BullMQ or Celery job, set `jobData`.",
      query: revisionQuery,
      body: {
        schema: taskEdit,
        examples: { "Start it now, with high priority": { delayMs: 0, priority: "high" } },
      },
      response: ({ task }) => task,
      errors: ["not_found", "not_editable", "already_ended"],
      handle: async ({ rpc, params, request, reply }) => {
        const { ifRevision } = validated(revisionQuery, request.query);
        const { task } = await rpc({ ...editFrom(params.id, request.body), ifRevision });
        return sendJson(reply, taskJson(requirePresent(task)));
      },
    },
    deleteTask: {
      summary: "Delete a finished task",
      description: "Removes the task from Redis with its data, result, steps and logs.",
      response: ({ taskIdSchema }) => z.object({ id: taskIdSchema }),
      errors: ["not_found", "not_deletable"],
      handle: async ({ rpc, params }) => {
        const { id } = params;
        await rpc({ id });
        return { id };
      },
    },
    cancelTask: {
      summary: "Cancel a task",
      description:
        "A pending task never runs. A running task is signalled to abort. A workflow with undos stays unfinished until they have run, and has a `rollback`.",
      response: ({ task }) => task,
      errors: ["not_found", "already_ended"],
      query: cancelQuery,
      handle: async ({ rpc, params, request, reply }) => {
        const descendants =
          validated(cancelQuery, request.query).descendants === "true" || undefined;
        const { task } = await rpc({ id: params.id, descendants });
        return sendJson(reply, taskJson(requirePresent(task)));
      },
    },
    retryTask: {
      summary: "Retry a dead or cancelled task, or resolve a stopped one",
      description:
        "Resets the attempt count to 0. The task waits for its dependencies again. To resolve a step, send " +
        '`{"resolution": {"step": "charge", "done": true, "value": {"id": "ch_17"}}}`.',
      response: ({ task }) => task,
      errors: ["not_found", "not_retryable"],
      query: retryQuery,
      body: {
        schema: retryBody,
        optional: true,
        examples: { "A plain retry": {} },
      },
      handle: async ({ rpc, params, request, reply }) => {
        const query = validated(retryQuery, request.query);
        const { resolution } = validated(retryBody, request.body ?? {});
        const dependents = query.dependents === "true" || undefined;
        const { task } = await rpc({
          id: params.id,
          dependents,
          failed: query.failed === "true" || undefined,
          fromStep: query.fromStep,
          asOfMs: query.asOfMs,
          resolution: resolution && {
            step: resolution.step ?? "",
            done: resolution.done,
            value: resolution.value ?? "",
          },
        });
        return sendJson(reply, taskJson(requirePresent(task)));
      },
    },
  },
} satisfies Section;

/** Undefined if it selects nothing. */
function selectionFrom(parsed: z.output<typeof previewBody>) {
  const { ids, all, descendants, dependents, asOfMs } = parsed;
  const selectors = [ids, ...Object.values(parsed.filter ?? {})].filter((one) => one !== undefined);
  if (selectors.length === 0 && all !== true) throw invalidField("filter", EMPTY_FILTER_RULE);
  if (ids !== undefined && parsed.filter?.id !== undefined) {
    throw invalidField("ids", "cannot be combined with filter.id: choose one");
  }
  if (descendants === true && parsed.action !== "cancel") {
    throw invalidField("descendants", DESCENDANTS_RULE);
  }
  if (dependents === true && parsed.action !== "retry") {
    throw invalidField("dependents", DEPENDENTS_RULE);
  }
  if (selectsNothing(selectors)) return undefined;
  const action = actionByName[parsed.action];
  const filter = filterOf(parsed.filter ?? {}, ids);
  return { action, filter, cursor: parsed.cursor ?? "", descendants, dependents, asOfMs };
}

async function changeTasks({ rpc, mesh, request }: Call<"changeTasks">): Promise<object> {
  const { dryRun, limit = 0, ...parsed } = validated(taskActionBody, request.body);
  const selection = selectionFrom(parsed);
  if (selection === undefined) return { count: 0, ids: dryRun ? undefined : [], nextCursor: null };
  if (dryRun === true) {
    if (parsed.asOfMs !== undefined)
      throw invalidField("asOfMs", "cannot be combined with dryRun: use a preview");
    const { action, filter, cursor } = selection;
    const { count, nextCursor, searched } = await mesh.call("countTasks", {
      action,
      filter,
      cursor,
    });
    return { count, nextCursor: nextCursor || null, searched };
  }
  const response = await rpc({ ...selection, limit, all: parsed.all });
  const { nextCursor, rollingBack } = response;
  return {
    count: response.ids.length,
    rollingBack,
    ids: response.ids,
    nextCursor: nextCursor || null,
  };
}
