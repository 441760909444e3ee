// Tests that Redis follows the log without gaps or repeats, one call at a time, through outages and lost
// writes.
import * as fc from "fast-check";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import type { CommittedEntry } from "../../../../src/queue/state/committed-entry.js";
import {
  AppliedIndexMismatch,
  RedisRefused,
  RedisUnavailable,
  RestoreInterrupted,
} from "../../../../src/queue/redis/errors.js";
import {
  RedisSync,
  type SnapshotRestorer,
  type SyncState,
} from "../../../../src/queue/leader/redis-pipeline/redis-sync.js";
import { turns } from "../../../support/queue-fixtures.js";

type Fault =
  | "none"
  /** Redis is unreachable. */
  | "down"
  /** The call is applied, but its response is lost. */
  | "response-lost"
  /** Redis loses all data before the call. */
  | "flushed"
  /** Another writer applies an entry before the call. */
  | "concurrent-write";

class FaultyRedis {
  applied = 0;
  calls = 0;
  overlapped = false;
  readonly violations: string[] = [];
  faults: Fault[] = [];
  #busy = false;

  async appliedIndex(): Promise<number> {
    return this.#call(() => this.applied);
  }

  async checkPermissions(): Promise<void> {
    return this.#call(() => undefined);
  }

  async apply(entries: readonly CommittedEntry[]): Promise<readonly []> {
    return this.#call((fault) => {
      const first = entries[0]?.index ?? 0;
      if (fault === "concurrent-write") this.applied = Math.max(this.applied, first);
      if (first !== this.applied + 1) throw new AppliedIndexMismatch(this.applied, first - 1);
      for (const { index } of entries) {
        if (index !== this.applied + 1) this.violations.push(`${index} after ${this.applied}`);
        this.applied = index;
      }
      return [];
    });
  }

  async #call<T>(work: (fault: Fault) => T): Promise<T> {
    if (this.#busy) this.overlapped = true;
    this.#busy = true;
    this.calls += 1;
    const fault = this.faults.shift() ?? "none";
    await turns(1);
    try {
      if (fault === "down") throw new RedisUnavailable(new Error("connection refused"));
      if (fault === "flushed") this.applied = 0;
      const response = work(fault);
      if (fault === "response-lost") throw new RedisUnavailable(new Error("timeout"));
      return response;
    } finally {
      this.#busy = false;
    }
  }
}

function createSync(
  redis: FaultyRedis,
  lastIndex: number,
  firstIndex = 1,
  snapshots?: SnapshotRestorer,
  entryBytes = 100,
) {
  const log = { last: lastIndex };
  const states: SyncState[] = [];
  const progress: number[] = [];
  const sync = new RedisSync(
    {
      firstIndex: () => firstIndex,
      appliedIndex: () => log.last,
      sizeBytes: (from, to) => Math.max(0, to - Math.max(from, firstIndex)) * entryBytes,
      read: (from, maxEntries) =>
        Array.from({ length: Math.min(maxEntries, log.last - from + 1, 3) }, (_, at) => ({
          index: from + at,
          term: 1,
          batch: undefined,
        })),
    },
    redis,
    {
      onProgress: (index) => {
        progress.push(index);
        return Promise.resolve(true);
      },
      onState: (state) => states.push(state),
    },
    snapshots,
  );
  return { sync, log, states, progress };
}

async function advanceUntil(isDone: () => boolean): Promise<void> {
  for (let round = 0; round < 500 && !isDone(); round += 1) {
    await turns(2);
    await vi.advanceTimersByTimeAsync(50);
  }
  expect(isDone()).toBe(true);
}

