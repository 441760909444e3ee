// Schedules as the leader manages them for one term: checked, put into the log, and kept on time.
import { ulid } from "ulid";
import type { Command } from "../../gen/mesh/v1/command.js";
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
} from "../../gen/mesh/v1/schedule_service.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { QueueError, requireThat } from "../../contract/errors.js";
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { SCHEDULE_LIMITS } from "../../contract/input/request-limits.js";
import { cronToStore, nextOccurrence, TIME_ZONE_RULE } from "./cron.js";
import { SCHEDULE_PAUSE_SINCE, SCHEDULE_SKIPS_SINCE } from "../state/mesh-version.js";
import { type Fire, ScheduleClock } from "./schedule-clock.js";
import { MAX_SCHEDULES, type ScheduleTable } from "../state/schedule-table.js";
import { scheduleWarnings } from "../../contract/input/cron-dialects.js";
import { isNativeZone } from "./time-zone.js";

const MAX_LISTED = 1_000;
const DEFAULT_LISTED = 100;
/** Changes of schedules that wait for the log. */
const MAX_CHANGES_UNDER_WAY = 256;
const RETRY_AFTER_MS = 1_000;

/** The leader's end of the log, as schedules use it. */
export interface ScheduleProposer {
  /** Occurrences that `fire` took and that are in no entry yet. */
  readonly waitingFires: number;
  /** Proposes them, each whole in one entry, in this order. */
  fire(fires: readonly Fire[]): void;
  /** Occurrences of the schedule that are in no entry yet will be in none. */
  dropFires(name: string): void;
}

/** The leader's operations, as schedules use them. */
export interface ScheduleOperations {
  /** Resolves once the command is applied to the table, with what it answered the first time. */
  run(operation: Operation | undefined, kind: NonNullable<Command["kind"]>): Promise<Operated>;
  /** As `run`, for a call that is refused now. @throws the error */
  refuse(operation: Operation | undefined, error: QueueError): Promise<Operated>;
}

interface Operated {
  readonly known: { readonly answer: Uint8Array };
}

export interface TaskTemplates {
  /** A task with every default resolved. @throws QueueError "invalid_field", "unknown_type" */
  define(request: SubmitTaskRequest): Promise<TaskDefinition>;
}

export interface SchedulesParts {
  readonly table: ScheduleTable;
  readonly now: () => number;
  readonly proposer: ScheduleProposer;
  readonly operations: ScheduleOperations;
  readonly templates: TaskTemplates;
  /** `flush` waits until the proposed occurrences are counted, unless Redis is unavailable. */
  readonly occurrences: { flush(): Promise<void> };
  /** The active mesh version. */
  readonly version: () => number;
  /** W3C traceparent of an occurrence. Default: none. */
  readonly traceOf?: ((task: TaskDefinition) => string) | undefined;
}

export class Schedules {
  readonly #parts: SchedulesParts;
  readonly #clock: ScheduleClock;
  /** The last change of each schedule that is under way: the next one waits for it. */
  readonly #changes = new Map<string, Promise<unknown>>();

