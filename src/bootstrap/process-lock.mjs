// Lets one process at a time set up a clone. Setup runs before packages are installed, and Node.js has no file locks.
// A contender creates a file that names it before it looks for others, so of two contenders, at least one sees the other.
import { randomUUID } from "node:crypto";
import { mkdirSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { startTimeOf } from "../lock/holder.mjs";

/**
 * Waits for the lock `name` in `folder`. The lock of a process that has exited is free.
 * @param {string} folder created if missing
 * @param {string} name
 * @param {(pid: number) => void} onWait called once, with the current holder
 * @returns {Promise<{ release: () => void }>}
 */
export async function waitForLock(folder, name, onWait) {
  mkdirSync(folder, { recursive: true });
  const own = `${prefixOf(name, process.pid)}${randomUUID()}.lock`;
  const release = () => rmSync(join(folder, own), { force: true });
  for (let isFirst = true; ; isFirst = false) {
    writeFileSync(join(folder, own), "");
    const pid = findOtherHolder(folder, name, own);
    if (pid === undefined) return { release };
    release();
    if (isFirst) onWait(pid);
    // A random backoff lets one of several colliding contenders succeed.
    await sleep(50 + Math.random() * 200);
  }
}

/** The start time distinguishes a later process with the same PID. @param {string} name @param {number} pid */
function prefixOf(name, pid) {
  return `${name}.${pid}.${encodeURIComponent(startTimeOf(pid) ?? "")}.`;
}

/**
 * Returns the PID of a live contender, and removes the files of dead ones.
 * @param {string} folder
 * @param {string} name
 * @param {string} own
 */
function findOtherHolder(folder, name, own) {
  for (const file of readdirSync(folder)) {
    if (file === own || !file.startsWith(`${name}.`) || !file.endsWith(".lock")) continue;
    const pid = Number.parseInt(file.slice(name.length + 1), 10);
    if (file.startsWith(prefixOf(name, pid))) return pid;
    rmSync(join(folder, file), { force: true });
  }
  return undefined;
}
