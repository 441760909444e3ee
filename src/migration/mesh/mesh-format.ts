// The changes that store an item in the mesh, as the BullMQ backend would have stored it.
import type { JobJson } from "bullmq";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { MAX_APPENDED_LENGTH } from "../../contract/jobs.js";
import type {
  Change,
  Parentage,
  Placement,
  TaskRef,
  VariableRef,
} from "../../gen/mesh/v1/transaction.js";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { createTaskIdGenerator } from "../../rpc/transport/task-ids.js";
import {
  atEnd,
  atTime,
  awaitingChildren,
  cappedMs,
  edit,
  exists,
  increment,
  inState,
  isSet,
  MAX_DURATION_MS,
  memberKey,
  not,
  RELEASED,
  report,
  stopWhen,
  variableRef,
  when,
  write,
  writeJson,
} from "../../sdk/bullmq/changes.js";
import { Claim } from "../../sdk/bullmq/deduplication.js";
import { HANDLED_FAILURE, parentageOf } from "../../sdk/bullmq/dependencies.js";
import {
  type Draft,
  encodeResult,
  type Envelope,
  ENVELOPE_VERSION,
  type JobChanges,
  type Parent,
  submissionOf,
  VISIBLE_STATES,
  writeChanges,
} from "../../sdk/bullmq/job-format.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { keyOf } from "../../sdk/bullmq/names.js";
import { checkOptions, numberOf } from "../../sdk/bullmq/options.js";
import { schedulerVariable } from "../../sdk/bullmq/schedulers.js";
import { IMPORT_PREFIX, standbyVariable } from "../../sdk/bullmq/standby.js";
import { type Children, hasFinished, type Item, type JobRecord } from "../model/records.js";

const COPIED_PREFIX = `${IMPORT_PREFIX}copied/`;
const COPIED_TTL_MS = 86_400_000;

const newTaskId = createTaskIdGenerator();

/** What the transaction does if it does not store an item. */
export interface Exits {
  /** The mesh already has the job or the scheduler. */
  readonly duplicateTag: number;
  /** The application has removed the scheduler's standby copy. */
  readonly removedTag: number;
  /** The job's parent waits for it, and is not in the mesh. */
  readonly onMissingParent: readonly Change[];
}

/**
 * @param mayExist false if the job's ID is known to be free
 * @throws Error if the backend cannot represent the job
 */
export function changesOf(
  queue: MeshQueue,
  { record, scheduler, turnOf, copyKey }: Item,
  mayExist: boolean,
  { duplicateTag, removedTag, onMissingParent }: Exits,
): Change[] {
  if (turnOf !== undefined)
    return [edit(inState(queue.jobRef(turnOf), TaskState.PENDING), { placement: atEnd(false) })];
  const duplicate = report(duplicateTag);
  const steps: Change[] = [];
  const copied = copyKey === undefined ? undefined : queue.variable(COPIED_PREFIX + keyOf(copyKey));
  if (copied !== undefined) steps.push(stopWhen([isSet(copied)], duplicate));
  const parent = record?.blocksParent === true ? parentOf(queue, record.job) : undefined;
  const parentQueue = parent && queue.qualifiedSibling(parent.queueKey);
  const arrival = parent && parentQueue ? arrivalOf(parentQueue, parent.id) : [];
  if (parent && parentQueue)
    steps.push(
      stopWhen([not(isSet(expectedChildren(parentQueue, parent.id)))], ...onMissingParent),
    );
  if (scheduler !== undefined) {
    const variable = schedulerVariable(queue, scheduler.id);
    const standby = standbyVariable(queue, scheduler.id);
    const [hasScheduler, isStandby] = [isSet(variable), isSet(standby)];
    // The mesh's own scheduler has a next job of its own, and a removed one needs none.
    if (record === undefined || !hasFinished(record))
      steps.push(
        stopWhen([hasScheduler, not(isStandby)], duplicate, ...arrival),
        stopWhen([not(hasScheduler), isStandby], write(standby), report(removedTag), ...arrival),
        writeJson(variable, scheduler),
      );
    else
      steps.push(
        when([hasScheduler, isStandby], writeJson(variable, scheduler)),
        when([not(hasScheduler), not(isStandby)], writeJson(variable, scheduler)),
      );
    steps.push(write(standby));
  }
  if (record === undefined) return [when([], ...steps)];

  const { job, children } = record;
  if (children !== undefined && children.unprocessed > 0)
    steps.push(
      write(expectedChildren(queue, job.id), { $case: "counter", value: children.unprocessed }),
    );
  if (mayExist) {
    const existing = inState(queue.jobRef(job.id), ...VISIBLE_STATES, TaskState.PARKED);
    // As in BullMQ, the existing job becomes the child.
    const attach = parent
      ? [
          edit(existing, { parentage: parentageOf(queue, job.id, parent) }),
          ...writeChanges(existing, { parent }),
        ]
      : [];
    steps.push(stopWhen([exists(existing)], duplicate, ...attach, ...arrival));
  }
  if (copied !== undefined)
    steps.push(write(copied, { $case: "text", value: "true" }, { ttlMs: COPIED_TTL_MS }));
  const isConditional = steps.length > 0;
  const all = steps.concat(jobChangesOf(queue, record), arrival);
  // The branch limits how far an exit skips.
  return isConditional
    ? [{ kind: { $case: "branch", value: { conditions: [], changes: all, exits: false } } }]
    : all;
}

