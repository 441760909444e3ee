// Adds jobs and flows. Each call is one transaction, in which the mesh also numbers the jobs and detects duplicates.
import type { JobJson, ParentKeyOpts } from "bullmq";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { Change, Placement, TransactionResult } from "../../gen/mesh/v1/transaction.js";
import { weightOf } from "../../rpc/calls/transaction-sender.js";
import { createTaskIdGenerator } from "../../rpc/transport/task-ids.js";
import {
  atEnd,
  atTime,
  awaitingChildren,
  cappedMs,
  deleteTask,
  edit,
  exists,
  FROM_MESH,
  increment,
  inState,
  isSet,
  type JobEvent,
  not,
  parked,
  RELEASED,
  report,
  stopWhen,
  taskRef,
  variableRef,
  when,
  write,
  writeJson,
} from "./changes.js";
import { addDeduplicated, type Claim, countSubmissions } from "./deduplication.js";
import { parentageOf, parentRef } from "./dependencies.js";
import { missingParent, parentNotReplaceable } from "./errors.js";
import {
  checkDataSize,
  type Draft,
  type Envelope,
  ENVELOPE_VERSION,
  stampOf,
  submissionOf,
  VISIBLE_STATES,
  writeChanges,
} from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { COUNTER_KEY } from "./names.js";
import { checkOptions, isEnabled, numberOf } from "./options.js";
import { hasCode } from "./session.js";
import { SMALL_VALUE_BYTES } from "../../contract/input/value-limits.js";

/** What the mesh reports about the job at one position, if it does not add it. */
const OUTCOME = { deduplicated: 0, missingParent: 1, otherParent: 2, count: 3 } as const;
/** Marks a parent to which one of its flow's children could not be attached. */
const UNATTACHED_KEY = "unattached";
/** Text can take three bytes per character. A larger job gets a transaction of its own. */
const MAX_TRANSACTION_WEIGHT = 8 * 1_048_576;
/** Flows span queues, so they all keep one order. No queue has this name. */
const FLOW_ORDER_KEY = "";

const newTaskId = createTaskIdGenerator();

export interface NewJob {
  readonly queue: MeshQueue;
  readonly job: JobJson;
  readonly jobId: string | undefined;
  readonly parentKeyOpts?: ParentKeyOpts | undefined;
}

/** @param fields without an ID, the job gets the transaction's number */
export function draftOf(queue: MeshQueue, fields: Envelope, data: string): Draft {
  const envelope = { v: ENVELOPE_VERSION, ...fields } as const;
  const { id, name, opts, timestamp, parent, hasChildren } = envelope;
  const { meshName, taskIds, session } = queue;
  const numbered = id === undefined;
  const taskId = numbered ? taskIds.prefix : newTaskId();
  const request = submissionOf(meshName, taskId, envelope, data, !numbered);
  const delayMs = cappedMs(opts.delay);
  const dueAtMs = timestamp + delayMs;
  const rank = session.rankOf(opts.priority);
  const parentage = parent && parentageOf(queue, id, parent);
  const stamp = stampOf(envelope);
  const submit = (placement: Placement | undefined): Change => {
    const task = { $case: "request", value: request } as const;
    const value = { task, numbered, externalId: id, rank, placement, parentage, stamp };
    return { kind: { $case: "submit", value } };
  };

  const jobId = id ?? FROM_MESH.number;
  let placement = isEnabled(opts.lifo) && rank === 0 ? atEnd(true) : undefined;
  let event: JobEvent = { event: "waiting", jobId };
  if (hasChildren === true) {
    placement = awaitingChildren(delayMs);
    event = { event: "waiting-children", jobId };
  } else if (delayMs > 0) {
    placement = atTime(session.clock.meshTimeOf(dueAtMs));
    event = { event: "delayed", jobId, delay: dueAtMs };
  }
  const changes = [submit(placement), queue.publish({ event: "added", jobId, name }, event)];
  const ref = taskRef(meshName, { id: taskId, numbered });
  return { envelope, ref, eventId: jobId, dueAtMs, changes, submit };
}

/**
 * Gives a deduplication ID to a job that was stored without it, unless another job has it.
 * @param taskId undefined if the job no longer exists. An ID with a TTL outlasts its job.
 */
export function claimFor(
  queue: MeshQueue,
  claim: Claim,
  jobId: string,
  taskId: string | undefined,
  ttlMs: number | undefined,
): Change[] {
  const isFree = [not(isSet(claim.variable))];
  if (taskId !== undefined) return [when(isFree, claim.link(queue.taskRef(taskId), ttlMs))];
  if (ttlMs === undefined) return [];
  // A link needs a task, but only for this transaction.
  const { submit, ref } = draftOf(queue, { id: jobId, name: "", opts: {}, timestamp: 0 }, "{}");
  return [
    when(
      [...isFree, not(exists(queue.jobRef(jobId)))],
      submit(parked({})),
      claim.link(ref, ttlMs),
      deleteTask(inState(ref, TaskState.PARKED)),
    ),
  ];
}

