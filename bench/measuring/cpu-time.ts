// Measures the CPU time of processes on Linux.
import { readFileSync } from "node:fs";
import { descendantsOf } from "../../test/support/process-tree.js";

/** `/proc/PID/stat` counts in ticks of a hundredth of a second, on every architecture (USER_HZ). */
const MS_PER_TICK = 10;

/** One role in a system, such as the leader, the followers or Redis. */
export interface Part {
  /** The name of one process in this role. If there are several processes, their mean is reported. */
  readonly name: string;
  /** The pid of each process in this role, along with the pids of its children. */
  readonly processes: readonly (readonly number[])[];
  /** For a server that starts and stops child processes during a measurement. */
  readonly includesChildren?: boolean;
}

/** The mean CPU time per process of each part, and the total. */
export interface CpuTime {
  readonly parts: readonly { readonly name: string; readonly ms: number }[];
  readonly totalMs: number;
}

/**
 * Parses `/proc/PID/stat` and returns the user and system time of all threads, in milliseconds.
 * @throws Error if the text is malformed
 */
export function cpuMsOf(stat: string, scope: "self" | "exited children" = "self"): number {
  // The program name is in parentheses and may itself contain spaces and parentheses.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const userTimeField = scope === "self" ? 11 : 13;
  const ticks = Number(fields[userTimeField]) + Number(fields[userTimeField + 1]);
  if (!Number.isInteger(ticks)) throw new Error(`invalid /proc/PID/stat: ${stat}`);
  return ticks * MS_PER_TICK;
}

/** CPU time of a process since it started, in milliseconds. Linux only. */
export function cpuMs(pid: number): number {
  return cpuMsOf(readFileSync(`/proc/${pid}/stat`, "utf8"));
}

/** Includes running and exited children. */
function processTreeCpuMs(pid: number): number {
  const children = descendantsOf(pid);
  const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
  try {
    const running = sum(children.map((child) => cpuMs(child.pid)));
    return cpuMsOf(stat) + cpuMsOf(stat, "exited children") + running;
  } catch {
    // A child has just exited, so its time has moved to the parent.
    return processTreeCpuMs(pid);
  }
}

/** Measures the CPU time that the parts use during `work`. Undefined except on Linux. */
export async function cpuTimeOf(
  parts: readonly Part[],
  work: () => Promise<unknown>,
): Promise<CpuTime | undefined> {
  if (process.platform !== "linux") {
    await work();
    return undefined;
  }
  const read = () =>
    parts.map(({ processes, includesChildren }) =>
      sum(processes.flat().map(includesChildren ? processTreeCpuMs : cpuMs)),
    );
  const before = read();
  await work();
  const usedMs = read().map((ms, at) => ms - (before[at] ?? 0));
  return {
    parts: parts.map(({ name, processes }, at) => ({
      name,
      ms: (usedMs[at] ?? 0) / processes.length,
    })),
    totalMs: sum(usedMs),
  };
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
