// The interface through which benchmarks give the same workload to each task queue.
import type { Part } from "../measuring/cpu-time.js";

/** A system's startup settings. */
export interface Settings {
  /** When Redis syncs its append-only file. */
  readonly redisSync: "everysec" | "always";
  /** Concurrent tasks per worker process. */
  readonly concurrency: number;
  /** The number of worker processes, or of nodes for taskmesh. */
  readonly workers: number;
  /** Extra environment variables for servers and workers. */
  readonly env?: NodeJS.ProcessEnv;
}

/** `process` takes a string and returns another. `sleep` takes `{ms}`. */
export interface Task {
  readonly type: "process" | "sleep";
  readonly data: unknown;
  /** Labels that a taskmesh worker must have. Other systems ignore them. */
  readonly requires?: readonly string[];
}

export interface Completion {
  readonly data: unknown;
  /** Milliseconds since the epoch. */
  readonly atMs: number;
}

/** A system that runs submitted tasks and can be measured. */
export interface MeasuredSystem {
  readonly name: string;
  /**
   * Submits `tasks` copies of `task` (default: `NOOP_TASK`) in one call, and resolves once they are acknowledged.
   */
  submit(tasks: number, task?: Task): Promise<void>;
  /** Submits a task and resolves once the client sees it complete. */
  run(task?: Task): Promise<void>;
  /** Resolves once every acknowledged task has finished. */
  idle(): Promise<void>;
  /** No task starts until `resume`. */
  pause(): Promise<void>;
  resume(): Promise<void>;
  /** The system's processes, including its client. A JavaScript client runs in the benchmark's process. */
  parts(): Promise<readonly Part[]>;
  stop(): Promise<void>;
}

export interface QueueSystem extends MeasuredSystem {
  /** The number of running tasks. */
  running(): Promise<number>;
  /** The most recent `tasks` completions, as recorded by the system. */
  completions(tasks: number): Promise<readonly Completion[]>;
  /**
   * Sends SIGKILL to a busy worker process other than the leader. The worker is restarted, as a process
   * supervisor would do.
   */
  killWorker(): Promise<void>;
}

/** A no-op task. */
export const NOOP_TASK = { type: "process", data: "Hello World" } satisfies Task;
export const QUEUE = "bench";
export const IDLE_POLL_MS = 20;
