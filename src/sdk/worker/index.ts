// The `taskmesh/worker` entry point.

export type {
  BatchContext,
  Batched,
  BatchHandler,
  BatchOptions,
  BatchTask,
} from "./batch-handler.js";
export { createWorker, type Worker } from "./create-worker.js";
export {
  fakeContext,
  type FakeContext,
  type FakeContextOptions,
  runBatch,
  runHandler,
  type SubmittedChild,
} from "./fake-context.js";
export type { ContextOf, Handler, HandlersOf, TaskOf } from "./handlers.js";
export type { Concurrency } from "./worker-options.js";
export type { ConnectionOptions } from "../client/connection-options.js";
export type { MeshAddress } from "../client/mesh-location.js";
export type { RegistryAddress } from "../client/registry-lookup.js";
export type { Credentials } from "../client/credentials.js";
export type { LogLine } from "./messages.js";
export type { WorkerLog, WorkerOptions } from "./worker-options.js";
export {
  type AbortReason,
  AttemptAborted,
  type AwaitedResult,
  ChildFailedError,
  type ChildrenOptions,
  type ChildTask,
  type EachOptions,
  type EventOptions,
  type FinishedChildren,
  type HandledTask,
  type HandlerContext,
  type InvokeOptions,
  MeshRequestError,
  NonRetryableError,
  RetryAfterError,
  type StepContext,
  type StepOptions,
  StepTimeoutError,
  type TaskLog,
  type TaskResult,
  TaskStoppedError,
  type WorkerMiddleware,
} from "../../worker/attempts/handler.js";
export { workflow, type WorkflowOptions } from "../../worker/attempts/workflow/declaration.js";
export { type ErrorClass, registerErrors } from "../../worker/attempts/workflow/error-classes.js";
export type { HandlerFields } from "../../contract/resources/submission.js";
export * from "../../contract/task-types/index.js";
