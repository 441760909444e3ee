// Refills the leader's in-memory pending tasks from the backlog in Redis. pending/pending-set.ts defines
// the terms.
import { type LineLoader, PAUSE_PER_SKIP_MS } from "../../pending/line-loader.js";
import type { Line } from "../../pending/line.js";
import type { PendingSet } from "../../pending/pending-set.js";
import type { TaskReader } from "../../redis/reader.js";
import { keyOf, type LineQuery, type QueueKey } from "../../task/backlog-query.js";
import { pendingFromRedis } from "../../task/pending-task.js";
import type { CoalescingTrigger } from "../scheduler/coalescing-trigger.js";
import type { SpeculativeState } from "../scheduler/speculative-state.js";

/** Maximum tasks, keys or line names per read. */
const READ_LIMIT = 2_000;
/** Maximum tasks read between two batches while entries are waiting to be applied. */
const READ_BUDGET = 4_000;
/** The cost of a round trip, in tasks. */
const ROUND_TRIP_COST = 100;
/**
 * Interval of the checks for in-memory lines that have no worker, and for Redis-only lines that have gained
 * one.
 */
const UNSERVED_CHECK_MS = 500;

export type BacklogReader = Pick<
  TaskReader,
  "readAtIndex" | "pendingLines" | "readLine" | "keyHeads"
>;

export interface BacklogParts {
  readonly pending: PendingSet;
  readonly reader: BacklogReader;
  readonly speculativeState: Pick<SpeculativeState, "isTaken">;
  readonly proposalTrigger: Pick<CoalescingTrigger, "request">;
  readonly now: () => number;
  readonly readLimit?: number | undefined;
}

interface LineListing {
  after: string;
  skipped: number;
}

export class Backlog {
  readonly #parts: BacklogParts;
  readonly #readLimit: number;
  /** Ordered keys whose head may have changed. Bounded by the entries of one batch. */
  readonly #headsToCheck = new Map<string, QueueKey>();
  /** The lines left in the current pass, with the most urgent last. A pass can span batches. */
  #linesInPass: Line[] = [];
  #listing: LineListing | undefined;
  #nextListingMs = Infinity;
  #nextDropMs = 0;
  #isLoaded = false;

  constructor(parts: BacklogParts) {
    this.#parts = parts;
    this.#readLimit = parts.readLimit ?? READ_LIMIT;
  }

  /** Whether Redis has been read in this term, and nothing was missed since. */
  get isLoaded(): boolean {
    return this.#isLoaded;
  }

