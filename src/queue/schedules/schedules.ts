// Manages schedules on the leader for one term: validates changes, proposes them and runs the schedule clock.
import { createHash } from "node:crypto";
import { ulid } from "ulid";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import { MisfirePolicy, type Schedule, type ScheduleState } from "../../gen/mesh/v1/schedule.js";
import {
  type DeleteScheduleRequest,
  DeleteScheduleResponse,
  type ListSchedulesRequest,
  type ListSchedulesResponse,
  type PauseScheduleRequest,
  PauseScheduleResponse,
  type PutScheduleRequest,
  PutScheduleResponse,
  type RunScheduleRequest,
  type SyncSchedulesRequest,
  SyncSchedulesResponse,
} from "../../gen/mesh/v1/schedule_service.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskResult } from "../../gen/mesh/v1/task_service.js";
import { QueueError, requireThat } from "../../contract/errors.js";
import { SCHEDULE_NAME, SCHEDULE_NAME_RULE } from "../../contract/input/schedule-rules.js";
import { definePut, defineTemplate, type TaskTemplates } from "./define-schedule.js";
import { validateSyncRequest, defineSync, staleNames } from "./define-sync.js";
import { type Fire, ScheduleClock } from "./schedule-clock.js";
import { MAX_SCHEDULES, type ScheduleTable } from "../state/schedule-table.js";
import { requireOwnUniqueKeys, requireSameOwner } from "./schedule-owners.js";
import { currentTaskOf } from "./schedule-options.js";
import { MISFIRE_GRACE_MS, occurrenceAfter, remainingOf, timingOf } from "./timing.js";
import type { OperationLog, OperationOutcome } from "../state/operation-table.js";

const MAX_PAGE_SIZE = 1_000;
const DEFAULT_PAGE_SIZE = 100;

/** The part of the leader's proposer that schedules use. */
export interface ScheduleProposer {
  /** Number of occurrences passed to `fire` that are not in an entry yet. */
  readonly waitingFires: number;
  /** Proposes the occurrences in order, each within one entry. */
  fire(fires: readonly Fire[]): void;
  /** Discards the schedule's occurrences that are not in an entry yet. */
  dropFires(name: string): void;
}

export interface ScheduleSubmissions extends TaskTemplates {
  submitDefined(definition: TaskDefinition): Promise<SubmitTaskResult>;
}

export interface SchedulesParts {
  readonly table: ScheduleTable;
  readonly now: () => number;
  readonly proposer: ScheduleProposer;
  readonly operations: OperationLog;
  readonly templates: ScheduleSubmissions;
  /** `flush` waits until the proposed occurrences are counted, unless Redis is unavailable. */
  readonly occurrences: { flush(): Promise<void> };
  /** W3C traceparent of an occurrence. Default: none. */
  readonly traceOf?: ((task: TaskDefinition) => string) | undefined;
}

export class Schedules {
  readonly #parts: SchedulesParts;
  readonly #clock: ScheduleClock;
  /** The last in-flight change of each schedule. The next change waits for it. */
  readonly #changes = new Map<string, Promise<unknown>>();

