// Erases the remaining copies of deleted tasks, by a deadline and on request. Every node erases its own log and
// snapshot, and the leader also erases Redis.
//
// A deletion is a log entry, and a node holds the deleted task only while its log holds that entry. A node
// therefore meets the deadline by limiting the age of its oldest entry, which needs no state besides the log.
import { setTimeout as sleep } from "node:timers/promises";
import { QueueError, requireThat } from "../../contract/errors.js";
import type {
  CompactNodeRequest,
  CompactNodeResponse,
  CompactResponse,
  MemberCompaction,
} from "../../gen/mesh/v1/cluster_service.js";
import type { ExpireCommand } from "../../gen/mesh/v1/command.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import type { CommittedLog } from "../../queue/leader/redis-pipeline/redis-sync.js";
import type { AppliedIndexWatch } from "../../queue/redis/apply/applied-index-watch.js";
import { MAX_EXPIRED } from "../../queue/redis/apply/command-cost.js";
import type { RedisErasure } from "../../queue/redis/erasure.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import { MAX_OPERATION_LIFETIME_MS } from "../../queue/state/operation-table.js";
import type { RaftNode, RaftStorage } from "../../raft/index.js";
import type { PeerPool } from "../../rpc/transport/client-pool.js";
import { stubOf, tryPeer } from "../../rpc/transport/unary-client.js";
import type { Compaction } from "../api/handlers.js";
import { asUnavailable } from "../../queue/redis/api-errors.js";

/**
 * Fractions of the deadline. At the first, the current position is marked. At the second, the history up to the
 * mark is erased. The history in between stays for lagging followers and watchers. The rest is left for retries.
 */
const MARK_AT = 0.5;
const ERASE_AT = 0.625;
const CHECKS_PER_DEADLINE = 32;
const MAX_CHECK_INTERVAL_MS = 30_000;

/** How long a node waits for its log or Redis to reach an entry. */
const CATCH_UP_TIMEOUT_MS = 10_000;
const POLL_MS = 20;
const CONNECT_TIMEOUT_MS = 2_000;
/** For all members together. It is below the timeout of the call, so that the caller gets the report. */
const MEMBERS_TIMEOUT_MS = 480_000;
/** Connected watchers get this long to read the events that a request erases. */
const WATCHER_GRACE_MS = 500;

/** Something that accumulates history. */
interface History {
  /** The log time since which it may hold deleted tasks. Undefined if there is nothing to erase. */
  sinceMs(): Promise<number | undefined>;
  /** Marks the current position. Returns a function that erases everything up to it. */
  mark(): Promise<() => Promise<unknown>>;
}

export interface ErasureParts {
  readonly nodeId: string;
  readonly deadlineMs: number;
  readonly raft: Pick<RaftNode, "snapshotIndex" | "takeSnapshot">;
  readonly storage: Pick<RaftStorage, "lastIndex" | "closeSegment" | "compact">;
  readonly log: CommittedLog;
  readonly leadership: { readonly leader: QueueLeader | undefined; requireLeader(): QueueLeader };
  readonly redis: {
    readonly erasure: RedisErasure;
    readonly reader: Pick<TaskReader, "reclaimable">;
    readonly appliedWatch: Pick<AppliedIndexWatch, "appliedIndex" | "waitFor">;
  };
  /** Voters and learners. */
  readonly members: () => readonly { readonly id: string; readonly address: string }[];
  readonly peers: () => PeerPool;
  /** Milliseconds since the epoch. */
  readonly now: () => number;
  readonly logger: Logger;
}

export class Erasure implements Compaction {
  readonly #parts: ErasureParts;
  readonly #stopping = new AbortController();

  constructor(parts: ErasureParts) {
    this.#parts = parts;
  }

