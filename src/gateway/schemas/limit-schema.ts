// The request schemas of /keys and /limits.
import { z } from "zod";
import {
  LIMIT_LIMITS,
  QUEUE_LIMITS,
  SUBMISSION_LIMITS,
} from "../../contract/input/request-limits.js";
import { ignoredField, repeatedName } from "../http/validated.js";
import { intBetween, name, pageLimit, plainText } from "./query-schema.js";
import { rate } from "./queue-schema.js";

const concurrency = intBetween(1, QUEUE_LIMITS.concurrency)
  .describe("Maximum number of running tasks.")
  .nullish();

export const keyQuery = z.strictObject({
  queue: name.describe("Default: every queue that the token may access.").optional(),
});

export const keyPageQuery = z.strictObject({
  queue: name.describe("Only the keys whose settings apply in this queue.").optional(),
  limit: pageLimit.optional(),
  cursor: plainText(SUBMISSION_LIMITS.keyLength)
    .describe("`nextCursor` from the previous page.")
    .optional(),
});

export const keyLimit = z.strictObject({
  queue: name
    .describe("Replaces `perKey` of this queue. Default: the key's tasks in all queues together.")
    .optional(),
  concurrency,
  rate: rate.nullish(),
  weight: intBetween(1, QUEUE_LIMITS.weight)
    .describe("How many tasks it starts in one turn. Default 1.")
    .nullish(),
});

const amount = intBetween(1, LIMIT_LIMITS.rateCount);

export const namedLimit = z.strictObject({
  concurrency,
  rate: rate
    .extend({
      count: amount.describe("The total of the amounts in `uses`. No period exceeds it."),
      burst: amount.describe("The amount that may start together after an idle period.").nullish(),
    })
    .nullish(),
  name: repeatedName,
  running: ignoredField,
  used: ignoredField,
  blockedUntil: ignoredField,
});

export const block = z.strictObject({
  forMs: intBetween(0, LIMIT_LIMITS.blockMs)
    .describe("A block that lasts longer stays, except that 0 ends it.")
    .optional(),
  retryAfter: z
    .string()
    .max(64)
    .describe("Instead of `forMs`: a provider's Retry-After header, as seconds or a date.")
    .optional(),
});
