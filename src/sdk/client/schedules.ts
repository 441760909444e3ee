// Tasks that the mesh submits by itself, at the times that a cron expression names.
import { newOperation } from "../../rpc/transport/operation-id.js";
import { present } from "../../rpc/calls/answers.js";
import type { MeshCalls } from "../../rpc/calls/mesh-calls.js";
import { MisfirePolicy, type ScheduleState } from "../../gen/mesh/v1/schedule.js";
import type { DataOf, TaskOptions, TaskTypes } from "../../contract/task-types/index.js";
import { withDefaults } from "../../contract/task-types/define-tasks.js";
import { PAGE_ITEMS } from "./fixed-bounds.js";
import type { CallOptions, OpenCalls } from "./open-calls.js";
import {
  FLAG,
  hasEach,
  holdTo,
  isOneOf,
  requireEach,
  requireText,
  type Rules,
  TEXT,
  isObject,
  withoutNulls,
} from "../../rpc/calls/option-rules.js";
import { itemsOf } from "./pages.js";
import { dataTextOf, submissionOf } from "../../rpc/calls/submission.js";
import { textOrNull, time, type ValueOf } from "../../contract/resources/fields.js";
import { TASK_TEMPLATE } from "../../contract/resources/task.js";
import { invalidField } from "../../rpc/calls/client-errors.js";

/** The type, data and options of the task that a schedule submits. */
export type ScheduledTask<Types extends TaskTypes> = {
  [Name in keyof Types & string]: TaskOptions & {
    readonly type: Name;
    readonly data: DataOf<Types[Name]>;
  };
}[keyof Types & string];

export interface ScheduleOptions<Types extends TaskTypes> {
  /** Five fields, six with seconds first, or `@hourly`, `@daily`, `@weekly` and so on. */
  readonly cron: string;
  /** IANA name such as `Europe/Berlin`. Default `UTC`. */
  readonly timezone?: string | undefined;
  readonly task: ScheduledTask<Types>;
  /** A paused schedule submits no tasks. Default `false`, unless `pause` has paused it. */
  readonly paused?: boolean | undefined;
  /** Whether occurrences missed without a leader submit one task in total (the default) or none. */
  readonly misfire?: "once" | "skip" | undefined;
}