function customIdOf(jobId: string | number | undefined): string | undefined {
  return (typeof jobId === "number" ? String(jobId) : jobId) || undefined;
}

/** The changes that add the job at `position` of its transaction. */
function additionOf(
  { queue, job, jobId, parentKeyOpts }: NewJob,
  position: number,
  flowKeys: ReadonlySet<string>,
): Change[] {
  checkOptions(job.opts);
  checkDataSize(`the job "${job.name}"`, job.data);
  queue.recordName();
  const id = customIdOf(jobId);
  const parent = job.parent && {
    ...job.parent,
    id: String(job.parent.id),
    childQueueKey: queue.qualifiedName,
  };
  const { opts, repeatJobKey: scheduler } = job;
  const name = typeof job.name === "number" ? String(job.name) : job.name;
  const timestamp = Math.trunc(numberOf(job.timestamp) ?? Date.now());
  const hasChildren = parentKeyOpts?.addToWaitingChildren === true || undefined;
  const draft = draftOf(
    queue,
    { id, name, opts, timestamp, parent, scheduler, hasChildren },
    job.data,
  );
  const tag = position * OUTCOME.count;
  const changes = [increment(queue.variable(COUNTER_KEY))];
  const parentTask = parent && parentRef(queue, parent);
  if (parentTask !== undefined) {
    changes.unshift(stopWhen([not(exists(parentTask))], report(tag + OUTCOME.missingParent)));
    const held = queue.qualifiedSibling(parent?.queueKey ?? "").held.get(parent?.id ?? "");
    if (held !== undefined) held.mayHaveChildren = true;
  }
  // BullMQ generates a UUID for each job of a flow that has no ID of its own.
  if (id !== undefined && (opts.jobId !== undefined || flowKeys.size === 0)) {
    // With `keepLastIfActive`, a job replaces the one that is parked behind the active owner.
    const states = isEnabled(opts.deduplication?.keepLastIfActive)
      ? VISIBLE_STATES
      : [...VISIBLE_STATES, TaskState.PARKED];
    const existing = inState(queue.jobRef(id), ...states);
    const attach: Change[] = [];
    if (parent !== undefined && parentTask !== undefined) {
      const conflict = [report(tag + OUTCOME.otherParent)];
      if (flowKeys.has(job.parentKey ?? ""))
        conflict.push(writeJson(variableRef(parentTask, UNATTACHED_KEY), true));
      changes.push(stopWhen([exists(existing, { otherParentThan: parentTask })], ...conflict));
      attach.push(
        edit(existing, { parentage: parentageOf(queue, id, parent) }),
        ...writeChanges(existing, { parent }),
      );
    }
    changes.push(
      stopWhen([exists(existing)], ...attach, queue.publish({ event: "duplicated", jobId: id })),
    );
  }
  const { deduplication } = opts;
  if (deduplication?.id)
    changes.push(...addDeduplicated(queue, draft, deduplication, tag + OUTCOME.deduplicated));
  else changes.push(...draft.changes);
  // The branch limits how far an exit skips.
  return changes.length === 1 + draft.changes.length ? changes : [when([], ...changes)];
}

/** Lets the parents of a flow wake, once all their children are in place. */
function releasesOf(jobs: readonly NewJob[]): Change[] {
  const mayConflict = new Set(
    jobs.filter(({ job }) => job.opts.jobId !== undefined).map(({ job }) => job.parentKey),
  );
  return jobs.flatMap(({ queue, job, jobId = "", parentKeyOpts }) => {
    if (parentKeyOpts?.addToWaitingChildren !== true) return [];
    const parent = inState(queue.jobRef(jobId), TaskState.WAITING_FOR_CHILDREN);
    const release = edit(parent, { placement: RELEASED });
    if (!mayConflict.has(queue.jobKey(jobId))) return release;
    // As in BullMQ, such a parent waits for its other children, or forever if it has none.
    const unattached = variableRef(parent, UNATTACHED_KEY);
    const placement = awaitingChildren(cappedMs(job.opts.delay), false);
    const wait = stopWhen([isSet(unattached)], write(unattached), edit(parent, { placement }));
    return when([], wait, release);
  });
}

/** BullMQ 6.9 and later count the jobs of `addBulk` with it. */
export type OnJobAdded = (index: number, id: string) => void;

