// Creates and resolves the mesh's standby copies of the schedulers that Redis still owns.
import { QueueError } from "../../contract/errors.js";
import type { Condition } from "../../gen/mesh/v1/transaction.js";
import { nextOccurrence } from "../../queue/schedules/cron.js";
import { isSet, not, report, stopWhen, write, writeJson } from "../../sdk/bullmq/changes.js";
import { type MeshQueue, prefixQuery } from "../../sdk/bullmq/mesh-queue.js";
import { applyDeferredUpsert, type Upsert } from "../../sdk/bullmq/scheduler-upserts.js";
import { countSchedulers, type Scheduler, schedulerVariable } from "../../sdk/bullmq/schedulers.js";
import {
  DEFERRED_PREFIX,
  deferredVariable,
  STANDBY_PREFIX,
  standbyVariable,
} from "../../sdk/bullmq/standby.js";
import type { QueuePair } from "./batch-mover.js";
import { variablePages } from "../mesh/mesh-settings.js";
import { isInvalid } from "../mesh/mesh-writer.js";
import { itemOf, type StoredItem } from "../redis/redis-format.js";

/**
 * Whether an earlier import may have moved a scheduler to the mesh. If it has left standby copies, it has not, and any
 * other scheduler is the new release's own.
 */
export async function mayHaveMovedSchedulers(queue: MeshQueue): Promise<boolean> {
  const { count: copyCount } = await queue.query(prefixQuery(queue.variable(STANDBY_PREFIX)));
  return copyCount === 0 && (await countSchedulers(queue)) > 0;
}

/**
 * Keeps an earlier copy, or its removal.
 * @returns false if the mesh has its own scheduler with that ID, or cannot store this one
 */
export async function copyToStandby(queue: MeshQueue, stored: StoredItem): Promise<boolean> {
  const scheduler = schedulerIfValid(stored);
  if (scheduler === undefined) return false;
  const variable = schedulerVariable(queue, scheduler.id);
  const standby = standbyVariable(queue, scheduler.id);
  try {
    const { reports } = await queue.transact(
      [
        stopWhen([isSet(variable)], report(0)),
        writeJson(variable, scheduler),
        writeJson(standby, scheduler.id),
      ],
      { conditions: [not(isSet(standby))] },
    );
    return reports.length === 0;
  } catch (error) {
    if (isInvalid(error)) return false;
    throw error;
  }
}

function schedulerIfValid(stored: StoredItem): Scheduler | undefined {
  try {
    return itemOf(stored).scheduler;
  } catch {
    return undefined;
  }
}

/**
 * Deletes the copies of schedulers that the old release has removed, and applies the new release's upserts to those
 * that have moved. Call it when nothing is frozen, and the queue's schedulers have had their turn.
 * @returns false if a scheduler has yet to move
 */
export async function resolveCopies({ redis, mesh }: QueuePair): Promise<boolean> {
  const inRedis = new Set<string>();
  for await (const ids of standbyIds(mesh)) {
    const deletions = ids.map(async (id) => {
      if (await redis.hasScheduler(id)) inRedis.add(id);
      else await deleteCopy(mesh, id, [not(isSet(deferredVariable(mesh, id)))]);
    });
    await Promise.all(deletions);
  }
  for await (const page of variablePages(mesh, DEFERRED_PREFIX)) {
    const ids = page.map(({ value }) => (JSON.parse(value) as Upsert).definition.id);
    await Promise.all(
      ids
        .filter((id) => !inRedis.has(id))
        .map((id) => applyDeferredUpsert(mesh, id, occurrenceAfter)),
    );
  }
  return inRedis.size === 0;
}

/** The application can have another time zone or repeat strategy, so this must first agree with its own result. */
function occurrenceAfter({ definition, patternAtMs }: Upsert, afterMs: number): number | undefined {
  const { pattern = "", tz } = definition.repeat;
  const zones = tz ? [tz] : [Intl.DateTimeFormat().resolvedOptions().timeZone, "UTC"];
  try {
    const zone = zones.find((one) => nextOccurrence(pattern, one, patternAtMs - 1) === patternAtMs);
    return zone === undefined ? undefined : nextOccurrence(pattern, zone, afterMs);
  } catch (error) {
    if (error instanceof QueueError) return undefined;
    throw error;
  }
}

/** Leaves the schedulers to Redis, as they are there. */
export async function discardCopies(queue: MeshQueue): Promise<void> {
  for await (const ids of standbyIds(queue))
    await Promise.all(ids.map((id) => deleteCopy(queue, id, [])));
}

async function* standbyIds(queue: MeshQueue): AsyncGenerator<string[]> {
  for await (const page of variablePages(queue, STANDBY_PREFIX))
    yield page.map(({ value }) => JSON.parse(value) as string);
}

async function deleteCopy(queue: MeshQueue, id: string, conditions: Condition[]): Promise<void> {
  const standby = standbyVariable(queue, id);
  await queue.transact([write(schedulerVariable(queue, id)), write(standby)], {
    conditions: [isSet(standby), ...conditions],
  });
}