describe("RedisSync", () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  test("is not in sync until Redis has nearly caught up with the log", async () => {
    const redis = new FaultyRedis();
    const { sync, states } = createSync(redis, 1_000);
    const inSyncAt: number[] = [];
    states.push = (state) => (state.kind === "in-sync" ? inSyncAt.push(redis.applied) : 0);

    sync.start();
    await advanceUntil(() => redis.applied === 1_000);
    await sync.stop();

    expect(Math.min(...inSyncAt)).toBeGreaterThan(700);
    expect(inSyncAt.at(-1)).toBe(1_000);
  });

  test("is not in sync while Redis serves reads but rejects every write", async () => {
    const redis = new FaultyRedis();
    redis.apply = () => Promise.reject(new RedisUnavailable(new Error("Redis is full")));
    const { sync, states } = createSync(redis, 3);

    sync.start();
    await advanceUntil(() => states.length >= 3);
    await sync.stop();

    expect(new Set(states.map(({ kind }) => kind))).toEqual(new Set(["waiting"]));
  });

  test("reaches the end of the log despite any faults, in order and one call at a time", async () => {
    const fault = fc.constantFrom<Fault>(
      "none",
      "down",
      "response-lost",
      "flushed",
      "concurrent-write",
    );
    await fc.assert(
      fc.property(fc.array(fault, { maxLength: 25 }), fc.nat(15), async (faults, length) => {
        const redis = new FaultyRedis();
        redis.faults = faults;
        const { sync, log, states } = createSync(redis, length);

        sync.start();
        await turns(3);
        log.last += 4;
        sync.wake();
        await advanceUntil(() => redis.applied === log.last && states.at(-1)?.kind === "in-sync");
        await sync.stop();

        expect(redis.violations).toEqual([]);
        expect(redis.overlapped).toBe(false);
      }),
      { numRuns: 60 },
    );
  });

  test("replays from the first entry after a flush, and reports the lag", async () => {
    const redis = new FaultyRedis();
    const { sync, log, states, progress } = createSync(redis, 6);
    sync.start();
    await advanceUntil(() => redis.applied === 6);

    redis.faults = ["flushed"];
    log.last = 7;
    sync.wake();
    await advanceUntil(() => redis.applied === 7);
    await sync.stop();

    expect(states.some(({ kind }) => kind === "waiting")).toBe(true);
    expect(states.at(-1)?.kind).toBe("in-sync");
    expect(progress).toContain(0);
    expect(redis.violations).toEqual([]);
  });

  test("backs off while Redis is down, regardless of new commits", async () => {
    const redis = new FaultyRedis();
    redis.faults = Array.from({ length: 100 }, () => "down" as const);
    const { sync, log } = createSync(redis, 1);
    sync.start();
    await turns();

    for (let entry = 0; entry < 50; entry += 1) {
      log.last += 1;
      sync.wake();
      await turns(2);
    }
    expect(redis.calls).toBe(1);

    redis.faults = [];
    sync.retryNow();
    await advanceUntil(() => redis.applied === log.last);
    await sync.stop();
  });

  test("does not trust a Redis that is ahead of the log", async () => {
    const redis = new FaultyRedis();
    redis.applied = 1_000;
    const { sync, states, progress } = createSync(redis, 5);

    sync.start();
    await advanceUntil(() => states.length > 2);
    await sync.stop();

    expect(progress).toEqual([]);
    expect(new Set(states.map(({ kind }) => kind))).toEqual(new Set(["stuck"]));
  });

  test("is stuck if the entries that Redis needs were compacted and there is no snapshot", async () => {
    const redis = new FaultyRedis();
    redis.applied = 3;
    const { sync, states, progress } = createSync(redis, 20, 10);

    sync.start();
    await advanceUntil(() => states.length > 0);
    await sync.stop();

    expect(states[0]?.kind).toBe("stuck");
    expect(progress).toEqual([]);
    expect(redis.applied).toBe(3);
  });

  test.each([0, 3, -1])(
    "restores from a snapshot and replays the rest if Redis is at compacted index %i",
    async (redisIndex) => {
      const redis = new FaultyRedis();
      redis.applied = redisIndex;
      const restoredFrom: number[] = [];
      const interrupted = new RestoreInterrupted("another leader restores");
      const outcomes = [interrupted, new RedisUnavailable(new Error("down")), undefined];
      const { sync, states } = createSync(redis, 20, 10, {
        newest: () => ({ index: 9, sizeBytes: 900 }),
        restore: (index) => {
          restoredFrom.push(index);
          const error = outcomes.shift();
          if (error !== undefined) return Promise.reject(error);
          redis.applied = 9;
          return Promise.resolve();
        },
      });

      sync.start();
      await advanceUntil(() => redis.applied === 20 && states.at(-1)?.kind === "in-sync");
      await sync.stop();

      expect(restoredFrom).toEqual([redisIndex, redisIndex, redisIndex]);
      expect(redis.violations).toEqual([]);
    },
  );

  test("reports an unexpected error and retries", async () => {
    const redis = new FaultyRedis();
    vi.spyOn(redis, "apply").mockRejectedValueOnce(new TypeError("x is not a function"));
    const { sync, states } = createSync(redis, 5);

    sync.start();
    await advanceUntil(() => redis.applied === 5 && states.at(-1)?.kind === "in-sync");
    await sync.stop();

    const stuck = states.find(({ kind }) => kind === "stuck");
    expect(stuck).toMatchObject({
      reason: expect.stringContaining("x is not a function") as string,
    });
  });

  test("is stuck while Redis rejects calls, and then continues", async () => {
    const redis = new FaultyRedis();
    const appliedIndexSpy = vi
      .spyOn(redis, "appliedIndex")
      .mockRejectedValueOnce(new RedisRefused(new Error("NOPERM")));
    const { sync, states } = createSync(redis, 2);

    sync.start();
    await advanceUntil(() => redis.applied === 2);
    await sync.stop();

    expect(appliedIndexSpy).toHaveBeenCalledTimes(2);
    expect(states[0]?.kind).toBe("stuck");
  });

  test("stops after the in-flight call and makes no more", async () => {
    const redis = new FaultyRedis();
    const { sync } = createSync(redis, 30);
    sync.start();
    await turns(2);

    await sync.stop();
    const { calls } = redis;
    sync.wake();
    await turns();

    expect(redis.calls).toBe(calls);
  });
});

