// Ties a process to its parent through a pipe that the kernel closes when the parent exits. A separate
// thread watches the pipe, because the main thread may be blocked.
import type { ChildProcess } from "node:child_process";
import { Socket } from "node:net";
import { Worker } from "node:worker_threads";

/** The parent must spawn the child with "pipe" at this index of `stdio`. */
const LIFELINE_FD = 4;
const THREAD_LIMITS = { maxOldGenerationSizeMb: 8, maxYoungGenerationSizeMb: 1, stackSizeMb: 1 };

/** Kills this process if it is still running `graceMs` after its parent exits. */
export function tieToParent(graceMs: number): void {
  const thread = new Worker(new URL("lifeline-thread.js", import.meta.url), {
    workerData: { fd: LIFELINE_FD, graceMs },
    resourceLimits: THREAD_LIMITS,
    // Modules preloaded by flags or NODE_OPTIONS must not run again in this small heap.
    execArgv: [],
    env: {},
  });
  thread.unref();
}

/** Holds the parent's end of the pipe without keeping the parent alive. */
export function holdLifeline(child: ChildProcess): void {
  const pipe = child.stdio[LIFELINE_FD];
  if (!(pipe instanceof Socket)) return;
  pipe.on("error", () => undefined);
  pipe.unref();
}