export interface Schedule {
  readonly name: string;
  readonly cron: string;
  readonly timezone: string;
  readonly task: ValueOf<typeof TASK_TEMPLATE>;
  readonly paused: boolean;
  /** Paused by `pause`, so a `put` that omits `paused` does not resume it. */
  readonly pausedByOperator: boolean;
  readonly misfire: "once" | "skip";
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

const READ_ONLY: ReadonlySet<string> = new Set<keyof Schedule>([
  "name",
  "pausedByOperator",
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
  cron: TEXT,
  timezone: TEXT,
  task: [hasEach("type"), "must be an object with type and data"],
  paused: FLAG,
  misfire: [isOneOf(MISFIRES), 'must be "once" or "skip"'],
};

export class Schedules<Types extends TaskTypes> {
  readonly #mesh: MeshCalls;
  readonly #calls: OpenCalls;
  readonly #types: Types | undefined;

  /** @internal */
  constructor(mesh: MeshCalls, calls: OpenCalls, types: Types | undefined) {
    this.#mesh = mesh;
    this.#calls = calls;
    this.#types = types;
  }

  /** Creates or replaces a schedule. */
  async put(
    name: string,
    given: ScheduleOptions<Types> | Schedule,
    options: CallOptions = {},
  ): Promise<Schedule> {
    requireText("name", name);
    const schedule = settingsOf(name, given);
    holdTo(RULES, schedule);
    requireEach(RULES, schedule, "cron", "task");
    const { cron, timezone = "", paused, misfire = "once" } = schedule;
    if ("payloadHidden" in schedule.task) {
      throw invalidField(
        "task.payloadHidden",
        "means that data and metadata were hidden from you: supply them and remove this field",
      );
    }
    const { type, data, ...others } = schedule.task;
    const text = await dataTextOf(type, data, this.#types?.[type]);
    const request = {
      name,
      cron,
      timezone,
      task: submissionOf(type, text, {
        ...withDefaults(this.#types?.[type], others),
        traceparent: "",
      }),
      paused: paused ?? false,
      resume: paused === false || undefined,
      misfire: MISFIRES[misfire],
      operation: newOperation(Date.now()),
    };
    const answer = await this.#calls.run(options, ({ limits }) =>
      this.#mesh.call("putSchedule", request, limits),
    );
    if (answer.warning !== undefined)
      process.emitWarning(`schedule ${name}: ${answer.warning}`, "TaskmeshWarning");
    return scheduleFrom(present(answer.schedule));
  }

  /** @throws RefusedError "not_found" if the schedule does not exist */
  async get(name: string, options: CallOptions = {}): Promise<Schedule> {
    requireText("name", name);
    const { schedule } = await this.#calls.run(options, ({ limits }) =>
      this.#mesh.call("getSchedule", { name }, limits),
    );
    return scheduleFrom(present(schedule));
  }

  /** Lists all schedules, sorted by name. */
  list(options: CallOptions = {}): AsyncIterable<Schedule> {
    return itemsOf(async (after) => {
      const page = { limit: PAGE_ITEMS, after };
      const answer = await this.#calls.run(options, ({ limits }) =>
        this.#mesh.call("listSchedules", page, limits),
      );
      return { items: answer.schedules.map(scheduleFrom), next: answer.nextAfter };
    });
  }

  /**
   * Pauses a schedule until `resume`, or a `put` with `paused: false`.
   *
   * @throws RefusedError "not_found" if the schedule does not exist
   */
  pause(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#change("pauseSchedule", name, options);
  }

  /**
   * Ends any pause. Occurrences that fell within it are not submitted.
   *
   * @throws RefusedError "not_found" if the schedule does not exist
   */
  resume(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#change("resumeSchedule", name, options);
  }

  /**
   * Deletes a schedule and returns it. Tasks that it already submitted are unaffected.
   *
   * @throws RefusedError "not_found" if the schedule does not exist
   */
  delete(name: string, options: CallOptions = {}): Promise<Schedule> {
    return this.#change("deleteSchedule", name, options);
  }

  async #change(
    rpc: "pauseSchedule" | "resumeSchedule" | "deleteSchedule",
    name: string,
    options: CallOptions,
  ): Promise<Schedule> {
    requireText("name", name);
    const request = { name, operation: newOperation(Date.now()) };
    const { schedule } = await this.#calls.run(options, ({ limits }) =>
      this.#mesh.call(rpc, request, limits),
    );
    return scheduleFrom(present(schedule));
  }
}

/** Drops the read-only fields, so that the result of `get` can be passed to `put`. */
function settingsOf(name: string, given: unknown): ScheduleOptions<TaskTypes> {
  if (!isObject(given)) throw invalidField("options", "must be an object");
  if ("name" in given && given.name !== name)
    throw invalidField("name", "must match the first argument, or be omitted");
  const settings: unknown = Object.fromEntries(
    Object.entries(given).filter(([field]) => !READ_ONLY.has(field)),
  );
  return withoutNulls(settings as ScheduleOptions<TaskTypes>);
}

const dateOf = time.nullable().value;

function scheduleFrom(state: ScheduleState): Schedule {
  const { name, cron, timezone, task, paused, misfire } = present(state.schedule);
  return {
    name,
    cron,
    timezone,
    task: TASK_TEMPLATE.value(present(task)),
    paused,
    pausedByOperator: state.pausedByOperator,
    misfire: misfire === MisfirePolicy.SKIP ? "skip" : "once",
    nextAt: dateOf(state.nextAtMs),
    lastFiredAt: dateOf(state.lastFiredAtMs),
    lastTaskId: textOrNull.value(state.lastTaskId),
    lastTaskAt: dateOf(state.lastTaskAtMs),
    lastSkippedAt: dateOf(state.lastSkippedAtMs),
    fired: state.fired,
    skipped: state.skipped,
    createdAt: new Date(state.createdAtMs),
    updatedAt: new Date(state.updatedAtMs),
  };
}
