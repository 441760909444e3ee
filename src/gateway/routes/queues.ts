// /queues: the settings and task counts of named queues.
import { namedPageQuery } from "../schemas/query-schema.js";
import { QUEUE, wireLimits, limitPathsOf, NO_CHANGE_RULE } from "../../contract/resources/queue.js";
import { queueLimits } from "../schemas/queue-schema.js";
import { operationOf } from "../http/idempotency.js";
import { invalidField } from "../http/problem.js";
import { z } from "zod";
import type { QueuePage, SchemaKeys } from "../../contract/resources/responses.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import type { Call, Endpoint, Section } from "./endpoint.js";
import { validated, requireSameName } from "../http/validated.js";

const LIMITS_ENDPOINT = {
  description:
    "Omitted limits stay, also within `perKey` and `retention`. Send null to remove one.",
  body: {
    schema: queueLimits,
    examples: {
      "Three at a time, ten per second": {
        concurrency: 3,
        rate: { count: 10, perMs: 1_000 },
        weight: 2,
      },
      "Two at a time per key": { perKey: { concurrency: 2 } },
      "No rate limit": { rate: null },
    },
  },
  response: ({ queue }) => queue,
  handle: changeLimits,
} satisfies Omit<Endpoint<"updateQueue">, "summary">;

export const queueSection = {
  title: "Queues",
  description: "A queue is created when a task first uses it. Its settings apply across the mesh.",
  endpoints: {
    listQueues: {
      summary: "List queues",
      description: "Sorted by name.",
      query: namedPageQuery,
      response: ({ nextCursor, queue }) =>
        z.object({ queues: z.array(queue), nextCursor }) satisfies SchemaKeys<QueuePage>,
      handle: async ({ rpc, request }) => {
        const { limit = 0, cursor = "" } = validated(namedPageQuery, request.query);
        const { queues, nextAfter } = await rpc({ limit, after: cursor });
        return { queues: queues.map(QUEUE.value), nextCursor: nextAfter || null };
      },
    },
    getQueue: {
      summary: "Read a queue",
      response: ({ queue }) => queue,
      handle: callByName,
    },
    limitQueue: { ...LIMITS_ENDPOINT, summary: "Change a queue's limits" },
    updateQueue: { ...LIMITS_ENDPOINT, summary: "Change a queue's limits, as PUT does" },
    pauseQueue: {
      summary: "Pause a queue",
      description: "No new tasks start; running tasks continue.",
      response: ({ queue }) => queue,
      handle: callByName,
    },
    resumeQueue: {
      summary: "Resume a queue",
      response: ({ queue }) => queue,
      handle: callByName,
    },
    removeQueue: {
      summary: "Remove an empty queue",
      description:
        "Removes its settings, and its name from the lists and statistics. It must have no tasks and no schedules.",
      statuses: { 204: "Removed." },
      errors: ["not_deletable", "redis_unavailable"],
      handle: async ({ rpc, reply, params }) => {
        await rpc({ name: params.name });
        return reply.code(204).send();
      },
    },
  },
} satisfies Section;

async function changeLimits({
  mesh,
  request,
  params: { name },
}: Pick<Call<"updateQueue">, "mesh" | "request" | "params">) {
  const {
    paused,
    name: nameInBody,
    counts: _counts,
    pausedByCopy: _pausedByCopy,
    ...fields
  } = validated(queueLimits, request.body);
  requireSameName(name, nameInBody);
  if (typeof paused === "boolean") {
    const { queue } = await mesh.call("getQueue", { name });
    if (paused !== requirePresent(queue).controls?.paused) {
      const message = `cannot be changed here: use POST /queues/${name}/${paused ? "pause" : "resume"}`;
      throw invalidField("paused", message);
    }
  }
  const only = limitPathsOf(fields);
  if (only === "") throw invalidField("body", NO_CHANGE_RULE);
  const change = { name, limits: wireLimits(fields), only, operation: operationOf(request) };
  const { queue } = await mesh.call("limitQueue", change);
  return QUEUE.value(requirePresent(queue));
}

async function callByName({ rpc, params }: Call<"getQueue" | "pauseQueue" | "resumeQueue">) {
  const { queue } = await rpc({ name: params.name });
  return QUEUE.value(requirePresent(queue));
}
