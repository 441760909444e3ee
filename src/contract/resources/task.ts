// The public fields of a task, its attempts, its log and its dead-letter group.
import {
  AttemptOutcome,
  type AttemptRecord,
  type Backoff,
  BackoffType,
  type ChildCounts,
  type Debounce,
  type ErrorCause,
  ErrorRelation,
  type Job,
  KeyScope,
  OnDependencyFailure,
  type LimitUses,
  type OnParentFailure,
  type Task,
  type TaskDefinition,
  type TaskError,
  type TaskRetention,
  TaskStatus,
  type TaskSuspension,
  type TaskRollback,
} from "../../gen/mesh/v1/task.js";
import type { ListTaskResultsResponse, RelatedResult } from "../../gen/mesh/v1/task_family.js";
import type { ListTaskLogsResponse, TaskLogLine } from "../../gen/mesh/v1/task_log.js";
import type { DeadLetterGroup } from "../../gen/mesh/v1/task_selection.js";
import type { ListTasksResponse } from "../../gen/mesh/v1/task_service.js";
import {
  Codec,
  count,
  definedPayload,
  cursor,
  enumeration,
  flag,
  type JsonOf,
  list,
  literal,
  number,
  payload,
  table,
  taskId,
  text,
  textMap,
  textOrNull,
  texts,
  time,
  type ValueOf,
} from "./fields.js";
import { payloadText } from "../../wire/payload.js";
import type { RetainedTasks } from "../../gen/mesh/v1/queue.js";

/** The task statuses that a filter accepts, by name. */
export const statusByName = {
  scheduled: TaskStatus.SCHEDULED,
  pending: TaskStatus.PENDING,
  running: TaskStatus.RUNNING,
  completed: TaskStatus.COMPLETED,
  failed: TaskStatus.FAILED,
  dead: TaskStatus.DEAD,
  cancelled: TaskStatus.CANCELLED,
} as const;

/** "unknown" is a status from a newer node version. */
export type TaskStatusWord = keyof typeof statusByName | "unknown";

export type AttemptOutcomeWord = (typeof outcomeName)[AttemptOutcome];

/** The public name of each status. */
export const statusName: Readonly<Record<TaskStatus, TaskStatusWord>> = {
  [TaskStatus.UNSPECIFIED]: "pending",
  [TaskStatus.SCHEDULED]: "scheduled",
  [TaskStatus.PENDING]: "pending",
  [TaskStatus.RUNNING]: "running",
  [TaskStatus.COMPLETED]: "completed",
  [TaskStatus.FAILED]: "failed",
  [TaskStatus.DEAD]: "dead",
  [TaskStatus.CANCELLED]: "cancelled",
  [TaskStatus.UNRECOGNIZED]: "unknown",
};

const TERMINAL_STATUSES: readonly TaskStatus[] = [
  TaskStatus.COMPLETED,
  TaskStatus.DEAD,
  TaskStatus.CANCELLED,
];

export const UNFINISHED_STATUSES = [TaskStatus.SCHEDULED, TaskStatus.PENDING, TaskStatus.RUNNING];

/** Whether the status is terminal. Only a retry changes it. */
export function isTerminal(status: TaskStatus): boolean {
  return TERMINAL_STATUSES.includes(status);
}

/** The public name of each attempt outcome. */
export const outcomeName = {
  [AttemptOutcome.UNSPECIFIED]: "unknown",
  [AttemptOutcome.COMPLETED]: "completed",
  [AttemptOutcome.FAILED]: "failed",
  [AttemptOutcome.TIMED_OUT]: "timed_out",
  [AttemptOutcome.LOST]: "lost",
  [AttemptOutcome.HANDED_BACK]: "handed_back",
  [AttemptOutcome.CANCELLED]: "cancelled",
  [AttemptOutcome.LAPSED]: "lapsed",
  [AttemptOutcome.SUSPENDED]: "suspended",
  [AttemptOutcome.UNRECOGNIZED]: "unknown",
} as const;

export const STATUS = enumeration(statusName, Object.keys(statusByName));

