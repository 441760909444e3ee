// Identifies the process that holds a lock, even across PID reuse, containers and hosts.
import { spawnSync } from "node:child_process";
import { readFileSync, readlinkSync } from "node:fs";
import { hostname } from "node:os";

/**
 * @typedef {object} Holder
 * @property {number} pid
 * @property {string} startTime See `startTimeOf`. Empty if unknown.
 * @property {string} bootId This and `pidNamespace` are empty on systems without /proc.
 * @property {string} pidNamespace A PID is meaningful only within its namespace, and each container has its own.
 * @property {string} host
 * @property {boolean} hasKernelLock Whether the process also held the kernel lock.
 */

/**
 * Describes this process.
 * @param {boolean} hasKernelLock
 * @returns {Holder}
 */
export function ownHolder(hasKernelLock) {
  const { pid } = process;
  return { pid, startTime: startTimeOf(pid) ?? "", ...ownLocation(), hasKernelLock };
}

/**
 * Validates the fields of a lock file.
 * @param {Record<string, unknown>} fields
 * @returns {Holder | undefined}
 */
export function asHolder({ pid, startTime, bootId, pidNamespace, host, hasKernelLock }) {
  if (
    typeof pid !== "number" ||
    typeof startTime !== "string" ||
    typeof bootId !== "string" ||
    typeof pidNamespace !== "string" ||
    typeof host !== "string" ||
    typeof hasKernelLock !== "boolean"
  ) {
    return undefined;
  }
  return { pid, startTime, bootId, pidNamespace, host, hasKernelLock };
}

/**
 * Determines whether a holder is alive, without waiting.
 * @param {Holder} holder
 * @param {boolean} isKernelLockOurs
 * @returns {"alive" | "dead" | "unknown"} "unknown" if only watching for renewals can show it
 */
export function livenessOf(holder, isKernelLockOurs) {
  const own = ownLocation();
  const isSameKernel = own.bootId !== "" && holder.bootId === own.bootId;
  // The kernel lock is exclusive, so its previous holder must have exited.
  if (isSameKernel && holder.hasKernelLock && isKernelLockOurs) return "dead";
  const isSameHost = isSameKernel || (holder.bootId === own.bootId && holder.host === own.host);
  if (!isSameHost || holder.pidNamespace !== own.pidNamespace) return "unknown";
  if (!processExists(holder.pid) || procStatOf(holder.pid)?.hasExited === true) return "dead";
  const startTime = startTimeOf(holder.pid) ?? "";
  // Without both start times, PID reuse cannot be detected, so the safe assumption is that there was none.
  if (startTime === "" || holder.startTime === "") return "alive";
  return startTime === holder.startTime ? "alive" : "dead";
}

/**
 * The holder's PID and location for a message, such as "7 on host b".
 * @param {Holder} holder
 * @returns {string}
 */
export function describePid({ pid, host, bootId, pidNamespace }) {
  const own = ownLocation();
  if (host !== own.host) return `${pid} on host ${host}`;
  if (bootId !== own.bootId) return `${pid} on another host named ${host}`;
  return pidNamespace === own.pidNamespace ? String(pid) : `${pid} in another container`;
}

/**
 * A process's start time as an opaque string, or undefined if there is no such process. PIDs are reused, so it
 * takes both to identify a process.
 * @param {number} pid
 * @returns {string | undefined}
 */
export function startTimeOf(pid) {
  if (process.platform === "linux") {
    const stat = procStatOf(pid);
    return stat?.isZombie === false ? stat.startTime : undefined;
  }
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

/**
 * Undefined on systems without /proc, or if the process does not exist.
 * @param {number} pid
 */
function procStatOf(pid) {
  const stat = readOrEmpty(() => readFileSync(`/proc/${pid}/stat`, "latin1"));
  if (stat === "") return undefined;
  // The name in field 2 may contain spaces and parentheses, so count from its end (proc(5)).
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const isZombie = fields[0] === "Z";
  // A zombie's other threads may still be finishing a write.
  return { isZombie, hasExited: isZombie && fields[17] === "1", startTime: fields[19] };
}

/** @param {number} pid */
function processExists(pid) {
  try {
    process.kill(pid, 0);
    return true;
  } catch (error) {
    return error instanceof Error && "code" in error && error.code === "EPERM";
  }
}

function ownLocation() {
  return {
    bootId: readOrEmpty(() => readFileSync("/proc/sys/kernel/random/boot_id", "latin1")).trim(),
    pidNamespace: readOrEmpty(() => readlinkSync("/proc/self/ns/pid")),
    host: hostname(),
  };
}

/** @param {() => string} read */
function readOrEmpty(read) {
  try {
    return read();
  } catch {
    return "";
  }
}
