// A lock in a directory that one process, on any host, holds at a time. It is released when that process exits,
// even after kill -9. It combines two mechanisms:
//
// - A kernel lock excludes all processes on this machine, in any container. It decides immediately.
// - Each contender creates an owner file that identifies it, and renews its modification time. It creates its
//   file before checking for others, so at least one of two concurrent contenders sees the other. If a holder
//   cannot be checked directly (another host, or no kernel locks), the contender watches its file until it is
//   renewed or goes stale. Anyone may remove a dead holder's file, because file names are never reused.
//
// This folder is plain JavaScript, because setup uses it before packages are installed and sources are built.
import { randomBytes } from "node:crypto";
import { closeSync, existsSync, openSync, rmSync, writeFileSync } from "node:fs";
import { open, readdir, readFile, rm, utimes } from "node:fs/promises";
import { createRequire } from "node:module";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { asHolder, livenessOf, ownHolder } from "./holder.mjs";

/** @typedef {import("./holder.mjs").Holder} Holder */
/** @typedef {Record<string, unknown>} Fields */

/**
 * The names and contents of a lock's files. Released versions must be able to read them.
 * @typedef {object} LockFormat
 * @property {string} kernelFile
 * @property {string} prefix An owner file is named `<prefix><pid>-<random hex><suffix>`.
 * @property {number} idBytes The number of random bytes in that name.
 * @property {string} suffix
 * @property {(holder: Holder) => Fields} [toStored] Only needed if the stored fields differ from Holder's.
 * @property {(stored: Fields) => Fields} [fromStored]
 */

/**
 * @typedef {object} LockOptions
 * @property {string} dir An existing directory.
 * @property {LockFormat} format
 * @property {() => Error} lostError Creates the error that reports a lost lock.
 * @property {boolean | undefined} [useKernelLock] Default true.
 */

/**
 * The process that has the lock. `holder` is undefined if its file is missing or incomplete, and `pid` is 0 if
 * it is missing.
 * @typedef {{ pid: number, holder: Holder | undefined }} Conflict
 */

const MAX_ATTEMPTS = 4;
const RENEW_MS = 500;
/** A holder whose file is not renewed for this long is considered dead. */
const STALE_MS = 3_000;
/**
 * After this long, the holder must renew before it writes. The other half is a margin between the check and the
 * write.
 */
const RENEW_BEFORE_WRITE_MS = STALE_MS / 2;
const WATCH_MS = 100;
const MAX_BACKOFF_MS = 50;

/**
 * Takes the lock unless a live process holds it. A holder that cannot be checked directly is first watched for
 * up to three seconds.
 * @param {LockOptions} options
 * @returns {Promise<DirectoryLock | Conflict>}
 */
export async function lockDirectory(options) {
  for (let attempt = 1; ; attempt += 1) {
    const outcome = await contend(options);
    if (outcome instanceof DirectoryLock) return outcome;
    if (attempt === MAX_ATTEMPTS) return { pid: outcome.pid, holder: outcome.holder };
    // The other process may be a contender that is also backing off, so retry.
    await sleep(Math.random() * outcome.maxBackoffMs);
  }
}

/** @typedef {Conflict & { maxBackoffMs: number }} Rejection */

/**
 * @param {LockOptions} options
 * @returns {Promise<DirectoryLock | Rejection>}
 */
async function contend(options) {
  const kernelFd = openSync(path.join(options.dir, options.format.kernelFile), "a+");
  const kernelLock = options.useKernelLock === false ? "unsupported" : tryKernelLock(kernelFd);
  if (kernelLock === "held") {
    closeSync(kernelFd);
    const owner = (await ownerFiles(options)).find(({ holder }) => holder?.hasKernelLock === true);
    return { pid: owner?.pid ?? 0, holder: owner?.holder, maxBackoffMs: MAX_BACKOFF_MS };
  }
  const lock = new DirectoryLock(options, kernelFd);
  try {
    const hasKernelLock = kernelLock === "taken";
    const holder = ownHolder(hasKernelLock);
    writeFileSync(lock.file, JSON.stringify(options.format.toStored?.(holder) ?? holder));
    const conflict = await findOtherHolder(options, lock.file, hasKernelLock);
    if (conflict === undefined) return lock;
    lock.release();
    return conflict;
  } catch (error) {
    lock.abandon();
    throw error;
  }
}

/**
 * Finds another live holder and removes the files of dead ones.
 * @param {LockOptions} options
 * @param {string} ownFile
 * @param {boolean} hasKernelLock
 * @returns {Promise<Rejection | undefined>}
 */
async function findOtherHolder(options, ownFile, hasKernelLock) {
  for (const { file, pid, holder } of await ownerFiles(options)) {
    if (file === ownFile) continue;
    const liveness = holder === undefined ? "unknown" : livenessOf(holder, hasKernelLock);
    if (liveness === "alive") return { pid, holder, maxBackoffMs: MAX_BACKOFF_MS };
    // Contenders that watch each other back off together, so spread their retries more widely.
    if (liveness === "unknown" && (await isRenewed(file))) {
      return { pid, holder, maxBackoffMs: RENEW_MS };
    }
    await rm(file, { force: true });
  }
  return undefined;
}

/**
 * @param {LockOptions} options
 * @returns {Promise<(Conflict & { file: string })[]>}
 */
async function ownerFiles({ dir, format }) {
  const { prefix, idBytes, suffix } = format;
  const pidPattern = new RegExp(`^(\\d+)-[0-9a-f]{${2 * idBytes}}$`);
  const found = [];
  for (const name of await readdir(dir)) {
    if (!name.startsWith(prefix) || !name.endsWith(suffix)) continue;
    const pid = pidPattern.exec(name.slice(prefix.length, name.length - suffix.length))?.[1];
    if (pid === undefined) continue;
    const file = path.join(dir, name);
    found.push({ file, pid: Number(pid), holder: await readHolder(file, format) });
  }
  return found;
}