  constructor(parts: SchedulesParts) {
    this.#parts = parts;
    const { table, now, proposer, version, traceOf } = parts;
    const traced = (fire: Fire): Fire =>
      traceOf
        ? {
            ...fire,
            task: { ...fire.task, traceparent: traceOf(fire.task), tracestate: undefined },
          }
        : fire;
    this.#clock = new ScheduleClock({
      ...{ table, now },
      fire: (fires) => proposer.fire(fires.map(traced)),
      waiting: () => proposer.waitingFires,
      countsSkips: () => version() >= SCHEDULE_SKIPS_SINCE,
    });
  }

  start(): void {
    this.#clock.start();
  }

  stop(): void {
    this.#clock.stop();
  }

  /**
   * One that is as asked for already goes on as it is.
   * @throws QueueError "invalid_field", "unknown_type", "too_many_items", "overloaded"
   */
  async put(request: PutScheduleRequest): Promise<PutScheduleResponse> {
    const { name, operation } = request;
    requireThat(isName(name), "name", NAME_RULE);
    const { table, operations, now } = this.#parts;
    let defined: Omit<Schedule, "paused">;
    try {
      defined = await this.#define(request);
    } catch (error) {
      if (!(error instanceof QueueError) || error.code === "not_leader") throw error;
      return putAnswer(await operations.refuse(operation, error));
    }
    const { cron, timezone } = defined;
    return this.#inTurn(name, async () => {
      // Read in turn, so that it reflects a pause that was still in flight.
      const staysPaused = request.resume !== true && table.get(name)?.pausedByOperator === true;
      const paused = request.paused || staysPaused;
      const schedule = { ...defined, paused };
      const nextAtMs = paused ? undefined : nextOccurrence(cron, timezone, now());
      const command = { $case: "putSchedule", value: { schedule, nextAtMs } } as const;
      const warning = scheduleWarnings(cron, timezone).join("\n") || undefined;
      return { ...putAnswer(await operations.run(operation, command)), warning };
    });
  }

  /** Pauses or resumes a schedule for an operator. @throws QueueError "not_found", "not_upgraded" */
  async setPaused(
    { name, operation }: PauseScheduleRequest,
    paused: boolean,
  ): Promise<ScheduleState> {
    requireThat(isName(name), "name", NAME_RULE);
    const { table, operations, version, now } = this.#parts;
    if (version() < SCHEDULE_PAUSE_SINCE) {
      const message =
        `${paused ? "pausing" : "resuming"} a schedule requires mesh version ${SCHEDULE_PAUSE_SINCE}: ` +
        `upgrade and start every node, or put the schedule with paused set to ${paused}`;
      throw new QueueError("not_upgraded", message, { retryAfterMs: RETRY_AFTER_MS });
    }
    return this.#inTurn(name, async () => {
      const resumed = paused ? undefined : table.get(name)?.schedule;
      const nextAtMs = resumed && nextOccurrence(resumed.cron, resumed.timezone, now());
      const command = { $case: "pauseSchedule", value: { name, paused, nextAtMs } } as const;
      const { known } = await operations.run(operation, command);
      const { schedule } = PauseScheduleResponse.decode(known.answer);
      if (schedule === undefined) throw notFound(name);
      return schedule;
    });
  }

  /** @throws QueueError "not_found" */
  get(name: string): ScheduleState {
    const record = this.#parts.table.get(name);
    if (record === undefined) throw notFound(name);
    return record;
  }

  /** A page of schedules, by name. @throws QueueError "invalid_field" */
  list({ limit, after }: ListSchedulesRequest): ListSchedulesResponse {
    if (limit > MAX_LISTED) {
      const message = `limit must be at most ${MAX_LISTED}`;
      throw new QueueError("invalid_field", message, { field: "limit" });
    }
    const all = this.#parts.table.toSnapshot().filter(({ schedule }) => nameOf(schedule) > after);
    all.sort((a, b) => (nameOf(a.schedule) < nameOf(b.schedule) ? -1 : 1));
    const schedules = all.slice(0, limit === 0 ? DEFAULT_LISTED : limit);
    const isWhole = schedules.length === all.length;
    return { schedules, nextAfter: isWhole ? "" : nameOf(schedules.at(-1)?.schedule) };
  }

  /**
   * Returns the final state. It counts every occurrence, except those with a unique key that Redis
   * could not resolve in time.
   *
   * @throws QueueError "not_found"
   */
  delete({ name, operation }: DeleteScheduleRequest): Promise<ScheduleState> {
    return this.#inTurn(name, async () => {
      const { table, operations, proposer, occurrences } = this.#parts;
      proposer.dropFires(name);
      const { schedule: current, unresolved = [] } = table.get(name) ?? {};
      if (current?.task?.uniqueKey || unresolved.length > 0) await occurrences.flush();
      const command = { $case: "deleteSchedule", value: { name } } as const;
      const { known } = await operations.run(operation, command);
      const { schedule } = DeleteScheduleResponse.decode(known.answer);
      if (schedule === undefined) throw notFound(name);
      return schedule;
    });
  }

  /** Changes of one schedule follow one another, and nothing of it is submitted meanwhile. */
  #inTurn<T>(name: string, change: () => Promise<T>): Promise<T> {
    if (this.#changes.size >= MAX_CHANGES_UNDER_WAY) {
      const message = "too many schedule changes are in flight";
      throw new QueueError("overloaded", message, { retryAfterMs: RETRY_AFTER_MS });
    }
    const done = this.#afterOthers(name, change);
    this.#changes.set(name, done);
    const settled = (): void => {
      if (this.#changes.get(name) !== done) return;
      this.#changes.delete(name);
      this.#clock.changed(name);
    };
    done.then(settled, settled);
    return done;
  }

  async #afterOthers<T>(name: string, change: () => Promise<T>): Promise<T> {
    const others = this.#changes.get(name);
    this.#clock.hold(name);
    await others?.catch(() => undefined);
    return change();
  }

  async #define(request: PutScheduleRequest): Promise<Omit<Schedule, "paused">> {
    const { name, timezone, task, misfire } = request;
    const current = this.#parts.table.get(name)?.schedule;
    const cron = cronToStore(request.cron, current?.cron);
    if (task === undefined) {
      throw new QueueError("invalid_field", "task is required", { field: "task" });
    }
    const zone = timezone === "" ? "UTC" : timezone;
    const schedule = {
      name,
      cron,
      timezone: zone,
      task: await this.#template(task),
      misfire: misfire === MisfirePolicy.SKIP ? MisfirePolicy.SKIP : MisfirePolicy.ONCE,
    };
    if (nextOccurrence(cron, zone, this.#parts.now()) === undefined) {
      throw new QueueError("invalid_field", "cron never fires", { field: "cron" });
    }
    requireThat(zone === current?.timezone || isNativeZone(zone), "timezone", TIME_ZONE_RULE);
    return schedule;
  }

  async #template(request: SubmitTaskRequest): Promise<TaskDefinition> {
    const { id, delayMs, runAtMs, idempotencyKey, after, data } = request;
    if (request.debounce !== undefined)
      throw inTask("debounce", "is not supported in a schedule: use uniqueKey");
    const own = { id: id !== "", delayMs: delayMs !== undefined, runAt: runAtMs !== undefined };
    for (const [field, isGiven] of Object.entries({
      ...own,
      idempotencyKey: idempotencyKey !== "",
    })) {
      if (isGiven) throw inTask(field, "cannot be set: each occurrence has its own");
    }
    if (after.length > 0) {
      throw inTask(
        "after",
        "is not supported in a schedule: every occurrence would depend on the same tasks",
      );
    }
    if (Buffer.byteLength(data) > SCHEDULE_LIMITS.dataBytes) {
      throw inTask("data", `must have at most ${SCHEDULE_LIMITS.dataBytes} bytes as JSON`);
    }
    try {
      const definition = await this.#parts.templates.define({ ...request, id: ulid() });
      return { ...definition, id: "", createdAtMs: 0, runAtMs: 0 };
    } catch (error) {
      if (!(error instanceof QueueError) || error.field === undefined) throw error;
      const field = `task.${error.field}`;
      throw new QueueError(error.code, error.message, { field, cause: error });
    }
  }
}

/** @throws QueueError "too_many_items" where there was no room for it */
function putAnswer({ known }: Operated): PutScheduleResponse {
  const answer = PutScheduleResponse.decode(known.answer);
  if (answer.schedule !== undefined) return answer;
  const message = `the limit of ${MAX_SCHEDULES} schedules has been reached: delete some`;
  throw new QueueError("too_many_items", message, { field: "name" });
}

function nameOf(schedule: Schedule | undefined): string {
  return schedule?.name ?? "";
}

function inTask(field: string, message: string): QueueError {
  return new QueueError("invalid_field", `task.${field} ${message}`, { field: `task.${field}` });
}

function notFound(name: string): QueueError {
  return new QueueError("not_found", `there is no schedule ${name}`, { field: "name" });
}
