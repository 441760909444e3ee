// Types an application's handlers and wraps them with the schemas declared for their tasks.
import { stringifyField } from "../../contract/input/json-text.js";
import { describeThrown } from "../../worker/attempts/outcome.js";
import { checkValue, type StandardSchema } from "../../contract/task-types/standard-schema.js";
import {
  type DataOf,
  type HandledDataOf,
  isDefined,
  type ResultOf,
  type ReturnedOf,
  type TaskTypes,
  withDefaults,
} from "../../contract/task-types/define-tasks.js";
import type { ChildOptions } from "../../contract/task-types/index.js";
import { FALLBACK_TYPE } from "../../contract/worker-protocol.js";
import { isObject } from "../../rpc/calls/option-rules.js";
import {
  type ChildTask,
  type HandledTask,
  type HandlerContext,
  type InvokeOptions,
  NonRetryableError,
  type TaskHandler,
} from "../../worker/attempts/handler.js";
import {
  type Declarable,
  DECLARE,
  workflow,
  workflowOptionsOf,
} from "../../worker/attempts/workflow/declaration.js";
import type { BatchType } from "../../gen/mesh/v1/batch.js";
import { type Batched, type BatchHandler, batchTypeOf } from "./batch-handler.js";

/** The task as its handler sees it. */
export interface TaskOf<Data> extends HandledTask {
  /** The submitted data, parsed by the type's schema if it has one. */
  readonly data: Data;
}

/**
 * `true` if one insertion, deletion, substitution or swap turns `A` into `B`; otherwise `never`.
 * Names that differ only in their last character, such as `sync1` and `sync2`, are not typos.
 */
type IsTypo<A, B> = [A, B] extends [`${infer HeadA}${infer RestA}`, `${infer HeadB}${infer RestB}`]
  ? HeadA extends HeadB
    ? IsTypo<RestA, RestB>
    : A extends
          | `${HeadA}${Exclude<RestB, "">}`
          | `${HeadA}${HeadB}${RestB}`
          | RestB
          | (RestB extends `${HeadA}${infer Rest}` ? `${HeadA}${HeadB}${Rest}` : never)
      ? true
      : never
  : never;

/** The declared names of which `Name` is a misspelling. */
type Intended<Name, Declared> = Declared extends string
  ? true extends IsTypo<Name, Declared>
    ? Declared
    : never
  : never;

/** Undeclared names are valid, because other workers may handle them. Misspelled names are not. */
type ChildName<Name, Declared> = Name extends Declared
  ? Name
  : [Intended<Name, Declared>] extends [never]
    ? Name
    : Intended<Name, Declared>;

type ChildData<Types extends TaskTypes, Name, Data> = Name extends keyof Types
  ? unknown extends Data
    ? Data
    : DataOf<Types[Name]>
  : unknown;

/** A handler's context, with `submit` and `invoke` checked against the declared task types. */
export interface ContextOf<Types extends TaskTypes> extends Omit<
  HandlerContext,
  "submit" | "invoke"
> {
  /** See {@link HandlerContext.invoke}. */
  readonly invoke: {
    <Name extends keyof Types & string>(
      type: Name,
      data: DataOf<Types[Name]>,
      options?: InvokeOptions<ResultOf<Types[Name]>>,
    ): Promise<ResultOf<Types[Name]>>;
    <Name extends string, Data>(
      type: ChildName<Name, keyof Types>,
      data?: ChildData<Types, Name, Data>,
      options?: InvokeOptions,
    ): Promise<unknown>;
  };
  /** See {@link HandlerContext.submit}. */
  readonly submit: {
    <Name extends keyof Types & string>(
      type: Name,
      data: DataOf<Types[Name]>,
      options?: ChildOptions,
    ): Promise<ChildTask>;
    <Name extends string, Data>(
      type: ChildName<Name, keyof Types>,
      data?: ChildData<Types, Name, Data>,
      options?: ChildOptions,
    ): Promise<ChildTask>;
  };
}

/**
 * Runs one attempt. The return value is the task's result and must be JSON-serializable.
 * Throwing fails the attempt, which is retried unless the error is a `NonRetryableError`. A task
 * may run again if its worker is lost, so handlers should be idempotent.
 */
export type Handler<Data = unknown, Returned = unknown, Context = HandlerContext> = (
  task: TaskOf<Data>,
  context: Context,
) => Returned | Promise<Returned>;

/** A handler for each task type that this process runs. */
export type HandlersOf<Types extends TaskTypes> = {
  readonly [Name in keyof Types]?:
    | Handler<
        HandledDataOf<Types[Name]>,
        ReturnedOf<Types[Name]>,
        string extends keyof Types ? HandlerContext : ContextOf<Types>
      >
    | (Name extends "*" ? never : Batched<HandledDataOf<Types[Name]>, ReturnedOf<Types[Name]>>);
};

/** The handler for every type that has none of its own. */
export interface FallbackHandler<Types extends TaskTypes> {
  readonly "*"?: Handler<
    unknown,
    unknown,
    string extends keyof Types ? HandlerContext : ContextOf<Types>
  >;
}