const ERROR_CAUSE = table<ErrorCause>()({
  relation: literal("cause", "context", "member")
    .describe("`context` is Python's `__context__`. A `member` belongs to an aggregate or group.")
    .from(({ relation }) => {
      if (relation === ErrorRelation.MEMBER) return "member";
      return relation === ErrorRelation.CONTEXT ? "context" : "cause";
    }),
  depth: count.describe("1 if the task's error wraps it directly.").example(1),
  name: text.example("Error"),
  message: text.example("connect ECONNREFUSED 127.0.0.1:5432"),
  code: text.optional(""),
});

export const RETAINED = table<RetainedTasks>()({
  status: STATUS.example("completed"),
  since: time
    .nullable()
    .describe("Retention has removed no task that finished later. Null if none is retained.")
    .from((retained) => retained.sinceMs),
  maxAgeMs: count.nullable(),
  maxCount: count.example(500_000),
  message: text.describe("Also names the queues whose records are shorter."),
})
  .describe("How far back the records of finished tasks reach.")
  .optional();

export const ERROR = table<TaskError, "stack" | "details">()({
  name: text.example("Error"),
  message: text.example("order 17 is gone"),
  code: text
    .describe("Such as `ECONNREFUSED`.")
    .optional("")
    .from(({ details }) => details?.code),
  causes: list(ERROR_CAUSE)
    .describe("The errors that it wraps, depth first.")
    .optional()
    .from(({ details }) => details?.causes),
});

const BACKOFF = table<Backoff>()({
  type: literal("exponential", "fixed").from(({ type }) =>
    type === BackoffType.FIXED ? "fixed" : "exponential",
  ),
  delayMs: count.example(1_000),
  maxMs: count.example(60_000),
  jitter: number.example(0.2),
});

export const ATTEMPT = table<AttemptRecord, "endedIndex">()({
  attempt: count.example(1),
  workerId: textOrNull.example("n2"),
  fence: count.example(42),
  startedAt: time
    .nullable(0)
    .example(time.sample)
    .from((attempt) => attempt.startedAtMs),
  finishedAt: time
    .nullable()
    .example(time.sample)
    .from((attempt) => attempt.finishedAtMs),
  outcome: enumeration(outcomeName).example("completed"),
  error: textOrNull,
  stack: textOrNull.describe("Set for a failed attempt."),
});

const payloadHidden = literal(true)
  .describe(
    "Set if the caller may not read `data`, `result` and `metadata`, which then hold placeholders.",
  )
  .via<boolean>(() => true)
  .optional(false);

const STOPPED = literal(true)
  .describe(
    "Set if the task is dead because its workflow cannot safely continue. `error` has the remedy.",
  )
  .via<boolean>(() => true)
  .optional(false);

const timeOrNull = time.nullable().example(time.sample);

const SUSPENSION = table<TaskSuspension, "blockingChildren">()({
  sleeps: texts,
  events: texts,
  retries: texts.describe("The steps that wait for their next try.").optional(),
  children: flag,
  descendants: flag.optional(false),
  wakeAt: time.nullable().from((suspension) => suspension.wakeAtMs),
});

const ROLLBACK = table<TaskRollback>()({
  state: literal("active", "failed", "finished")
    .describe("`failed`: the task died before all undos had run, and a retry continues them.")
    .via<string>((state) => state as "active" | "failed" | "finished"),
  status: literal("dead", "cancelled")
    .describe("The task's status once the rollback has finished.")
    .via<TaskStatus>((status) => (status === TaskStatus.DEAD ? "dead" : "cancelled")),
  fence: count.describe("Attempts with a higher fence belong to the rollback.").example(42),
});

const CHILD_COUNTS = table<ChildCounts>()({
  total: count.example(3),
  completed: count.example(2),
  dead: count.example(1),
  cancelled: count.example(0),
});

const DEBOUNCE = table<Debounce>()({
  key: text.example("document-17"),
  delayMs: count.example(2_000),
  maxDelayMs: count.nullable(),
});

