// Task filters for listings: by state, type, queue, node, time and text.
import { invalidField } from "../../rpc/calls/client-errors.js";
import { statusByName, WAIT_REASONS } from "../../contract/resources/task.js";
import { type TaskFilter as WireFilter, TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import {
  validateOptions,
  requireValues,
  isOneOf,
  type Rule,
  KEY,
  NAME,
  type Rules,
  STRING,
  withoutNulls,
  DATE,
} from "../../rpc/calls/option-rules.js";

type OneOrMore<Value> = Value | readonly Value[];

/** A task must match every field. An empty array matches no task, and a field without a value is rejected. */
export interface TaskFilter {
  readonly status?: OneOrMore<keyof typeof statusByName>;
  readonly type?: OneOrMore<string>;
  readonly queue?: OneOrMore<string>;
  /** Worker of the current or last attempt. */
  readonly worker?: OneOrMore<string>;
  /** One concurrency key, matched exactly. */
  readonly concurrencyKey?: string;
  /**
   * Finds tasks without a scan, whether or not they have finished. Combine it with `queue` or `type` to select
   * one scope.
   */
  readonly uniqueKey?: string;
  readonly debounceKey?: string;
  /** Finds the task for 24 hours. A key with `keyScope: "queue"` also needs its `queue`. */
  readonly idempotencyKey?: string;
  /** ID of the task whose handler submitted the matching tasks. */
  readonly parent?: string;
  /** Submitted at this time or later. */
  readonly from?: Date;
  /** Submitted before this time. */
  readonly to?: Date;
  /** Finished at this time or later. */
  readonly finishedFrom?: Date;
  /** Finished before this time. */
  readonly finishedTo?: Date;
  /** Selects scheduled tasks by what they wait for. */
  readonly waitingFor?: OneOrMore<
    "delay" | "retry" | "sleep" | "event" | "children" | "dependencies"
  >;
  /** The exact ID of a BullMQ or Celery job. */
  readonly jobId?: string;
  /** The exact name of a BullMQ or Celery job. */
  readonly jobName?: string;
  /** Matches an id, or searches `data`, `metadata`, `error` and keys for this text. A bulk action matches only whole words. */
  readonly text?: string;
  /** Searches `error` for this text. */
  readonly error?: string;
  /** Sort order by submission time. Default: "newest". */
  readonly order?: "newest" | "oldest" | undefined;
}

const ORDERS = { newest: TaskOrder.NEWEST, oldest: TaskOrder.OLDEST } as const;

const allMatch = (predicate: (value: unknown) => boolean) => (value: unknown) =>
  listOf(value).every(predicate);
const NAMES: Rule = [allMatch(NAME[0]), "must be a non-empty string or an array of them"];

const RULES: Rules<TaskFilter> = {
  status: [
    allMatch(isOneOf(statusByName)),
    `must be one of ${Object.keys(statusByName).join(", ")}`,
  ],
  type: NAMES,
  queue: NAMES,
  worker: NAMES,
  concurrencyKey: KEY,
  uniqueKey: KEY,
  debounceKey: KEY,
  idempotencyKey: KEY,
  parent: STRING,
  from: DATE,
  to: DATE,
  finishedFrom: DATE,
  finishedTo: DATE,
  waitingFor: [
    allMatch((value) => WAIT_REASONS.some((reason) => reason === value)),
    `must be one of ${WAIT_REASONS.join(", ")}`,
  ],
  jobId: STRING,
  jobName: STRING,
  text: STRING,
  error: STRING,
  order: [isOneOf(ORDERS), 'must be "newest" or "oldest"'],
};

/**
 * Converts a filter to its wire format.
 * @throws RefusedError "invalid_field"
 */
export function selectionOf(input: TaskFilter): {
  readonly filter: WireFilter;
  readonly order: TaskOrder;
} {
  requireValues(input, "order");
  const filter = withoutNulls(input);
  validateOptions(RULES, filter);
  const reasons = listOf(filter.waitingFor);
  return {
    filter: {
      statuses: listOf(filter.status).map((name) => statusByName[name]),
      types: listOf(filter.type),
      queues: listOf(filter.queue),
      workerIds: listOf(filter.worker),
      concurrencyKey: filter.concurrencyKey,
      uniqueKey: filter.uniqueKey,
      debounceKey: filter.debounceKey,
      idempotencyKey: filter.idempotencyKey,
      parent: filter.parent,
      fromMs: filter.from?.getTime(),
      toMs: filter.to?.getTime(),
      finishedFromMs: filter.finishedFrom?.getTime(),
      finishedToMs: filter.finishedTo?.getTime(),
      waitingFor: reasons.length === 0 ? undefined : { reasons },
      jobId: filter.jobId,
      jobName: filter.jobName,
      text: filter.text ?? "",
      error: filter.error ?? "",
      errorGroup: "",
      ids: [],
    },
    order: ORDERS[filter.order ?? "newest"],
  };
}

/**
 * Rejects a filter without a field, for calls that would then pick the wrong tasks.
 * @throws RefusedError "invalid_field"
 */
export function requireSelectors(
  filter: object,
  emptyRule = "is empty: give at least one field, such as a queue or a status",
): void {
  requireValues(filter, "order");
  if (Object.keys(filter).every((name) => name === "order"))
    throw invalidField("filter", emptyRule);
}

function listOf<Value>(input: OneOrMore<Value> | undefined): Value[] {
  if (input === undefined) return [];
  return Array.isArray(input) ? [...(input as readonly Value[])] : [input as Value];
}
