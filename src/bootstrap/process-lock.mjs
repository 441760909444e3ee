// Named locks, which let only one process at a time run setup in a clone or `taskmesh up` in a data directory.
import { mkdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { DirectoryLock, lockDirectory } from "../lock/directory-lock.mjs";
import { describePid } from "../lock/holder.mjs";

/**
 * @typedef {import("../lock/directory-lock.mjs").Conflict} Conflict
 * @typedef {{ release: () => void, lost: Promise<void> }} Lock `lost` resolves if another process has
 *   taken the lock, because this one stalled for long enough to be considered dead
 */

/**
 * Takes the lock `name` in `folder` unless a live process holds it.
 * @param {string} folder created if missing
 * @param {string} name
 * @returns {Promise<{ kind: "taken", lock: Lock } | { kind: "held", by: Conflict }>}
 */
export async function tryLock(folder, name) {
  mkdirSync(folder, { recursive: true });
  const lostError = () => new Error(`lost the lock "${name}" in ${folder}`);
  const outcome = await lockDirectory({ dir: folder, format: formatOf(name), lostError });
  if (!(outcome instanceof DirectoryLock)) return { kind: "held", by: outcome };
  const release = () => {
    process.off("exit", release);
    outcome.release();
  };
  process.on("exit", release);
  /** @type {Promise<void>} */
  const lost = new Promise((resolve) => outcome.lost.addEventListener("abort", () => resolve()));
  return {
    kind: "taken",
    lock: { release, lost: outcome.lost.aborted ? Promise.resolve() : lost },
  };
}

/**
 * Waits for the lock. `onWait` is called once with the current holder.
 * @param {string} folder
 * @param {string} name
 * @param {(by: Conflict) => void} onWait
 * @returns {Promise<Lock>}
 */
export async function waitForLock(folder, name, onWait) {
  for (let isFirst = true; ; isFirst = false) {
    const attempt = await tryLock(folder, name);
    if (attempt.kind === "taken") return attempt.lock;
    if (isFirst) onWait(attempt.by);
    // A random backoff lets one of several colliding contenders succeed.
    await sleep(50 + Math.random() * 200);
  }
}

/**
 * Describes the process that holds a lock, for messages.
 * @param {Conflict} conflict
 * @returns {string}
 */
export function describeHolder({ pid, holder }) {
  return `pid ${holder === undefined ? pid : describePid(holder)}`;
}

/**
 * These locks store the boot ID and PID namespace in one field, `place`. Without /proc, it is the host name.
 * @param {string} name
 * @returns {import("../lock/directory-lock.mjs").LockFormat}
 */
function formatOf(name) {
  return {
    kernelFile: `${name}.kernel-lock`,
    prefix: `${name}.`,
    idBytes: 6,
    suffix: ".lock",
    toStored: ({ pid, startTime, bootId, pidNamespace, host, hasKernelLock }) => {
      const place = bootId === "" || pidNamespace === "" ? host : `${bootId} ${pidNamespace}`;
      return { pid, startedAt: startTime, place, host, hasKernelLock };
    },
    fromStored: ({ startedAt, place, ...rest }) => {
      const [bootId, pidNamespace] = place === rest["host"] ? ["", ""] : String(place).split(" ");
      return { ...rest, startTime: startedAt, bootId, pidNamespace };
    },
  };
}