const RETENTION = table<TaskRetention>()({
  completedMs: count.nullable(),
  deadMs: count.nullable(),
})
  .describe("Present if the task was submitted with one.")
  .optional();

const USES = new Codec<LimitUses, Readonly<Record<string, number>>>(
  { kind: "map", of: count.shape },
  {},
  ({ items }) => Object.fromEntries(items.map(({ name, amount }) => [name, amount])),
)
  .describe("The amount that each start takes from named limits.")
  .optional();

const KEY_SCOPE = literal("type", "queue", "mesh")
  .describe("Which tasks share its unique or idempotency key.")
  .optional()
  .from(
    ({
      keyScope,
      uniqueKey,
      idempotencyKey,
    }: Pick<Task, "keyScope" | "uniqueKey" | "idempotencyKey">) => {
      if (keyScope !== undefined) return keyScope === KeyScope.QUEUE ? "queue" : "type";
      return uniqueKey === "" && idempotencyKey === "" ? undefined : "mesh";
    },
  );

const ON_DEAD = text
  .describe("The type of the task that is submitted when this one dies.")
  .optional();

/** Why a task is scheduled. */
export const WAIT_REASONS = [
  "delay",
  "retry",
  "sleep",
  "event",
  "children",
  "dependencies",
] as const;
export type WaitReason = (typeof WAIT_REASONS)[number];

const WAITING_FOR = literal(...WAIT_REASONS)
  .describe("Why the task is `scheduled`.")
  .via<string>((reason) => reason as WaitReason)
  .optional();

const JOB_IDENTITY = {
  framework: text.describe("`bullmq` or `celery`.").example("bullmq"),
  id: text.example("21"),
  name: text.example("invoice"),
};

const JOB = table<Job, "exhausted">()({
  ...JOB_IDENTITY,
  data: payload.describe("Without the envelope. For Celery: `args` and `kwargs`."),
});

export const TASK = table<Task, "unopened" | "hasUndos" | "alertFor">()({
  id: taskId,
  type: text.example("process"),
  data: payload.example("Hello World"),
  concurrencyKey: textOrNull,
  queue: text.example("default"),
  priority: count.describe("9 runs first.").example(5),
  status: STATUS.describe(
    "A task that failed and waits for its next attempt is `scheduled`.",
  ).example("completed"),
  attempts: count.example(1),
  maxAttempts: count.example(3),
  createdAt: time.from((task) => task.createdAtMs),
  runAt: time.from((task) => task.runAtMs),
  startedAt: timeOrNull.from((task) => task.startedAtMs),
  finishedAt: timeOrNull.from((task) => task.finishedAtMs),
  workerId: textOrNull.example("n2"),
  fence: count.nullable(0).describe("Log index of the running or last assignment.").example(42),
  result: payload.example({ output: "Processed: Hello World" }),
  error: ERROR.nullable().example(null),
  progress: number.nullable().describe("The latest progress reported by the handler, 0 to 100."),
  progressData: definedPayload
    .describe("The latest progress, if it is not a number from 0 to 100.")
    .optional(),
  history: list(ATTEMPT).describe("The last 20 finished attempts."),
  backoff: BACKOFF.nullable(),
  timeoutMs: count.nullable(0),
  requires: texts,
  idempotencyKey: textOrNull,
  schedule: textOrNull.describe("The schedule that submitted the task."),
  parent: textOrNull.describe("The task whose handler submitted this one."),
  children: CHILD_COUNTS.nullable()
    .describe("Counts of the tasks that its handler submitted.")
    .example(null),
  metadata: textMap.example({ order: "1042" }),
  deadlineAt: time.nullable().from((task) => task.deadlineAtMs),
  uniqueKey: textOrNull,
  after: texts,
  onDependencyFailure: literal("cancel", "run").nullable().from(dependencyPolicy),
  waitsFor: texts
    .describe("Unfinished tasks in `after`, or the earlier task with its debounce key.")
    .from((task) =>
      task.after.length === 0 && task.debounce === undefined ? task.after : task.waitsFor,
    ),
  keyScope: KEY_SCOPE,
  onDead: ON_DEAD,
  onParentFailure: literal("cancel")
    .describe("Set if the task is cancelled when its parent dies or is cancelled.")
    .via<OnParentFailure>(() => "cancel")
    .optional(),
  externalId: text.describe("The ID of the BullMQ or Celery job.").optional(),
  job: JOB.describe("Set for a BullMQ or Celery job.").optional(),
  waitingFor: WAITING_FOR,
  debounce: DEBOUNCE.optional(),
  uses: USES,
  retention: RETENTION,
  suspension: SUSPENSION.describe(
    "Set while the task is suspended. It resumes when any one of these waits is over.",
  ).optional(),
  rollback: ROLLBACK.describe(
    "Set once a failure or cancellation has started the undos of its steps.",
  ).optional(),
  stopped: STOPPED,
  revision: count
    .describe("For `ifRevision`. Set if a pending or scheduled task is read by its ID.")
    .optional(),
  payloadHidden,
  valuesOmitted: literal(true)
    .describe('Set if a list has replaced large `data` or a large `result` with "(omitted)".')
    .via<boolean>(() => true)
    .optional(false),
});

