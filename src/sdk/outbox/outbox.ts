// Writes tasks to the outbox table on the caller's transaction. It needs no driver and no mesh.
import { QueueError } from "../../contract/errors.js";
import { checkSubmission } from "../../contract/input/define-task.js";
import { withDefaults } from "../../contract/task-types/define-tasks.js";
import type { DataOf, SubmitOptions, TaskTypes } from "../../contract/task-types/index.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { invalidField, RefusedError } from "../../rpc/calls/client-errors.js";
import { validateOptions, isArray, isObject } from "../../rpc/calls/option-rules.js";
import { serializeTaskData, submissionOf } from "../../rpc/calls/submission.js";
import { createTaskIdGenerator } from "../../rpc/transport/task-ids.js";
import type { Submission } from "../client/submit-many.js";
import { DECLARED_ENTRY } from "./schema.js";
import { MAX_BYTES } from "./table.js";

/** Runs SQL with `$1` parameters on the caller's transaction, as a client of `pg` does. */
export interface Transaction {
  query(text: string, values: string[]): PromiseLike<unknown>;
}

export interface OutboxOptions<Types extends TaskTypes = TaskTypes> {
  /** Task types from `defineTasks`. Default: any type, with any data. */
  readonly tasks?: Types | undefined;
}

/** Writes tasks that exist only if the caller's transaction commits. Created by `createOutbox`. */
export interface Outbox<Types extends TaskTypes = TaskTypes> {
  /**
   * Writes a task and returns its ID. If one of its keys matches an existing task, no task gets that ID.
   *
   * @throws RefusedError "invalid_field", before anything is written; the driver's errors
   */
  submit<Name extends keyof Types & string>(
    transaction: Transaction,
    type: Name,
    data: DataOf<Types[Name]>,
    options?: SubmitOptions,
  ): Promise<string>;
  /** Writes several tasks in one statement, or none if one is invalid. Returns their IDs in order. */
  submitMany(transaction: Transaction, tasks: readonly Submission<Types>[]): Promise<string[]>;
}

// All values are text, so that no driver encodes the JSON a second time.
const INSERT = `INSERT INTO taskmesh_outbox (id, type, data, options)
SELECT id, type, data::json, options::jsonb
FROM json_to_recordset($1::text::json) AS task (id text, type text, data text, options text)`;

/** Returns a writer for the outbox table. It opens no connection. */
export function createOutbox<const Types extends TaskTypes = TaskTypes>(
  options: OutboxOptions<Types> = {},
): Outbox<Types> {
  validateOptions({ tasks: [isObject, "must be the result of defineTasks()"] }, options);
  const newId = createTaskIdGenerator();

  async function rowOf(type: string, value: unknown, submitOptions: SubmitOptions) {
    const declared = Object.hasOwn(options.tasks ?? {}, type) ? options.tasks?.[type] : undefined;
    const resolved = withDefaults(declared, submitOptions);
    const data = await serializeTaskData(value, declared);
    const request = submissionOf(type, data, resolved);
    const id = newId();
    validate(request, id);
    const { traceparent } = request;
    const tracestate = declared
      ? [request.tracestate, DECLARED_ENTRY].filter(Boolean).join()
      : request.tracestate;
    const stored = { ...resolved, traceparent: traceparent || undefined, tracestate };
    return { id, type, data, options: JSON.stringify(stored) };
  }

  return {
    async submit(transaction, type, data, submitOptions = {}) {
      const row = await rowOf(type, data, submitOptions);
      await insert(transaction, [row]);
      return row.id;
    },
    async submitMany(transaction, tasks) {
      if (!isArray(tasks) || !tasks.every(isObject))
        throw invalidField("tasks", "must be an array of objects with type and data");
      const rows = [];
      for (const { type, data, ...submitOptions } of tasks)
        rows.push(await rowOf(type, data, submitOptions));
      await insert(transaction, rows);
      return rows.map(({ id }) => id);
    },
  };
}

/** Applies the mesh's rules now, because the relay would reject the row only after the commit. */
function validate(request: SubmitTaskRequest, id: string): void {
  // The mesh accepts any text in these, but an error from PostgreSQL would abort the caller's transaction.
  for (const field of ["traceparent", "tracestate"] as const) {
    const text = request[field] ?? "";
    if (text.includes("\0") || !text.isWellFormed())
      throw invalidField(field, "must be well-formed Unicode without NUL characters");
  }
  if (Buffer.byteLength(request.data) > MAX_BYTES)
    throw invalidField("data", `must have at most ${MAX_BYTES} bytes as JSON`);
  try {
    checkSubmission({ ...request, id });
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
    throw new RefusedError("invalid_field", error.message, { field: error.field });
  }
}

async function insert(transaction: Transaction, rows: readonly object[]): Promise<void> {
  if (!isObject(transaction) || typeof transaction.query !== "function") {
    const rule =
      "must have a query(text, values) method, as a pg client or fromDrizzle(tx, sql) has";
    throw invalidField("transaction", rule);
  }
  await transaction.query(INSERT, [JSON.stringify(rows)]);
}

/** Adapts a transaction of Drizzle ORM. `sql` is the template tag that `drizzle-orm` exports. */
export function fromDrizzle<Query>(
  transaction: { execute(query: NoInfer<Query>): PromiseLike<unknown> },
  sql: (strings: TemplateStringsArray, ...values: string[]) => Query,
): Transaction {
  return {
    query(text, values) {
      const strings = text.split(/\$\d+/);
      return transaction.execute(sql(Object.assign(strings, { raw: strings }), ...values));
    },
  };
}
