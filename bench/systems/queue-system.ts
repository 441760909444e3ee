// A task queue as the benchmarks see it: the same work, asked of each in its own way.
import type { Part } from "../measuring/cpu-time.js";

/** What a system is started with. */
export interface Setting {
  /** When Redis syncs its append-only file. */
  readonly redisSync: "everysec" | "always";
  /** Tasks that each of the worker processes runs at a time. */
  readonly concurrency: number;
  /** Worker processes; of taskmesh the nodes. */
  readonly workers: number;
  /** Extra environment variables for servers and workers. */
  readonly env?: NodeJS.ProcessEnv;
}

/** `process` answers a text with another, `sleep` takes `{ms}`. */
export interface Task {
  readonly type: "process" | "sleep";
  readonly data: unknown;
  /** Labels that a taskmesh worker must have. Other systems ignore them. */
  readonly requires?: readonly string[];
}

export interface Completion {
  readonly data: unknown;
  /** Epoch time. */
  readonly atMs: number;
}

/** Takes tasks and runs them, and can be measured at it. */
export interface LoadedSystem {
  readonly name: string;
  /** Submits so many tasks in one call; resolves once they are acknowledged. Default: `NOTHING`. */
  submit(tasks: number, task?: Task): Promise<void>;
  /** Submits a task; resolves once its client knows that it has completed. */
  run(task?: Task): Promise<void>;
  /** Resolves once everything that was acknowledged has ended. */
  idle(): Promise<void>;
  /** No task starts until `resume`. */
  pause(): Promise<void>;
  resume(): Promise<void>;
  /** Its processes with that of its client, which is the benchmark's own where it is in JavaScript. */
  parts(): Promise<readonly Part[]>;
  stop(): Promise<void>;
}

export interface QueueSystem extends LoadedSystem {
  /** Tasks that run now. */
  running(): Promise<number>;
  /** The last so many tasks that have completed, as the system has recorded them. */
  completions(tasks: number): Promise<readonly Completion[]>;
  /**
   * `kill -9` for a worker process that runs tasks; where there is a leader, for another one. It is started
   * again, as by whatever looks after an application's processes.
   */
  killWorker(): Promise<void>;
}

/** A task that takes no time by itself. */
export const NOTHING = { type: "process", data: "Hello World" } satisfies Task;
export const QUEUE = "bench";
export const IDLE_POLL_MS = 20;