  start(): void {
    void this.#keepDeadline({
      sinceMs: () => Promise.resolve(this.#oldestEntryMs()),
      mark: () => this.#markLog(),
    });
    void this.#keepDeadline({ sinceMs: () => this.#checkRedis(), mark: () => this.#markRedis() });
  }

  stop(): void {
    this.#stopping.abort();
  }

  /** @throws QueueError "not_leader", "redis_unavailable" */
  async compact(signal: AbortSignal): Promise<CompactResponse> {
    const { log, members } = this.#parts;
    try {
      // Committing an entry proves that Redis has applied every acknowledged deletion.
      await this.#expire({});
      await this.#removeExpiredKeys();
      await this.#redactResponses();
      const index = log.appliedIndex();
      const eraseRedis = await this.#markRedis();
      const grace = sleep(WATCHER_GRACE_MS);
      const untilMs = performance.now() + MEMBERS_TIMEOUT_MS;
      const results: MemberCompaction[] = [];
      // Redis serves one snapshot at a time.
      for (const { id, address } of members()) {
        const reason = await this.#askMember({ nodeId: id, index }, address, untilMs, signal);
        results.push({ id, done: reason === "", reason });
      }
      await grace;
      return { index, members: results, redisRewritten: await eraseRedis() };
    } catch (error) {
      throw asUnavailable(error);
    }
  }

  async compactNode({ nodeId, index }: CompactNodeRequest): Promise<CompactNodeResponse> {
    const { nodeId: ownId, log, storage } = this.#parts;
    requireThat(nodeId === ownId, "nodeId", `must be ${ownId}, the node at this address`);
    try {
      const hasEntry = (): boolean => Math.min(log.appliedIndex(), storage.lastIndex()) >= index;
      if (!(await this.#waitUntil(hasEntry)))
        return { reason: `its log has not reached entry ${index}` };
      const erase = await this.#markLog();
      await erase();
      return { reason: "" };
    } catch (error) {
      return { reason: error instanceof Error ? error.message : String(error) };
    }
  }

  /** Resolves with the reason why the member is not done, or with "". */
  async #askMember(
    request: CompactNodeRequest,
    address: string,
    untilMs: number,
    signal: AbortSignal,
  ): Promise<string> {
    if (request.nodeId === this.#parts.nodeId) return (await this.compactNode(request)).reason;
    const timeoutMs = untilMs - performance.now();
    if (timeoutMs <= 0) return "the call timed out before its turn";
    const peer = this.#parts.peers().clientsFor(address);
    const limits = { connectMs: CONNECT_TIMEOUT_MS, timeoutMs, signal };
    const outcome = await tryPeer({ peer, address }, stubOf("compactNode"), request, limits);
    if (outcome.kind === "answered") return outcome.response.reason;
    return outcome.kind === "refused" ? outcome.problem.message : `no response from ${address}`;
  }

  async #keepDeadline(history: History): Promise<void> {
    const { deadlineMs, now, logger } = this.#parts;
    const { signal } = this.#stopping;
    const intervalMs = Math.min(MAX_CHECK_INTERVAL_MS, deadlineMs / CHECKS_PER_DEADLINE);
    let erase: (() => Promise<unknown>) | undefined;
    for (;;) {
      try {
        await sleep(intervalMs, undefined, { signal });
        const ageMs = now() - ((await history.sinceMs()) ?? Infinity);
        if (ageMs < MARK_AT * deadlineMs) erase = undefined;
        else if (erase === undefined) erase = await history.mark();
        else if (ageMs >= ERASE_AT * deadlineMs) {
          await erase();
          erase = undefined;
        }
      } catch (error) {
        if (signal.aborted) return;
        erase = undefined;
        logger.warn({ err: error }, "erasing deleted tasks failed; will retry");
      }
    }
  }

  // This node's log and snapshot

  #oldestEntryMs(): number | undefined {
    const { log } = this.#parts;
    for (let index = log.firstIndex(); index <= log.appliedIndex(); index += 1) {
      const atMs = log.read(index, 1)[0]?.batch?.atMs;
      if (atMs !== undefined) return atMs;
    }
    return undefined;
  }

  async #markLog(): Promise<() => Promise<void>> {
    const { raft, storage } = this.#parts;
    const index = await storage.closeSegment();
    return async () => {
      await this.#waitForRedis(index);
      // The first try may join a snapshot that began before the mark.
      for (let tries = 0; tries < 2 && raft.snapshotIndex < index; tries += 1)
        await raft.takeSnapshot();
      if (raft.snapshotIndex < index) throw new Error(`it has no snapshot of entry ${index} yet`);
      await storage.compact(index, 0);
    };
  }

  // Redis

  /** Removes what would otherwise enter the next snapshots, and returns the time of Redis's last erasure. */
  async #checkRedis(): Promise<number | undefined> {
    const { leadership, redis, deadlineMs, now } = this.#parts;
    if (leadership.leader === undefined) return undefined;
    await this.#removeExpiredKeys();
    // The scan is unnecessary if every response expires early enough.
    if ((1 - ERASE_AT) * deadlineMs < 2 * MAX_OPERATION_LIFETIME_MS) await this.#redactResponses();
    return redis.erasure.erasedThroughMs(this.#oldestEntryMs() ?? now());
  }

  async #markRedis(): Promise<() => Promise<boolean>> {
    const { log, redis, now } = this.#parts;
    const [index, atMs] = [log.appliedIndex(), now()];
    await this.#waitForRedis(index);
    return () => redis.erasure.erase(index, atMs, this.#stopping.signal);
  }

  /** New keys displace expired ones, but an idle mesh gets none. */
  async #removeExpiredKeys(): Promise<void> {
    const { redis, leadership } = this.#parts;
    const nowMs = leadership.requireLeader().operations.nowMs();
    while ((await redis.reader.reclaimable(nowMs)).hasExpiredKeys)
      await this.#expire({ keyLimit: MAX_EXPIRED });
  }

  async #redactResponses(): Promise<void> {
    for await (const ids of this.#parts.redis.erasure.orphanedResponses())
      await this.#expire({ redacted: { ids } });
  }

  async #expire(fields: Partial<ExpireCommand>): Promise<void> {
    const leader = this.#parts.leadership.requireLeader();
    const value = { rules: [], limit: 0, ...fields };
    await this.#waitForRedis(await leader.command({ $case: "expire", value }));
  }

  async #waitForRedis(index: number): Promise<void> {
    const { appliedWatch } = this.#parts.redis;
    if (await appliedWatch.waitFor(index, CATCH_UP_TIMEOUT_MS, this.#stopping.signal)) return;
    const message = `Redis is unavailable, or has not applied entry ${index}`;
    throw new QueueError("redis_unavailable", message);
  }

  async #waitUntil(condition: () => boolean): Promise<boolean> {
    const untilMs = performance.now() + CATCH_UP_TIMEOUT_MS;
    while (!condition() && performance.now() < untilMs)
      await sleep(POLL_MS, undefined, { signal: this.#stopping.signal });
    return condition();
  }
}
