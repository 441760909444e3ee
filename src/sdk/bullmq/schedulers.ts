// BullMQ's job schedulers. As in BullMQ, a scheduler always has one delayed job, and the worker that starts it
// adds the next. A variable holds the template and the time of that job, and changes in the same transaction.
import type { JobsOptions, RepeatableOptions } from "bullmq";
import { SCHEDULER_PREFIX } from "../../contract/jobs.js";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { Change, Condition, VariableRef } from "../../gen/mesh/v1/transaction.js";
import {
  cappedMs,
  deleteTask,
  exists,
  hasRevision,
  increment,
  inState,
  memberKey,
  not,
  when,
  write,
  writeJson,
} from "./changes.js";
import { isFinished, type Job } from "./job-format.js";
import { type MeshQueue, prefixQuery, type Stored } from "./mesh-queue.js";
import { COUNTER_KEY, keyOf } from "./names.js";
import { deferredVariable, standbyVariable } from "./standby.js";
import { startingJobScope } from "./writer-scopes.js";
import { draftOf } from "./producer.js";

export interface Scheduler {
  readonly id: string;
  readonly repeat: RepeatableOptions;
  /** JSON text. */
  readonly data: string;
  readonly template: JobsOptions;
  readonly iteration: number;
  readonly nextAtMs: number;
  /** The time of the latest occurrence that has started. */
  readonly lastAtMs?: number | undefined;
}

/** A scheduler as a write has read it. */
export interface Current {
  readonly stored: Stored<Scheduler> | undefined;
  /** Set if Redis owns the scheduler. */
  readonly standby: Stored<string> | undefined;
}

export const iterationId = (id: string, atMs: number): string => `repeat:${id}:${atMs}`;

export function schedulerVariable(queue: MeshQueue, id: string): VariableRef {
  return queue.variable(memberKey(SCHEDULER_PREFIX, keyOf(id)));
}

/** The first time after `nowMs` that is `offset` past a multiple of the interval. */
export function nextSlot(nowMs: number, every: number, offset: number): number {
  const slot = Math.floor(nowMs / every) * every + offset;
  return slot > nowMs ? slot : slot + every;
}

/** Missed intervals are skipped. */
export function nextInterval(
  { repeat: { every = 0, offset }, nextAtMs }: Scheduler,
  nowMs: number,
): number {
  return nextAtMs + every >= nowMs ? nextAtMs + every : nextSlot(nowMs, every, offset ?? 0);
}

export function findScheduler(
  queue: MeshQueue,
  id: string,
): Promise<Stored<Scheduler> | undefined> {
  return queue.read(schedulerVariable(queue, id));
}

/** Returns the schedulers, sorted by the time of their next jobs. */
export async function listSchedulers(queue: MeshQueue): Promise<Scheduler[]> {
  const all = await queue.list(queue.variable(SCHEDULER_PREFIX));
  return all
    .map(({ value }) => JSON.parse(value) as Scheduler)
    .sort((a, b) => a.nextAtMs - b.nextAtMs);
}

export async function countSchedulers(queue: MeshQueue): Promise<number> {
  return (await queue.query(prefixQuery(queue.variable(SCHEDULER_PREFIX)))).count;
}

/** Whether the job is its scheduler's next iteration. Removing that job would stop the scheduler. */
export async function isNextIteration(queue: MeshQueue, job: Job): Promise<boolean> {
  if (job.envelope.scheduler === undefined || isFinished(job)) return false;
  const scheduler = (await findScheduler(queue, job.envelope.scheduler))?.value;
  return scheduler !== undefined && job.id === iterationId(scheduler.id, scheduler.nextAtMs);
}

export async function readCurrent(queue: MeshQueue, id: string): Promise<Current> {
  const [stored, standby] = await Promise.all([
    findScheduler(queue, id),
    queue.read<string>(standbyVariable(queue, id)),
  ]);
  return { stored, standby };
}

/** Adds the job after `producerId`, which has just started. Returns its ID, or null if none is due. */
export async function advanceScheduler(
  queue: MeshQueue,
  id: string,
  patternAtMs: number,
  jobOptions: JobsOptions,
  producerId: string | undefined,
): Promise<string | null> {
  for (;;) {
    const { stored, standby } = await readCurrent(queue, id);
    // The job is a retry of an occurrence that has started in Redis.
    if (standby !== undefined) return null;
    if (stored === undefined || producerId !== iterationId(id, stored.value.nextAtMs)) return null;
    const old = stored.value;
    const nextAtMs = old.repeat.every ? nextInterval(old, Date.now()) : patternAtMs;
    const jobId = iterationId(id, nextAtMs);
    if ((await queue.findJob(jobId)) !== undefined) {
      if ((await findScheduler(queue, id))?.revision !== stored.revision) continue;
      await queue.transact([queue.publish({ event: "duplicated", jobId })]);
      return null;
    }
    const scheduler = { ...old, nextAtMs, lastAtMs: old.nextAtMs, iteration: old.iteration + 1 };
    const isFree = not(exists(queue.jobRef(jobId)));
    const held = queue.held.get(producerId);
    const scope = held && startingJobScope(held);
    if (await storeWithJob(queue, scheduler, stored, jobOptions, [isFree], [], scope)) return jobId;
  }
}

/** Writes a scheduler and adds its next job. Returns false if the scheduler has changed, or a condition fails. */
export async function storeWithJob(
  queue: MeshQueue,
  scheduler: Scheduler,
  stored: Stored<Scheduler> | undefined,
  options: JobsOptions,
  conditions: readonly Condition[],
  changes: readonly Change[],
  scope = queue.callerScope,
): Promise<boolean> {
  const variable = schedulerVariable(queue, scheduler.id);
  const all = [...changes, writeJson(variable, scheduler), increment(queue.variable(COUNTER_KEY))];
  all.push(...nextJobOf(queue, scheduler, options));
  const fields = { conditions: [hasRevision(variable, stored?.revision), ...conditions] };
  return (await queue.transact(all, fields, { scope })).applied;
}

export function nextJobOf(
  queue: MeshQueue,
  scheduler: Scheduler,
  options: JobsOptions,
): readonly Change[] {
  const id = iterationId(scheduler.id, scheduler.nextAtMs);
  const timestamp = Date.now();
  const opts = { ...options, jobId: id, delay: cappedMs(scheduler.nextAtMs - timestamp) };
  const envelope = { id, name: scheduler.repeat.name, opts, timestamp, scheduler: scheduler.id };
  return draftOf(queue, envelope, scheduler.data).changes;
}

/** Returns whether the scheduler existed. */
export async function removeScheduler(queue: MeshQueue, id: string): Promise<boolean> {
  const variable = schedulerVariable(queue, id);
  for (;;) {
    const stored = await findScheduler(queue, id);
    if (stored === undefined) return false;
    const jobId = iterationId(id, stored.value.nextAtMs);
    const job = inState(queue.jobRef(jobId), TaskState.DELAYED);
    const removed = queue.publish({ event: "removed", jobId, prev: "delayed" });
    const changes = [
      when([exists(job)], deleteTask(job), removed),
      write(variable),
      write(deferredVariable(queue, id)),
    ];
    const conditions = [hasRevision(variable, stored.revision)];
    if ((await queue.transact(changes, { conditions })).applied) return true;
  }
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
