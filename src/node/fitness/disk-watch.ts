// Measures the disk that holds a node's log. The log's own syncs are the best evidence. While there are none, a
// probe is written, so that an idle mesh does not take a hung disk for a working one.
import { statfs } from "node:fs/promises";
import path from "node:path";
import type { FitnessReport } from "../../gen/mesh/v1/fitness.js";
import { nodeFileSystem, timeSync } from "../../raft/index.js";
import { SLOW_SYNC_MS } from "./findings.js";

const PROBE_FILE = "probe";
const PROBE_AFTER_IDLE_MS = 3_000;
/** One fast sync among this many shows that the disk is not slow, whatever else delayed the others. */
const RECENT_SYNCS = 3;

export type DiskFacts = Pick<FitnessReport, "syncMs" | "pendingSyncMs" | "freeBytes" | "diskError">;

/** See `SyncListener`. */
interface SyncTime {
  readonly durationMs: number;
  readonly idleMs: number;
}

export class DiskWatch {
  readonly #dir: string;
  /** The shortest sync of each of the last checks that saw any. */
  #shortest: SyncTime[] = [];
  #shortestSinceCheck: SyncTime | undefined;
  #lastSyncAtMs = performance.now();
  #probeStartedAtMs: number | undefined;
  #isReadingFreeBytes = false;
  #probeError = "";
  #failure = "";
  #freeBytes: number | undefined;

  constructor(dir: string) {
    this.#dir = dir;
  }

  /** Undefined if the file system does not report it. */
  get freeBytes(): number | undefined {
    return this.#freeBytes;
  }

  recordSync(sync: SyncTime): void {
    if (sync.durationMs < (this.#shortestSinceCheck?.durationMs ?? Infinity))
      this.#shortestSinceCheck = sync;
    this.#lastSyncAtMs = performance.now();
    this.#probeError = "";
  }

  /** Records the failure of the log, which is permanent. */
  recordFailure(error: unknown): void {
    this.#failure = reasonOf(error);
  }

  /**
   * Starts the measurements that are due. A hung disk holds one thread for each, so none is started twice.
   * @param isLogWriting whether a write of the log is in flight
   */
  check(isLogWriting: boolean): void {
    if (this.#shortestSinceCheck !== undefined) {
      this.#shortest = [...this.#shortest, this.#shortestSinceCheck].slice(-RECENT_SYNCS);
      this.#shortestSinceCheck = undefined;
    }
    const isSuspect =
      (this.#shortest.at(-1)?.durationMs ?? 0) >= SLOW_SYNC_MS || this.#probeError !== "";
    const isIdle = performance.now() - this.#lastSyncAtMs >= PROBE_AFTER_IDLE_MS;
    if ((isIdle || isSuspect) && !isLogWriting) void this.#probe();
    void this.#readFreeBytes();
  }

  /**
   * @param logWriteMs the age of the log's write in flight, or 0
   * @param loopDelayMs how late the event loop is, which adds to both ends of a measured sync
   */
  facts(logWriteMs: number, loopDelayMs: number): DiskFacts {
    const nowMs = performance.now();
    // Both are lower limits. The first hides a slow disk for a while after a stall, and the second under full load.
    const diskMs = this.#shortest.map(({ durationMs, idleMs }) =>
      Math.max(durationMs - 2 * loopDelayMs, idleMs),
    );
    return {
      syncMs: diskMs.length < RECENT_SYNCS ? 0 : Math.round(Math.min(...diskMs)),
      pendingSyncMs: Math.round(Math.max(logWriteMs, nowMs - (this.#probeStartedAtMs ?? nowMs))),
      freeBytes: this.#freeBytes,
      diskError: this.#failure || this.#probeError,
    };
  }

  async #probe(): Promise<void> {
    if (this.#probeStartedAtMs !== undefined) return;
    this.#probeStartedAtMs = performance.now();
    try {
      const file = await nodeFileSystem.open(path.join(this.#dir, PROBE_FILE), "create");
      try {
        await file.write(Buffer.from("\n"), 0);
        this.recordSync(await timeSync(file));
      } finally {
        await file.close();
      }
    } catch (error) {
      this.#probeError = reasonOf(error);
    }
    this.#probeStartedAtMs = undefined;
  }

  async #readFreeBytes(): Promise<void> {
    if (this.#isReadingFreeBytes) return;
    this.#isReadingFreeBytes = true;
    // Some file systems do not support statfs, and others report a size of 0.
    const stats = await statfs(this.#dir).catch(() => undefined);
    this.#freeBytes = stats?.blocks ? stats.bavail * stats.bsize : undefined;
    this.#isReadingFreeBytes = false;
  }
}

/** The system's description without the path, because health is public. */
function reasonOf(error: unknown): string {
  const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
  return (cause instanceof Error ? cause.message : String(cause)).replace(/, \w+( '.*)?$/s, "");
}