/** A task in a flow, without its payloads. */
export const TREE_TASK = table<Task, keyof Task>()({
  id: taskId,
  type: text.example("process"),
  queue: text.example("default"),
  status: STATUS.example("completed"),
  waitingFor: WAITING_FOR,
  stopped: STOPPED,
  job: table<Job, "exhausted" | "data">()(JOB_IDENTITY).optional(),
  error: ERROR.nullable().example(null),
  parent: textOrNull,
  children: CHILD_COUNTS.nullable().example(null),
});

/** A flow in depth-first order. `omitted` counts the children of a task that are not listed. */
export interface TaskTreeJson {
  readonly tasks: readonly (JsonOf<typeof TREE_TASK> & { depth: number; omitted: number })[];
}

export interface WaitCountsJson {
  readonly waitingFor: Readonly<Record<WaitReason, number>>;
  readonly nextCursor: string | null;
}

/** A job scheduler of BullMQ. */
export interface JobSchedulerJson {
  readonly queue: string;
  readonly id: string;
  readonly name: string;
  readonly cron: string | null;
  readonly everyMs: number | null;
  readonly timeZone: string | null;
  readonly iterations: number;
  readonly nextRunAt: string;
  readonly nextJobId: string;
  /** Its latest finished jobs that have not been removed, newest first. */
  readonly runs: readonly { readonly taskId: string; readonly outcome: string }[];
  readonly failing: boolean;
}

export interface JobSchedulerPage {
  readonly schedulers: readonly JobSchedulerJson[];
  readonly nextCursor: string | null;
}

type SetPerOccurrence =
  "id" | "createdAtMs" | "runAtMs" | "schedule" | "traceparent" | "tracestate";
type NotSchedulable =
  | "idempotencyKey"
  | "after"
  | "debounce"
  | "edited"
  | "queueRetention"
  | "countedByQueue"
  | "matchedId"
  | "onDependencyFailure"
  | "onParentFailure"
  | "boundTo"
  | "parent"
  | "origin"
  | "joinsParent"
  | "adoptsDuplicate"
  | "adoptsWithin"
  | "joinsAncestors"
  | "placement"
  | "keepsResults"
  | "holdsDependencies";

/** The task that a schedule submits. */
export const TASK_TEMPLATE = table<
  TaskDefinition,
  SetPerOccurrence | NotSchedulable | "alert" | "alertFor" | "exclusiveKeys" | "sourceKeys"
>()({
  type: text.example("process"),
  data: payload.example("report").from((task) => payloadText(task.data)),
  payloadHidden,
  backoff: BACKOFF.nullable(),
  queue: text.example("default"),
  priority: count.example(5),
  maxAttempts: count.example(3),
  timeoutMs: count.nullable(0),
  requires: texts,
  deadlineMs: count.nullable(0),
  concurrencyKey: textOrNull,
  uniqueKey: textOrNull,
  keyScope: KEY_SCOPE,
  uses: USES,
  onDead: ON_DEAD,
  retention: RETENTION,
  metadata: textMap,
});