  constructor(parts: SchedulesParts) {
    this.#parts = parts;
    const { table, now, proposer, templates, traceOf } = parts;
    this.#clock = new ScheduleClock({
      ...{ table, now },
      taskOf: (schedule) => currentTaskOf(schedule, templates),
      fire: (fires) =>
        proposer.fire(fires.map((fire) => ({ ...fire, task: withTrace(fire.task, traceOf) }))),
      waitingFires: () => proposer.waitingFires,
    });
  }

  start(): void {
    this.#clock.start();
  }

  stop(): void {
    this.#clock.stop();
  }

  /**
   * Creates or replaces a schedule. An identical definition changes nothing.
   * @throws QueueError "invalid_field", "unknown_type", "too_many_items", "overloaded"
   */
  async put(request: PutScheduleRequest): Promise<PutScheduleResponse> {
    const { name, operation } = request;
    requireName(name);
    const { table, operations, templates, now } = this.#parts;
    const outcome = await this.#runOrReject(operation, async () => {
      const template = await defineTemplate(request.task, templates, table.get(name)?.schedule);
      // The command is built after earlier changes have finished, so that it reflects them.
      return () =>
        this.#serialize([name], () =>
          this.#runOrReject(operation, () => {
            requireRevision(request, table.get(name)?.revision);
            requireSameOwner(request, template.task, table.get(name)?.schedule, templates);
            const value = definePut(request, { template, current: table.get(name), nowMs: now() });
            requireOwnUniqueKeys({ puts: [value], deletedNames: [] }, table, () => "task");
            return () => operations.run(operation, { $case: "putSchedule", value });
          }),
        );
    });
    const { schedule: state, created } = PutScheduleResponse.decode(outcome.known.answer);
    if (state?.schedule === undefined) throw tooManySchedules("name");
    return { schedule: this.#toPublicState(state), created };
  }

  /**
   * Applies all of the changes or none.
   * @throws QueueError as `put`, and "forbidden"
   */
  async sync(request: SyncSchedulesRequest): Promise<SyncSchedulesResponse> {
    const { owner, operation } = request;
    const { table, operations, templates, now } = this.#parts;
    const listedNames = request.schedules.map(({ name }) => name);
    const outcome = await this.#runOrReject(operation, async () => {
      const declared = await validateSyncRequest(request, templates);
      const apply = (): Promise<OperationOutcome> =>
        this.#runOrReject(operation, async () => {
          // A resend that was queued behind the original request only needs the original's result.
          requireThat(operations.isNew(operation), "operation.id", "was already used");
          const value = await defineSync(request, declared, { table, nowMs: now() });
          requireOwnUniqueKeys(value, table, (one) => `schedules.${one}.task`);
          return () => operations.run(operation, { $case: "syncSchedules", value });
        });
      // Only a sync gives an owner new schedules, so the stale names are stable while its syncs are serialized.
      return () =>
        this.#serialize([`owner ${owner}`], () =>
          this.#serialize([...listedNames, ...staleNames(request, table)], apply),
        );
    });
    const response = SyncSchedulesResponse.decode(outcome.known.answer);
    if (response.owner === "") throw tooManySchedules("schedules");
    return response;
  }

  /**
   * Submits the task once, outside the schedule's timing. The operation becomes the task's idempotency key,
   * which makes a resend harmless.
   *
   * @throws QueueError "not_found", "overloaded", "expired"
   */
  run({ name, operation }: RunScheduleRequest): Promise<SubmitTaskResult> {
    requireName(name);
    const { table, operations, templates, now, traceOf } = this.#parts;
    if (!operations.isNew(operation)) {
      const message = "this operation.id was already used for a different request: use another one";
      throw new QueueError("key_reused", message);
    }
    const schedule = table.get(name)?.schedule;
    const template = schedule && currentTaskOf(schedule, templates);
    if (template === undefined) throw notFound(name);
    const nowMs = now();
    const digest = createHash("sha256").update(`${name} ${operation?.id}`).digest("base64url");
    const task = {
      ...template,
      ...{ id: ulid(nowMs), schedule: name, createdAtMs: nowMs, runAtMs: nowMs },
      idempotencyKey: `schedule-run:${digest}`,
    };
    return templates.submitDefined(withTrace(task, traceOf));
  }

  /** Pauses or resumes a schedule for an operator. @throws QueueError "not_found" */
  async setPaused(
    { name, operation }: PauseScheduleRequest,
    paused: boolean,
  ): Promise<ScheduleState> {
    requireName(name);
    const { table, operations, now } = this.#parts;
    return this.#serialize([name], async () => {
      const resumed = paused ? undefined : table.get(name);
      const nextAtMs = resumed && occurrenceAfter(timingOf(resumed), now());
      const command = { $case: "pauseSchedule", value: { name, paused, nextAtMs } } as const;
      const { known } = await operations.run(operation, command);
      const { schedule } = PauseScheduleResponse.decode(known.answer);
      if (schedule === undefined) throw notFound(name);
      return this.#toPublicState(schedule);
    });
  }

  /** @throws QueueError "not_found" */
  get(name: string): ScheduleState {
    const record = this.#parts.table.get(name);
    if (record === undefined) throw notFound(name);
    return this.#toPublicState(record);
  }

  /** A page of schedules, by name. @throws QueueError "invalid_field" */
  list({ limit, after }: ListSchedulesRequest): ListSchedulesResponse {
    requireThat(limit <= MAX_PAGE_SIZE, "limit", `must be at most ${MAX_PAGE_SIZE}`);
    const all = this.#parts.table.toSnapshot().filter(({ schedule }) => nameOf(schedule) > after);
    all.sort((a, b) => (nameOf(a.schedule) < nameOf(b.schedule) ? -1 : 1));
    const schedules = all
      .slice(0, limit === 0 ? DEFAULT_PAGE_SIZE : limit)
      .map((one) => this.#toPublicState(one));
    const isLastPage = schedules.length === all.length;
    return { schedules, nextAfter: isLastPage ? "" : nameOf(schedules.at(-1)?.schedule) };
  }

  /**
   * Returns the final state. It counts every occurrence, except those with a unique key that Redis
   * could not resolve in time.
   *
   * @throws QueueError "not_found"
   */
  delete({ name, operation }: DeleteScheduleRequest): Promise<ScheduleState> {
    return this.#serialize([name], async () => {
      const { table, operations, proposer, occurrences } = this.#parts;
      proposer.dropFires(name);
      const { schedule: current, unresolved = [] } = table.get(name) ?? {};
      if (current?.task?.uniqueKey || unresolved.length > 0) await occurrences.flush();
      const command = { $case: "deleteSchedule", value: { name } } as const;
      const { known } = await operations.run(operation, command);
      const { schedule } = DeleteScheduleResponse.decode(known.answer);
      if (schedule === undefined) throw notFound(name);
      return this.#toPublicState(schedule);
    });
  }

  /** The names of the schedules whose next task matches. */
  namesOf(matches: (task: TaskDefinition) => boolean): string[] {
    const { table, templates } = this.#parts;
    return [...table.all()].flatMap(({ schedule }) => {
      const task = currentTaskOf(schedule, templates);
      return task !== undefined && matches(task) ? schedule.name : [];
    });
  }

  /** The state as callers see it. */
  #toPublicState(state: ScheduleState): ScheduleState {
    const { schedule } = state;
    if (schedule === undefined) return state;
    const record = { ...state, schedule };
    const nowMs = this.#parts.now();
    let { nextAtMs } = state;
    // The log does not record the occurrences that the misfire policy skips.
    const graceFromMs = nowMs - MISFIRE_GRACE_MS;
    if (schedule.misfire === MisfirePolicy.SKIP && (nextAtMs ?? Infinity) < graceFromMs) {
      nextAtMs = occurrenceAfter(timingOf(record), graceFromMs - 1);
    }
    const finished = schedule.paused
      ? remainingOf(record) === 0 || (schedule.endAtMs ?? Infinity) < nowMs
      : nextAtMs === undefined;
    const task = currentTaskOf(schedule, this.#parts.templates);
    return { ...state, schedule: { ...schedule, task }, nextAtMs, finished };
  }

  /**
   * Runs the action that `prepare` returns. If `prepare` throws, the rejection is written to the log so that
   * resends get the same response.
   */
  async #runOrReject(
    operation: Operation | undefined,
    prepare: () => Action | Promise<Action>,
  ): Promise<OperationOutcome> {
    let action: Action;
    try {
      action = await prepare();
    } catch (error) {
      if (!(error instanceof QueueError) || error.code === "not_leader") throw error;
      return this.#parts.operations.reject(operation, error);
    }
    return action();
  }

  /** Serializes the changes of a schedule, and keeps it from firing meanwhile. */
  #serialize<T>(names: readonly string[], change: () => Promise<T>): Promise<T> {
    const changes = this.#changes;
    const done = Promise.allSettled(names.flatMap((name) => changes.get(name) ?? [])).then(change);
    for (const name of names) {
      this.#clock.hold(name);
      changes.set(name, done);
    }
    const onSettled = (): void => {
      const released = names.filter((name) => changes.get(name) === done);
      for (const name of released) changes.delete(name);
      this.#clock.onChanged(...released);
    };
    done.then(onSettled, onSettled);
    return done;
  }
}

type Action = () => Promise<OperationOutcome>;

function withTrace(task: TaskDefinition, traceOf: SchedulesParts["traceOf"]): TaskDefinition {
  return traceOf ? { ...task, traceparent: traceOf(task), tracestate: undefined } : task;
}

function requireName(name: string): void {
  requireThat(SCHEDULE_NAME.test(name), "name", SCHEDULE_NAME_RULE);
}

function requireRevision({ name, ifRevision }: PutScheduleRequest, revision = 0): void {
  if (ifRevision === undefined || ifRevision === revision) return;
  const message =
    ifRevision === 0
      ? `the schedule ${name} already exists: choose another name, or change that one`
      : `the schedule ${name} was changed or deleted after you read it: read it again, and repeat your change`;
  throw new QueueError("not_editable", message, { field: "ifRevision" });
}

function tooManySchedules(field: string): QueueError {
  const message = `the limit of ${MAX_SCHEDULES} schedules has been reached: delete some`;
  return new QueueError("too_many_items", message, { field });
}

function nameOf(schedule: Schedule | undefined): string {
  return schedule?.name ?? "";
}

function notFound(name: string): QueueError {
  return new QueueError("not_found", `there is no schedule ${name}`, { field: "name" });
}
