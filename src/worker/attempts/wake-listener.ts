// The interface through which a handler runtime reports that the tasks of its suspended runs must be assigned
// again.

/** A resumable run, identified by the attempt that suspended it. */
export interface SuspendedRun {
  readonly taskId: string;
  readonly fence: number;
}

export interface WakeListener {
  /** The run has made a call, returned or thrown, and waits for its task. */
  onWake(run: SuspendedRun): void;
  /** The thread or process of these runs exited soon after they were suspended. */
  onLost(runs: readonly SuspendedRun[]): void;
}
