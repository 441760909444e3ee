// The client API for schedules, which submit tasks on a cron expression or an interval.
import { requirePresent } from "../../rpc/calls/responses.js";
import { MisfirePolicy, type ScheduleState } from "../../gen/mesh/v1/schedule.js";
import type { PutScheduleRequest } from "../../gen/mesh/v1/schedule_service.js";
import { SCHEDULE } from "../../contract/resources/schedule.js";
import type { DataOf, TaskOptions, TaskTypes } from "../../contract/task-types/index.js";
import { withDefaults } from "../../contract/task-types/define-tasks.js";
import { TaskHandle } from "./task-handle.js";
import { PAGE_ITEMS } from "./fixed-limits.js";
import { CALL_RULES, type CallOptions } from "./open-calls.js";
import {
  DURATION,
  FLAG,
  hasAll,
  validateOptions,
  isOneOf,
  requireOptions,
  requireString,
  type Rules,
  STRING,
  isObject,
  UINT32,
  withoutNulls,
} from "../../rpc/calls/option-rules.js";
import { itemsOf, type SendRequest } from "./requests.js";
import { serializeTaskData, submissionOf, SUBMIT_RULES } from "../../rpc/calls/submission.js";
import type { ValueOf } from "../../contract/resources/fields.js";
import type { TASK_TEMPLATE } from "../../contract/resources/task.js";
import { invalidField, RefusedError } from "../../rpc/calls/client-errors.js";

/** The type, data and options of the task that a schedule submits. */
export type ScheduledTask<Types extends TaskTypes> = {
  [Name in keyof Types & string]: TaskOptions & {
    readonly type: Name;
    readonly data: DataOf<Types[Name]>;
  };
}[keyof Types & string];

export interface ScheduleOptions<Types extends TaskTypes> {
  /** Five fields, six with seconds first, or `@hourly`, `@daily`, `@weekly` and so on. */
  readonly cron?: string | undefined;
  /** An interval of at least 100 ms, instead of `cron`. It begins at `startAt`, or else immediately. */
  readonly everyMs?: number | undefined;
  /** No occurrence is before this time. Changing it restarts the count toward `limit`. */
  readonly startAt?: Date | undefined;
  /** No occurrence is after this time. */
  readonly endAt?: Date | undefined;
  /** Maximum number of occurrences, including skipped ones. */
  readonly limit?: number | undefined;
  /** IANA name such as `Europe/Berlin`. Default `UTC`. */
  readonly timezone?: string | undefined;
  readonly task: ScheduledTask<Types>;
  /** A paused schedule submits no tasks. Default `false`, unless `pause` has paused it. */
  readonly paused?: boolean | undefined;
  /**
   * What happens to occurrences that were missed while the mesh had no leader: `once` (the default) submits one
   * task for all of them, and `skip` submits none.
   */
  readonly misfire?: "once" | "skip" | undefined;
}

export interface Schedule {
  readonly name: string;
  /** Empty if `everyMs` is set. */
  readonly cron: string;
  readonly everyMs: number | null;
  readonly timezone: string;
  readonly startAt: Date | null;
  readonly endAt: Date | null;
  readonly limit: number | null;
  /** The application whose `sync` manages the schedule. */
  readonly owner: string | null;
  readonly task: ValueOf<typeof TASK_TEMPLATE>;
  readonly paused: boolean;
  /** Paused by `pause`, so a `put` that omits `paused` does not resume it. */
  readonly pausedByOperator: boolean;
  readonly misfire: "once" | "skip";
  /** No occurrences are left, because of `limit` or `endAt`. */
  readonly finished: boolean;
  /** Occurrences that `limit` still allows. */
  readonly remaining: number | null;
  readonly nextAt: Date | null;
  /** The last occurrence, even if it was skipped. */
  readonly lastFiredAt: Date | null;
  /** The last task that an occurrence created. */
  readonly lastTaskId: string | null;
  /** The occurrence that created `lastTaskId`. */
  readonly lastTaskAt: Date | null;
  readonly lastSkippedAt: Date | null;
  /** Number of occurrences, including skipped ones. */
  readonly fired: number;
  /** Occurrences that created no task because the `uniqueKey` was held. */
  readonly skipped: number;
  readonly createdAt: Date;
  readonly updatedAt: Date;
}

