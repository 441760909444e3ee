// A schedule as the gateway's calls show it, and what they change.
import type { ScheduleJson } from "../../../contract/resources/schedule.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { call } from "../../state/calls.js";
import type { TimingSettings } from "./timing-fields.js";

/** What a schedule submits; what is not set is null. */
export type Template = Readonly<Record<string, unknown>> & { readonly type: string };

/** What `PUT /schedules/{name}` takes. */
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

/** That of the tasks that it submits; undefined where it is the default one. */
export function queueOf({ task }: Pick<ScheduleSettings, "task">): string | undefined {
  const { queue } = task;
  return typeof queue === "string" ? queue : undefined;
}

/** @throws CallFailed */
export function deleteSchedule(name: string): Promise<ScheduleJson> {
  return call("DELETE", pathOf(name));
}

/** Submits the task of a schedule once, apart from its occurrences. @throws CallFailed */
export function runNow(name: string): Promise<TaskJson> {
  return call("POST", `${pathOf(name)}/run`);
}

/** Of settings: `data` may be null. */
export function withoutNulls(task: Template): Readonly<Record<string, unknown>> {
  const set = Object.entries(task).filter(([name, value]) => name === "data" || value !== null);
  return Object.fromEntries(set);
}
