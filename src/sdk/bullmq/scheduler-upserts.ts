// Creates and replaces job schedulers without repeating an occurrence. While Redis still owns a scheduler, its upsert is
// deferred; see standby.ts.
import type { JobsOptions, RepeatableOptions } from "bullmq";
import { TaskState } from "../../gen/mesh/v1/task.js";
import { monotonicMs, startTimer } from "../../worker/attempts/real-time.js";
import {
  deleteTask,
  exists,
  hasRevision,
  inState,
  isSet,
  not,
  when,
  write,
  writeJson,
} from "./changes.js";
import { isCollision, iterationExists, slotsBusy } from "./errors.js";
import { checkDataSize, type Job } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { checkOptions, numberOf } from "./options.js";
import {
  type Current,
  findScheduler,
  iterationId,
  nextInterval,
  nextJobOf,
  nextSlot,
  readCurrent,
  type Scheduler,
  schedulerVariable,
  storeWithJob,
} from "./schedulers.js";
import { deferredVariable, standbyVariable } from "./standby.js";

/** How many later slots BullMQ tries if the next one already has a job. */
const MAX_SLOTS = 32;
/** How often an upsert checks whether a worker has added the next job. */
const ADVANCE_POLL_MS = 20;

/** The arguments of `upsertJobScheduler`. */
export interface Upsert {
  readonly definition: Pick<Scheduler, "id" | "repeat" | "data" | "template">;
  /** The next time of a pattern, which BullMQ computes. */
  readonly patternAtMs: number;
  readonly jobOptions: JobsOptions;
}

/** The ID and the delay of a scheduler's next job. */
type NextJob = [string, number];

function firstInterval({ every = 0, offset, startDate }: RepeatableOptions, nowMs: number): number {
  if (startDate) return Math.max(new Date(startDate).getTime(), nowMs);
  return offset ? nextSlot(nowMs, every, offset) : nowMs;
}

/** Whether the job has reached its scheduler's limit, so that its worker adds no other. */
function isLast({ envelope }: Job): boolean {
  const { repeat } = envelope.opts as { repeat?: { count?: number; limit?: number } };
  return (repeat?.count ?? 0) >= (repeat?.limit ?? Infinity);
}

/** Creates or replaces a scheduler. */
export async function upsertScheduler(
  queue: MeshQueue,
  { definition, patternAtMs, jobOptions }: Upsert,
): Promise<NextJob> {
  checkOptions(jobOptions);
  const owner = `the scheduler "${definition.id}", which is stored as a string,`;
  checkDataSize(owner, JSON.stringify(definition.data));
  void queue.restoreName();
  const repeat = { ...definition.repeat };
  for (const field of ["every", "offset"] as const)
    if (repeat[field]) repeat[field] = numberOf(repeat[field]) ?? 0;
  if (definition.repeat.every && !repeat.every)
    throw new TypeError(
      `every must be a number of milliseconds, but is ${definition.repeat.every}`,
    );
  const timestamp = jobOptions.timestamp ?? Date.now();
  const upsert = {
    definition: { ...definition, repeat },
    patternAtMs,
    jobOptions: { ...jobOptions, timestamp },
  };
  const deadlineMs = monotonicMs() + queue.session.timeoutMs;
  for (;;) {
    const current = await readCurrent(queue, definition.id);
    const next = await (current.standby === undefined
      ? tryUpsert(queue, upsert, current, deadlineMs)
      : tryDefer(queue, upsert, current));
    if (next !== undefined) return next;
  }
}

/**
 * Applies the last upsert of a standby copy as if it were made now, once Redis no longer has the scheduler.
 * @param occurrenceAfter evaluates the upsert's pattern, or returns undefined if only the application can
 */
