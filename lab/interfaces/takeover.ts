// The interface of the fault tolerance project.

/** Leases tasks to workers, and reassigns the tasks of workers that stop renewing. */
export interface Coordinator {
  readonly host: CoordinatorHost;
  /** Called first, also after a crash. */
  start(): void;
  /**
   * An idle worker asks for a task. Starts a new attempt, or returns undefined if no task is available.
   *
   * @param unfinished the IDs of all unfinished tasks, including those that are running
   */
  claim(unfinished: readonly string[]): Attempt | undefined;
  /** Returns true to extend the attempt's lease, or false to make its worker abort. */
  renew(attempt: Attempt): boolean;
  /** Returns true to accept the attempt's result, which finishes the task. */
  complete(attempt: Attempt): boolean;
}

/** The database that running tasks write to. It never crashes, and cannot reach the coordinator. */
export interface Store {
  /** Returns true to accept a write to the task's record. An attempt writes several times. */
  write(attempt: Attempt): boolean;
}

export interface Attempt {
  readonly task: string;
  /** The fencing token. The worker includes it in every request. */
  readonly fence: number;
}

export interface CoordinatorHost {
  /** A worker counts this time from when it sent a successful claim or renewal. Its clock can be 10% slow. */
  readonly leaseMs: number;
  /** Milliseconds on this process's clock. Its origin is arbitrary, and changes on a restart. */
  now(): number;
  /** Replaces the content of the disk with a copy of any JSON value. */
  save(state: unknown): void;
  /** A copy of the value that was last saved, or undefined. */
  load(): unknown;
}