/** Counts the children that a parent waits for and that are still in Redis. The parent is held until none is. */
function expectedChildren(queue: MeshQueue, parentId: string): VariableRef {
  return queue.variable(`${IMPORT_PREFIX}children/${keyOf(parentId)}`);
}

function arrivalOf(queue: MeshQueue, parentId: string): Change[] {
  const counter = expectedChildren(queue, parentId);
  const parent = inState(queue.jobRef(parentId), TaskState.WAITING_FOR_CHILDREN);
  return [
    increment(counter, undefined, -1),
    when(
      [not(isSet(counter, { atLeast: 1 }))],
      write(counter),
      edit(parent, { placement: RELEASED }),
    ),
  ];
}

function jobChangesOf(queue: MeshQueue, record: JobRecord): Change[] {
  const { job, state, children, claim, follower, blocksParent } = record;
  if (record.logs.some((line) => line.length > MAX_APPENDED_LENGTH))
    throw new Error(`a line of its log has over ${MAX_APPENDED_LENGTH} characters`);
  const parent = parentOf(queue, job);
  const parentage = parent && parentageOf(queue, job.id, parent);
  // A failed child that its parent no longer waits for is attached, because a retry may make it wait again.
  const isAttached = blocksParent || (state === "failed" && Boolean(parentage?.onFailure));
  const { ref, submit } = draftOf(
    queue,
    job,
    rankOf(queue, record),
    isAttached ? parentage : undefined,
  );
  let changes = [submit(placementOf(queue, record)), ...writeChanges(ref, laterChangesOf(record))];
  if (state === "completed" && parentage?.parent !== undefined && !blocksParent)
    changes.push(
      when(
        [isSet(variableRef(parentage.parent, parentage.resultKey))],
        edit(inState(ref, TaskState.COMPLETED), { parentage }),
      ),
    );
  if (children !== undefined) changes = changes.concat(outcomesOf(ref, children));
  changes.push(...claimOf(queue, record, ref));
  if (claim === undefined || follower === undefined) return changes;

  const own = new Claim(queue, job.deduplicationId ?? "");
  const followed = parentOf(queue, follower);
  const next = draftOf(
    queue,
    follower,
    queue.session.rankOf(follower.priority),
    followed && parentageOf(queue, follower.id, followed),
  );
  return [...changes, when([isSet(own.variable, { linksTo: job.id })], ...own.parkFollower(next))];
}

/** Gives the job its deduplication ID, unless another job in the mesh holds it. */
function claimOf(queue: MeshQueue, { job, claim }: JobRecord, ref: TaskRef): Change[] {
  if (claim === undefined) return [];
  const own = new Claim(queue, job.deduplicationId ?? "");
  const ttlMs = claim.ttlMs === undefined ? undefined : Math.max(1, claim.ttlMs);
  return [when([not(isSet(own.variable))], own.link(ref, ttlMs))];
}

