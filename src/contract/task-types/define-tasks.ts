// Declares an application's task types once for both clients and workers: the data that each handler receives
// and the result that it returns.
import type { AsJson } from "./as-json.js";
import type { InputOf, OutputOf, StandardSchema } from "./standard-schema.js";
import type { TaskOptions } from "../resources/submission.js";
import { rejectUnknownOptions } from "../input/nearest.js";

/**
 * A task type. With schemas, the sender provides their input and the receiver gets their output.
 * Both sides validate.
 */
export interface TaskType<Sent = unknown, Received = Sent, Returned = unknown, Result = Returned> {
  readonly data?: StandardSchema<Sent, Received> | undefined;
  readonly result?: StandardSchema<Returned, Result> | undefined;
  /** Options for submissions that do not set their own. `task()` fills this in. */
  readonly defaults?: TaskOptions | undefined;
}

/** Task types by name. */
export type TaskTypes = Readonly<Record<string, TaskType>>;

export interface TaskSchemas {
  readonly data?: StandardSchema;
  readonly result?: StandardSchema;
}

/** The types inferred from schemas; `unknown` if a schema is omitted. */
type InferTaskType<Schemas extends TaskSchemas> = TaskType<
  Schemas["data"] extends StandardSchema ? InputOf<Schemas["data"]> : unknown,
  Schemas["data"] extends StandardSchema ? OutputOf<Schemas["data"]> : unknown,
  Schemas["result"] extends StandardSchema ? InputOf<Schemas["result"]> : unknown,
  Schemas["result"] extends StandardSchema ? OutputOf<Schemas["result"]> : unknown
>;

const DEFAULTABLE_OPTIONS = Object.keys({
  queue: true,
  priority: true,
  maxAttempts: true,
  backoff: true,
  timeoutMs: true,
  requires: true,
  deadlineMs: true,
  uniqueKey: true,
  keyScope: true,
  retention: true,
  concurrencyKey: true,
  uses: true,
  metadata: true,
  onDead: true,
  onParentFailure: true,
} satisfies Record<keyof TaskOptions, true>);

/** Declares a task type checked only at compile time: `task<{ to: string }>({ queue: "mail" })`. */
export function task<Data = unknown, Result = unknown>(
  defaults?: TaskOptions & { readonly data?: never; readonly result?: never },
): TaskType<Data, AsJson<Data>, Result, AsJson<Result>>;
/** Declares a task type that is also validated at run time, using any Standard Schema library. */
export function task<const Schemas extends TaskSchemas & TaskOptions>(
  definition: Schemas,
): InferTaskType<Schemas>;
export function task(definition: TaskSchemas & TaskOptions = {}): TaskType {
  rejectUnknownOptions("task()", definition, ["data", "result", ...DEFAULTABLE_OPTIONS]);
  const defaults = Object.entries(definition).filter(([name]) =>
    DEFAULTABLE_OPTIONS.includes(name),
  );
  return defaults.length === 0
    ? definition
    : { ...definition, defaults: Object.fromEntries(defaults) };
}

/** Whether the application defines the type, so that its tasks may wait for their first worker. */
export function isDefined(types: TaskTypes | undefined, type: string): boolean {
  return types !== undefined && Object.hasOwn(types, type);
}

/** Fills in omitted options. Anything but an object is returned for validation to reject. */
export function withDefaults<Options>(type: TaskType | undefined, options: Options): Options {
  if (type?.defaults === undefined || typeof options !== "object" || options === null)
    return options;
  const merged = { ...options } as Record<string, unknown>;
  for (const [name, value] of Object.entries(type.defaults)) merged[name] ??= value;
  return merged as Options;
}

/** The task types of an application, to be shared by its clients and its workers. */
export function defineTasks<const Types extends TaskTypes>(types: Types): Types {
  for (const [name, type] of Object.entries(types)) {
    const option = Object.keys(type).find((one) => one !== "data" && one !== "result");
    if (option !== undefined && type.defaults === undefined)
      throw new TypeError(
        `defineTasks(): wrap the options of "${name}" in task(), or ${option} has no effect`,
      );
  }
  return types;
}

type SchemaSide<Schema, Side extends "input" | "output"> =
  NonNullable<Schema> extends StandardSchema
    ? NonNullable<NonNullable<Schema>["~standard"]["types"]>[Side]
    : unknown;

/** The data that a client submits. */
export type DataOf<Type extends TaskType> = SchemaSide<Type["data"], "input">;
/** The data that the handler receives. */
export type HandledDataOf<Type extends TaskType> = SchemaSide<Type["data"], "output">;
/** The value that the handler returns. */
export type ReturnedOf<Type extends TaskType> = SchemaSide<Type["result"], "input">;
/** The result that a client receives. */
export type ResultOf<Type extends TaskType> = SchemaSide<Type["result"], "output">;
