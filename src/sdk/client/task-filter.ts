// Task filters for listings: by state, type, queue, node, time and text.
import { invalidField } from "../../rpc/calls/client-errors.js";
import { statusByName, WAIT_REASONS } from "../../contract/resources/task.js";
import { type TaskFilter as WireFilter, TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import {
  validateOptions,
  isObject,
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

/** A task must match every field that is set. An empty array matches no task. */
export interface TaskFilter {
  readonly status?: OneOrMore<keyof typeof statusByName> | undefined;
  readonly type?: OneOrMore<string> | undefined;
  readonly queue?: OneOrMore<string> | undefined;
  /** Worker of the current or last attempt. */
  readonly worker?: OneOrMore<string> | undefined;
  /** One concurrency key, matched exactly. */
  readonly concurrencyKey?: string | undefined;
  /**
   * Finds tasks without a scan, whether or not they have finished. Combine it with `queue` or `type` to select
   * one scope.
   */
  readonly uniqueKey?: string | undefined;
  readonly debounceKey?: string | undefined;
  /** Finds the task for 24 hours. A key with `keyScope: "queue"` also needs its `queue`. */
  readonly idempotencyKey?: string | undefined;
  /** ID of the task whose handler submitted the matching tasks. */
  readonly parent?: string | undefined;
  /** Submitted at this time or later. */
  readonly from?: Date | undefined;
  /** Submitted before this time. */
  readonly to?: Date | undefined;
  /** Finished at this time or later. */
  readonly finishedFrom?: Date | undefined;
  /** Finished before this time. */
  readonly finishedTo?: Date | undefined;
  /** Selects scheduled tasks by what they wait for. */
  readonly waitingFor?:
    OneOrMore<"delay" | "retry" | "sleep" | "event" | "children" | "dependencies"> | undefined;
  /** The exact ID of a BullMQ or Celery job. */
  readonly jobId?: string | undefined;
  /** The exact name of a BullMQ or Celery job. */
  readonly jobName?: string | undefined;
  /** Matches an id, or searches `data`, `metadata`, `error` and keys for this text. A bulk action matches only whole words. */
  readonly text?: string | undefined;
  /** Searches `error` for this text. */
  readonly error?: string | undefined;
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
 * Rejects empty selectors, for calls in which ignoring one would pick the wrong tasks. A missing value is
 * usually a bug.
 * @throws RefusedError "invalid_field"
 */
export function requireSelectors(
  filter: object,
  emptyRule = "is empty: give at least one field, such as a queue or a status",
): void {
  if (!isObject(filter)) throw invalidField("filter", "must be an object");
  for (const [name, value] of Object.entries(filter) as [string, unknown][]) {
    if (value === undefined || value === null || value === "")
      throw invalidField(name, "is empty, which would match every task: give a value, or omit it");
  }
  if (Object.keys(filter).every((name) => name === "order"))
    throw invalidField("filter", emptyRule);
}

function listOf<Value>(input: OneOrMore<Value> | undefined): Value[] {
  if (input === undefined) return [];
  return Array.isArray(input) ? [...(input as readonly Value[])] : [input as Value];
}
