// The `taskmesh/client` entry point.
import { shareErrorIdentity } from "../../contract/error-identity.js";
import {
  RefusedError,
  TaskFailedError,
  TaskmeshError,
  UnavailableError,
} from "../../rpc/calls/client-errors.js";

shareErrorIdentity({ RefusedError, TaskFailedError, TaskmeshError, UnavailableError });

export { connect, createClient, type ConnectOptions } from "./connect.js";
export type { ConnectionOptions } from "./connection-options.js";
export type { MeshAddress } from "./mesh-location.js";
export type { Credentials } from "./credentials.js";
export type {
  CancelOptions,
  Client,
  Resolution,
  RetryOptions,
  SendEventOptions,
  StepFailure,
  Step,
  TaskEdit,
} from "./client.js";
export type {
  AtomicSubmission,
  Submission,
  SubmissionOutcome,
  SubmitManyOptions,
} from "./submit-many.js";
export type { ClientMiddleware, OutgoingTask } from "./task-submitter.js";
export type {
  BulkCancelOptions,
  BulkOptions,
  BulkPreview,
  BulkRetryOptions,
  PreviewOptions,
  TaskSelection,
} from "./bulk-actions.js";
export type { BulkEffect, BulkResult, Preview, SkipReason } from "../../contract/bulk-preview.js";
export type { Difference } from "../../contract/resources/duplicates.js";
export {
  type ErrorCode,
  RefusedError,
  TaskFailedError,
  TaskmeshError,
  UnavailableError,
} from "../../rpc/calls/client-errors.js";
export type { CallOptions } from "./open-calls.js";
export type {
  PerKeyLimits,
  Queue,
  QueueCounts,
  QueueLimits,
  QueueRetention,
  Queues,
} from "./queues.js";
export type {
  Key,
  KeyLimits,
  KeyOptions,
  Keys,
  KeySettings,
  Limit,
  Limits,
  LimitSettings,
} from "./limits.js";
export type {
  PutOptions,
  Schedule,
  ScheduledTask,
  ScheduleOptions,
  Schedules,
  SyncOptions,
  SyncResult,
} from "./schedules.js";
export type { Attempt, Task, TaskStatus } from "../../contract/task-types/task.js";
export type { FinishedAttempt, TaskChange, TaskChanges, WatchFilter } from "./task-changes.js";
export type { TaskFilter } from "./task-filter.js";
export type { StreamItem } from "../../contract/resources/stream-item.js";
export type { StreamOptions } from "./task-stream.js";
export type { TaskHandle } from "./task-handle.js";
export * from "../../contract/task-types/index.js";
