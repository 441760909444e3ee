// Ensures that only one process, on any host, uses a data directory. It combines two mechanisms:
//
// - A kernel lock on the file `lock` excludes all processes on this machine, in any container. It decides
//   immediately and is released when its holder exits.
// - Each contender creates a lock file that identifies it, and renews its modification time. It creates its
//   file before checking for others, so at least one of two concurrent contenders sees the other. If a holder
//   cannot be checked directly (another host, or a file system without locks), the contender watches its file
//   until it is renewed or goes stale. A stale file is removed.
//
// Before each change, the holder checks that its file still exists. If it has stalled for half the stale
// timeout, it first renews the file, which fails if the file was removed.
import { randomBytes } from "node:crypto";
import { readFileSync, readlinkSync } from "node:fs";
import { hostname } from "node:os";
import path from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { DataFolderLocked, DataFolderLost, errorCode } from "./errors.js";
import {
  type FileSystem,
  isGone,
  type OpenFile,
  readWhole,
  removeIfPresent,
} from "./file-system.js";

const KERNEL_FILE = "lock";
const NAME = /^lock-\d+-[0-9a-f]{16}$/;
const ATTEMPTS = 4;
const RENEW_MS = 500;
/** A holder whose file is not renewed for this long is considered dead. */
const STALE_MS = 3_000;
/**
 * After this long, the holder must renew before it writes. The other half is a margin between the check and the
 * write.
 */
const DOUBT_MS = STALE_MS / 2;
const WATCH_MS = 100;
const MAX_BACKOFF_MS = 50;

interface Rejection {
  readonly kind: "refused";
  readonly pid: number;
  readonly holder: Holder | undefined;
  readonly maxBackoffMs: number;
}

/** @throws DataFolderLocked */
export async function lockFolder(files: FileSystem, dir: string): Promise<FolderLock> {
  for (let attempt = 1; ; attempt += 1) {
    const outcome = await contend(files, dir);
    if (outcome instanceof FolderLock) return outcome;
    // The other process may be a contender that is also backing off, so retry.
    if (attempt === ATTEMPTS) {
      throw new DataFolderLocked(dir, outcome.pid, describeHolder(outcome.holder));
    }
    await delay(Math.random() * outcome.maxBackoffMs);
  }
}

async function contend(files: FileSystem, dir: string): Promise<FolderLock | Rejection> {
  const kernel = await files.open(path.join(dir, KERNEL_FILE), "keep");
  let lock: FolderLock | undefined;
  try {
    const answer = kernel.tryLock();
    if (answer !== "held") {
      lock = await FolderLock.putDown(files, dir, kernel, answer === "taken");
    }
    const other = await findOther(files, dir, lock);
    if (lock !== undefined && other === undefined) return lock;
    await (lock === undefined ? kernel.close() : lock.release());
    return other ?? refusal(undefined, undefined);
  } catch (error) {
    await (lock === undefined ? kernel.close() : lock.release()).catch(() => undefined);
    throw error;
  }
}

/**
 * Finds another live holder and removes the files of dead ones. If `own` is undefined, the kernel lock is
 * already held elsewhere, and this only identifies its holder.
 */
async function findOther(
  files: FileSystem,
  dir: string,
  own: FolderLock | undefined,
): Promise<Rejection | undefined> {
  for (const name of await files.list(dir)) {
    if (!NAME.test(name) || name === own?.name) continue;
    const file = path.join(dir, name);
    const holder = await readHolder(files, file);
    if (own === undefined) {
      if (holder?.hasKernelLock === true) return refusal(name, holder);
      continue;
    }
    const standing = holder === undefined ? "unknown" : standingOf(holder, own.hasKernelLock);
    if (standing === "lives") return refusal(name, holder);
    // Contenders that watch each other back off together, so spread their retries more widely.
    if (standing === "unknown" && (await isRenewed(files, file))) {
      return { ...refusal(name, holder), maxBackoffMs: RENEW_MS };
    }
    await removeIfPresent(files, file);
  }
  return undefined;
}