  /** Whether `refill` has work, even if no entry was applied. */
  get needsRead(): boolean {
    const { pending, now } = this.#parts;
    if (!this.#isLoaded) return false;
    const nowMs = now();
    return (
      pending.needsListing || nowMs >= this.#nextListingMs || pending.linesToRead(nowMs).length > 0
    );
  }

  /** Marks the in-memory state as stale. Redis is read again before it is trusted. */
  invalidate(): void {
    this.#isLoaded = false;
  }

  /** Schedules a read of the key's head, which may have changed. */
  checkHead({ queue, key }: QueueKey): void {
    // Skip the check if the backlog is not loaded, because a reload scans all keys.
    if (!this.#isLoaded || !this.#parts.pending.isOrdered(queue)) return;
    this.#headsToCheck.set(`${queue}:${key}`, { queue, key });
  }

  /**
   * Refills the lines that are low. Redis must not be written meanwhile.
   *
   * @param redisIndex log index that Redis reflects
   * @param hasUnappliedEntries whether there is more to apply, which limits the reads
   * @throws RedisUnavailable
   */
  async refill(redisIndex: number, hasUnappliedEntries: () => boolean): Promise<void> {
    const { pending, now } = this.#parts;
    pending.redisReached(redisIndex, (task) =>
      this.checkHead({ queue: task.queue, key: keyOf(task) }),
    );
    if (!this.#isLoaded) pending.reopen();
    this.#maintainLines(now());
    if (this.#headsToCheck.size > 0) await this.#readHeads(redisIndex);
    for (let cost = 0; cost < READ_BUDGET || !hasUnappliedEntries();) {
      if (this.#listing !== undefined) cost += await this.#listLines(this.#listing, redisIndex);
      if (this.#linesInPass.length === 0) this.#linesInPass = pending.linesToRead(now());
      if (this.#linesInPass.length > 0) cost += await this.#refillLines(redisIndex);
      else if (this.#listing === undefined) return;
      // Fill free slots now, without waiting for the rest of the read-ahead.
      if (this.#linesInPass.length === 0 && cost >= this.#readLimit)
        this.#parts.proposalTrigger.request();
    }
  }

  #maintainLines(nowMs: number): void {
    const { pending } = this.#parts;
    if (nowMs >= this.#nextDropMs) {
      this.#nextDropMs = nowMs + UNSERVED_CHECK_MS;
      if (pending.dropUnserved()) {
        this.#linesInPass = [];
        if (this.#listing !== undefined) this.#listing.skipped += 1;
        if (this.#nextListingMs === Infinity) this.#nextListingMs = nowMs + UNSERVED_CHECK_MS;
      }
    }
    if (pending.needsListing || (this.#listing === undefined && nowMs >= this.#nextListingMs)) {
      pending.needsListing = false;
      this.#nextListingMs = Infinity;
      this.#listing = { after: "", skipped: 0 };
    }
  }

  /** Lists one page of lines, and returns its cost. */
  async #listLines(listing: LineListing, redisIndex: number): Promise<number> {
    const { pending, reader, now } = this.#parts;
    const names = await reader.readAtIndex(redisIndex, () =>
      reader.pendingLines(listing.after, this.#readLimit),
    );
    this.#isLoaded = true;
    for (const name of names) {
      listing.after = name;
      if (!pending.addListedLine(name)) listing.skipped += 1;
    }
    if (names.length < this.#readLimit) {
      this.#listing = undefined;
      pending.hasAllLines = listing.skipped === 0;
      const pauseMs = UNSERVED_CHECK_MS + listing.skipped * PAUSE_PER_SKIP_MS;
      if (listing.skipped > 0) this.#nextListingMs = now() + pauseMs;
    }
    return ROUND_TRIP_COST + names.length;
  }

  /** Refills the next lines of the pass in one round trip, and returns the cost. */
  async #refillLines(redisIndex: number): Promise<number> {
    const { reader, speculativeState, now } = this.#parts;
    const reads: { readonly loader: LineLoader; readonly query: LineQuery }[] = [];
    for (let planned = 0; planned < this.#readLimit;) {
      const loader = this.#linesInPass.pop()?.loader;
      if (loader === undefined) break;
      if (!loader.needsRead(now())) continue;
      const query = loader.planRead(this.#readLimit, now());
      planned += query.flows.reduce((sum, { limit }) => sum + limit, query.scan?.limit ?? 0);
      reads.push({ loader, query });
    }
    if (reads.length === 0) return 0;
    const pages = await reader.readAtIndex(redisIndex, () =>
      Promise.all(
        reads.map(async (read) => ({ ...read, page: await reader.readLine(read.query) })),
      ),
    );
    let cost = ROUND_TRIP_COST;
    for (const { loader, query, page } of pages) {
      loader.load(query, page, (id) => speculativeState.isTaken(id), now());
      cost += page.flows.reduce((sum, { tasks }) => sum + tasks.length, page.scanned.length + 1);
    }
    return cost;
  }

  async #readHeads(redisIndex: number): Promise<void> {
    const { pending, reader, speculativeState } = this.#parts;
    const keys = [...this.#headsToCheck.values()];
    this.#headsToCheck.clear();
    while (keys.length > 0) {
      const page = keys.splice(0, this.#readLimit);
      const heads = await reader.readAtIndex(redisIndex, () => reader.keyHeads(page));
      for (const { task, isPending } of heads)
        pending.setHead(pendingFromRedis(task), isPending && !speculativeState.isTaken(task.id));
    }
  }
}
