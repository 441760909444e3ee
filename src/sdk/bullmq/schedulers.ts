// BullMQ's job schedulers. As in BullMQ, a scheduler always has one delayed job, and the worker that starts it
// adds the next. A variable holds the template and the time of that job.
import type { JobsOptions, RepeatableOptions } from "bullmq";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { iterationExists } from "./errors.js";
import { isFinished, type StoredJob } from "./job-format.js";
import { findTask, replaceJob } from "./jobs.js";
import type { MeshQueue } from "./mesh-queue.js";
import { keyOf } from "./names.js";
import { checkJob, type Draft, draftOf, submitDraft } from "./submission.js";
import { removeTasks } from "./task-removal.js";
import { memberKey, type Stored } from "./variables.js";

const SCHEDULER_PREFIX = "scheduler/";

export interface Scheduler {
  readonly id: string;
  readonly repeat: RepeatableOptions;
  /** JSON text. */
  readonly data: string;
  readonly template: JobsOptions;
  readonly iteration: number;
  readonly nextAtMs: number;
  /** The job whose start added the next one. */
  readonly producerId?: string | undefined;
}

export const schedulerKey = (id: string): string => memberKey(SCHEDULER_PREFIX, keyOf(id));
const iterationId = (id: string, atMs: number): string => `repeat:${id}:${atMs}`;

function isWaiting(task: Task | undefined): task is Task {
  return task?.status === TaskStatus.SCHEDULED || task?.status === TaskStatus.PENDING;
}

/** The first time after `nowMs` that is `offset` past a multiple of the interval. */
function nextSlot(nowMs: number, every: number, offset: number): number {
  const slot = Math.floor(nowMs / every) * every + offset;
  return slot > nowMs ? slot : slot + every;
}

function firstInterval({ every = 0, offset, startDate }: RepeatableOptions, nowMs: number): number {
  if (startDate) return Math.max(new Date(startDate).getTime(), nowMs);
  return offset ? nextSlot(nowMs, every, offset) : nowMs;
}

/** Missed intervals are skipped. */
function nextInterval(
  { repeat: { every = 0, offset }, nextAtMs }: Scheduler,
  nowMs: number,
): number {
  return nextAtMs + every >= nowMs ? nextAtMs + every : nextSlot(nowMs, every, offset ?? 0);
}

export function findScheduler(
  queue: MeshQueue,
  id: string,
): Promise<Stored<Scheduler> | undefined> {
  return queue.variables.get({ key: schedulerKey(id) });
}

/** Returns the schedulers, sorted by the time of their next jobs. */
export async function listSchedulers(queue: MeshQueue): Promise<Scheduler[]> {
  const all = await queue.variables.list<Scheduler>({ key: SCHEDULER_PREFIX });
  return all.map(({ value }) => value).sort((a, b) => a.nextAtMs - b.nextAtMs);
}

export async function countSchedulers(queue: MeshQueue): Promise<number> {
  return (await queue.variables.count({ key: SCHEDULER_PREFIX }))[0] ?? 0;
}

/** Whether the job is its scheduler's next iteration. Removing that job would stop the scheduler. */
export async function isNextIteration(
  queue: MeshQueue,
  { task, envelope }: StoredJob,
): Promise<boolean> {
  if (envelope.scheduler === undefined || isFinished(task)) return false;
  const scheduler = (await findScheduler(queue, envelope.scheduler))?.value;
  return scheduler !== undefined && envelope.id === iterationId(scheduler.id, scheduler.nextAtMs);
}

/**
 * Creates or replaces a scheduler, and returns the ID and the delay of its next job.
 * @param patternAtMs the next time of a pattern, which BullMQ computes
 */
export async function upsertScheduler(
  queue: MeshQueue,
  definition: Pick<Scheduler, "id" | "repeat" | "data" | "template">,
  patternAtMs: number,
  jobOptions: JobsOptions,
): Promise<[string, number]> {
  checkJob(queue, { opts: jobOptions });
  const { id, repeat } = definition;
  const { every } = repeat;
  for (let stored = await findScheduler(queue, id); ;) {
    const oldScheduler = stored?.value;
    const nextAtMs = await nextTimeOf(queue, definition, oldScheduler, patternAtMs);
    const offset = every ? repeat.offset || nextAtMs % every : 0;
    const iteration = oldScheduler?.iteration ?? 1;
    const scheduler = { ...definition, repeat: { ...repeat, offset }, iteration, nextAtMs };
    const { isWritten, current } = await queue.variables.replace(schedulerKey(id), stored, {
      value: scheduler,
    });
    stored = current;
    if (!isWritten) continue;
    const draft = await iterationOf(queue, scheduler, jobOptions);
    await addIteration(queue, scheduler, draft);
    if (oldScheduler !== undefined && oldScheduler.nextAtMs !== nextAtMs)
      await removeIteration(queue, oldScheduler);
    return [draft.envelope.id, draft.envelope.opts.delay ?? 0];
  }
}

