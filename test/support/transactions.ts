// Builds transactions and queries from the fields that a test cares about.
import { type Query, TaskRange, VariableRange } from "../../src/gen/mesh/v1/query.js";
import { SubmitTaskRequest } from "../../src/gen/mesh/v1/task_service.js";
import {
  type AttemptEnd,
  type Change,
  type Condition,
  EachChange,
  EditChange,
  IncrementChange,
  NoticeChange,
  Parentage,
  Park,
  type Placement,
  SetChange,
  SubmitChange,
  TaskCondition,
  TaskRef,
  type Transaction,
  TrimChange,
  type VariableRef,
  VariableTest,
} from "../../src/gen/mesh/v1/transaction.js";

/** A task's ID, or the fields of a reference. */
export type TaskLike = string | Partial<TaskRef>;
/** The key of a variable of the transaction's queue, or the fields of a reference. */
export type VariableLike = string | Partial<VariableRef>;

function withDefaults<T>(codec: { decode(bytes: Uint8Array): T }, fields: Partial<T>): T {
  return { ...codec.decode(new Uint8Array()), ...fields };
}

/** A valid task ID that ends with this number. */
export function idOf(n: number): string {
  return `01K${String(n).padStart(23, "0")}`;
}

export function taskRef(task: TaskLike): TaskRef {
  return withDefaults(TaskRef, typeof task === "string" ? { id: task } : task);
}

function variableRef(variable: VariableLike): VariableRef {
  const fields = typeof variable === "string" ? { key: variable } : variable;
  return { queue: "", owner: undefined, key: "", ...fields };
}

export function transaction(
  queue: string,
  changes: Change[],
  fields: Partial<Transaction> = {},
): Transaction {
  return { queue, conditions: [], attempt: undefined, changes, ordered: false, ...fields };
}

export function ending(
  taskId: string,
  fence: number,
  outcome?: AttemptEnd["outcome"],
): Pick<Transaction, "attempt"> {
  return { attempt: { taskId, fence, startedAtMs: 0, outcome } };
}

export const outcomes = {
  completed: (value: string) => ({ $case: "completed", value }) as const,
  dead: (message: string) =>
    ({ $case: "dead", value: { name: "Error", message, stack: message } }) as const,
  failed: (message: string) => ({ ...outcomes.dead(message), $case: "failed" }) as const,
};

export const conditions = {
  task: (task: TaskLike, fields: Partial<TaskCondition> = {}): Condition => ({
    negated: false,
    kind: { $case: "task", value: withDefaults(TaskCondition, { task: taskRef(task), ...fields }) },
  }),
  variable: (variable: VariableLike, fields: Partial<VariableTest> = {}): Condition => {
    const value = withDefaults(VariableTest, { variable: variableRef(variable), ...fields });
    return { negated: false, kind: { $case: "variable", value } };
  },
  anyTask: (...states: TaskRef["states"]): Condition => ({
    negated: false,
    kind: { $case: "anyTask", value: { states } },
  }),
  not: (condition: Condition): Condition => ({ ...condition, negated: true }),
};

export const placements = {
  front: { kind: { $case: "front", value: true } } as Placement,
  back: { kind: { $case: "front", value: false } } as Placement,
  release: { kind: { $case: "release", value: true } } as Placement,
  sorted: (value: string): Placement => ({ kind: { $case: "sortKey", value } }),
  at: (value: number): Placement => ({ kind: { $case: "runAtMs", value } }),
  finished: (atMs: number, $case: "completed" | "dead", value: string): Placement => ({
    kind: { $case: "finished", value: { atMs, outcome: { $case, value } } },
  }),
  park: (fields: Partial<Park> = {}): Placement => ({
    kind: { $case: "park", value: withDefaults(Park, fields) },
  }),
};