describe("the status of a replay", () => {
  const MB = 1_048_576;
  const SNAPSHOT = { index: 100, sizeBytes: 100 * MB };

  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance"] });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  /** Follows a log of 200 entries of 1 MB. Each takes 100 ms, and the snapshot takes 10 s. */
  async function replayFrom(redisIndex: number, firstIndex = SNAPSHOT.index + 1) {
    const scrub = vi.fn(() => Promise.resolve({ damage: [], isPassOver: true }));
    const redis = Object.assign(new FaultyRedis(), { scrubber: { step: scrub } });
    redis.applied = redisIndex;
    const apply = redis.apply.bind(redis);
    redis.apply = (entries) => {
      vi.advanceTimersByTime(100 * entries.length);
      return apply(entries);
    };
    const restore = vi.fn<SnapshotRestorer["restore"]>((_found, _signal, onProgress) => {
      for (let second = 1; second <= 10; second += 1) {
        vi.advanceTimersByTime(1_000);
        onProgress?.(second / 10);
      }
      redis.applied = SNAPSHOT.index;
      return Promise.resolve();
    });
    const snapshots = { newest: () => SNAPSHOT, restore };
    const { sync, states } = createSync(redis, 200, firstIndex, snapshots, MB);
    const reasons: string[] = [];
    let inSync: { readonly atIndex: number; readonly scrubs: number } | undefined;
    states.push = (state) => {
      if (state.kind !== "in-sync") return reasons.push(state.reason);
      inSync ??= { atIndex: redis.applied, scrubs: scrub.mock.calls.length };
      return 0;
    };
    sync.start();
    await advanceUntil(() => inSync !== undefined);
    await sync.stop();
    const percents = reasons.map((reason) => Number(/(\d+)%/.exec(reason)?.[1]));
    return { reasons, percents, inSync, restore };
  }

  test("is one rising figure for the snapshot and the log, with the time left and the cause", async () => {
    const { reasons, percents } = await replayFrom(0);

    expect(reasons[0]).toBe("rebuilding Redis from the log: 0%; cause: Redis lost its data");
    expect(reasons).toContain(
      "rebuilding Redis from the log: 25%, about 15 s left; cause: Redis lost its data",
    );
    expect(reasons.at(-1)).toMatch(/^rebuilding Redis from the log: 9\d%, about 1 s left; cause/);
    expect(percents).toEqual(percents.toSorted((a, b) => a - b));
    // At most two reports per second.
    expect(reasons.length).toBeLessThanOrEqual(40);
  });

  test("continues at the same figure under a leader that takes over", async () => {
    const { reasons, restore } = await replayFrom(150);

    expect(reasons[0]).toBe(
      "replaying the log into Redis: 75%; cause: Redis was at entry 150 of 200",
    );
    expect(restore).not.toHaveBeenCalled();
  });

  test("is not in sync, and Redis is not scrubbed, while a few large entries are missing", async () => {
    expect((await replayFrom(0)).inSync).toEqual({ atIndex: 200, scrubs: 0 });
  });

  test("is not shown for the small lag that any new leader finds", async () => {
    expect((await replayFrom(197)).reasons).toEqual([]);
  });

  test("begins with the snapshot if Redis is empty, even though the log is complete", async () => {
    expect((await replayFrom(0, 1)).restore).toHaveBeenCalledOnce();
  });
});