export interface WrappedBatch {
  readonly batchType: BatchType;
  readonly handler: BatchHandler;
  /** Adds the type's schemas to the handler of a single task. */
  readonly withSchemas: (handler: TaskHandler) => TaskHandler;
}

export type WrappedHandler = TaskHandler | WrappedBatch;

/** Wraps the handlers to validate data and results against the schemas of their types. */
export function wrapHandlers<Types extends TaskTypes>(
  handlers: HandlersOf<Types>,
  tasks: Types | undefined,
): ReadonlyMap<string, WrappedHandler> {
  if (!isObject(handlers))
    throw new TypeError("handlers must be an object with a function for each type");
  const checked = new Map<string, WrappedHandler>();
  for (const [type, handler] of Object.entries(handlers) as [string, Handler | Batched][]) {
    checked.set(type, wrapHandler(type, handler, tasks));
    if (type !== FALLBACK_TYPE && tasks !== undefined && !Object.hasOwn(tasks, type))
      throw new TypeError(`handlers.${type} is not defined in tasks`);
  }
  if (checked.size === 0) throw new TypeError("handlers must have at least one type");
  return checked;
}

function wrapHandler(
  type: string,
  handler: Handler | Batched,
  tasks: TaskTypes | undefined,
): WrappedHandler {
  if (typeof handler !== "function") {
    return {
      batchType: batchTypeOf(type, handler),
      handler: handler.handler,
      withSchemas: (inner) => withSchemas(inner, tasks?.[type]),
    };
  }
  const validating =
    type === FALLBACK_TYPE
      ? withSchemasOfTask(handler, tasks)
      : withSchemas(handler, tasks?.[type]);
  return declareLike(handler, withChildDefinitions(validating, tasks));
}

function declareLike(handler: TaskHandler, wrapper: TaskHandler): TaskHandler {
  const options = workflowOptionsOf(handler);
  return options === undefined ? wrapper : workflow(wrapper, options);
}

function withChildDefinitions(handler: TaskHandler, tasks: TaskTypes | undefined): TaskHandler {
  if (tasks === undefined) return handler;
  const resolve = (
    type: string,
    options: ChildOptions = {},
  ): ChildOptions & { isDefined?: true } =>
    isDefined(tasks, type) && isObject(options)
      ? { ...withDefaults(tasks[type], options), isDefined: true }
      : options;
  return (task, context) => {
    const { submit: originalSubmit, invoke: originalInvoke } = context;
    const submit: HandlerContext["submit"] = (type, data, options) =>
      originalSubmit(type, data, resolve(type, options));
    const invoke: HandlerContext["invoke"] = (type, data, options) => {
      const schema = isDefined(tasks, type) ? tasks[type]?.result : undefined;
      if (!schema) return originalInvoke(type, data, resolve(type, options));
      const parse = (result: unknown): Promise<unknown> => validate("result", schema, result);
      const undo = options?.undo;
      const parsing: InvokeOptions | undefined =
        typeof undo === "function"
          ? { ...options, undo: async (result, step) => undo(await parse(result), step) }
          : options;
      return originalInvoke(type, data, resolve(type, parsing)).then(parse);
    };
    // Each attempt has its own context. A copy would read `signal`, which is created lazily.
    return handler(task, Object.assign(context, { submit, invoke }));
  };
}

function withSchemasOfTask(handler: Handler, tasks: TaskTypes = {}): TaskHandler {
  const byType = new Map(
    Object.entries(tasks).map(([name, type]) => [name, withSchemas(handler, type)]),
  );
  return (task, context) => (byType.get(task.type) ?? handler)(task, context);
}

function withSchemas(handler: Handler, type: TaskTypes[string] | undefined): TaskHandler {
  const { data: dataSchema, result: resultSchema } = type ?? {};
  if (dataSchema === undefined && resultSchema === undefined) return handler;
  return async (task, context) => {
    const data =
      dataSchema === undefined ? task.data : await validate("data", dataSchema, task.data);
    // A schema may do I/O, which must not count as the handler's.
    void (context as Declarable)[DECLARE]?.();
    const result = await handler({ ...task, data }, context);
    // Only validate here. The client that reads the result applies the schema's transforms.
    if (resultSchema !== undefined) await validateResult(resultSchema, result);
    return result;
  };
}

/**
 * Validates the JSON form, which the client will read.
 * @throws NonRetryableError, because the handler has done its work, and a retry would return the same
 */
async function validateResult(schema: StandardSchema, result: unknown): Promise<void> {
  try {
    const text = stringifyField("result", result);
    await validate("result", schema, text === undefined ? undefined : JSON.parse(text));
  } catch (cause) {
    throw new NonRetryableError(describeThrown(cause), { cause });
  }
}

/** @throws TypeError, which is retried, because a worker with a newer schema may accept the value */
async function validate(name: string, schema: StandardSchema, value: unknown): Promise<unknown> {
  const checked = await checkValue(schema, value);
  if (checked.kind === "value") return checked.value;
  const path = checked.path === "" ? name : `${name}.${checked.path}`;
  throw new TypeError(`${path}: ${checked.message}`);
}