const logFields = new Codec(
  { kind: "map", of: payload.shape },
  {},
  (json: string) => JSON.parse(json) as Readonly<Record<string, unknown>>,
  payload.json,
);

const LOG_LINE = table<TaskLogLine>()({
  at: time.from((line) => line.atMs),
  attempt: count.example(1),
  level: text.example("info"),
  message: text.example("counted"),
  fields: logFields.nullable("").example({ count: 25 }),
});

export const TASK_LOG = table<ListTaskLogsResponse>()({
  lines: list(LOG_LINE),
  nextCursor: cursor,
});

const RELATED_RESULT = table<RelatedResult, "unopened">()({
  id: taskId,
  type: textOrNull.example("process"),
  queue: textOrNull.example("default"),
  status: enumeration<TaskStatus, TaskStatusWord | "gone">({
    ...statusName,
    [TaskStatus.UNSPECIFIED]: "gone",
  }).example("completed"),
  result: payload.example({ output: "Processed: Hello World" }),
  error: ERROR.nullable().example(null),
  payloadHidden,
});

export const TASK_RESULTS = table<ListTaskResultsResponse, "index" | "incomplete">()({
  results: list(RELATED_RESULT),
  children: CHILD_COUNTS.nullable(),
  nextCursor: cursor,
});

export const DEAD_LETTER_GROUP = table<DeadLetterGroup>()({
  id: text.describe("Use as `group` in a query or filter.").example("5d0c2f4e9b1a7c38"),
  type: text.example("process"),
  jobNames: texts
    .describe("For BullMQ jobs, up to 10 of their names.")
    .optional()
    .from(({ jobNames }) => (jobNames.length > 0 ? jobNames : undefined)),
  moreJobNames: flag
    .describe("Present if some members may have other names.")
    .optional()
    .from(({ moreJobNames }) => moreJobNames || undefined),
  count: count.example(12),
  lastTaskId: taskId,
  error: ERROR.describe("What the members have in common. `#` replaces a word that differs.").from(
    (group) => group.error ?? { name: "", message: "", stack: "" },
  ),
  firstDiedAt: time.from((group) => group.firstDiedAtMs),
  lastDiedAt: time.from((group) => group.lastDiedAtMs),
});

export const DEATH_REASON = literal(
  "attempts_exhausted",
  "timed_out",
  "not_retryable",
  "node_lost",
  "deadline_exceeded",
  "stopped",
);

export type DeathReason = ValueOf<typeof DEATH_REASON>;
export type RetainedJson = NonNullable<JsonOf<typeof RETAINED>>;
export type ErrorJson = JsonOf<typeof ERROR>;
export type TaskJson = JsonOf<typeof TASK>;
export type AttemptJson = JsonOf<typeof ATTEMPT>;
export type TaskResultsJson = JsonOf<typeof TASK_RESULTS>;
export type TaskLogJson = JsonOf<typeof TASK_LOG>;
export type DeadLetterJson = TaskJson & { readonly reason: DeathReason };
export type DeadLetterGroupJson = JsonOf<typeof DEAD_LETTER_GROUP>;

function dependencyPolicy({ after, onDependencyFailure }: Task): "cancel" | "run" | undefined {
  if (after.length === 0) return undefined;
  return onDependencyFailure === OnDependencyFailure.RUN ? "run" : "cancel";
}

/** Derives why a task is dead from its last error and its attempts. */
export function deathReason({
  error,
  attempts,
  maxAttempts,
  history,
  job,
  rollback,
  stopped,
}: Pick<
  Task,
  "error" | "attempts" | "maxAttempts" | "history" | "job" | "rollback" | "stopped"
>): DeathReason {
  if (stopped === true) return "stopped";
  if (error?.name === "DeadlineExceeded") return "deadline_exceeded";
  if (error?.name === "NodeLost") return "node_lost";
  if (attempts < maxAttempts && job?.exhausted !== true) return "not_retryable";
  const last = history.findLast(
    ({ fence }) => rollback?.state !== "finished" || fence < rollback.fence,
  );
  return last?.outcome === AttemptOutcome.TIMED_OUT ? "timed_out" : "attempts_exhausted";
}

