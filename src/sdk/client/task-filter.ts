// Which tasks a listing is asked for: by state, type, queue, node, time and text.
import { statusByName } from "../../contract/resources/task.js";
import { type TaskFilter as WireFilter, TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import {
  holdTo,
  isOneOf,
  isText,
  type Rule,
  KEY,
  type Rules,
  TEXT,
  withoutNulls,
} from "../../rpc/calls/option-rules.js";

type OneOrMore<Value> = Value | readonly Value[];

/** A task must match every field that is set. */
export interface TaskFilter {
  readonly status?: OneOrMore<keyof typeof statusByName> | undefined;
  readonly type?: OneOrMore<string> | undefined;
  readonly queue?: OneOrMore<string> | undefined;
  /** Worker of the current or last attempt. */
  readonly worker?: OneOrMore<string> | undefined;
  /** One concurrency key, matched exactly. */
  readonly concurrencyKey?: string | undefined;
  /** Id of the task whose handler submitted them. */
  readonly parent?: string | undefined;
  /** Submitted at this time or later. */
  readonly from?: Date | undefined;
  /** Submitted before this time. */
  readonly to?: Date | undefined;
  /** Matches an id or key exactly, or else searches `data`, `error` and keys for this text. */
  readonly text?: string | undefined;
  /** Searches `error` for this text. */
  readonly error?: string | undefined;
  /** Sort order by submission time. Default: "newest". */
  readonly order?: "newest" | "oldest" | undefined;
}

const ORDERS = { newest: TaskOrder.NEWEST, oldest: TaskOrder.OLDEST } as const;

const isEach = (holds: (value: unknown) => boolean) => (value: unknown) =>
  listOf(value).every(holds);
const NAMES: Rule = [isEach(isText), "must be a string or an array of strings"];
const TIME: Rule = [
  (value) => value instanceof Date && Number.isFinite(value.getTime()),
  "must be a valid Date",
];

const RULES: Rules<TaskFilter> = {
  status: [isEach(isOneOf(statusByName)), `must be one of ${Object.keys(statusByName).join(", ")}`],
  type: NAMES,
  queue: NAMES,
  worker: NAMES,
  concurrencyKey: KEY,
  parent: TEXT,
  from: TIME,
  to: TIME,
  text: TEXT,
  error: TEXT,
  order: [isOneOf(ORDERS), 'must be "newest" or "oldest"'],
};

/** On the wire. @throws RefusedError "invalid_field" */
export function selectionOf(given: TaskFilter): {
  readonly filter: WireFilter;
  readonly order: TaskOrder;
} {
  const filter = withoutNulls(given);
  holdTo(RULES, filter);
  return {
    filter: {
      statuses: listOf(filter.status).map((word) => statusByName[word]),
      types: listOf(filter.type),
      queues: listOf(filter.queue),
      workerIds: listOf(filter.worker),
      concurrencyKey: filter.concurrencyKey,
      parent: filter.parent,
      fromMs: filter.from?.getTime(),
      toMs: filter.to?.getTime(),
      text: filter.text ?? "",
      error: filter.error ?? "",
      errorGroup: "",
      ids: [],
    },
    order: ORDERS[filter.order ?? "newest"],
  };
}

function listOf<Value>(given: OneOrMore<Value> | undefined): Value[] {
  if (given === undefined) return [];
  return Array.isArray(given) ? [...(given as readonly Value[])] : [given as Value];
}
