// Validates a sync request and turns it into one log command.
import { setImmediate as nextTurn } from "node:timers/promises";
import { QueueError, requireThat } from "../../contract/errors.js";
import { SCHEDULE_LIMITS } from "../../contract/input/request-limits.js";
import { SCHEDULE_NAME, SCHEDULE_NAME_RULE } from "../../contract/input/schedule-rules.js";
import type { SyncSchedulesCommand } from "../../gen/mesh/v1/command.js";
import type { Schedule } from "../../gen/mesh/v1/schedule.js";
import {
  type PutScheduleRequest,
  SyncSchedulesRequest,
} from "../../gen/mesh/v1/schedule_service.js";
import type { ScheduleTable } from "../state/schedule-table.js";
import { definePut, defineTemplate, type TaskTemplates, type Template } from "./define-schedule.js";

/** Evaluating many cron expressions without a break would delay the leader's heartbeats. */
const SLICE_MS = 5;
const CLEAR_ALL = { startAt: true, endAt: true, limit: true };

export interface DeclaredSchedule {
  readonly put: PutScheduleRequest;
  readonly template: Template;
}

export interface SyncContext {
  readonly table: ScheduleTable;
  readonly nowMs: number;
}

/**
 * Runs the checks that do not depend on the existing schedules. @throws QueueError "invalid_field",
 * "unknown_type"
 */
export async function validateSyncRequest(
  request: SyncSchedulesRequest,
  templates: TaskTemplates,
): Promise<DeclaredSchedule[]> {
  const { owner, schedules } = request;
  const { synced, syncBytes } = SCHEDULE_LIMITS;
  requireThat(SCHEDULE_NAME.test(owner), "owner", SCHEDULE_NAME_RULE);
  const isWithinLimits =
    schedules.length <= synced && SyncSchedulesRequest.encode(request).finish().length <= syncBytes;
  const sizeRule = `must have at most ${synced} entries and ${syncBytes} bytes: divide them between owners`;
  requireThat(isWithinLimits, "schedules", sizeRule);
  const names = new Set<string>();
  for (const { name } of schedules) {
    const nameRule = `has the invalid name ${JSON.stringify(name.slice(0, 80))}: each name ${SCHEDULE_NAME_RULE}`;
    requireThat(SCHEDULE_NAME.test(name), "schedules", nameRule);
    requireThat(!names.has(name), `schedules.${name}`, "is listed twice");
    names.add(name);
  }
  return mapInSlices(schedules, async (put) => {
    try {
      return { put, template: await defineTemplate(put.task, templates) };
    } catch (error) {
      throw withScheduleName(put.name, error);
    }
  });
}

/** The owner's schedules that the request no longer lists, and that its caller may delete. */
export function staleNames(request: SyncSchedulesRequest, table: ScheduleTable): string[] {
  const listed = new Set(request.schedules.map(({ name }) => name));
  return [...table.all()]
    .map(({ schedule }) => schedule)
    .filter(
      (one) => one.owner === request.owner && !listed.has(one.name) && isInScope(request, one),
    )
    .map(({ name }) => name);
}

/** @throws QueueError "invalid_field", "forbidden" */
export async function defineSync(
  request: SyncSchedulesRequest,
  declared: readonly DeclaredSchedule[],
  { table, nowMs }: SyncContext,
): Promise<SyncSchedulesCommand> {
  const { owner } = request;
  const puts = await mapInSlices(declared, ({ put, template }) => {
    const current = table.get(put.name);
    if (current !== undefined) requireReplaceable(request, current.schedule);
    try {
      const hasTiming = put.cron !== "" || put.everyMs !== undefined;
      requireThat(hasTiming, "cron", "is missing: set cron or everyMs");
      return definePut({ ...put, clear: CLEAR_ALL }, { template, current, nowMs, owner });
    } catch (error) {
      throw withScheduleName(put.name, error);
    }
  });
  return { owner, puts, deletedNames: staleNames(request, table) };
}

async function mapInSlices<Item, Result>(
  items: readonly Item[],
  convert: (item: Item) => Result | Promise<Result>,
): Promise<Result[]> {
  const results: Result[] = [];
  let sliceStartMs = performance.now();
  for (const item of items) {
    results.push(await convert(item));
    if (performance.now() - sliceStartMs < SLICE_MS) continue;
    await nextTurn();
    sliceStartMs = performance.now();
  }
  return results;
}

function requireReplaceable(request: SyncSchedulesRequest, existing: Schedule): void {
  const { name, owner } = existing;
  const field = `schedules.${name}`;
  if (!isInScope(request, existing)) {
    const message = `the name ${name} is taken by a schedule of another queue: choose another one`;
    throw new QueueError("forbidden", message, { field });
  }
  const conflict = owner === undefined ? "exists without an owner" : `belongs to ${owner}`;
  const rule = `${conflict}: choose another name, or set takeOver`;
  requireThat(owner === request.owner || request.takeOver, field, rule);
}

function isInScope({ within }: SyncSchedulesRequest, { task }: Schedule): boolean {
  return within?.queues.includes(task?.queue ?? "") ?? true;
}

function withScheduleName(name: string, error: unknown): unknown {
  if (!(error instanceof QueueError) || error.field === undefined) return error;
  const field = `schedules.${name}.${error.field}`;
  return new QueueError(error.code, `schedule ${name}: ${error.message}`, { field, cause: error });
}
