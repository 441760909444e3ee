// The interface of the load balancing project.

/** Chooses a worker for each task. A task that finds no free slot waits on its worker, and is never moved. */
export interface Balancer {
  readonly host: BalancerHost;
  /**
   * Returns the ID of the worker that gets the task.
   *
   * @param workers the workers that accept tasks now; at least one handles the task's type
   */
  choose(task: Task, workers: readonly Worker[]): string;
  /** Called once for each task, even if its worker no longer accepts tasks. */
  onFinished(task: Task, workerId: string, outcome: "completed" | "failed"): void;
}

export interface Task {
  readonly id: string;
  readonly type: string;
}

export interface Worker {
  readonly id: string;
  /** How many tasks it runs concurrently. */
  readonly slots: number;
  /** The task types that it handles. */
  readonly types: readonly string[];
}

export interface BalancerHost {
  /** Milliseconds since an arbitrary origin. */
  now(): number;
  /** Uniform in [0, 1). */
  random(): number;
}
