// How a BullMQ job is stored. It is a listed task whose external ID is the job's ID and whose rank is its priority.
// The task's data is an envelope that holds the job's initial fields. Later changes are variables of the task.
import type { JobJson, JobProgress, JobsOptions, JobState, ParentKeys } from "bullmq";
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import {
  MAX_VALUE_BYTES,
  SMALL_VALUE_BYTES,
  tooLargeRule,
} from "../../contract/input/value-limits.js";
import { bullmqEnvelope, joinEnvelope, RETRIES_KEY, splitEnvelope } from "../../contract/jobs.js";
import type { FoundTask } from "../../gen/mesh/v1/query.js";
import { AttemptOutcome, KeyScope, type Task, TaskState } from "../../gen/mesh/v1/task.js";
import { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import type { Change, Placement, TaskRef } from "../../gen/mesh/v1/transaction.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { edit, type JobEvent, variableRef, writeJson } from "./changes.js";
import { keyOf, taskTypeOf } from "./names.js";
import { numberOf, textOf } from "./options.js";

export const CHANGES_PREFIX = "job/";
/** The default worker name. */
export const UNNAMED_WORKER = "bullmq";
/** Distinguishes the envelopes of listed tasks from those of other clients. */
export const ENVELOPE_VERSION = 2;

const TEXT_RESULT_PREFIX = '{"bullmq:json":';
const NO_ATTEMPTS: Attempts = { made: 0, started: 0, fence: 0, failedReason: undefined };
const EMPTY_SUBMISSION = SubmitTaskRequest.decode(new Uint8Array());

/** A cancelled task is a removed job, and a parked one is a job that deduplication has not added yet. */
export const JOB_STATES: ReadonlyMap<TaskState, JobState> = new Map([
  [TaskState.DELAYED, "delayed"],
  [TaskState.PENDING, "waiting"],
  [TaskState.RUNNING, "active"],
  [TaskState.COMPLETED, "completed"],
  [TaskState.DEAD, "failed"],
  [TaskState.WAITING_FOR_CHILDREN, "waiting-children"],
]);
export const VISIBLE_STATES = [...JOB_STATES.keys()];

export interface Parent extends ParentKeys {
  readonly id: string;
  /** The qualified name of the child's queue. */
  readonly childQueueKey?: string;
  /** Only old-format.ts reads it. */
  readonly taskId?: string;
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
  /** The revision of the last failure of a child that this job has failed for. */
  readonly failedForChild?: number | undefined;
  /** The fence of the attempt after which the finished job was last retried. */
  readonly retriedAfter?: number | undefined;
  /** What the task's history lacks about the attempts before an import. */
  readonly imported?: ImportedAttempts | undefined;
}

interface ImportedAttempts {
  readonly processedOn?: number | undefined;
  readonly processedBy?: string | undefined;
  readonly stalls?: number | undefined;
}

export interface Envelope {
  readonly v?: typeof ENVELOPE_VERSION | undefined;
  /** Undefined in a task whose number the mesh chooses. */
  readonly id?: string | undefined;
  readonly name: string;
  readonly opts: JobsOptions;
  readonly timestamp: number;
  readonly parent?: Parent | undefined;
  readonly scheduler?: string | undefined;
  /** The job was added as the parent of a flow. */
  readonly hasChildren?: true | undefined;
  /** Only old-format.ts reads it. The task has variables, although it is not listed. */
  readonly hasChanges?: true | undefined;
  /** The counters of an earlier task of the same job. */
  readonly attempts?: Attempts | undefined;
}

/** Each field is a variable with the prefix "job/". */
export interface JobChanges {
  /** Set while the job is active, because a running task cannot be edited. */
  data?: unknown;
  progress?: JobProgress;
  attempts?: Attempts;
  delay?: number;
  priority?: number;
  /** Null once the job is detached. */
  parent?: Parent | null;
  /** Why the job's next attempt fails without being processed. */
  failure?: string;
  /** The fences of stalled attempts, saved before the task's history drops them. */
  stalls?: readonly number[];
}

export interface Job extends Pick<
  FoundTask,
  "state" | "externalId" | "rank" | "revision" | "blockers" | "blocks" | "rerunAfter"
> {
  readonly id: string;
  readonly task: Pick<
    Task,
    "id" | "fence" | "history" | "workerId" | "startedAtMs" | "finishedAtMs" | "result" | "error"
  > &
    Partial<Task>;
  readonly envelope: Envelope;
  /** JSON text. */
  readonly data: string;
  readonly changes: JobChanges;
  /** The source of `changes`, if they were read. */
  readonly variables?: FoundTask["variables"];
}

/** A job that is about to be added. */
export interface Draft {
  readonly envelope: Envelope;
  readonly ref: TaskRef;
  /** Its ID in an event. */
  readonly eventId: JobEvent[string];
  readonly dueAtMs: number;
  /** Submits it as its options ask, and publishes its events. */
  readonly changes: readonly Change[];
  /** Only submits it. */
  readonly submit: (placement: Placement | undefined) => Change;
}

const AS_STRING =
  "which is stored as a string because of an unsafe integer, a lone surrogate or deep nesting";

/**
 * Unlike BullMQ, the mesh rejects JSON that other languages would misread, such as an integer above 2^53. Such data
 * is stored as a string.
 */
export function encodeEnvelope(envelope: Envelope, data: string): string {
  let head = JSON.stringify(envelope).slice(0, -1);
  // Redis does not store an option that is null.
  if (head.includes(":null"))
    head = JSON.stringify(envelope, (_, value: unknown) => value ?? undefined).slice(0, -1);
  const text = joinEnvelope(head, data);
  if (jsonFaultOf(text) === undefined) return text;
  const escaped = JSON.stringify(data);
  checkDataSize(`the job "${envelope.name}", ${AS_STRING},`, escaped);
  return `${head},"json":${escaped}}`;
}

/** Rejects oversized data before anything is sent, because a call with several jobs may take several transactions. */
export function checkDataSize(owner: string, json: string): void {
  // A character takes at most three bytes.
  const bytes = 3 * json.length > MAX_VALUE_BYTES ? Buffer.byteLength(json) : 0;
  if (bytes > MAX_VALUE_BYTES)
    throw invalidField("data", `of ${owner} ${tooLargeRule(bytes, MAX_VALUE_BYTES)}`);
}

/** The mesh's own error would name an internal field, and would fail the other updates in the same call. */
export function checkProgressSize(jobId: string, json: string): void {
  const bytes = Buffer.byteLength(JSON.stringify([{ event: "progress", jobId, data: json }]));
  if (bytes <= SMALL_VALUE_BYTES) return;
  const rule = `has ${bytes} bytes as an event, with its escapes; the maximum is ${SMALL_VALUE_BYTES}: report a summary`;
  throw invalidField("progress", `of the job "${jobId}" ${rule}`);
}

/** Another client may omit fields, which get their defaults, or send the data without an envelope. */
export function decodeEnvelope(text: string, createdAtMs: number): Pick<Job, "envelope" | "data"> {
  type Stored = Partial<
    Envelope & { data: unknown; dataLength: unknown; json: string | undefined }
  >;
  const parts = splitEnvelope(text);
  const stored = (parts?.fields ?? bullmqEnvelope(JSON.parse(text || "null"))) as Stored;
  const data = stored.json ?? parts?.data ?? JSON.stringify(stored.data);
  stored.data = stored.dataLength = stored.json = undefined;
  const opts = stored.opts ?? {};
  return { envelope: Object.assign({ name: "", timestamp: createdAtMs }, stored, { opts }), data };
}

/** @param number the job ID that the task's ID encodes, if any */
export function jobOf(found: FoundTask, number: string | undefined): Job {
  const task = requirePresent(found.task);
  if (task.unopened !== undefined)
    throw new Error(`task ${task.id} cannot be read: ${task.unopened}`);
  const { envelope, data } = decodeEnvelope(task.data, task.createdAtMs);
  const changes = Object.fromEntries(
    found.variables.map(({ key, value }) => [key.slice(CHANGES_PREFIX.length), JSON.parse(value)]),
  ) as JobChanges;
  const id = found.externalId ?? envelope.id ?? number ?? task.id;
  return { ...found, id, task, envelope, data, changes };
}

/** An undefined value deletes its variable. */
export function writeChanges(
  job: TaskRef,
  changes: { readonly [Field in keyof JobChanges]?: JobChanges[Field] | undefined },
): Change[] {
  return Object.entries(changes).map(([field, value]) =>
    writeJson(variableRef(job, CHANGES_PREFIX + field), value),
  );
}

/** Undefined for a value that JSON cannot represent, such as a function. */
export const jsonOf: (value: unknown) => string | undefined = JSON.stringify;

/** Stores a result as a string if the mesh would reject its JSON, for the same reason as the data. */
export function encodeResult(json: string): string {
  const isPlain = !json.startsWith(TEXT_RESULT_PREFIX) && jsonFaultOf(json) === undefined;
  return isPlain ? json : `${TEXT_RESULT_PREFIX}${JSON.stringify(json)}}`;
}

/** Returns a stored result as JSON text. */
export function decodeResult(stored = "null"): string {
  if (!stored.startsWith(TEXT_RESULT_PREFIX)) return stored;
  return JSON.parse(stored.slice(TEXT_RESULT_PREFIX.length, -1)) as string;
}

/** The unique key of a job that has its own ID. */
export function jobKeyOf(jobId: string): string {
  return `bullmq:${keyOf(jobId)}`;
}

/**
 * Builds the submission for a job. BullMQ decides each retry, so the mesh's attempts are used only for display. It
 * also keeps a finished job until it is removed, so the mesh's default ages do not apply.
 *
 * @param isKeyed the job is found by a unique key, because its task ID cannot be derived from its job ID
 */
export function submissionOf(
  queue: string,
  taskId: string,
  envelope: Envelope,
  data: string,
  isKeyed: boolean,
): SubmitTaskRequest {
  const { attempts, aheadMs } = SUBMISSION_LIMITS;
  return {
    ...EMPTY_SUBMISSION,
    id: taskId,
    type: taskTypeOf(queue),
    queue,
    data: encodeEnvelope(envelope, data),
    // One priority for all jobs, because aging would let a lower one overtake.
    priority: MAX_PRIORITY,
    maxAttempts: Math.min(Math.max(1, Math.ceil(envelope.opts.attempts ?? 1) || 1), attempts),
    retention: { completedMs: aheadMs, deadMs: aheadMs },
    metadata: envelope.attempts?.made ? { [RETRIES_KEY]: String(envelope.attempts.made) } : {},
    acceptsUnknownType: true,
    uniqueKey: isKeyed ? jobKeyOf(envelope.id ?? "") : "",
    keyScope: isKeyed ? KeyScope.QUEUE : undefined,
  };
}

/**
 * The mesh cannot read an envelope. A stamp tells it the job's timestamp, and that removing the job involves neither a
 * deduplication ID nor a scheduler.
 */
export function stampOf({ opts, scheduler, timestamp }: Envelope): number | undefined {
  const isPlain = !opts.deduplication?.id && scheduler === undefined;
  return isPlain && Number.isSafeInteger(timestamp) && timestamp >= 0 ? timestamp : undefined;
}

/** Lists a task that was submitted with a job's type. It runs anyway, so invalid fields must not make this fail. */
export function listingOf(ref: TaskRef, job: Pick<Job, "id" | "envelope" | "changes">): Change {
  const { externalIdLength, rank: maxRank } = TRANSACTION_LIMITS;
  return edit(ref, {
    externalId: textOf(job.id).slice(0, externalIdLength).toWellFormed() || ref.id,
    rank: Math.min(Math.max(0, Math.ceil(priorityOf(job))), maxRank),
    priority: MAX_PRIORITY,
  });
}

export function isFinished({ state }: Job): boolean {
  return state === TaskState.COMPLETED || state === TaskState.DEAD;
}

export function stateOf({ state, rank }: Job): JobState {
  return state === TaskState.PENDING && rank > 0
    ? "prioritized"
    : (JOB_STATES.get(state) ?? "failed");
}

export function parentOf({ envelope, changes }: Job): Parent | undefined {
  return changes.parent === undefined ? envelope.parent : (changes.parent ?? undefined);
}

export function priorityOf({ envelope, changes }: Pick<Job, "envelope" | "changes">): number {
  return numberOf(changes.priority ?? envelope.opts.priority) ?? 0;
}

/** The fences of the attempts that stalled, oldest first. */
export function stallsOf({ task, changes: { stalls = [] } }: Job): number[] {
  const savedUpTo = stalls.at(-1) ?? 0;
  const recent = task.history.filter(
    ({ outcome, fence }) =>
      fence > savedUpTo && (outcome === AttemptOutcome.LOST || outcome === AttemptOutcome.LAPSED),
  );
  return [...stalls, ...recent.map(({ fence }) => fence)];
}

export function countStalls(job: Job, afterFence = 0): number {
  return stallsOf(job).filter((fence) => fence > afterFence).length;
}

/** Returns the stored counters as of the job's last retry by `retryJobs`, which stores none. */
function storedAttemptsOf(job: Job): Attempts {
  const { envelope, changes, rerunAfter: fence = -1 } = job;
  const stored = changes.attempts ?? envelope.attempts ?? NO_ATTEMPTS;
  if (fence < stored.fence) return stored;
  // The mesh can fail a job without BullMQ, as at its deadline.
  const uncounted = Number(fence > stored.fence);
  const stalls = countStalls(job, stored.fence) - countStalls(job, fence);
  const [made, started] = [stored.made + uncounted, stored.started + stalls + uncounted];
  return { ...stored, made, started, failedReason: undefined, fence, retriedAfter: fence };
}

/** Returns the stored counters plus the attempts that the mesh has recorded since. */
export function attemptsOf(job: Job): Attempts {
  const { task, state } = job;
  let stored = storedAttemptsOf(job);
  const isStarted = task.fence > stored.fence && (state === TaskState.RUNNING || isFinished(job));
  // The mesh no longer counts a failure that BullMQ has not retried, so an operator has reset the attempts.
  if (stored.failedReason !== undefined && task.attempts === Number(isStarted)) {
    const { fence, retriedAfter = 0 } = stored;
    const since = task.history.filter((one) => one.fence > retriedAfter && one.fence <= fence);
    if (since.some(({ outcome }) => outcome === AttemptOutcome.FAILED))
      stored = { ...stored, ...NO_ATTEMPTS, fence, retriedAfter: fence };
  }
  if (task.fence <= stored.fence) return stored;
  return {
    ...stored,
    made: stored.made + Number(isFinished(job)),
    started: stored.started + countStalls(job, stored.fence) + Number(isStarted),
    failedReason: state === TaskState.DEAD ? task.error?.message : stored.failedReason,
  };
}

export function jobJsonOf(job: Job): JobJson {
  const { task, state, envelope, changes } = job;
  const { opts } = envelope;
  const {
    made,
    started,
    failedReason,
    stacktrace,
    trace,
    retriedAfter = -1,
    imported,
  } = attemptsOf(job);
  const workers = [...task.history, task].map(({ workerId }) => workerId.split("~")[0]);
  const stored = parentOf(job);
  const { taskId: _, childQueueKey: __, ...parent } = stored ?? { id: undefined, queueKey: "" };
  const isWaiting = state === TaskState.DELAYED || state === TaskState.WAITING_FOR_CHILDREN;
  // A retry of a finished job clears the time of its last attempt.
  const wasRetried =
    retriedAfter >= task.fence ||
    (task.error === undefined && task.history.at(-1)?.outcome !== AttemptOutcome.SUSPENDED);
  const hasStart =
    state === TaskState.RUNNING || isFinished(job) || !wasRetried || countStalls(job) > 0;
  let processedOn = hasStart ? task.startedAtMs : undefined;
  if (task.fence === 0) processedOn = retriedAfter < 0 ? imported?.processedOn : undefined;
  const deduplicationId = opts.deduplication?.id && textOf(opts.deduplication.id);
  // BullMQ's type does not allow the undefined values that its own backends return.
  return {
    id: job.id,
    name: textOf(envelope.name),
    data: "data" in changes ? JSON.stringify(changes.data) : job.data,
    opts:
      trace === undefined ? opts : { ...opts, telemetry: { ...opts.telemetry, metadata: trace } },
    timestamp: envelope.timestamp,
    // BullMQ resets the delay when a job becomes due.
    delay: isWaiting ? Math.trunc(numberOf(changes.delay ?? opts.delay) ?? 0) : 0,
    priority: priorityOf(job),
    progress: changes.progress ?? 0,
    attemptsMade: made,
    attemptsStarted: started,
    stalledCounter: countStalls(job) + (imported?.stalls ?? 0),
    processedOn,
    processedBy:
      workers.findLast((name) => name && name !== UNNAMED_WORKER) ?? imported?.processedBy,
    finishedOn: isFinished(job) ? task.finishedAtMs : undefined,
    returnvalue: task.result && decodeResult(task.result),
    failedReason,
    stacktrace,
    // As on Redis, an ID that was given as a number stays one.
    parent:
      stored &&
      (String(opts.parent?.id) === parent.id ? { ...parent, id: opts.parent?.id } : parent),
    parentKey: parent.id && `${parent.queueKey}:${parent.id}`,
    repeatJobKey: envelope.scheduler,
    deduplicationId,
    debounceId: deduplicationId,
    deferredFailure: changes.failure,
  } as JobJson;
}
