// A lock that is released when its process exits, even after kill -9. Each contender creates its own file with
// its identity (pid, start time and pid namespace), then checks for another live contender. The later one
// always sees the earlier one, so both can never proceed. Anyone may remove a dead process's file, because file
// names are never reused.
//
// A process in another container or on another host cannot be checked by pid. It renews its file instead, and
// is considered dead once the file is stale. Containers on one machine also use a kernel lock if its package is
// installed. This module is plain Node, because it runs before packages are installed.
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import {
  closeSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { createRequire } from "node:module";
import { hostname } from "node:os";
import { join } from "node:path";
import { clearInterval, setInterval } from "node:timers";
import { setTimeout as sleep } from "node:timers/promises";

/**
 * @typedef {{ pid: number, startedAt: string }} ProcessIdentity
 * @typedef {ProcessIdentity & { place: string, host: string, hasKernelLock: boolean }} Holder
 * @typedef {{ release: () => void, lost: Promise<void> }} Lock `lost` resolves if another process has
 *   taken the lock, because this one stalled for long enough to be considered dead
 */

const SUFFIX = ".lock";
const RENEW_MS = 500;
/** A holder whose file has not been renewed for this long is considered dead. */
const STALE_MS = 3_000;
const WATCH_MS = 100;

/**
 * A process's start time as an opaque string, or undefined if there is no such process. Pids are reused, so it
 * takes both to identify a process.
 * @param {number} pid
 * @returns {string | undefined}
 */
export function startTimeOf(pid) {
  if (process.platform === "linux") {
    try {
      // proc(5): the name in parentheses may hold spaces; the start time is the 20th field after it.
      const stat = readFileSync(`/proc/${String(pid)}/stat`, "utf8");
      const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
      return fields[0] === "Z" ? undefined : fields[19];
    } catch {
      return undefined;
    }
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
 * Whether the process that had this identity still runs.
 * @param {ProcessIdentity} identity
 */
export function isAlive(identity) {
  return startTimeOf(identity.pid) === identity.startedAt;
}

/**
 * Takes the lock `name` in `folder` unless a live process holds it. A holder in another container or on another
 * host is first watched for up to three seconds.
 * @param {string} folder created if missing
 * @param {string} name
 * @returns {Promise<{ kind: "taken", lock: Lock } | { kind: "held", by: Holder }>}
 */
export async function tryLock(folder, name) {
  mkdirSync(folder, { recursive: true });
  const kernel = kernelLock(join(folder, `${name}.kernel-lock`));
  if (kernel.answer === "held") return { kind: "held", by: anyHolder(folder, name) };
  const own = `${name}.${String(process.pid)}-${randomBytes(6).toString("hex")}${SUFFIX}`;
  const file = join(folder, own);
  const hasKernelLock = kernel.answer === "taken";
  writeFileSync(file, JSON.stringify(ownHolder(hasKernelLock)), { flag: "wx" });
  const renewal = setInterval(() => renew(file, lose), RENEW_MS).unref();
  /** @type {() => void} */
  let lose = () => undefined;
  /** @type {Promise<void>} */
  const lost = new Promise((resolve) => {
    lose = resolve;
  });
  const release = () => {
    clearInterval(renewal);
    process.off("exit", release);
    rmSync(file, { force: true });
    kernel.release();
  };
  process.on("exit", release);
  const other = await livingHolder(folder, name, own, hasKernelLock);
  if (other === undefined) return { kind: "taken", lock: { release, lost } };
  release();
  return { kind: "held", by: other };
}

/**
 * Waits for the lock. `onWait` is called once with the current holder.
 * @param {string} folder
 * @param {string} name
 * @param {(holder: Holder) => void} onWait
 * @returns {Promise<Lock>}
 */
export async function waitForLock(folder, name, onWait) {
  let told = false;
  for (;;) {
    const attempt = await tryLock(folder, name);
    if (attempt.kind === "taken") return attempt.lock;
    if (!told) onWait(attempt.by);
    told = true;
    // A random backoff lets one of several colliding contenders succeed.
    await sleep(50 + Math.random() * 200);
  }
}

/**
 * Describes a holder for messages.
 * @param {Holder} holder
 * @returns {string}
 */
export function describeHolder({ pid, place, host }) {
  if (host !== hostname()) return `pid ${String(pid)} on host ${host}`;
  return place === ownPlace() ? `pid ${String(pid)}` : `pid ${String(pid)} in another container`;
}

/**
 * @param {string} folder
 * @param {string} name
 * @param {string} own
 * @param {boolean} hasKernelLock
 * @returns {Promise<Holder | undefined>}
 */
async function livingHolder(folder, name, own, hasKernelLock) {
  for (const file of filesOf(folder, name)) {
    if (file === own) continue;
    const path = join(folder, file);
    const holder = readHolder(path, file, name);
    if (holder === undefined) continue;
    if (await lives(holder, path, hasKernelLock)) return holder;
    rmSync(path, { force: true });
  }
  return undefined;
}

/**
 * @param {Holder} holder
 * @param {string} file
 * @param {boolean} hasKernelLock
 */
async function lives(holder, file, hasKernelLock) {
  // The kernel lock is exclusive. This process has it, so the other has released it and is gone.
  const isSameKernel = bootOf(holder.place) !== "" && bootOf(holder.place) === bootOf(ownPlace());
  if (isSameKernel && hasKernelLock && holder.hasKernelLock) return false;
  return holder.place === ownPlace() ? isAlive(holder) : isRenewed(file);
}

/**
 * The holder of the kernel lock, if its file exists, or else a placeholder.
 * @param {string} folder
 * @param {string} name
 * @returns {Holder}
 */
function anyHolder(folder, name) {
  for (const file of filesOf(folder, name)) {
    const holder = readHolder(join(folder, file), file, name);
    if (holder?.hasKernelLock === true) return holder;
  }
  return { ...ownHolder(true), pid: 0, startedAt: "" };
}

/**
 * @param {string} folder
 * @param {string} name
 */
function filesOf(folder, name) {
  return readdirSync(folder).filter((file) => file.startsWith(`${name}.`) && file.endsWith(SUFFIX));
}

/**
 * @param {boolean} hasKernelLock
 * @returns {Holder}
 */
function ownHolder(hasKernelLock) {
  const { pid } = process;
  const startedAt = startTimeOf(pid) ?? "";
  return { pid, startedAt, place: ownPlace(), host: hostname(), hasKernelLock };
}

/**
 * Tries to take a kernel lock on a file. The lock lasts until the file is closed.
 * @param {string} file
 * @returns {{ answer: "taken" | "held" | "unsupported", release: () => void }}
 */
function kernelLock(file) {
  const fd = openSync(file, "a+");
  const release = () => closeSync(fd);
  try {
    const native = createRequire(import.meta.url)("fs-native-extensions");
    if (native.tryLock(fd)) return { answer: "taken", release };
    release();
    return { answer: "held", release: () => undefined };
  } catch {
    // No packages yet, no binary for this platform, or no locks on this file system.
    return { answer: "unsupported", release };
  }
}

/**
 * A new file may still be empty. Its holder is then judged by whether the file is renewed.
 * @param {string} path
 * @param {string} file
 * @param {string} name
 * @returns {Holder | undefined}
 */
function readHolder(path, file, name) {
  const pid = Number(file.slice(name.length + 1).split("-")[0]);
  /** @type {Holder} */
  const unnamed = { pid, startedAt: "", place: "", host: hostname(), hasKernelLock: false };
  try {
    const text = readFileSync(path, "utf8");
    return text === "" ? unnamed : { ...unnamed, ...JSON.parse(text) };
  } catch {
    // Removed since it was listed: its holder is gone.
    return undefined;
  }
}

/**
 * @param {string} file
 * @param {() => void} lose
 */
function renew(file, lose) {
  try {
    const now = new Date();
    utimesSync(file, now, now);
  } catch (error) {
    const code = error instanceof Error && "code" in error ? error.code : undefined;
    // Other disk failures are left for the disk's writers to detect.
    if (code === "ENOENT" || code === "ESTALE") lose();
  }
}

/**
 * Whether a remote holder is still renewing its file. It polls, because changes by other hosts raise no event.
 * @param {string} file
 */
async function isRenewed(file) {
  const before = changedAt(file);
  for (let waitedMs = 0; before !== undefined && waitedMs < STALE_MS; waitedMs += WATCH_MS) {
    await sleep(WATCH_MS);
    const now = changedAt(file);
    if (now !== before) return now !== undefined;
  }
  return false;
}

/** @param {string} file */
function changedAt(file) {
  return statSync(file, { throwIfNoEntry: false })?.mtimeMs;
}

/** @param {string} place */
function bootOf(place) {
  return place.includes(" ") ? place.split(" ")[0] : "";
}

/** Identifies the scope in which pids are unique: this boot of this machine, and this container. */
function ownPlace() {
  if (process.platform !== "linux") return hostname();
  try {
    const bootId = readFileSync("/proc/sys/kernel/random/boot_id", "latin1").trim();
    return `${bootId} ${readlinkSync("/proc/self/ns/pid")}`;
  } catch {
    return hostname();
  }
}
