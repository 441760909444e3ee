// The client API for reading and configuring named queues. Queues are created implicitly on first use.
import { limitPathsOf, NO_CHANGE_RULE, QUEUE, wireLimits } from "../../contract/resources/queue.js";
import { PAGE_ITEMS } from "./fixed-limits.js";
import type { CallOptions } from "./open-calls.js";
import {
  DURATION,
  FLAG,
  hasAll,
  validateOptions,
  isArray,
  isObject,
  isUint32,
  requireString,
  type Rule,
  type Rules,
  UINT32,
  withoutNulls,
} from "../../rpc/calls/option-rules.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { itemsOf, type SendRequest } from "./requests.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import type { RequestOf } from "../../contract/operations.js";

/** Changes to a queue's limits. An omitted field stays, also within `perKey` and `retention`, and null removes it. */
export interface QueueLimits {
  /** Maximum number of running tasks across the mesh. */
  readonly concurrency?: number | null | undefined;
  /** At most `count` tasks start per `perMs` milliseconds; `burst` may start together after idling. */
  readonly rate?:
    | { readonly count: number; readonly perMs: number; readonly burst?: number | undefined }
    | null
    | undefined;
  /** Share of task starts relative to other queues. Default: 1. */
  readonly weight?: number | null | undefined;
  /** Limits for each `concurrencyKey`. */
  readonly perKey?: PerKeyLimits | null | undefined;
  /** Applies to tasks submitted from now on. */
  readonly retention?: QueueRetention | null | undefined;
  /** How long due tasks may have no worker before that is reported. Default: one minute. */
  readonly workerWaitMs?: number | null | undefined;
}

/** How long, and how many, finished tasks a queue keeps. The limits for dead tasks also apply to cancelled ones. */
export interface QueueRetention {
  readonly completedMs?: number | null | undefined;
  readonly deadMs?: number | null | undefined;
  readonly completedCount?: number | null | undefined;
  readonly deadCount?: number | null | undefined;
}

/** Limits that apply separately to each concurrency key in a queue. */
export interface PerKeyLimits {
  /** Maximum number of running tasks per key. */
  readonly concurrency?: number | null | undefined;
  /** Rate limit on task starts per key. */
  readonly rate?: QueueLimits["rate"];
  /** Run each key's tasks one at a time, in submission order. */
  readonly ordered?: boolean | null | undefined;
}

export interface Queue {
  readonly name: string;
  /** While paused, no new tasks start. Running tasks continue. */
  readonly paused: boolean;
  readonly concurrency: number | null;
  readonly rate: { readonly count: number; readonly perMs: number; readonly burst: number } | null;
  readonly weight: number;
  readonly perKey: (Pick<Queue, "concurrency" | "rate"> & { readonly ordered: boolean }) | null;
  /** Absent if only the limits of the mesh apply. */
  readonly retention?: Readonly<Record<keyof QueueRetention, number | null>>;
  /** Absent if it is the default of one minute. */
  readonly workerWaitMs?: number;
  /** Task counts by state; null while Redis is unavailable. */
  readonly counts: QueueCounts | null;
}

export type QueueCounts = Readonly<
  Record<"scheduled" | "pending" | "running" | "completed" | "dead" | "cancelled", number>
>;

const RATE_RULES: Rules<NonNullable<QueueLimits["rate"]>> = {
  count: UINT32,
  perMs: UINT32,
  burst: UINT32,
};
const REMOVABLE: Rule = [
  (value) => isObject(value) && !isArray(value),
  "must be an object, or null to remove it",
];
/** On the wire, 0 means unlimited. */
const POSITIVE: Rule = [
  (value) => isUint32(value) && value !== 0,
  "must be a whole number of at least 1, or null for no limit",
];
export const LIMIT_RULES: Rules<QueueLimits> = {
  concurrency: POSITIVE,
  rate: [hasAll("count", "perMs"), "must be an object with count and perMs"],
  weight: POSITIVE,
  perKey: REMOVABLE,
  retention: REMOVABLE,
  workerWaitMs: UINT32,
};
const RETENTION_RULES: Rules<QueueRetention> = {
  completedMs: DURATION,
  deadMs: DURATION,
  completedCount: UINT32,
  deadCount: UINT32,
};
const PER_KEY_RULES: Rules<PerKeyLimits> = {
  concurrency: POSITIVE,
  rate: LIMIT_RULES.rate,
  ordered: FLAG,
};

/** Validates settings that can have a rate. @throws RefusedError "invalid_field" */
export function validateLimits(
  rules: Readonly<Record<string, Rule>>,
  limits: Pick<QueueLimits, "rate">,
  path = "",
): void {
  validateOptions(rules, withoutNulls(limits), path);
  if (limits.rate) validateOptions(RATE_RULES, withoutNulls(limits.rate), `${path}rate.`);
}

export class Queues {
  readonly #request: SendRequest;

  /** @internal */
  constructor(request: SendRequest) {
    this.#request = request;
  }

  /** Lists the queues by name. A queue leaves the list after a week without tasks, settings, schedules or workers. */
  list(options: CallOptions = {}): AsyncIterable<Queue> {
    return itemsOf(async (after) => {
      const page = { limit: PAGE_ITEMS, after };
      const response = await this.#request("listQueues", page, options);
      return { items: response.queues.map(QUEUE.value), next: response.nextAfter };
    });
  }

  async get(name: string, options: CallOptions = {}): Promise<Queue> {
    return this.#call("getQueue", { name }, options);
  }

  /** Changes the limits that you pass, and keeps the others. */
  async limit(name: string, limits: QueueLimits, options: CallOptions = {}): Promise<Queue> {
    validateLimits(LIMIT_RULES, limits);
    const { perKey, retention } = limits;
    if (retention) validateOptions(RETENTION_RULES, withoutNulls(retention), "retention.");
    if (perKey) validateLimits(PER_KEY_RULES, perKey, "perKey.");
    const only = limitPathsOf(limits);
    if (only === "") throw invalidField("limits", NO_CHANGE_RULE);
    return this.#call("limitQueue", { name, limits: wireLimits(limits), only }, options);
  }

  /** Pauses the queue. No task starts after this resolves; running tasks continue. */
  async pause(name: string, options: CallOptions = {}): Promise<Queue> {
    return this.#call("pauseQueue", { name }, options);
  }

  /** Resumes a paused queue. */
  async resume(name: string, options: CallOptions = {}): Promise<Queue> {
    return this.#call("resumeQueue", { name }, options);
  }

  /**
   * Removes a queue's settings, and its name from the lists and statistics.
   * @throws RefusedError "not_deletable" if it has tasks, even finished ones, or schedules
   */
  async remove(name: string, options: CallOptions = {}): Promise<void> {
    requireString("name", name);
    await this.#request("removeQueue", { name }, options);
  }

  async #call(
    rpc: "getQueue" | "limitQueue" | "pauseQueue" | "resumeQueue",
    request: RequestOf<typeof rpc>,
    options: CallOptions,
  ): Promise<Queue> {
    requireString("name", request.name);
    const { queue } = await this.#request(rpc, request, options);
    return QUEUE.value(requirePresent(queue));
  }
}
