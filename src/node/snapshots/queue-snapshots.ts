// Takes snapshots of the queue: this node's tables, and the tasks in Redis, read while the mesh runs. Every
// node takes its own, and only one node does so at a time.
import { setTimeout as sleep } from "node:timers/promises";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { Applier, SnapshotRestorer } from "../../queue/leader/redis-pipeline/redis-sync.js";
import {
  NO_SNAPSHOT,
  type SnapshotExtent,
} from "../../queue/leader/redis-pipeline/replay-progress.js";
import type { AppliedIndexWatch } from "../../queue/redis/apply/applied-index-watch.js";
import { RedisDump, type RedisDumpOptions } from "../../queue/redis/dump.js";
import {
  AppliedIndexMismatch,
  RedisUnavailable,
  RestoreInterrupted,
} from "../../queue/redis/errors.js";
import type { RedisRestorer, RestoreOptions } from "../../queue/redis/restorer.js";
import type { QueueMachine, SnapshotSource, TableImage } from "../../queue/state/queue-machine.js";
import {
  encodeFrame,
  entriesOf,
  SNAPSHOT_FORMAT,
  SnapshotUnreadable,
  STATE_LAYOUT,
  readFrames,
  redisContent,
} from "../../queue/state/snapshot-format.js";
import {
  logIndex,
  type RaftNode,
  type RaftStorage,
  type StateSnapshot,
  SnapshotContent,
  type SnapshotMeta,
  SnapshotReplaced,
} from "../../raft/index.js";
import { highestSeenIndex } from "../reads/catch-up.js";

/**
 * The retry delay while another node takes its snapshot. It keeps halving, so that the node that has waited
 * longest, and whose log is largest, is usually next.
 */
const BUSY_RETRY = { firstMs: 250, halvesAfterMs: 15_000, minMs: 10 };
/**
 * How long to wait for this node's log to reach the dump. A follower is normally a few round trips behind
 * Redis.
 */
const CATCH_UP_TIMEOUT_MS = 10_000;
const CATCH_UP_POLL_MS = 20;
const OUTAGE_POLL_MS = 500;
const MAX_SNAPSHOT_TRIES = 30;
const SNAPSHOT_TRY_DELAY_MS = 500;

export interface QueueSnapshotsOptions {
  readonly dump: RedisDumpOptions;
  readonly storage: Pick<RaftStorage, "snapshot" | "term" | "lastIndex">;
  readonly appliedWatch: Pick<AppliedIndexWatch, "appliedIndex" | "highestIndex">;
}

export class QueueSnapshots implements SnapshotSource {
  readonly #options: QueueSnapshotsOptions;
  constructor(options: QueueSnapshotsOptions) {
    this.#options = options;
  }

  /**
   * Undefined if nothing is new, or this node's log has not reached the dump.
   * @throws RedisUnavailable; its content throws DumpLost too
   */
  async take(machine: QueueMachine, signal: AbortSignal): Promise<StateSnapshot | undefined> {
    const dump = await this.#beginDump(machine, signal);
    if (dump === undefined) return undefined;
    try {
      const newestIndex = this.#options.storage.snapshot()?.index ?? 0;
      if (dump.index > newestIndex && (await waitForIndex(machine, dump.index, signal))) {
        if (this.#options.storage.term(logIndex(dump.index)) === dump.term) {
          const content = contentOf(dump, machine.tableImage(), machine.recoveredIndex);
          return { index: logIndex(dump.index), content };
        }
      }
    } catch (error) {
      await dump.finish().catch(ignoreOutage);
      throw error;
    }
    await dump.finish();
    return undefined;
  }

  /** Entries that Redis has not applied must stay in the log, for whichever node leads next to replay. */
  mayCompactThrough(): number {
    return this.#options.appliedWatch.appliedIndex;
  }