export interface PutOptions extends CallOptions {
  /** Also replace a schedule whose task has another queue or concurrency key, instead of failing. */
  readonly takeOver?: boolean | undefined;
}

export interface SyncOptions extends CallOptions {
  /** Take over listed schedules that have another owner or none, instead of failing. */
  readonly takeOver?: boolean | undefined;
}

/** The names of the schedules that a `sync` changed. */
export interface SyncResult {
  readonly created: readonly string[];
  readonly updated: readonly string[];
  readonly deleted: readonly string[];
}

type ResultOfTask = (type: string, id: string, options: CallOptions) => Promise<unknown>;

const READ_ONLY_FIELDS: ReadonlySet<string> = new Set<keyof Schedule>([
  "name",
  "owner",
  "pausedByOperator",
  "finished",
  "remaining",
  "nextAt",
  "lastFiredAt",
  "lastTaskId",
  "lastTaskAt",
  "lastSkippedAt",
  "fired",
  "skipped",
  "createdAt",
  "updatedAt",
]);

const MISFIRES = { once: MisfirePolicy.ONCE, skip: MisfirePolicy.SKIP } as const;

const RULES: Rules<ScheduleOptions<TaskTypes>> = {
  cron: STRING,
  everyMs: DURATION,
  startAt: SUBMIT_RULES.runAt,
  endAt: SUBMIT_RULES.runAt,
  limit: UINT32,
  timezone: STRING,
  task: [hasAll("type"), "must be an object with type and data"],
  paused: FLAG,
  misfire: [isOneOf(MISFIRES), 'must be "once" or "skip"'],
};

export class Schedules<Types extends TaskTypes> {
  readonly #request: SendRequest;
  readonly #types: Types | undefined;
  readonly #resultOf: ResultOfTask;

  /** @internal */
  constructor(request: SendRequest, types: Types | undefined, resultOf: ResultOfTask) {
    this.#request = request;
    this.#types = types;
    this.#resultOf = resultOf;
  }

  /**
   * Creates or replaces a schedule.
   *
   * @throws RefusedError "invalid_field" if the name belongs to a schedule with another queue or concurrency key
   */
  async put(
    name: string,
    definition: ScheduleOptions<Types> | Schedule,
    { takeOver, ...options }: PutOptions = {},
  ): Promise<Schedule> {
    requireString("name", name);
    validateOptions({ takeOver: FLAG, ...CALL_RULES }, { takeOver, ...options });
    const request = { ...(await this.#putRequest(name, definition)), takeOver };
    const response = await this.#request("putSchedule", request, options);
    return scheduleFrom(requirePresent(response.schedule));
  }

  /**
   * Creates or replaces an application's schedules and deletes the other schedules of that owner, atomically.
   *
   * @throws RefusedError "invalid_field" if a name belongs to a schedule with another owner or none
   */
  async sync(
    owner: string,
    schedules: Readonly<Record<string, ScheduleOptions<Types> | Schedule>>,
    { takeOver = false, ...options }: SyncOptions = {},
  ): Promise<SyncResult> {
    requireString("owner", owner);
    validateOptions({ takeOver: FLAG, ...CALL_RULES }, { takeOver, ...options });
    // Object.entries of a Map is empty, which would delete every schedule.
    if (!isObject(schedules) || Symbol.iterator in schedules) {
      throw invalidField("schedules", "must be a plain object of schedules by name");
    }
    const putRequests = await Promise.all(
      Object.entries(schedules).map(([name, definition]) =>
        this.#putRequest(name, definition).catch((error: unknown) => {
          throw withSchedulePath(name, error);
        }),
      ),
    );
    const request = { owner, schedules: putRequests, takeOver };
    const { created, updated, deleted } = await this.#request("syncSchedules", request, options);
    return { created, updated, deleted };
  }

