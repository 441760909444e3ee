// /keys and /limits: the settings of single concurrency keys, and named limits.
import { z } from "zod";
import {
  KEY_SETTINGS,
  NAMED_LIMIT,
  removeKeyInParts,
  wireLimit,
} from "../../contract/resources/limit.js";
import { delayMsOf } from "../../contract/input/retry-after.js";
import { NO_CHANGE_RULE } from "../../contract/resources/queue.js";
import type { KeyPage, LimitList, SchemaKeys } from "../../contract/resources/responses.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { newOperation } from "../../rpc/transport/operation-id.js";
import { invalidField } from "../http/problem.js";
import { requireSameName, validated } from "../http/validated.js";
import { block, keyLimit, keyPageQuery, keyQuery, namedLimit } from "../schemas/limit-schema.js";
import type { Call, Section } from "./endpoint.js";

export const keySection = {
  title: "Keys",
  description:
    "The settings of one `concurrencyKey`, such as a tenant. A change also applies to the tasks that already wait.",
  endpoints: {
    listKeys: {
      summary: "List the keys that have settings",
      query: keyPageQuery,
      response: ({ nextCursor, key }) =>
        z.object({ keys: z.array(key), nextCursor }) satisfies SchemaKeys<KeyPage>,
      handle: async ({ rpc, request }) => {
        const { limit = 0, cursor = "", queue = "" } = validated(keyPageQuery, request.query);
        const { keys, nextAfter } = await rpc({ limit, after: cursor, queue });
        return { keys: keys.map(KEY_SETTINGS.value), nextCursor: nextAfter || null };
      },
    },
    getKey: {
      summary: "Read a key's settings",
      response: ({ key }) => key,
      handle: async ({ rpc, params }) =>
        KEY_SETTINGS.value(requirePresent((await rpc({ key: params.key })).key)),
    },
    limitKey: {
      summary: "Change a key's limits",
      description: "Omitted limits stay. Send null to remove one.",
      body: {
        schema: keyLimit,
        examples: {
          "A larger plan in one queue": { queue: "pages", concurrency: 30, weight: 4 },
          "A total for all queues": { concurrency: 100 },
        },
      },
      response: ({ key }) => key,
      errors: ["too_many_items"],
      handle: async ({ rpc, request, params: { key } }) => {
        const { queue, ...fields } = validated(keyLimit, request.body);
        const change = wireLimit(fields);
        if (change.only === "") throw invalidField("body", NO_CHANGE_RULE);
        const response = await rpc({ key, queue: queue ?? "", ...change });
        return KEY_SETTINGS.value(requirePresent(response.key));
      },
    },
    pauseKey: {
      summary: "Pause a key",
      description: "None of its tasks start; running tasks continue.",
      query: keyQuery,
      response: ({ key }) => key,
      errors: ["too_many_items"],
      handle: callInQueue,
    },
    resumeKey: {
      summary: "Resume a key",
      query: keyQuery,
      response: ({ key }) => key,
      handle: callInQueue,
    },
    removeKey: {
      summary: "Remove a key",
      description:
        "Deletes its schedules, tasks and settings. Unfinished tasks are cancelled first, with their descendants.",
      query: keyQuery,
      headers: { "Idempotency-Key": "Only the same gateway recognizes a repeated key." },
      response: ({ keyRemoval }) => keyRemoval,
      errors: ["not_deletable", "redis_unavailable"],
      handle: ({ mesh, request, params: { key }, context: { localCalls } }) => {
        const { queue = "" } = validated(keyQuery, request.query);
        const removePart = (cursor: string) =>
          mesh.call("removeKey", { key, queue, cursor, operation: newOperation(Date.now()) });
        return localCalls.runOnce(request, () => removeKeyInParts(removePart));
      },
    },
  },
} satisfies Section;

export const limitSection = {
  title: "Limits",
  description:
    "A named limit is shared by the tasks of all types and queues that list it in `uses`.",
  endpoints: {
    listLimits: {
      summary: "List the named limits",
      response: ({ limit }) => z.object({ limits: z.array(limit) }) satisfies SchemaKeys<LimitList>,
      handle: async ({ rpc }) => ({ limits: (await rpc({})).limits.map(NAMED_LIMIT.value) }),
    },
    setLimit: {
      summary: "Create or change a named limit",
      description: "Omitted settings stay. Send null to remove one.",
      body: {
        schema: namedLimit,
        examples: {
          "Tokens per minute": { rate: { count: 1_200_000, perMs: 60_000 }, concurrency: 200 },
        },
      },
      response: ({ limit }) => limit,
      errors: ["too_many_items"],
      handle: async ({ rpc, request, params: { name } }) => {
        const { name: nameInBody, concurrency, rate } = validated(namedLimit, request.body);
        requireSameName(name, nameInBody);
        const { limit } = await rpc({ name, ...wireLimit({ concurrency, rate }) });
        return NAMED_LIMIT.value(requirePresent(limit));
      },
    },
    getLimit: {
      summary: "Read a named limit",
      response: ({ limit }) => limit,
      errors: ["not_found"],
      handle: async ({ rpc, params }) =>
        NAMED_LIMIT.value(requirePresent((await rpc({ name: params.name })).limit)),
    },
    blockLimit: {
      summary: "Hold back every task that uses a limit",
      body: { schema: block, examples: { "After a 429": { forMs: 20_000 } } },
      response: ({ limit }) => limit,
      errors: ["not_found"],
      handle: async ({ rpc, request, params: { name } }) => {
        const { forMs, retryAfter } = validated(block, request.body);
        if ((forMs === undefined) === (retryAfter === undefined))
          throw invalidField("forMs", "set either forMs or retryAfter");
        const { limit } = await rpc({ name, forMs: delayMsOf(forMs ?? retryAfter) });
        return NAMED_LIMIT.value(requirePresent(limit));
      },
    },
    deleteLimit: {
      summary: "Delete a named limit",
      description: "It is rejected while a schedule or an unfinished task uses the limit.",
      statuses: { 204: "Deleted." },
      errors: ["not_found", "not_deletable"],
      handle: async ({ rpc, reply, params }) => {
        await rpc({ name: params.name });
        return reply.code(204).send();
      },
    },
  },
} satisfies Section;

async function callInQueue({ rpc, request, params }: Call<"pauseKey" | "resumeKey">) {
  const { queue = "" } = validated(keyQuery, request.query);
  const { key } = await rpc({ key: params.key, queue });
  return KEY_SETTINGS.value(requirePresent(key));
}
