// Processor time that processes take for a piece of work, as Linux counts it.
import { readFileSync } from "node:fs";
import { descendantsOf } from "../../test/support/process-tree.js";

/** `/proc/PID/stat` counts in ticks of a hundredth of a second, on every architecture (USER_HZ). */
const MS_PER_TICK = 10;

/** One kind of process of a system: its leader, its followers, its Redis. */
export interface Part {
  /** Told of one process: where there are several, the mean is. */
  readonly name: string;
  /** For each process of this kind its pid and those of the processes that it has started. */
  readonly processes: readonly (readonly number[])[];
  /** For a server that starts and stops child processes during a measurement. */
  readonly includesChildren?: boolean;
}

/** What one process of a part took, and all parts together. */
export interface CpuTime {
  readonly parts: readonly { readonly name: string; readonly ms: number }[];
  readonly allMs: number;
}

/**
 * Reads `/proc/PID/stat`: milliseconds in user and system mode, of all threads.
 * @throws Error where it is no such text
 */
export function cpuMsOf(stat: string, of: "self" | "exited children" = "self"): number {
  // The name of the program stands in parentheses and may hold spaces and parentheses itself.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const userTime = of === "self" ? 11 : 13;
  const ticks = Number(fields[userTime]) + Number(fields[userTime + 1]);
  if (!Number.isInteger(ticks)) throw new Error(`invalid /proc/PID/stat: ${stat}`);
  return ticks * MS_PER_TICK;
}

/** Processor time of a process since it started, in milliseconds. Linux only. */
export function cpuMs(pid: number): number {
  return cpuMsOf(readFileSync(`/proc/${pid}/stat`, "utf8"));
}

/** Includes running and exited children. */
function familyCpuMs(pid: number): number {
  const children = descendantsOf(pid);
  const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
  try {
    const running = sum(children.map((child) => cpuMs(child.pid)));
    return cpuMsOf(stat) + cpuMsOf(stat, "exited children") + running;
  } catch {
    // A child has just exited, so its time has moved to the parent.
    return familyCpuMs(pid);
  }
}

/** What the parts take while `work` is done; undefined where the system does not tell. */
export async function cpuTimeOf(
  parts: readonly Part[],
  work: () => Promise<void>,
): Promise<CpuTime | undefined> {
  if (process.platform !== "linux") {
    await work();
    return undefined;
  }
  const read = () =>
    parts.map(({ processes, includesChildren }) =>
      sum(processes.flat().map(includesChildren ? familyCpuMs : cpuMs)),
    );
  const before = read();
  await work();
  const took = read().map((ms, at) => ms - (before[at] ?? 0));
  return {
    parts: parts.map(({ name, processes }, at) => ({
      name,
      ms: (took[at] ?? 0) / processes.length,
    })),
    allMs: sum(took),
  };
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