function refusal(name: string | undefined, holder: Holder | undefined): Rejection {
  const pid = Number(name?.split("-")[1] ?? 0);
  return { kind: "refused", pid, holder, maxBackoffMs: MAX_BACKOFF_MS };
}

async function readHolder(files: FileSystem, file: string): Promise<Holder | undefined> {
  try {
    return parseHolder((await readWhole(files, file)).toString());
  } catch (error) {
    if (isGone(error)) return undefined;
    throw error;
  }
}

/**
 * Whether the file is renewed before it goes stale. Returns early if it is renewed or removed. It polls,
 * because changes from other hosts raise no events.
 */
async function isRenewed(files: FileSystem, file: string): Promise<boolean> {
  const before = await files.changedAtMs(file);
  const untilMs = performance.now() + STALE_MS;
  while (before !== undefined && performance.now() < untilMs) {
    await delay(WATCH_MS);
    const now = await files.changedAtMs(file);
    if (now !== before) return now !== undefined;
  }
  return false;
}

/** A lock on the directory. It is held from `putDown` onward, provided that no other holder is found. */
export class FolderLock {
  readonly #files: FileSystem;
  readonly #dir: string;
  readonly #kernel: OpenFile;
  readonly #file: string;
  readonly #lost = new AbortController();
  readonly #renewal: NodeJS.Timeout;
  #renewing: Promise<void> | undefined;
  /** Start time of the last successful renewal. */
  #renewedAtMs = performance.now();

  private constructor(
    files: FileSystem,
    dir: string,
    kernel: OpenFile,
    readonly name: string,
    readonly hasKernelLock: boolean,
  ) {
    this.#files = files;
    this.#dir = dir;
    this.#kernel = kernel;
    this.#file = path.join(dir, name);
    this.#renewal = setInterval(() => {
      // The next write detects a failing disk, and an overdue renewal is retried before that write.
      void this.#renew().catch(() => undefined);
    }, RENEW_MS);
    this.#renewal.unref();
  }

  static async putDown(
    files: FileSystem,
    dir: string,
    kernel: OpenFile,
    hasKernelLock: boolean,
  ): Promise<FolderLock> {
    const name = `lock-${process.pid}-${randomBytes(8).toString("hex")}`;
    const file = path.join(dir, name);
    const handle = await files.open(file, "create");
    try {
      await handle.write(Buffer.from(JSON.stringify(ownHolder(hasKernelLock))), 0);
    } catch (error) {
      // Remove the incomplete file so that other contenders do not wait for it to go stale.
      await removeIfPresent(files, file).catch(() => undefined);
      throw error;
    } finally {
      await handle.close();
    }
    return new FolderLock(files, dir, kernel, name, hasKernelLock);
  }

  /** Aborted with DataFolderLost as soon as this process detects that it lost the lock. */
  get lost(): AbortSignal {
    return this.#lost.signal;
  }

  /**
   * Verifies the lock. Call it before each change to the directory. Returns undefined if the lock is certainly
   * held, and otherwise a promise that settles after a renewal.
   * @throws DataFolderLost
   */
  check(): Promise<void> | undefined {
    if (!this.#files.exists(this.#file)) throw this.#lose();
    return this.checkTime();
  }

  /**
   * A cheaper `check` that uses only the clock. It detects a stall long enough to have lost the lock.
   * @throws DataFolderLost
   */
  checkTime(): Promise<void> | undefined {
    this.#lost.signal.throwIfAborted();
    return this.#isInDoubt() ? this.#dispelDoubt() : undefined;
  }

  async release(): Promise<void> {
    clearInterval(this.#renewal);
    await this.#renewing?.catch(() => undefined);
    try {
      await removeIfPresent(this.#files, this.#file);
    } finally {
      await this.#kernel.close();
    }
  }

  #isInDoubt(): boolean {
    return performance.now() - this.#renewedAtMs > DOUBT_MS;
  }

  async #dispelDoubt(): Promise<void> {
    // The process may have stalled again during the renewal.
    while (this.#isInDoubt()) await this.#renew();
  }

  #renew(): Promise<void> {
    this.#renewing ??= this.#touch().finally(() => {
      this.#renewing = undefined;
    });
    return this.#renewing;
  }

  async #touch(): Promise<void> {
    const begunAtMs = performance.now();
    try {
      await this.#files.touch(this.#file);
      this.#renewedAtMs = begunAtMs;
    } catch (error) {
      throw isGone(error) ? this.#lose() : error;
    }
  }

  #lose(): DataFolderLost {
    clearInterval(this.#renewal);
    const error = new DataFolderLost(this.#dir);
    this.#lost.abort(error);
    return error;
  }
}