/**
 * Undefined if the file is gone, invalid or incomplete.
 * @param {string} file
 * @param {LockFormat} format
 */
async function readHolder(file, { fromStored }) {
  try {
    const stored = { ...JSON.parse(await readFile(file, "utf8")) };
    return asHolder(fromStored?.(stored) ?? stored);
  } catch (error) {
    if (error instanceof SyntaxError || isFileMissing(error)) return undefined;
    throw error;
  }
}

/**
 * Whether the file is renewed before it goes stale. Returns early if it is renewed or removed. It polls,
 * because changes from other hosts raise no events.
 * @param {string} file
 */
async function isRenewed(file) {
  const before = await modifiedAtMs(file);
  const deadlineMs = performance.now() + STALE_MS;
  while (before !== undefined && performance.now() < deadlineMs) {
    await sleep(WATCH_MS);
    const now = await modifiedAtMs(file);
    if (now !== before) return now !== undefined;
  }
  return false;
}

/**
 * The modification time, or undefined if the file is gone.
 * @param {string} file
 */
async function modifiedAtMs(file) {
  try {
    // Open the file each time, because a network file system serves a stat by name from its cache.
    const handle = await open(file, "r");
    try {
      return (await handle.stat()).mtimeMs;
    } finally {
      await handle.close();
    }
  } catch (error) {
    if (isFileMissing(error)) return undefined;
    throw error;
  }
}

/** @param {unknown} error */
function isFileMissing(error) {
  const code = error instanceof Error && "code" in error ? error.code : undefined;
  return code === "ENOENT" || code === "ESTALE";
}

/**
 * Tries to lock the file until it is closed. fs-native-extensions uses open file description locks on Linux,
 * flock on macOS and LockFileEx on Windows.
 * @param {number} fd
 * @returns {"taken" | "held" | "unsupported"}
 */
function tryKernelLock(fd) {
  try {
    const require = createRequire(import.meta.url);
    return require("fs-native-extensions").tryLock(fd) ? "taken" : "held";
  } catch {
    // No packages yet, no binary for this platform (such as musl), or no locks on this file system.
    return "unsupported";
  }
}

/** Renews an owner file until it is released, and detects its removal. Obtain one from `lockDirectory`. */
export class DirectoryLock {
  #lost = new AbortController();
  #lostError;
  #kernelFd;
  #renewalTimer;
  /** @type {Promise<void> | undefined} */
  #renewing;
  /** Start time of the last successful renewal. */
  #renewedAtMs = performance.now();
  #isReleased = false;

  /**
   * @param {LockOptions} options
   * @param {number} kernelFd closed on release
   */
  constructor({ dir, format, lostError }, kernelFd) {
    const id = randomBytes(format.idBytes).toString("hex");
    /** @readonly */
    this.file = path.join(dir, `${format.prefix}${process.pid}-${id}${format.suffix}`);
    this.#lostError = lostError;
    this.#kernelFd = kernelFd;
    this.#renewalTimer = setInterval(() => {
      // The next write detects a failing disk, and an overdue renewal is retried before that write.
      void this.#renew().catch(() => undefined);
    }, RENEW_MS).unref();
  }

  /**
   * Aborted with `lostError` as soon as this process detects that it lost the lock.
   * @returns {AbortSignal}
   */
  get lost() {
    return this.#lost.signal;
  }

  /**
   * Verifies the lock. Call it before each change to the directory. Returns undefined if the lock is certainly
   * held, and otherwise a promise that settles after a renewal.
   * @returns {Promise<void> | undefined}
   * @throws `lostError`
   */
  check() {
    // This takes a few microseconds, but the result may come from this machine's cache.
    if (!existsSync(this.file)) throw this.#markLost();
    return this.checkTime();
  }

  /**
   * A cheaper `check` that uses only the clock. It detects a stall long enough to have lost the lock.
   * @returns {Promise<void> | undefined}
   * @throws `lostError`
   */
  checkTime() {
    this.#lost.signal.throwIfAborted();
    return this.#isRenewalOverdue() ? this.#renewUntilCurrent() : undefined;
  }

  /** Synchronous, so that it can run while the process exits. */
  release() {
    if (this.#isReleased) return;
    this.#isReleased = true;
    clearInterval(this.#renewalTimer);
    try {
      rmSync(this.file, { force: true });
    } finally {
      closeSync(this.#kernelFd);
    }
  }

  /** Releases the lock after a failure, without throwing an error that would hide it. */
  abandon() {
    try {
      this.release();
    } catch {
      // The owner file is no longer renewed, and the next contender removes it.
    }
  }

  #isRenewalOverdue() {
    return performance.now() - this.#renewedAtMs > RENEW_BEFORE_WRITE_MS;
  }

  async #renewUntilCurrent() {
    // The process may have stalled again during the renewal.
    while (this.#isRenewalOverdue()) await this.#renew();
  }

  #renew() {
    this.#renewing ??= this.#touch().finally(() => {
      this.#renewing = undefined;
    });
    return this.#renewing;
  }

  async #touch() {
    const startedAtMs = performance.now();
    try {
      const now = new Date();
      // Unlike `existsSync`, this fails if any host has removed the file.
      await utimes(this.file, now, now);
      this.#renewedAtMs = startedAtMs;
    } catch (error) {
      throw isFileMissing(error) ? this.#markLost() : error;
    }
  }

  #markLost() {
    clearInterval(this.#renewalTimer);
    const error = this.#lostError();
    // A renewal that was in flight during the release also finds the file gone.
    if (!this.#isReleased) this.#lost.abort(error);
    return error;
  }
}
