// Describes a supervised process that does not work, for the machine report.
import type { SupervisorProblem } from "../../contract/fitness.js";
import type { Checked } from "./probe.js";
import type { SupervisedChild } from "./supervised-child.js";

const CRASH_LOOP_EXITS = 3;

export interface ProcessStatus<T> {
  readonly isRunning: boolean;
  /** Why it last exited or could not be started. Undefined before its first start and during a planned restart. */
  readonly exitCause: string | undefined;
  /** Its latest response. */
  readonly checked: Checked<T>;
}

/**
 * @param title the subject of the message, such as "its Redis"
 * @returns undefined if the process responds
 */
export function processProblem(title: string, status: ProcessStatus<unknown>): string | undefined {
  const { isRunning, exitCause, checked } = status;
  if (!isRunning && exitCause !== undefined) return `${title} is not running: ${exitCause}`;
  if (!isRunning || checked.kind === "unchecked")
    return exitCause === undefined
      ? `${title} is starting`
      : `${title} is restarting: ${exitCause}`;
  return checked.kind === "failed" ? `${title} does not respond (${checked.reason})` : undefined;
}

/** A node notices the recurring faults of the other processes, but cannot remember its own crashes. */
export function crashProblems({ recentCrashes }: SupervisedChild): SupervisorProblem[] {
  // Health is public, and a node's last error can quote paths or task data.
  const message = `its process crashed ${recentCrashes} times in a row; see its log`;
  return recentCrashes < CRASH_LOOP_EXITS ? [] : [{ part: "node", message }];
}