  /**
   * Whether this node and Redis have applied the log up to `index`, and Redis is not being rebuilt. An earlier
   * dump would slow down their replay, and would cover little of the log.
   */
  #isCaughtUp(machine: QueueMachine, index: number): boolean {
    const { storage, appliedWatch } = this.#options;
    // A new leader may have shortened the log.
    const needed = Math.max(
      Math.min(index, storage.lastIndex()),
      highestSeenIndex(appliedWatch, machine),
    );
    return Math.min(machine.appliedIndex, appliedWatch.appliedIndex) >= needed;
  }

  async #beginDump(machine: QueueMachine, signal: AbortSignal): Promise<RedisDump | undefined> {
    const startMs = performance.now();
    const lastIndex = this.#options.storage.lastIndex();
    while (!signal.aborted) {
      if (!this.#isCaughtUp(machine, lastIndex)) {
        const waitedMs = performance.now() - startMs;
        const pollMs = waitedMs < CATCH_UP_TIMEOUT_MS ? CATCH_UP_POLL_MS : OUTAGE_POLL_MS;
        await sleep(pollMs, undefined, { signal }).catch(() => undefined);
        continue;
      }
      const dump = await RedisDump.begin({ ...this.#options.dump, rejectsDamage: true });
      if (dump !== undefined) return dump;
      const { firstMs, halvesAfterMs, minMs } = BUSY_RETRY;
      const delayMs = firstMs / 2 ** ((performance.now() - startMs) / halvesAfterMs);
      await sleep(Math.max(minMs, delayMs), undefined, { signal }).catch(() => undefined);
    }
    return undefined;
  }
}

/** Replaces a snapshot that the machine reports as outdated. If all tries fail, the next entry starts them again. */
export function takeRequestedSnapshots(
  machine: QueueMachine,
  raft: Pick<RaftNode, "snapshotIndex" | "takeSnapshot">,
): void {
  let isTaking = false;
  const isNeeded = (): boolean =>
    raft.snapshotIndex > 0 && raft.snapshotIndex < machine.snapshotNeededAt;
  const take = async (): Promise<void> => {
    isTaking = true;
    for (let tries = 0; tries < MAX_SNAPSHOT_TRIES && isNeeded(); tries += 1) {
      // Redis must apply the entry first.
      await sleep(SNAPSHOT_TRY_DELAY_MS, undefined, { ref: false });
      await raft.takeSnapshot().catch(() => undefined);
    }
    isTaking = false;
  };
  machine.onApplied(() => {
    if (!isTaking && isNeeded()) void take();
  });
}

async function* contentOf(
  dump: RedisDump,
  { tableIndex, lastAtMs, frames }: TableImage,
  recoveredIndex: number | undefined,
): AsyncGenerator<Uint8Array, void, void> {
  let tasks = 0;
  let keys = 0;
  let isFullyRead = false;
  try {
    yield encodeFrame({
      $case: "header",
      value: {
        format: SNAPSHOT_FORMAT,
        stateLayout: STATE_LAYOUT,
        redisIndex: dump.index,
        tableIndex,
        lastAtMs,
        recoveredIndex,
        hasCompletedTasks: true,
      },
    });
    yield* frames;
    for await (const piece of dump.pieces()) {
      if (piece.kind === "tasks") {
        tasks += piece.tasks.length;
        yield encodeFrame({ $case: "tasks", value: { tasks: piece.tasks.map(shallowCopy) } });
      } else {
        keys += piece.keys.length;
        yield encodeFrame({
          $case: "keys",
          value: { keys: piece.keys.map((key) => ({ ...key })) },
        });
      }
    }
    isFullyRead = true;
    yield encodeFrame({ $case: "end", value: { tasks, keys } });
  } finally {
    if (!isFullyRead) await dump.finish().catch(ignoreOutage);
  }
}

function shallowCopy<T extends object>(value: Readonly<T>): T {
  return { ...value };
}

async function waitForIndex(
  machine: QueueMachine,
  index: number,
  signal: AbortSignal,
): Promise<boolean> {
  const deadlineMs = performance.now() + CATCH_UP_TIMEOUT_MS;
  while (machine.appliedIndex < index && !signal.aborted && performance.now() < deadlineMs) {
    await sleep(CATCH_UP_POLL_MS, undefined, { signal }).catch(() => undefined);
  }
  return machine.appliedIndex >= index && !signal.aborted;
}

/** A dump's state in Redis expires automatically. */
function ignoreOutage(error: unknown): void {
  if (!(error instanceof RedisUnavailable)) throw error;
}

// Restores Redis from this node's newest snapshot, if this node leads and Redis is too far behind.

