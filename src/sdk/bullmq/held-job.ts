// A job that a worker of this process has started: one attempt of its task, and BullMQ's lock on it.
import type { TaskAssignment } from "../../worker/attempts/attempt.js";
import type { AttemptResult } from "../../worker/attempts/outcome.js";
import type { AnyJob } from "./job-format.js";

export interface HeldJob {
  readonly assignment: TaskAssignment;
  readonly token: string;
  /** True if a processor runs the job, false if the application fetched it with `getNextJob`. */
  readonly isAutomatic: boolean;
  job: AnyJob;
  hasChildren: boolean;
  /** On the monotonic clock. */
  lockedUntilMs: number;
  /** Resolves once the updates that its processor has made so far are stored. */
  lastWrite: Promise<unknown>;
  /** False once the attempt has finished or the mesh has revoked it. */
  readonly isHeld: () => boolean;
  /**
   * Reports the outcome, and resolves with whether the mesh has accepted it.
   * @param isAwaited sends the report immediately instead of batching it
   */
  readonly finish: (result: AttemptResult, isAwaited: boolean) => Promise<boolean>;
  /** Shows progress in the dashboard. */
  readonly showProgress: (value: unknown) => void;
}
