// Ties a process to its parent through a pipe that the kernel closes when the parent exits. A separate
// thread watches the pipe, because the main thread may be blocked.
import { type ChildProcess, spawn } from "node:child_process";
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

// The shell replaces itself with the program. Its background job stops the program if the pipe closes without a line.
const TIED_SCRIPT = `umask 077; (read -r _ <&${LIFELINE_FD} || kill $$) & exec "$@" >>"$0" 2>&1 ${LIFELINE_FD}<&-`;

/** Starts any program so that it gets SIGTERM when this process exits, even by `kill -9`. Its files are private. */
export function spawnTied(
  command: readonly string[],
  env: NodeJS.ProcessEnv,
  logFile: string,
): ChildProcess {
  const child = spawn("/bin/sh", ["-c", TIED_SCRIPT, logFile, ...command], {
    env,
    stdio: ["ignore", "ignore", "ignore", "ignore", "pipe"],
    // In its own process group, it does not get Ctrl+C before the processes that depend on it have stopped.
    detached: true,
  });
  holdLifeline(child);
  child.once("exit", () => (child.stdio[LIFELINE_FD] as Socket).ref().end("\n"));
  return child;
}
