// Reads the snapshots of earlier releases.
import type { Command } from "../../gen/mesh/v1/command.js";
import type { ScheduleState } from "../../gen/mesh/v1/schedule.js";
import { RULE } from "./rules.js";

/** The oldest layout of a task's state that can be read without conversion. */
export const OLDEST_STATE_LAYOUT = 3;

/** A snapshot may contain these tables, which only routed tasks to the workers of earlier releases. */
export const RETIRED_TABLES: readonly string[] = ["suspensions"];

/** Whether the snapshots from before this command may lack completed tasks. */
export function outdatesSnapshots({ kind }: Command): boolean {
  if (kind?.$case === "activateVersion") return kind.value.version >= RULE.SAVED_COMPLETED_TASKS;
  return kind?.$case === "keep" && kind.value.needsSnapshot === true;
}

/** Before version 4, snapshots had no `lastTaskAtMs`, and counted every occurrence as a task. */
export function lastTaskAtMsOf(state: Omit<ScheduleState, "schedule">): number | undefined {
  return state.lastTaskAtMs ?? (state.skipped === 0 ? state.lastFiredAtMs : undefined);
}