export interface RedisRestoreOptions {
  readonly storage: Pick<RaftStorage, "snapshot" | "snapshotChunk" | "lastIndex">;
  readonly restorer: RedisRestorer;
  readonly applier: Pick<Applier, "apply">;
  readonly leaderTerm: () => number;
  /** Called after a restore, which deletes the settings stored in Redis. */
  readonly onRestored: () => void;
  readonly logger: Logger;
}

export class RedisRestore implements SnapshotRestorer {
  readonly #options: RedisRestoreOptions;
  /** A load can outlast its term, and overlap with that of the next. */
  #loadCount = 0;

  constructor(options: RedisRestoreOptions) {
    this.#options = options;
  }

  get isLoading(): boolean {
    return this.#loadCount > 0;
  }

  newest(): SnapshotExtent {
    return this.#options.storage.snapshot() ?? NO_SNAPSHOT;
  }

  /**
   * Replaces the contents of Redis with the newest snapshot.
   * @param redisIndex the applied index in Redis; negative after an incomplete restore
   * @throws RestoreInterrupted if Redis changed meanwhile, RedisUnavailable
   */
  async restore(
    redisIndex: number,
    signal: AbortSignal,
    onProgress: (fraction: number) => void = () => undefined,
  ): Promise<void> {
    const { storage, restorer, leaderTerm, onRestored, logger } = this.#options;
    const meta = storage.snapshot();
    const startMs = performance.now();
    const index = meta?.index ?? 0;
    logger.warn({ snapshotIndex: index, redisIndex }, "rebuilding Redis from the log");
    const options = {
      foundIndex: redisIndex,
      leaderTerm: leaderTerm(),
      logIndex: storage.lastIndex(),
      signal,
    };
    this.#loadCount += 1;
    try {
      // Without a snapshot the log is complete, so Redis starts empty.
      if (meta === undefined) await restorer.restore({ index, term: 0, content: [] }, options);
      else await this.#load(meta, options, onProgress);
    } catch (error) {
      const isInterrupted =
        error instanceof SnapshotReplaced || error instanceof AppliedIndexMismatch;
      throw isInterrupted ? new RestoreInterrupted(error.message, { cause: error }) : error;
    } finally {
      this.#loadCount -= 1;
    }
    onRestored();
    if (meta === undefined) return;
    const tookMs = Math.round(performance.now() - startMs);
    logger.info({ snapshotIndex: index, tookMs }, "loaded the snapshot into Redis");
  }

  /**
   * Loads the tasks, then applies the entries that follow them in a recovered snapshot. Until the last
   * of those, Redis is behind the start of the log, so the next leader starts an interrupted load over.
   */
  async #load(
    meta: SnapshotMeta,
    options: RestoreOptions,
    onProgress: (fraction: number) => void,
  ): Promise<void> {
    const { storage, restorer, applier } = this.#options;
    const { term } = meta;
    const content = new SnapshotContent(storage, meta, options.signal);
    const frames = readFrames(withProgress(content, onProgress));
    const first = await frames.next();
    if (first.value?.$case !== "header") throw new SnapshotUnreadable("it is empty");
    let index = first.value.value.redisIndex;
    // This view has no `return`, so `frames` stays open after the end marker.
    const tasks = { [Symbol.asyncIterator]: () => ({ next: () => frames.next() }) };
    const { hasCompletedTasks } = first.value.value;
    await restorer.restore(
      { index, term, hasCompletedTasks, content: redisContent(tasks) },
      options,
    );
    for await (const { $case, value } of frames) {
      if ($case !== "entries") throw new SnapshotUnreadable("it continues after its end marker");
      options.signal.throwIfAborted();
      if (value.firstIndex > index + 1) await restorer.skip(index, value.firstIndex - 1, term);
      await applier.apply(entriesOf(value, term));
      index = value.firstIndex + value.batches.length - 1;
    }
    if (index !== meta.index) throw new SnapshotUnreadable(`it ends at entry ${index}`);
  }
}

async function* withProgress(
  content: SnapshotContent,
  onProgress: (fraction: number) => void,
): AsyncGenerator<Uint8Array, void, void> {
  for await (const chunk of content) {
    onProgress(content.readFraction);
    yield chunk;
  }
}
