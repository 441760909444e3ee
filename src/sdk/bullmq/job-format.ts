// How a BullMQ job is stored. The task's data is an envelope that holds the job's initial fields. Later changes
// are stored as variables of the task, because a running task cannot be edited.
import type { JobJson, JobProgress, JobsOptions, JobState, ParentKeys } from "bullmq";
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import type { QueueRetention } from "../../gen/mesh/v1/queue.js";
import { AttemptOutcome, KeyScope, type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { unsupported } from "./errors.js";
import { keyOf, taskTypeOf } from "./names.js";
import { taskRetentionOf } from "./queue-settings.js";

const DAY_MS = 86_400_000;
/** A waiting parent is scheduled this far ahead. It is rescheduled when its last child is resolved. */
export const PARENT_DELAY_MS = 3_650 * DAY_MS;
/** A longer delay could not be distinguished from that of a waiting parent. */
const MAX_DELAY_MS = PARENT_DELAY_MS - 365 * DAY_MS;
/** The default worker name. */
export const UNNAMED_WORKER = "bullmq";

const TEXT_RESULT_PREFIX = '{"bullmq:json":';
const EMPTY_SUBMISSION = SubmitTaskRequest.decode(new Uint8Array());

export interface Parent extends ParentKeys {
  readonly id: string;
  readonly taskId: string;
}

/** The counters of a job, as of the end of one attempt. */
export interface Attempts {
  readonly made: number;
  readonly started: number;
  readonly fence: number;
  readonly failedReason?: string | undefined;
  /** JSON text. */
  readonly stacktrace?: string | undefined;
  /** The telemetry context for the next attempt. */
  readonly trace?: string | undefined;
  /** The state that the attempt moved the job to. Events are derived from it. */
  readonly next?: "delayed" | "waiting-children" | undefined;
  readonly dueAtMs?: number | undefined;
}

export interface Envelope {
  readonly id: string;
  readonly name: string;
  readonly opts: JobsOptions;
  readonly timestamp: number;
  readonly parent?: Parent | undefined;
  readonly scheduler?: string | undefined;
  /** The job was added as the parent of a flow. */
  readonly hasChildren?: true | undefined;
  /** The task has variables, so a worker must read them even before the first attempt. */
  readonly hasChanges?: true | undefined;
  /** The counters of an earlier task of the same job. */
  readonly attempts?: Attempts | undefined;
}

/** Each field is a variable with the prefix "job/". */
export interface JobChanges {
  data?: unknown;
  progress?: JobProgress;
  attempts?: Attempts;
  delay?: number;
  priority?: number;
  /** Null once the job is detached. */
  parent?: Parent | null;
  /** Why the job's next attempt fails without being processed. */
  failure?: string;
  /** The job does not wait for its remaining children. */
  continues?: true;
}

type TaskState = Pick<
  Task,
  | "id"
  | "status"
  | "fence"
  | "history"
  | "workerId"
  | "startedAtMs"
  | "finishedAtMs"
  | "result"
  | "error"
>;

export interface StoredJob<State extends TaskState = Task> {
  readonly task: State;
  readonly envelope: Envelope;
  /** JSON text. */
  readonly data: string;
  readonly changes: JobChanges;
}

export type AnyJob = StoredJob<TaskState>;

/**
 * @param asText stores the data as a string. Unlike BullMQ, the mesh rejects JSON that other languages would
 *   misread, such as an integer above 2^53.
 */
export function encodeEnvelope(envelope: Envelope, data: string, asText = false): string {
  const head = JSON.stringify(envelope).slice(0, -1);
  return asText ? `${head},"json":${JSON.stringify(data)}}` : `${head},"data":${data}}`;
}

/** Another client may omit fields, which get their defaults, or send the data without an envelope. */
export function decodeEnvelope(
  taskId: string,
  text: string,
  createdAtMs: number,
): Pick<StoredJob, "envelope" | "data"> {
  const parsed = JSON.parse(text || "null") as Partial<
    Envelope & { data: unknown; json: string }
  > | null;
  const isEnvelope =
    typeof parsed === "object" && parsed !== null && ("data" in parsed || "json" in parsed);
  const { data, json, ...fields } = isEnvelope ? parsed : { data: parsed ?? {}, json: undefined };
  return {
    envelope: { id: taskId, name: "", opts: {}, timestamp: createdAtMs, ...fields },
    data: json ?? JSON.stringify(data),
  };
}

/** Stores a result as a string if the mesh would reject its JSON, for the same reason as the data. */
export function encodeResult(json: string): string {
  const isPlain = !json.startsWith(TEXT_RESULT_PREFIX) && jsonFaultOf(json) === undefined;
  return isPlain ? json : `${TEXT_RESULT_PREFIX}${JSON.stringify(json)}}`;
}

/** Returns the task's result as JSON text. */
export function resultOf({ result = "null" }: Pick<Task, "result">): string {
  if (!result.startsWith(TEXT_RESULT_PREFIX)) return result;
  return JSON.parse(result.slice(TEXT_RESULT_PREFIX.length, -1)) as string;
}

export function jobKeyOf(jobId: string): string {
  return `bullmq:${keyOf(jobId)}`;
}

/**
 * Converts a job's priority to a mesh priority. A job without a priority runs first.
 * @param map see `BackendOptions.priority`
 */
export function meshPriorityOf(priority = 0, map?: (priority: number) => number): number {
  if (priority === 0) return MAX_PRIORITY;
  const level = map === undefined ? priority : map(priority);
  if (Number.isInteger(level) && level >= 1 && level <= MAX_PRIORITY) return MAX_PRIORITY - level;
  throw map === undefined
    ? unsupported(
        `priority ${priority}`,
        "use 1 to 9, or map your priorities to them with the backend's priority option",
      )
    : new TypeError(
        `the priority option must return 1 to 9, but returned ${level} for ${priority}`,
      );
}

export function checkedDelay(delayMs: number): number {
  if (delayMs >= MAX_DELAY_MS)
    throw unsupported("a delay of nine years or more", "use a shorter one");
  return Math.max(0, Math.ceil(delayMs) || 0);
}

export interface Placement {
  readonly taskId: string;
  readonly meshQueue: string;
  readonly priority: number;
  /** When a delayed job is due. An absolute time preserves the order of jobs that are due together. */
  readonly runAtMs: number | undefined;
  /** The job is found by a unique key, because its task ID cannot be derived from its job ID. */
  readonly isKeyed: boolean;
  readonly queueRetention: QueueRetention;
}

/**
 * Builds the submission for a job. BullMQ decides each retry, so the mesh's attempts and backoff are used only
 * for display in the dashboard.
 */
export function submissionOf(
  envelope: Envelope,
  data: string,
  placement: Placement,
): SubmitTaskRequest {
  const { opts } = envelope;
  return {
    ...EMPTY_SUBMISSION,
    id: placement.taskId,
    type: taskTypeOf(placement.meshQueue),
    queue: placement.meshQueue,
    data: encodeEnvelope(envelope, data),
    priority: placement.priority,
    ...(envelope.hasChildren === true
      ? { delayMs: PARENT_DELAY_MS }
      : { runAtMs: placement.runAtMs }),
    maxAttempts: Math.min(
      Math.max(1, Math.ceil(opts.attempts ?? 1) || 1),
      SUBMISSION_LIMITS.attempts,
    ),
    retention: taskRetentionOf(opts, placement.queueRetention),
    acceptsUnknownType: true,
    ...(placement.isKeyed && {
      uniqueKey: jobKeyOf(envelope.id),
      keyScope: KeyScope.QUEUE,
      matchesFinished: true,
    }),
  };
}

export function isFinished({ status }: Pick<Task, "status">): boolean {
  return status === TaskStatus.COMPLETED || status === TaskStatus.DEAD;
}

/**
 * Whether BullMQ considers the job removed. The mesh retains its task briefly, so that events can be read from
 * it.
 */
export function isRemoved({ status, retention }: Task): boolean {
  if (status === TaskStatus.COMPLETED) return retention?.completedMs === 0;
  return status === TaskStatus.CANCELLED || (status === TaskStatus.DEAD && retention?.deadMs === 0);
}

export function stateOf(task: Task): JobState {
  switch (task.status) {
    case TaskStatus.COMPLETED:
      return "completed";
    case TaskStatus.RUNNING:
      return "active";
    case TaskStatus.PENDING:
      return task.priority === MAX_PRIORITY ? "waiting" : "prioritized";
    case TaskStatus.SCHEDULED:
    case TaskStatus.FAILED:
      return task.runAtMs - task.createdAtMs > MAX_DELAY_MS ? "waiting-children" : "delayed";
    default:
      return "failed";
  }
}

export function parentOf({ envelope, changes }: AnyJob): Parent | undefined {
  return changes.parent === undefined ? envelope.parent : (changes.parent ?? undefined);
}

/** Whether the job is the parent of a flow and no failed child has ended its wait. */
export function mustWaitForChildren({ envelope, changes }: AnyJob): boolean {
  return (
    envelope.hasChildren === true && changes.failure === undefined && changes.continues !== true
  );
}

export function countStalls({ history }: TaskState, afterFence = 0): number {
  return history.filter(
    ({ outcome, fence }) =>
      fence > afterFence && (outcome === AttemptOutcome.LOST || outcome === AttemptOutcome.LAPSED),
  ).length;
}

/** Returns the stored counters plus the attempts that the mesh has recorded since. */
export function attemptsOf({ task, envelope, changes }: AnyJob): Attempts {
  const stored = changes.attempts ?? envelope.attempts ?? { made: 0, started: 0, fence: 0 };
  if (task.fence <= stored.fence) return stored;
  const isStarted = task.status === TaskStatus.RUNNING || isFinished(task);
  return {
    ...stored,
    made: stored.made + Number(isFinished(task)),
    started: stored.started + countStalls(task, stored.fence) + Number(isStarted),
    failedReason: task.status === TaskStatus.DEAD ? task.error?.message : stored.failedReason,
  };
}

export function jobJsonOf(job: AnyJob): JobJson {
  const { task, envelope, changes } = job;
  const { opts } = envelope;
  const { made, started, failedReason, stacktrace, trace } = attemptsOf(job);
  const [worker = ""] = task.workerId.split("~");
  const parent = parentOf(job);
  const { taskId: _, ...parentKeys } = parent ?? { taskId: "" };
  // BullMQ's type does not allow the undefined values that its own backends return.
  return {
    id: envelope.id,
    name: envelope.name,
    data: "data" in changes ? JSON.stringify(changes.data) : job.data,
    opts:
      trace === undefined ? opts : { ...opts, telemetry: { ...opts.telemetry, metadata: trace } },
    timestamp: envelope.timestamp,
    // BullMQ resets the delay when a job becomes due.
    delay: task.status === TaskStatus.SCHEDULED ? (changes.delay ?? opts.delay ?? 0) : 0,
    priority: changes.priority ?? opts.priority ?? 0,
    progress: changes.progress ?? 0,
    attemptsMade: made,
    attemptsStarted: started,
    stalledCounter: countStalls(task),
    processedOn:
      task.status === TaskStatus.RUNNING || isFinished(task) || failedReason !== undefined
        ? task.startedAtMs
        : undefined,
    processedBy: worker === UNNAMED_WORKER ? undefined : worker,
    finishedOn: isFinished(task) ? task.finishedAtMs : undefined,
    returnvalue: task.result && resultOf(task),
    failedReason,
    stacktrace,
    parent: parent && parentKeys,
    parentKey: parent && `${parent.queueKey}:${parent.id}`,
    repeatJobKey: envelope.scheduler,
    deduplicationId: opts.deduplication?.id,
    deferredFailure: changes.failure,
  } as JobJson;
}
