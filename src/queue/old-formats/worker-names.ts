// The names to which the workers of release 0.6 and earlier gave a meaning, and that a node reads outside a journal.
import { RESERVED_STEP_PREFIX } from "../../contract/input/request-limits.js";
import type { TaskSuspension } from "../../gen/mesh/v1/task.js";

/** It starts no rollback. */
export const DIVERGED_ERROR = "ReplayDivergedError";
/** A task that has died of one of these has stopped. */
export const OLD_STOP_ERRORS: readonly string[] = [DIVERGED_ERROR, "UnstorableResultError"];

const BACKOFF = new RegExp(`^${RESERVED_STEP_PREFIX}backoff:\\d+:(.*)$`, "s");

/** Separates the backoffs of steps from the handler's sleeps, and omits internal events. */
export function convertWaits({
  sleeps,
  events,
}: Pick<TaskSuspension, "sleeps" | "events">): Pick<
  TaskSuspension,
  "sleeps" | "events" | "retries"
> {
  return {
    sleeps: sleeps.filter((name) => !BACKOFF.test(name)),
    events: events.filter((name) => !name.startsWith(RESERVED_STEP_PREFIX)),
    retries: sleeps.flatMap((name) => BACKOFF.exec(name)?.[1] ?? []),
  };
}
