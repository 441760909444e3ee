// Measures process memory and disk usage.
import { readdirSync, readFileSync, readlinkSync, statSync } from "node:fs";
import path from "node:path";
import { ExitError } from "../../src/tooling/exit.js";
import type { Part } from "./cpu-time.js";

const MB = 1_024 ** 2;

export interface ResidentMemory {
  /** Current usage, in MB. */
  readonly now: number;
  /** Peak usage since the process started, in MB. */
  readonly peak: number;
}

export function residentMemory(pid: number): ResidentMemory {
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  return { now: megabytes(status, "VmRSS"), peak: megabytes(status, "VmHWM") };
}

/** The resident memory of several processes in MB, with the file pages of each program counted once. */
export function combinedMemory(pids: readonly number[]): number {
  const fileMb = new Map<string, number>();
  let anonymousMb = 0;
  for (const pid of pids) {
    const status = readFileSync(`/proc/${pid}/status`, "utf8");
    const program = readlinkSync(`/proc/${pid}/exe`);
    fileMb.set(program, Math.max(fileMb.get(program) ?? 0, megabytes(status, "RssFile")));
    anonymousMb += megabytes(status, "RssAnon");
  }
  return [...fileMb.values()].reduce((sum, mb) => sum + mb, anonymousMb);
}

/** Returns each part's current memory in MB. Excludes this process, which holds the measurements. */
export function memoryOf(parts: readonly Part[]): readonly { name: string; megabytes: number }[] {
  return parts
    .filter(({ processes }) => !processes.flat().includes(process.pid))
    .map(({ name, processes }) => {
      const totalMb = processes.flat().reduce((sum, pid) => sum + residentMemory(pid).now, 0);
      return { name, megabytes: totalMb / processes.length };
    });
}

/** @throws ExitError if /proc is unavailable, as it is outside Linux */
export function requireProc(): void {
  if (process.platform === "linux") return;
  throw new ExitError("this benchmark requires Linux, because it reads memory usage from /proc");
}

/** Returns the total size of the files under a directory, in MB. */
export function diskMegabytes(folder: string): number {
  const bytes = readdirSync(folder, { recursive: true, encoding: "utf8" }).map(
    // A file may have been deleted since it was listed.
    (name) => statSync(path.join(folder, name), { throwIfNoEntry: false })?.size ?? 0,
  );
  return bytes.reduce((sum, size) => sum + size, 0) / MB;
}

function megabytes(status: string, field: string): number {
  const kilobytes = new RegExp(`${field}:\\s+(\\d+) kB`).exec(status)?.[1];
  return Math.round(Number(kilobytes) / 1_024);
}