/** The child's outcome goes to the parent's variable `result/<external ID>` or `error/<external ID>`. */
export function childOf(parent: TaskLike, fields: Partial<Parentage> = {}): Parentage {
  const keys = { resultKey: "result/\u0001", errorKey: "error/\u0001" };
  return withDefaults(Parentage, { parent: taskRef(parent), ...keys, ...fields });
}

export const changes = {
  branch: (tests: Condition[], list: Change[], exits = false): Change => ({
    kind: { $case: "branch", value: { conditions: tests, changes: list, exits } },
  }),
  each: (fields: Partial<EachChange>, list: Change[]): Change => {
    const value = withDefaults(EachChange, {
      limit: 100,
      type: "manual",
      changes: list,
      ...fields,
    });
    return { kind: { $case: "each", value } };
  },
  submit: (fields: Partial<SubmitTaskRequest>, listing: Partial<SubmitChange> = {}): Change => {
    const defaults = { type: "manual", data: "1", acceptsUnknownType: true };
    const value = withDefaults(SubmitTaskRequest, { ...defaults, ...fields });
    const task = { $case: "request", value } as const;
    return { kind: { $case: "submit", value: withDefaults(SubmitChange, { task, ...listing }) } };
  },
  /** Submits the task `idOf(n)` with the external ID `n`. */
  list: (n: number, listing: Partial<SubmitChange> = {}, fields: Partial<SubmitTaskRequest> = {}) =>
    changes.submit({ id: idOf(n), ...fields }, { externalId: String(n), ...listing }),
  edit: (task: TaskLike, fields: Partial<EditChange>): Change => ({
    kind: { $case: "edit", value: withDefaults(EditChange, { task: taskRef(task), ...fields }) },
  }),
  cancel: (task: TaskLike): Change => ({ kind: { $case: "cancel", value: taskRef(task) } }),
  delete: (task: TaskLike, cascades = false): Change => ({
    kind: { $case: "delete", value: { task: taskRef(task), cascades } },
  }),
  trim: (fields: Partial<TrimChange>): Change => ({
    kind: { $case: "trim", value: withDefaults(TrimChange, { limit: 100, ...fields }) },
  }),
  /** Writes text, a counter or a link, or deletes the variable. */
  set: (variable: VariableLike, to?: string | number | TaskRef, fields?: Partial<SetChange>) => {
    let value: SetChange["value"];
    if (typeof to === "string") value = { $case: "text", value: to };
    else if (typeof to === "number") value = { $case: "counter", value: to };
    else if (to !== undefined) value = { $case: "link", value: to };
    const set = withDefaults(SetChange, { variable: variableRef(variable), value, ...fields });
    return { kind: { $case: "set", value: set } } satisfies Change as Change;
  },
  increment: (key: string, fields: Partial<IncrementChange> = {}): Change => ({
    kind: { $case: "increment", value: withDefaults(IncrementChange, { key, ...fields }) },
  }),
  publish: (text: string, fields: Partial<NoticeChange> = {}): Change => ({
    kind: { $case: "publish", value: withDefaults(NoticeChange, { text, ...fields }) },
  }),
  reportTask: (task: TaskLike, tag = 0): Change => ({
    kind: { $case: "report", value: { tag, task: taskRef(task), variable: undefined } },
  }),
  reportVariable: (variable: VariableLike, tag = 0): Change => ({
    kind: { $case: "report", value: { tag, task: undefined, variable: variableRef(variable) } },
  }),
};

export const queries = {
  task: (task: TaskLike): Query => ({ kind: { $case: "task", value: taskRef(task) } }),
  range: (fields: Partial<TaskRange>): Query => ({
    kind: { $case: "range", value: withDefaults(TaskRange, { end: -1, limit: 1_000, ...fields }) },
  }),
  variables: (fields: Partial<VariableRange> = {}): Query => {
    const value = withDefaults(VariableRange, { isPrefix: true, limit: 1_000, ...fields });
    return { kind: { $case: "variables", value } };
  },
};