export async function applyDeferredUpsert(
  queue: MeshQueue,
  id: string,
  occurrenceAfter: (upsert: Upsert, afterMs: number) => number | undefined,
): Promise<void> {
  const variable = deferredVariable(queue, id);
  const deadlineMs = monotonicMs() + queue.session.timeoutMs;
  for (;;) {
    // The application changes both together, so a write fails unless the upsert that is read second is the last.
    const current = await readCurrent(queue, id);
    const upsert = await queue.read<Upsert>(variable);
    if (upsert === undefined) return;
    const { lastAtMs, unstartedAtMs } = await progressOf(queue, current);
    const { definition, jobOptions } = upsert.value;
    let { patternAtMs } = upsert.value;
    // Redis has run an occurrence at or after that time.
    if (definition.repeat.pattern && patternAtMs <= lastAtMs)
      patternAtMs = occurrenceAfter(upsert.value, lastAtMs) ?? unstartedAtMs ?? Date.now();
    const renewed = {
      definition,
      patternAtMs,
      jobOptions: { ...jobOptions, timestamp: Date.now() },
    };
    try {
      if ((await tryUpsert(queue, renewed, current, deadlineMs)) !== undefined) return;
    } catch (error) {
      if (!isCollision(error)) throw error;
      // BullMQ would have rejected the upsert.
      await queue.transact([write(variable)], {
        conditions: [hasRevision(variable, upsert.revision)],
      });
    }
  }
}

/** The time through which a scheduler's occurrences may have started, and the time of its job if that has not. */
async function progressOf(
  queue: MeshQueue,
  { stored, standby }: Current,
): Promise<{ lastAtMs: number; unstartedAtMs?: number }> {
  // The old release has removed the scheduler, at an unknown time.
  if (stored === undefined || standby !== undefined) return { lastAtMs: Date.now() };
  const { id, nextAtMs, lastAtMs = 0 } = stored.value;
  return isUnstarted(await queue.findJob(iterationId(id, nextAtMs)))
    ? { lastAtMs, unstartedAtMs: nextAtMs }
    : { lastAtMs: Math.max(lastAtMs, Math.min(nextAtMs, Date.now())) };
}

function isUnstarted(job: Job | undefined): boolean {
  return job?.state === TaskState.DELAYED || job?.state === TaskState.PENDING;
}

/** Updates a standby copy, and predicts the next job. Undefined if the copy has changed. */
async function tryDefer(
  queue: MeshQueue,
  upsert: Upsert,
  { stored, standby }: Current,
): Promise<NextJob | undefined> {
  const { definition, patternAtMs, jobOptions } = upsert;
  const { id, repeat } = definition;
  const { timestamp: nowMs = 0 } = jobOptions;
  const old = stored?.value;
  let nextAtMs = repeat.every ? Math.floor(firstInterval(repeat, nowMs)) : patternAtMs;
  if (repeat.every && old?.repeat.every === repeat.every)
    nextAtMs = old.nextAtMs > nowMs ? old.nextAtMs : nextInterval(old, nowMs);
  const offset = repeat.every ? repeat.offset || nextAtMs % repeat.every : 0;
  const copy = {
    ...definition,
    repeat: { ...repeat, offset },
    iteration: old?.iteration ?? 1,
    nextAtMs,
  };
  // A job that the mesh rejects must fail this call, and not the import. The transaction validates it, and skips it.
  const skipped = when(
    [not(isSet(standbyVariable(queue, id)))],
    ...nextJobOf(queue, copy, jobOptions),
  );
  const variable = schedulerVariable(queue, id);
  const conditions = [
    hasRevision(variable, stored?.revision),
    hasRevision(standbyVariable(queue, id), standby?.revision),
  ];
  const changes = [
    writeJson(variable, copy),
    writeJson(deferredVariable(queue, id), upsert),
    skipped,
  ];
  const { applied } = await queue.transact(changes, { conditions }, { scope: queue.callerScope });
  return applied ? [iterationId(id, nextAtMs), Math.max(0, nextAtMs - nowMs)] : undefined;
}

/**
 * Replaces the scheduler and its next job. Undefined if either has changed, or is about to.
 * @param deadlineMs how long to wait for a worker that is adding the next job
 */
