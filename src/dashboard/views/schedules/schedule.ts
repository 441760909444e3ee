// A schedule as the gateway's calls show it, and what they change.
import { call } from "../../state/calls.js";
import type { Task } from "../../state/task.js";

/** What a schedule submits; what is not set is null. */
export type Template = Readonly<Record<string, unknown>> & { readonly type: string };

/** Times are ISO 8601. */
export interface Schedule {
  readonly name: string;
  readonly cron: string;
  readonly timezone: string;
  readonly task: Template;
  readonly paused: boolean;
  readonly misfire: "once" | "skip";
  readonly nextAt: string | null;
  readonly lastFiredAt: string | null;
  readonly lastTaskId: string | null;
  readonly fired: number;
}

/** What `PUT /schedules/{name}` takes. */
export type ScheduleSettings = Pick<Schedule, "cron" | "timezone" | "task" | "paused" | "misfire">;

const pathOf = (name: string): string => `schedules/${encodeURIComponent(name)}`;

/** @throws CallFailed */
export function putSchedule(name: string, settings: ScheduleSettings): Promise<Schedule> {
  const { cron, timezone, task, paused, misfire } = settings;
  return call("PUT", pathOf(name), {
    cron,
    timezone,
    task,
    paused,
    misfire,
  });
}

/** That of the tasks that it submits; undefined where it is the default one. */
export function queueOf({ task }: Pick<Schedule, "task">): string | undefined {
  const { queue } = task;
  return typeof queue === "string" ? queue : undefined;
}

/** @throws CallFailed */
export function deleteSchedule(name: string): Promise<Schedule> {
  return call("DELETE", pathOf(name));
}

/** Submits the task of a schedule once, apart from its occurrences. @throws CallFailed */
export function runNow({ task }: Schedule): Promise<Task> {
  return call("POST", "tasks", task);
}

/** Of settings: `data` may be null. */
export function withoutNulls(task: Template): Readonly<Record<string, unknown>> {
  const set = Object.entries(task).filter(([name, value]) => name === "data" || value !== null);
  return Object.fromEntries(set);
}
