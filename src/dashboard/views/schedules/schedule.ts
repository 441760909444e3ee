// Gateway calls that change or run a schedule.
import type { ScheduleJson } from "../../../contract/resources/schedule.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { call } from "../../state/calls.js";
import type { TimingSettings } from "./timing-fields.js";

/** The task that a schedule submits. Unset fields are null. */
export type Template = Readonly<Record<string, unknown>> & { readonly type: string };

/** The request body of `PUT /schedules/{name}`. */
export type ScheduleSettings = TimingSettings & {
  readonly misfire: ScheduleJson["misfire"];
  /** Omit it to keep an operator's pause. */
  readonly paused: true | undefined;
  readonly task: Template;
};

const pathOf = (name: string): string => `schedules/${encodeURIComponent(name)}`;

/** @throws CallFailed */
export function putSchedule(name: string, settings: ScheduleSettings): Promise<ScheduleJson> {
  return call("PUT", pathOf(name), settings);
}

/** @throws CallFailed */
export function setPaused(name: string, paused: boolean): Promise<ScheduleJson> {
  return call("POST", `${pathOf(name)}/${paused ? "pause" : "resume"}`);
}

/** The queue of the schedule's tasks. Undefined for the default queue. */
export function queueOf({ task }: Pick<ScheduleSettings, "task">): string | undefined {
  const { queue } = task;
  return typeof queue === "string" ? queue : undefined;
}

/** @throws CallFailed */
export function deleteSchedule(name: string): Promise<ScheduleJson> {
  return call("DELETE", pathOf(name));
}

/**
 * Submits the schedule's task once, without affecting its occurrences.
 * @throws CallFailed
 */
export function runNow(name: string): Promise<TaskJson> {
  return call("POST", `${pathOf(name)}/run`);
}

/** Removes unset options. `data` is kept, because null is valid data. */
export function withoutNulls(task: Template): Readonly<Record<string, unknown>> {
  const entries = Object.entries(task).filter(([name, value]) => name === "data" || value !== null);
  return Object.fromEntries(entries);
}
