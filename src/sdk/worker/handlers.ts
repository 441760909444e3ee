// The handlers of an application, with the types and schemas that it has declared for its tasks.
import { checkValue } from "../../contract/task-types/standard-schema.js";
import type {
  HandledDataOf,
  ReturnedOf,
  TaskTypes,
} from "../../contract/task-types/define-tasks.js";
import {
  type HandledTask,
  type HandlerContext,
  NonRetryableError,
  type TaskHandler,
} from "../../worker/attempts/handler.js";

/** The task as its handler sees it. */
export interface TaskOf<Data> extends HandledTask {
  /** The submitted data, parsed by the type's schema if it has one. */
  readonly data: Data;
}

/**
 * Runs one attempt. The return value is the task's result and must be JSON-serializable.
 * Throwing fails the attempt, which is retried unless the error is a `NonRetryableError`. A task
 * may run again if its worker is lost, so handlers should be idempotent.
 */
export type Handler<Data = unknown, Returned = unknown> = (
  task: TaskOf<Data>,
  context: HandlerContext,
) => Returned | Promise<Returned>;

/** A handler for each task type that this process runs. */
export type HandlersOf<Types extends TaskTypes> = {
  readonly [Name in keyof Types]?: Handler<HandledDataOf<Types[Name]>, ReturnedOf<Types[Name]>>;
};

/** The handlers as they are run: data and result are held to the schemas of their types. */
export function checkedHandlers<Types extends TaskTypes>(
  handlers: HandlersOf<Types>,
  tasks: Types | undefined,
): ReadonlyMap<string, TaskHandler> {
  const checked = new Map<string, TaskHandler>();
  for (const [type, handler] of Object.entries(handlers)) {
    if (typeof handler !== "function") {
      throw new TypeError(`handlers.${type} must be a function`);
    }
    if (tasks !== undefined && !Object.hasOwn(tasks, type)) {
      throw new TypeError(`handlers.${type} is not defined in tasks`);
    }
    checked.set(type, withSchemas(handler, tasks?.[type]));
  }
  if (checked.size === 0) throw new TypeError("handlers must have at least one type");
  return checked;
}

function withSchemas(handler: Handler, type: TaskTypes[string] | undefined): TaskHandler {
  const { data: dataSchema, result: resultSchema } = type ?? {};
  if (dataSchema === undefined && resultSchema === undefined) return handler;
  return async (task, context) => {
    const data = dataSchema === undefined ? task.data : await held("data", dataSchema, task.data);
    const result = await handler({ ...task, data }, context);
    // Whoever waits for the result makes of it what the schema says.
    if (resultSchema !== undefined) await held("result", resultSchema, result);
    return result;
  };
}

/** @throws NonRetryableError: another attempt has the same data */
async function held(
  name: string,
  schema: Parameters<typeof checkValue>[0],
  value: unknown,
): Promise<unknown> {
  const checked = await checkValue(schema, value);
  if (checked.kind === "value") return checked.value;
  const path = checked.path === "" ? name : `${name}.${checked.path}`;
  throw new NonRetryableError(`${path}: ${checked.message}`);
}