async function tryUpsert(
  queue: MeshQueue,
  { definition, patternAtMs, jobOptions }: Upsert,
  { stored, standby }: Current,
  deadlineMs: number,
): Promise<NextJob | undefined> {
  const { id, repeat } = definition;
  const { every } = repeat;
  const { timestamp: nowMs = 0 } = jobOptions;
  // A copy has no job to continue from.
  const old = standby === undefined ? stored?.value : undefined;
  const previous = old && (await queue.findJob(iterationId(id, old.nextAtMs)));
  const isReplaced = previous !== undefined && isUnstarted(previous);
  const unstartedAtMs = isReplaced ? old?.nextAtMs : undefined;
  let nextAtMs = patternAtMs;
  if (every) {
    const isSameInterval = old?.repeat.every === every;
    nextAtMs = Math.floor(
      isSameInterval ? (unstartedAtMs ?? nextInterval(old, nowMs)) : firstInterval(repeat, nowMs),
    );
  } else if (old !== undefined && old.nextAtMs >= patternAtMs) {
    // The occurrence can start during this call. Only BullMQ can compute the next, which the worker is about to add.
    const isDue = patternAtMs <= Date.now();
    if (previous?.state === TaskState.RUNNING && !isLast(previous) && monotonicMs() < deadlineMs) {
      await new Promise<void>((resolve) => startTimer(ADVANCE_POLL_MS, resolve));
      return undefined;
    }
    // It must not run again, even if its job has been removed since.
    const isSamePattern = old.repeat.pattern === repeat.pattern && old.repeat.tz === repeat.tz;
    // BullMQ takes the timestamp after it has computed the occurrence, which may then look like `immediately`.
    const { lastAtMs = 0 } = old;
    const isOccurrence = nowMs < patternAtMs || (patternAtMs <= lastAtMs && lastAtMs <= Date.now());
    if (isSamePattern && isDue && isOccurrence) nextAtMs = old.nextAtMs;
  }
  // BullMQ keeps the stored offset when it replaces a job.
  const keptOffset = isReplaced ? old?.repeat.offset : undefined;
  const offset = every ? repeat.offset || (keptOffset ?? nextAtMs % every) : 0;
  for (
    let slots = 0;
    nextAtMs !== unstartedAtMs && (await queue.findJob(iterationId(id, nextAtMs)));
    slots += 1
  ) {
    // Another process may have just added that job together with the scheduler, and the write will fail.
    if ((await findScheduler(queue, id))?.revision !== stored?.revision) break;
    if (every && slots < MAX_SLOTS) nextAtMs += every;
    else if (every) throw slotsBusy();
    // That occurrence was promoted and has started, so keep the one after it.
    else if (unstartedAtMs !== undefined) nextAtMs = unstartedAtMs;
    else throw iterationExists();
  }
  const scheduler = {
    ...definition,
    repeat: { ...repeat, offset },
    iteration: old?.iteration ?? 1,
    nextAtMs,
    // If the previous job has started, this write takes the place of its worker's.
    lastAtMs: isReplaced ? old?.lastAtMs : old?.nextAtMs,
  };
  const replaced = isReplaced
    ? inState(queue.taskRef(previous.task.id), TaskState.DELAYED, TaskState.PENDING)
    : undefined;
  const conditions = [hasRevision(standbyVariable(queue, id), standby?.revision)];
  if (replaced !== undefined) conditions.push(exists(replaced));
  if (nextAtMs !== unstartedAtMs)
    conditions.push(not(exists(queue.jobRef(iterationId(id, nextAtMs)))));
  const changes = [write(standbyVariable(queue, id)), write(deferredVariable(queue, id))];
  if (replaced !== undefined) changes.push(deleteTask(replaced));
  // BullMQ 6 sets it only for a pattern, and BullMQ 5 for every repeatable job.
  const options =
    every && !jobOptions.prevMillis ? jobOptions : { ...jobOptions, prevMillis: nextAtMs };
  const isStored = await storeWithJob(queue, scheduler, stored, options, conditions, changes);
  return isStored ? [iterationId(id, nextAtMs), Math.max(0, nextAtMs - nowMs)] : undefined;
}
