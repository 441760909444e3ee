// The public fields of a concurrency key's settings and of a named limit.
import type {
  Key,
  KeyInQueue,
  Limit,
  NamedLimit,
  RemoveKeyResponse,
} from "../../gen/mesh/v1/limit.js";
import { count, flag, type JsonOf, list, requirePresent, table, text, time } from "./fields.js";
import { limitPathsOf, type LimitsInput, RATE, wireLimits } from "./queue.js";

/** The settings that `LimitKey` and `SetLimit` can change. */
export const KEY_FIELDS = ["concurrency", "rate", "weight"] as const;
export const NAMED_LIMIT_FIELDS = ["concurrency", "rate"] as const;

type WithLimit = { readonly limit: Limit | undefined };

function flattened<Message extends WithLimit>(message: Message): Message & Limit {
  return { ...message, ...requirePresent(message.limit) };
}

const SHARED_ROWS = {
  concurrency: count.nullable(0).example(30),
  rate: RATE.nullable(),
  running: count.example(12),
};

const KEY_ROWS = {
  paused: flag,
  weight: count.nullable(0).describe("How many tasks it starts in one turn.").example(4),
  ...SHARED_ROWS,
};

const KEY_IN_QUEUE = table<KeyInQueue & Limit, "limit" | "blockedUntilMs">()({
  queue: text.example("pages"),
  ...KEY_ROWS,
}).via(flattened<KeyInQueue>);

export const KEY_SETTINGS = table<Key & Limit, "limit" | "blockedUntilMs">()({
  key: text.example("acme"),
  ...KEY_ROWS,
  queues: list(KEY_IN_QUEUE).describe(
    "Its settings in single queues, which replace their `perKey`. The other fields apply to all queues together.",
  ),
}).via(flattened<Key>);

export const NAMED_LIMIT = table<NamedLimit & Limit, "limit" | "weight" | "paused">()({
  name: text.example("llm"),
  ...SHARED_ROWS,
  used: count.describe("The amount that tasks have taken in the last `rate.perMs`.").example(900),
  blockedUntil: time.nullable(0).from((limit) => limit.blockedUntilMs),
}).via(flattened<NamedLimit>);

export const KEY_REMOVAL = table<RemoveKeyResponse, "nextCursor">()({
  tasks: count.example(5_000),
  schedules: count.example(1),
});

export type KeyJson = JsonOf<typeof KEY_SETTINGS>;
export type NamedLimitJson = JsonOf<typeof NAMED_LIMIT>;
export type KeyRemovalJson = JsonOf<typeof KEY_REMOVAL>;

/** Encodes a change from HTTP or the SDK, in which null removes a setting. */
export function wireLimit(input: Pick<LimitsInput, (typeof KEY_FIELDS)[number]>): {
  limit: Limit;
  only: string;
} {
  const { concurrency, rate, weight } = wireLimits(input);
  const limit = { concurrency, rate, weight, paused: false, blockedUntilMs: 0 };
  return { limit, only: limitPathsOf(input) };
}

/** Makes the calls of a key's removal until it is complete, and returns the totals. */
export async function removeKeyInParts(
  removePart: (cursor: string) => Promise<RemoveKeyResponse>,
): Promise<KeyRemovalJson> {
  const total = { tasks: 0, schedules: 0 };
  let cursor = "";
  do {
    const part = await removePart(cursor);
    total.tasks += part.tasks;
    total.schedules += part.schedules;
    cursor = part.nextCursor;
  } while (cursor !== "");
  return total;
}