// Identifies the process that holds a directory, even across PID reuse, containers and hosts.

export interface Holder {
  readonly pid: number;
  /** In clock ticks since boot. This and the next two fields are empty on systems without /proc. */
  readonly startTime: string;
  readonly bootId: string;
  /** A PID is meaningful only within its namespace, and each container has its own. */
  readonly pidNamespace: string;
  readonly host: string;
  /** Whether the process also held the kernel lock. */
  readonly hasKernelLock: boolean;
}

/** "unknown" means that only watching for renewals can show whether the holder is alive. */
export type Standing = "lives" | "dead" | "unknown";

/** Describes this process. */
export function ownHolder(hasKernelLock: boolean): Holder {
  const { pid } = process;
  const startTime = startTimeOf(pid) ?? "";
  return { pid, startTime, ...ownPlace(), hasKernelLock };
}

/** Undefined if the text is invalid or incomplete. */
function parseHolder(text: string): Holder | undefined {
  let fields: Partial<Record<keyof Holder, unknown>> | null;
  try {
    fields = JSON.parse(text) as typeof fields;
  } catch {
    return undefined;
  }
  const { pid, startTime, bootId, pidNamespace, host, hasKernelLock } = fields ?? {};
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
 * Determines whether a holder is alive, without waiting. `isKernelLockOurs` is true if this process holds the
 * kernel lock.
 */
function standingOf(holder: Holder, isKernelLockOurs: boolean): Standing {
  const own = ownPlace();
  const isSameKernel = own.bootId !== "" && holder.bootId === own.bootId;
  // The kernel lock is exclusive, so its previous holder must have exited.
  if (isSameKernel && holder.hasKernelLock && isKernelLockOurs) return "dead";
  const isSameHost = isSameKernel || (holder.bootId === own.bootId && holder.host === own.host);
  if (!isSameHost || holder.pidNamespace !== own.pidNamespace) return "unknown";
  if (!isRunning(holder.pid)) return "dead";
  const startTime = startTimeOf(holder.pid);
  return startTime === undefined || startTime === holder.startTime ? "lives" : "dead";
}

/** Describes the holder for an error message. */
function describeHolder(holder: Holder | undefined): string {
  if (holder === undefined) return "another process";
  const own = ownPlace();
  const who = `process ${holder.pid}`;
  if (holder.host !== own.host) return `${who} on host ${holder.host}`;
  if (holder.bootId !== own.bootId) return `${who} on another host named ${holder.host}`;
  return holder.pidNamespace === own.pidNamespace ? who : `${who} in another container`;
}

function ownPlace(): Pick<Holder, "bootId" | "pidNamespace" | "host"> {
  return {
    bootId: readOr(() => readFileSync("/proc/sys/kernel/random/boot_id", "latin1")).trim(),
    pidNamespace: readOr(() => readlinkSync("/proc/self/ns/pid")),
    host: hostname(),
  };
}

function isRunning(pid: number): boolean {
  try {
    process.kill(pid, 0);
    return true;
  } catch (error) {
    return errorCode(error) === "EPERM";
  }
}

/** Undefined on systems without /proc, or if the process does not exist. */
function startTimeOf(pid: number): string | undefined {
  const stat = readOr(() => readFileSync(`/proc/${pid}/stat`, "latin1"));
  // The name in field 2 may contain spaces and parentheses, so count to field 22 from its end (proc(5)).
  return stat === "" ? undefined : stat.slice(stat.lastIndexOf(")") + 2).split(" ")[19];
}

function readOr(read: () => string): string {
  try {
    return read();
  } catch {
    return "";
  }
}