interface AddOptions {
  readonly isFlow?: boolean;
  /** Called if a processor's jobs have to wait for memory. */
  readonly onPause?: () => void;
  /** Called for each job that the mesh has, even if the call fails for others. */
  readonly onJobAdded?: OnJobAdded | undefined;
}

/**
 * Adds jobs in one transaction. A call beyond the limits of a transaction becomes several, in order.
 * @returns the ID of each job, which for a duplicate is that of the existing job, or why it was not added
 */
export async function addJobs(
  queue: MeshQueue,
  jobs: readonly NewJob[],
  { isFlow = false, onPause, onJobAdded }: AddOptions = {},
): Promise<(string | Error)[]> {
  const flowKeys = new Set(isFlow ? jobs.map((one) => one.queue.jobKey(one.jobId ?? "")) : []);
  const parts = [{ jobs: [] as NewJob[], changes: [] as Change[], weight: 0, submissions: 0 }];
  for (const job of jobs) {
    let part = parts.at(-1) as (typeof parts)[number];
    const submissions = countSubmissions(job.job.opts.deduplication);
    const isLarge = job.job.data.length > SMALL_VALUE_BYTES;
    const weight =
      part.weight + (isLarge && part.jobs.length > 0 ? submissions * job.job.data.length : 0);
    if (
      weight > MAX_TRANSACTION_WEIGHT ||
      part.submissions + submissions > TRANSACTION_LIMITS.submissions
    )
      parts.push((part = { jobs: [], changes: [], weight: 0, submissions: 0 }));
    const changes = additionOf(job, part.jobs.push(job) - 1, flowKeys);
    part.changes.push(...changes);
    part.weight += weightOf(changes);
    part.submissions += submissions;
  }
  const options = {
    scope: queue.callerScope,
    onPause,
    orderKey: isFlow ? FLOW_ORDER_KEY : undefined,
  };
  const sent = parts.map(async (part, index) => {
    const isLast = index === parts.length - 1;
    const changes = isFlow && isLast ? part.changes.concat(releasesOf(jobs)) : part.changes;
    const queues = part.jobs.map((job) => job.queue);
    // An obliterated queue has lost its name. Outside a flow, which has several counters, the first number shows that.
    if (isFlow) changes.unshift(...[...new Set(queues)].flatMap((one) => one.nameChanges()));
    const result = await queue.transact(changes, {}, options);
    if (!isFlow && result.number <= part.jobs.length) await queue.restoreName();
    return idsOf(part.jobs, result);
  });
  if (onJobAdded !== undefined) {
    const results = await Promise.allSettled(sent);
    const ids = results.flatMap((result, index): (string | Error | undefined)[] =>
      result.status === "fulfilled"
        ? result.value
        : (parts[index]?.jobs ?? []).map(() => undefined),
    );
    for (const [index, id] of ids.entries()) if (typeof id === "string") onJobAdded(index, id);
  }
  try {
    return (await Promise.all(sent)).flat();
  } catch (error) {
    if (hasCode(error, "outcome_unknown"))
      error.message =
        "the job may or may not have been added; adding it again is safe only if it has a jobId";
    throw error;
  }
}

/** Every job takes a number from its queue, unless its parent is missing. Only `addBulk` and `add` use the numbers. */
function idsOf(
  jobs: readonly NewJob[],
  { number, reports }: TransactionResult,
): (string | Error)[] {
  const byTag = new Map(reports.map(({ tag, value }) => [tag, value]));
  const unnumbered = reports.filter(({ tag }) => tag % OUTCOME.count === OUTCOME.missingParent);
  let ownNumber = number - jobs.length + unnumbered.length;
  return jobs.map(({ job, jobId }, position) => {
    const tag = position * OUTCOME.count;
    if (byTag.has(tag + OUTCOME.missingParent)) return missingParent(job.parentKey ?? "", "addJob");
    ownNumber += 1;
    if (byTag.has(tag + OUTCOME.otherParent)) return parentNotReplaceable(job.parentKey ?? "");
    return byTag.get(tag + OUTCOME.deduplicated) ?? customIdOf(jobId) ?? String(ownNumber);
  });
}

/** The parents that the jobs name, other than each other and those that this process is running. */
export function outsideParentsOf(jobs: readonly NewJob[]): (readonly [MeshQueue, string])[] {
  if (jobs.every(({ job }) => job.parent === undefined)) return [];
  const seen = new Set(jobs.map(({ queue, jobId = "" }) => queue.jobKey(jobId)));
  return jobs.flatMap(({ queue, job: { parent, parentKey = "" } }) => {
    if (parent === undefined || seen.has(parentKey)) return [];
    seen.add(parentKey);
    const [parentQueue, id] = [queue.qualifiedSibling(parent.queueKey), String(parent.id)];
    return parentQueue.held.has(id) ? [] : [[parentQueue, id] as const];
  });
}
