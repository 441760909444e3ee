// The exports of this module for `taskmesh/client` and `taskmesh/worker`.

export type { AsJson } from "./as-json.js";
export {
  type DataOf,
  defineTasks,
  type HandledDataOf,
  type ResultOf,
  type ReturnedOf,
  task,
  type TaskSchemas,
  type TaskType,
  type TaskTypes,
} from "./define-tasks.js";
export type {
  Backoff,
  ChildOptions,
  DeadTask,
  Debounce,
  Retention,
  SubmitOptions,
  TaskOptions,
} from "../resources/submission.js";
export type {
  InputOf,
  OutputOf,
  SchemaIssue,
  StandardSchema,
  ValidationResult,
} from "./standard-schema.js";