async function nextTimeOf(
  queue: MeshQueue,
  { id, repeat }: Pick<Scheduler, "id" | "repeat">,
  oldScheduler: Scheduler | undefined,
  patternAtMs: number,
): Promise<number> {
  const { every } = repeat;
  const previous = oldScheduler && (await findTask(queue, iterationId(id, oldScheduler.nextAtMs)));
  // A missing job is about to be submitted by the replica that wrote the variable.
  const unstartedAtMs =
    previous === undefined || isWaiting(previous) ? oldScheduler?.nextAtMs : undefined;
  let atMs = patternAtMs;
  if (every) {
    const isUnchanged = oldScheduler?.repeat.every === every;
    atMs = Math.floor(
      isUnchanged
        ? (unstartedAtMs ?? nextInterval(oldScheduler, Date.now()))
        : firstInterval(repeat, Date.now()),
    );
  }
  while (atMs !== unstartedAtMs) {
    const task = await findTask(queue, iterationId(id, atMs));
    if (task === undefined) break;
    // Another replica has just created the scheduler, and the write will fail.
    if ((await findScheduler(queue, id))?.value.nextAtMs !== oldScheduler?.nextAtMs) break;
    if (every) atMs += every;
    // That occurrence was promoted and has started, so keep the one after it.
    else if (unstartedAtMs !== undefined) atMs = unstartedAtMs;
    else throw iterationExists();
  }
  return atMs;
}

/**
 * Submits or updates the next job. An upsert checks for the old job after it has written the variable, and
 * reads the variable after it has submitted the new job. Of two concurrent upserts, one therefore sees the
 * other.
 */
async function addIteration(queue: MeshQueue, scheduler: Scheduler, draft: Draft): Promise<void> {
  const { envelope, data, request } = draft;
  const existing = await submitDraft(queue, draft);
  const current = (await findScheduler(queue, scheduler.id))?.value;
  if (current?.nextAtMs !== scheduler.nextAtMs) {
    if (current?.producerId !== envelope.id) await removeIteration(queue, scheduler);
    return;
  }
  // If the job has started meanwhile, its worker adds the next one from the new template.
  if (!isWaiting(existing) || JSON.stringify(current) !== JSON.stringify(scheduler)) return;
  const runAtMs = queue.session.clock.meshTimeOf(scheduler.nextAtMs);
  await replaceJob(queue, existing.id, envelope, data, { priority: request.priority, runAtMs });
}

async function removeIteration(queue: MeshQueue, { id, nextAtMs }: Scheduler): Promise<void> {
  const task = await findTask(queue, iterationId(id, nextAtMs));
  if (isWaiting(task)) await removeTasks(queue, [task]);
}

/** Adds the job after `producerId`, which has just started. Returns its ID, or null if none is due. */
export async function advanceScheduler(
  queue: MeshQueue,
  id: string,
  patternAtMs: number,
  jobOptions: JobsOptions,
  producerId: string | undefined,
): Promise<string | null> {
  let stored = await findScheduler(queue, id);
  while (stored !== undefined && producerId === iterationId(id, stored.value.nextAtMs)) {
    const oldScheduler = stored.value;
    const nextAtMs = oldScheduler.repeat.every
      ? nextInterval(oldScheduler, Date.now())
      : patternAtMs;
    if (nextAtMs === oldScheduler.nextAtMs) return null;
    const value = { ...oldScheduler, nextAtMs, iteration: oldScheduler.iteration + 1, producerId };
    stored = (await queue.variables.replace(schedulerKey(id), stored, { value })).current;
  }
  // The check also passes when the producing job runs again, in case its first worker failed before adding the
  // next job.
  if (stored === undefined || stored.value.producerId !== producerId) return null;
  const draft = await iterationOf(queue, stored.value, jobOptions);
  const { id: jobId } = draft.envelope;
  if ((await submitDraft(queue, draft)) === undefined) return jobId;
  await queue.variables.publish({ event: "duplicated", jobId });
  return null;
}

async function iterationOf(
  queue: MeshQueue,
  scheduler: Scheduler,
  options: JobsOptions,
): Promise<Draft> {
  const retention = await queue.settings.retentionFor([options]);
  const id = iterationId(scheduler.id, scheduler.nextAtMs);
  const timestamp = Date.now();
  const opts = { ...options, jobId: id, delay: Math.max(0, scheduler.nextAtMs - timestamp) };
  const envelope = { id, name: scheduler.repeat.name, opts, timestamp, scheduler: scheduler.id };
  return draftOf(queue, envelope, scheduler.data, retention);
}

/** Returns whether the scheduler existed. */
export async function removeScheduler(queue: MeshQueue, id: string): Promise<boolean> {
  for (let stored = await findScheduler(queue, id); stored !== undefined;) {
    const { isWritten, current } = await queue.variables.replace(schedulerKey(id), stored, {
      value: undefined,
    });
    if (isWritten) {
      const jobId = iterationId(id, stored.value.nextAtMs);
      const task = await findTask(queue, jobId);
      if (task?.status === TaskStatus.SCHEDULED && (await removeTasks(queue, [task])).size > 0)
        await queue.variables.publish({ event: "removed", jobId, prev: "delayed" });
      return true;
    }
    stored = current;
  }
  return false;
}

/** The fields from which BullMQ builds its description of a scheduler. */
export function fieldsOf({ repeat, data, template, iteration }: Scheduler): Record<string, string> {
  const opts = JSON.stringify(template);
  const fields = Object.entries<unknown>({
    ...repeat,
    ic: iteration,
    data: data === "{}" ? undefined : data,
    opts: opts === "{}" ? undefined : opts,
  });
  return Object.fromEntries(
    fields.flatMap(([name, value]) =>
      typeof value === "string" || typeof value === "number" ? [[name, String(value)]] : [],
    ),
  );
}
