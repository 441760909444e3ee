// Identifies a process, even after its PID is reused. It is plain JavaScript, because setup uses it before the build.
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";

/**
 * A process's start time as an opaque string, or undefined if there is no such process. PIDs are reused, so it
 * takes both to identify a process.
 * @param {number} pid
 * @returns {string | undefined}
 */
export function startTimeOf(pid) {
  if (process.platform === "linux") return linuxStartTimeOf(pid);
  const ps = spawnSync("ps", ["-o", "lstart=", "-p", String(pid)], {
    encoding: "utf8",
    // The date format depends on the locale and time zone, which may differ between contenders.
    env: { ...process.env, LC_ALL: "C", TZ: "UTC" },
  });
  const text = typeof ps.stdout === "string" ? ps.stdout.trim() : "";
  return text === "" ? undefined : text;
}

/**
 * Whether the process that had this identity is still running.
 * @param {{ pid: number, startedAt: string }} identity
 * @returns {boolean}
 */
export function isAlive({ pid, startedAt }) {
  return startTimeOf(pid) === startedAt;
}

/** @param {number} pid */
function linuxStartTimeOf(pid) {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "latin1");
    // The name in field 2 may contain spaces and parentheses, so count from its end (proc(5)).
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    return fields[0] === "Z" ? undefined : fields[19];
  } catch {
    return undefined;
  }
}