export function taskJson(task: Task): string {
  return canUseCachedJson(task) ? `${unclosedTaskJson(task)}}` : TASK.json(task);
}

export function deadLetterJson(task: Task): string {
  return `${unclosedTaskJson(task)},"reason":"${deathReason(task)}"}`;
}

/** The JSON members that follow a page of tasks. */
export function pageSuffixJson({ nextCursor, searched, retained }: ListTasksResponse): string {
  const note = retained === undefined ? "" : `,"retained":${RETAINED.json(retained)}`;
  return `"nextCursor":${cursor.json(nextCursor)},"searched":${searched}${note}`;
}

/**
 * The tasks of a batch usually differ only in id, type, data and key, so the JSON of the other fields is
 * cached.
 */
let cachedTail: { readonly task: Task; readonly tail: string } | undefined;

/** A task as JSON text without the closing brace, so that the caller can append members. */
export function unclosedTaskJson(task: Task): string {
  if (!canUseCachedJson(task)) return TASK.json(task).slice(0, -1);
  if (cachedTail === undefined || !hasSameTail(cachedTail.task, task)) {
    const withoutData = { ...task, data: "" };
    const tail = TASK.json(withoutData).slice(headJson(withoutData).length, -1);
    cachedTail = { task: withoutData, tail };
  }
  return headJson(task) + cachedTail.tail;
}

function headJson({ id, type, data, concurrencyKey }: Task): string {
  return `{"id":${text.json(id)},"type":${text.json(type)},"data":${payload.json(data)},"concurrencyKey":${textOrNull.json(concurrencyKey)}`;
}

/**
 * Whether the task has none of the optional fields that rule out the cached JSON. Together with `hasSameTail`, this
 * must cover every field; test/unit/gateway/task-json.test.ts checks it.
 */
function canUseCachedJson(task: Task): boolean {
  return (
    task.revision === undefined &&
    task.finishedAtMs === undefined &&
    task.result === undefined &&
    task.error === undefined &&
    task.progress === undefined &&
    task.progressData === undefined &&
    task.suspension === undefined &&
    task.children === undefined &&
    task.rollback === undefined &&
    task.stopped !== true &&
    task.payloadHidden !== true &&
    task.valuesOmitted !== true &&
    task.idempotencyKey === "" &&
    task.uniqueKey === "" &&
    task.keyScope === undefined &&
    task.onDead === undefined &&
    task.onParentFailure === undefined &&
    task.externalId === undefined &&
    task.job === undefined &&
    task.debounce === undefined &&
    task.uses === undefined &&
    task.retention === undefined &&
    task.history.length === 0 &&
    task.requires.length === 0 &&
    task.after.length === 0 &&
    Object.keys(task.metadata).length === 0
  );
}

function hasSameTail(one: Task, other: Task): boolean {
  return (
    one.createdAtMs === other.createdAtMs &&
    one.runAtMs === other.runAtMs &&
    one.deadlineAtMs === other.deadlineAtMs &&
    one.startedAtMs === other.startedAtMs &&
    one.workerId === other.workerId &&
    one.fence === other.fence &&
    one.status === other.status &&
    one.waitingFor === other.waitingFor &&
    one.attempts === other.attempts &&
    one.maxAttempts === other.maxAttempts &&
    one.priority === other.priority &&
    one.timeoutMs === other.timeoutMs &&
    one.queue === other.queue &&
    one.schedule === other.schedule &&
    one.parent === other.parent &&
    isSameBackoff(one.backoff, other.backoff)
  );
}

export function isSameBackoff(one: Backoff | undefined, other: Backoff | undefined): boolean {
  return (
    one?.type === other?.type &&
    one?.delayMs === other?.delayMs &&
    one?.maxMs === other?.maxMs &&
    one?.jitter === other?.jitter
  );
}
