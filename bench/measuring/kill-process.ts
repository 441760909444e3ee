// Kills a process that a benchmark started.
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";

/** Sends SIGKILL and waits for the exit. Resolves immediately if the process is not running. */
export async function killProcess(child: ChildProcess): Promise<void> {
  if (child.pid === undefined || child.exitCode !== null || child.signalCode !== null) return;
  const exited = once(child, "exit");
  child.kill("SIGKILL");
  await exited;
}
