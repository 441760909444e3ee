// The rules for logs and snapshots from before mesh version 4. No leader writes those any more, but they must
// replay to the state that their release had.
import type { AssignCommand, Command } from "../../gen/mesh/v1/command.js";
import type { ScheduleState } from "../../gen/mesh/v1/schedule.js";

/** The oldest layout of a task's state that can be read without conversion. */
export const OLDEST_STATE_LAYOUT = 3;

/** Before version 3, leaders did not grant the lease that the command names. */
export function recordedLeaseMs({ leaseMs }: AssignCommand, version: number): number | undefined {
  return version >= 3 ? leaseMs : undefined;
}

/** Whether snapshots contain a suspension that was made at this version. */
export function savesSuspensions(version: number): boolean {
  return version >= 4;
}

/**
 * Whether the snapshots from before this command may lack completed tasks. They were omitted before version 4, and
 * a Keep command restored those that other tasks needed.
 */
export function outdatesSnapshots({ kind }: Command): boolean {
  if (kind?.$case === "activateVersion") return kind.value.version >= 4;
  return kind?.$case === "keep" && kind.value.needsSnapshot === true;
}

/** Older snapshots have no `lastTaskAtMs`, and count every occurrence as a task. */
export function lastTaskAtMsOf(state: Omit<ScheduleState, "schedule">): number | undefined {
  return state.lastTaskAtMs ?? (state.skipped === 0 ? state.lastFiredAtMs : undefined);
}