  /**
   * Submits the schedule's task now, even if the schedule is paused or finished. This does not count
   * as an occurrence. If another task holds the `uniqueKey`, the handle refers to that task.
   *
   * @throws RefusedError "not_found" if the schedule does not exist
   */
  async run(name: string, options: CallOptions = {}): Promise<TaskHandle> {
    requireString("name", name);
    const { task, created } = await this.#request("runSchedule", { name }, options);
    const { id, type } = requirePresent(task);
    return new TaskHandle(id, created, (call) => this.#resultOf(type, id, call));
  }

  /** @throws RefusedError "not_found" if the schedule does not exist */
  async get(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#call("getSchedule", name, options);
  }

  /** Lists all schedules, sorted by name. */
  list(options: CallOptions = {}): AsyncIterable<Schedule> {
    return itemsOf(async (after) => {
      const page = { limit: PAGE_ITEMS, after };
      const response = await this.#request("listSchedules", page, options);
      return { items: response.schedules.map(scheduleFrom), next: response.nextAfter };
    });
  }

  /**
   * Pauses a schedule until `resume`, or a `put` with `paused: false`.
   *
   * @throws RefusedError "not_found" if the schedule does not exist
   */
  pause(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#call("pauseSchedule", name, options);
  }

  /**
   * Resumes a paused schedule. Occurrences that were due during the pause are not submitted.
   *
   * @throws RefusedError "not_found" if the schedule does not exist
   */
  resume(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#call("resumeSchedule", name, options);
  }

  /**
   * Deletes a schedule and returns it. Tasks that it already submitted are unaffected.
   *
   * @throws RefusedError "not_found" if the schedule does not exist
   */
  delete(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#call("deleteSchedule", name, options);
  }

  async #putRequest(name: string, definition: unknown): Promise<PutScheduleRequest> {
    const schedule = settingsOf(name, definition);
    validateOptions(RULES, schedule);
    const { cron = "", everyMs, timezone = "", paused, misfire = "once" } = schedule;
    if (cron === "" && everyMs === undefined) {
      throw invalidField("cron", "is missing: set cron or everyMs");
    }
    requireOptions(RULES, schedule, "task");
    if ("payloadHidden" in schedule.task) {
      throw invalidField(
        "task.payloadHidden",
        "means that data and metadata were hidden from you: supply them and remove this field",
      );
    }
    const { type, data, ...taskOptions } = schedule.task;
    const text = await serializeTaskData(data, this.#types?.[type]);
    return {
      name,
      cron,
      everyMs,
      timezone,
      startAtMs: schedule.startAt?.getTime(),
      endAtMs: schedule.endAt?.getTime(),
      limit: schedule.limit,
      task: submissionOf(
        type,
        text,
        { ...withDefaults(this.#types?.[type], taskOptions), traceparent: "" },
        this.#types,
      ),
      paused: paused ?? false,
      resume: paused === false || undefined,
      misfire: MISFIRES[misfire],
      clear: { startAt: true, endAt: true, limit: true },
    };
  }

  async #call(
    rpc: "getSchedule" | "pauseSchedule" | "resumeSchedule" | "deleteSchedule",
    name: string,
    options: CallOptions,
  ): Promise<Schedule> {
    requireString("name", name);
    const { schedule } = await this.#request(rpc, { name }, options);
    return scheduleFrom(requirePresent(schedule));
  }
}

/** Drops the read-only fields, so that the result of `get` can be passed to `put`. */
function settingsOf(name: string, definition: unknown): ScheduleOptions<TaskTypes> {
  if (!isObject(definition)) throw invalidField("options", "must be an object");
  if ("name" in definition && definition.name !== name)
    throw invalidField("name", "must match the first argument, or be omitted");
  const settings: unknown = Object.fromEntries(
    Object.entries(definition).filter(([field]) => !READ_ONLY_FIELDS.has(field)),
  );
  return withoutNulls(settings as ScheduleOptions<TaskTypes>);
}

function withSchedulePath(name: string, error: unknown): unknown {
  if (!(error instanceof RefusedError) || error.field === undefined) return error;
  const reason = error.message.replace(`${error.field} `, "");
  return invalidField(`schedules.${name}.${error.field}`, reason, error);
}

function scheduleFrom(state: ScheduleState): Schedule {
  const {
    revision: _revision,
    originAt: _originAt,
    failing: _failing,
    runs: _runs,
    ...schedule
  } = SCHEDULE.value(state);
  return { ...schedule, cron: schedule.cron ?? "" };
}