function draftOf(
  queue: MeshQueue,
  job: JobJson,
  rank: number,
  parentage: Parentage | undefined,
): Pick<Draft, "envelope" | "ref" | "submit"> {
  checkOptions(job.opts);
  const envelope: Envelope = { v: ENVELOPE_VERSION, ...envelopeOf(queue, job) };
  const request = requestOf(queue, job, envelope);
  const submit = (placement: Placement | undefined): Change => {
    const task = { $case: "request", value: request } as const;
    const value = { task, numbered: false, externalId: job.id, rank, placement, parentage };
    return { kind: { $case: "submit", value } };
  };
  return { envelope, ref: queue.taskRef(request.id), submit };
}

function envelopeOf(queue: MeshQueue, job: JobJson): Envelope {
  const { id, name, opts, timestamp, processedOn, processedBy, failedReason, stacktrace } = job;
  const { attemptsMade: made, attemptsStarted: started, stalledCounter } = job;
  const hasRun = [processedOn, failedReason, stacktrace, made, started].some(Boolean);
  const imported = { processedOn, processedBy, stalls: stalledCounter || undefined };
  return {
    id,
    name,
    opts,
    timestamp,
    parent: parentOf(queue, job),
    scheduler: job.repeatJobKey,
    attempts: hasRun ? { made, started, fence: 0, failedReason, stacktrace, imported } : undefined,
  };
}

function requestOf(queue: MeshQueue, job: JobJson, envelope: Envelope): SubmitTaskRequest {
  const numberedId = queue.taskIds.taskIdOf(job.id);
  const isKeyed = numberedId === undefined;
  return submissionOf(queue.meshName, numberedId ?? newTaskId(), envelope, job.data, isKeyed);
}

function rankOf(queue: MeshQueue, { state, job }: JobRecord): number {
  // BullMQ can put a job that has a priority on the wait list, such as one that has stalled.
  return queue.session.rankOf(state === "waiting" ? 0 : job.priority);
}

function parentOf(queue: MeshQueue, { parent }: JobJson): Parent | undefined {
  return parent && { ...parent, id: String(parent.id), childQueueKey: queue.qualifiedName };
}

function placementOf(
  queue: MeshQueue,
  { state, job, dueAtMs = 0, children }: JobRecord,
): Placement | undefined {
  switch (state) {
    case "waiting":
    case "prioritized":
      return undefined;
    case "delayed":
      return atTime(
        queue.session.clock.meshTimeOf(Math.min(dueAtMs, Date.now() + MAX_DURATION_MS)),
      );
    case "waiting-children":
      return awaitingChildren(cappedMs(job.delay), (children?.unprocessed ?? 0) > 0);
    case "completed":
    case "failed":
      return finishedPlacementOf(queue, state, job);
  }
}

function finishedPlacementOf(
  queue: MeshQueue,
  state: "completed" | "failed",
  job: JobJson,
): Placement {
  const { failedReason = "" } = job as Partial<JobJson>;
  const atMs = queue.session.clock.meshTimeOf(job.finishedOn ?? job.timestamp);
  const outcome =
    state === "completed"
      ? ({ $case: "completed", value: encodeResult(job.returnvalue || "null") } as const)
      : ({
          $case: "dead",
          value: failedReason.slice(0, TRANSACTION_LIMITS.errorLength).toWellFormed(),
        } as const);
  return { kind: { $case: "finished", value: { atMs, outcome } } };
}

/** BullMQ changes these in the job's hash, and leaves its options as they were. */
function laterChangesOf({ job, state }: JobRecord): JobChanges {
  const { opts, progress, delay = 0, priority = 0, deferredFailure } = job;
  const usesDelay = state === "delayed" || state === "waiting-children";
  return {
    ...(progress !== 0 && { progress }),
    ...(usesDelay && delay !== (numberOf(opts.delay) ?? 0) && { delay }),
    ...(priority !== (numberOf(opts.priority) ?? 0) && { priority }),
    ...(deferredFailure !== undefined && { failure: deferredFailure }),
  };
}

function outcomesOf(parent: TaskRef, { processed, ignored, failed }: Children): Change[] {
  const outcome = (prefix: string, key: string, value: string): Change =>
    write(variableRef(parent, memberKey(prefix, key)), { $case: "text", value });
  return [
    ...processed.map(([key, result]) => outcome("processed/", key, encodeResult(result || "null"))),
    ...ignored.map(([key, reason]) => outcome("ignored/", key, JSON.stringify(reason))),
    ...failed.map((key) => outcome("failed/", key, HANDLED_FAILURE)),
  ];
}
