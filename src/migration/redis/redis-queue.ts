// One BullMQ queue in Redis: its counts, its settings, and the calls of the scripts that move its jobs.
import { randomUUID } from "node:crypto";
import type { ChainableCommander, Redis } from "ioredis";
import {
  type Counts,
  type Item,
  type LooseClaim,
  METRIC_OUTCOMES,
  type QueueRecord,
  SETTING_FIELDS,
  type Settings,
  settingsOf,
} from "../model/records.js";
import { type Dialect, type StoredItem, storedItemOf } from "./redis-format.js";
import {
  EARLY_FIELD,
  type Freeze,
  HELD,
  isSortedSet,
  type List,
  LISTS,
  MAX_RUNNING_FLOW_JOBS,
  runScript,
  TRANSIT,
} from "./redis-scripts.js";

const BATCH_ITEMS = 1_000;
/** A batch ends with the job that exceeds it. */
const BATCH_BYTES = 1_048_576;
/** BullMQ's default. */
const MAX_EVENTS = 10_000;
const MISSING_KEY_TTL = -2;

type StoredSchedulerItem = StoredItem & { readonly scheduler: { readonly id: string } };

/** Items that have left BullMQ's keys, and that a journal holds until they are settled. */
export interface Batch {
  readonly id: string;
  readonly items: readonly StoredItem[];
}

export class RedisQueue {
  /**
   * @param key the prefix and the name
   * @param slot equal for queues that one script can access
   */
  constructor(
    readonly client: Redis,
    readonly key: string,
    readonly slot: string,
  ) {}

  /** Includes the jobs that an interrupted import has frozen. */
  async counts(): Promise<Counts> {
    const size = async (list: List): Promise<number> => {
      const command = isSortedSet(list) ? "zcard" : "llen";
      const keys = [list, TRANSIT + list].map((name) => this.client[command](this.keyOf(name)));
      return (await Promise.all(keys)).reduce((sum, count) => sum + count);
    };
    const [active, ...sizes] = await Promise.all([
      this.client.llen(this.keyOf("active")),
      ...LISTS.map(size),
    ]);
    const of = (list: List): number => sizes[LISTS.indexOf(list)] ?? 0;
    return {
      waiting: of("wait") + of("paused"),
      prioritized: of("prioritized"),
      delayed: of("delayed"),
      "waiting-children": of("waiting-children"),
      active,
      completed: of("completed"),
      failed: of("failed"),
      schedulers: of("repeat"),
    };
  }

  // Import

  async readSettings(): Promise<Pick<QueueRecord, "settings" | "lastJobNumber">> {
    const [meta, number] = await Promise.all([
      this.client.hgetall(this.keyOf("meta")),
      this.client.get(this.keyOf("id")),
    ]);
    if (meta["paused"] === HELD) delete meta["paused"];
    return { settings: settingsOf(meta), lastJobNumber: Number(number) };
  }

  /** Keeps BullMQ's workers from fetching jobs, without pausing the queue in the mesh. An export undoes it. */
  async hold(): Promise<void> {
    await this.run("hold.lua");
  }

  async isPaused(): Promise<boolean> {
    return (await this.client.hexists(this.keyOf("meta"), "paused")) === 1;
  }

  async isHeld(): Promise<boolean> {
    return (await this.client.hget(this.keyOf("meta"), "paused")) === HELD;
  }

  async readRecord(): Promise<QueueRecord> {
    const redis = this.client;
    const limiter = this.keyOf("limiter");
    const [count, ttlMs] = await Promise.all([redis.get(limiter), redis.pttl(limiter)]);
    const metrics: QueueRecord["metrics"] = {};
    for (const outcome of METRIC_OUTCOMES) {
      const key = this.keyOf(`metrics:${outcome}`);
      const [hash, minutes] = await Promise.all([
        redis.hgetall(key),
        redis.lrange(`${key}:data`, 0, -1),
      ]);
      if (!("count" in hash)) continue;
      metrics[outcome] = {
        count: Number(hash["count"]),
        sinceMs: Number(hash["prevTS"]),
        countBefore: Number(hash["prevCount"]),
        minutes: minutes.map(Number),
      };
    }
    const window =
      ttlMs > 0 ? { count: Math.min(Number(count), Number.MAX_SAFE_INTEGER), ttlMs } : undefined;
    return { ...(await this.readSettings()), window, metrics };
  }

  schedulerIds(limit: number): Promise<string[]> {
    return this.client.zrange(this.keyOf("repeat"), "0", String(limit - 1));
  }

  async hasScheduler(id: string): Promise<boolean> {
    return (await this.client.zscore(this.keyOf("repeat"), id)) !== null;
  }

  /** Reads each scheduler, with the fields of its next job. */
  async schedulers(): Promise<StoredSchedulerItem[]> {
    const items = (await this.run("read-schedulers.lua")) as string[];
    return items.map((json) => JSON.parse(json) as StoredSchedulerItem);
  }

  /**
   * @param queues all queues of this slot
   * @param keepingSchedulers the queues whose schedulers stay
   */
  freeze(queues: readonly string[], keepingSchedulers: readonly string[]): Promise<Freeze> {
    const args = { queues, keepingSchedulers, maxFlowJobs: MAX_RUNNING_FLOW_JOBS };
    return this.run("freeze.lua", args) as Promise<Freeze>;
  }

  async hasFrozen(): Promise<boolean> {
    return (await this.client.exists(LISTS.map((list) => this.keyOf(TRANSIT + list)))) > 0;
  }

  /** @param queues the queues whose jobs may move along as parents */
  async take(list: List, queues: readonly string[]): Promise<Batch | undefined> {
    const limits = { maxItems: BATCH_ITEMS, maxBytes: BATCH_BYTES };
    return batchOf(await this.run("take.lua", { queues, list, batchId: randomUUID(), ...limits }));
  }

  /** The oldest batch that was taken and not settled. */
  async unsettled(): Promise<Batch | undefined> {
    return batchOf(await this.client.lindex(this.keyOf(`${TRANSIT}journal`), 0));
  }

  /** Forgets a batch, and returns the items that stay to BullMQ. */
  async settle({ id, items }: Batch, staying: ReadonlySet<StoredItem>): Promise<void> {
    const links = items.flatMap((item) =>
      item.job?.blocks === undefined || staying.has(item)
        ? []
        : [{ parent: item.job.blocks, child: `${item.queueKey}:${item.job.id}` }],
    );
    await this.run("settle.lua", { batchId: id, staying: [...staying], links });
  }

  /** The job that holds a deduplication ID, and the TTL as Redis reports it. */
  async readClaim(id: string): Promise<LooseClaim | undefined> {
    const key = this.keyOf(`de:${id}`);
    // Unlike GET, MGET does not fail on the hash of a job whose ID starts with "de:".
    const [[jobId], ttlMs] = await Promise.all([this.client.mget(key), this.client.pttl(key)]);
    return jobId && ttlMs !== MISSING_KEY_TTL ? { id, jobId, ttlMs } : undefined;
  }

  /**
   * Returns those of the deduplication IDs that have a TTL and do not move with a job.
   * @param isMoving whether a job that exists moves
   */
  async looseClaims(
    ids: readonly string[],
    isMoving: (jobId: string) => boolean = () => true,
  ): Promise<LooseClaim[]> {
    const claims = ids.map(async (id) => {
      const claim = await this.readClaim(id);
      if (claim === undefined || claim.ttlMs <= 0) return [];
      const hasJob = (await this.client.hget(this.keyOf(claim.jobId), "deid")) === id;
      return hasJob && isMoving(claim.jobId) ? [] : [claim];
    });
    return (await Promise.all(claims)).flat();
  }

  async deleteClaims(claims: readonly LooseClaim[]): Promise<void> {
    await this.#deleteUnchanged(
      claims.map(({ id, jobId }) => ({ key: this.keyOf(`de:${id}`), value: jobId })),
    );
  }

  /** @param locks the keys of locks, of any queue and any holder */
  async unlockMoved(locks: readonly string[]): Promise<void> {
    const own = locks.filter((key) => key.startsWith(this.keyOf("")));
    await this.#deleteUnchanged(own.map((key) => ({ key, value: HELD })));
  }

  async #deleteUnchanged(entries: readonly { key: string; value: string }[]): Promise<void> {
    if (entries.length > 0) await this.run("delete-unchanged.lua", { entries });
  }

  // Export

  /** For each ID, the time at which Redis's job was added, or undefined if there is none. */
  async timestamps(ids: readonly string[]): Promise<(number | undefined)[]> {
    const pipeline = this.client.pipeline();
    for (const id of ids) pipeline.hget(this.keyOf(id), "timestamp");
    return (await repliesOf(pipeline)).map((text) => (text === null ? undefined : Number(text)));
  }

  /** The version of BullMQ that last opened the queue. Only later releases of 5 record it. */
  async version(): Promise<string | undefined> {
    return /^bullmq:(\d+\.\d+)/.exec(
      (await this.client.hget(this.keyOf("meta"), "version")) ?? "",
    )?.[1];
  }

  /** Whether an import has taken a repeatable job that a release before 5.10 had added. */
  async hadEarlyRepeatables(): Promise<boolean> {
    return (await this.client.hexists(this.keyOf("meta"), EARLY_FIELD)) === 1;
  }

  /**
   * Pauses the queue, and raises its counter.
   * @param version the version of BullMQ that will read it, such as "6" or "5.1"
   */
  async beginExport({ settings, lastJobNumber }: QueueRecord, version: string): Promise<Dialect> {
    const meta = this.keyOf("meta");
    await this.client.hsetnx(meta, "opts.maxLenEvents", MAX_EVENTS);
    await this.client.hset(meta, "paused", 1);
    const missing = lastJobNumber - Number(await this.client.get(this.keyOf("id")));
    if (missing > 0) await this.client.incrby(this.keyOf("id"), missing);
    const [major = 5, minor = Infinity] = version.split(".").map(Number);
    return {
      mayBeVersion5: major < 6,
      isEarly: major < 6 && minor < 10,
      isPaused: settings.paused !== undefined,
    };
  }

  /** Skips the jobs and schedulers that exist. */
  async write(items: readonly Item[], dialect: Dialect): Promise<void> {
    if (items.length === 0) return;
    await this.run("write.lua", { items: items.map((item) => storedItemOf(item, dialect)) });
  }

  async writeClaims(claims: readonly LooseClaim[]): Promise<void> {
    await Promise.all(
      claims.map(({ id, jobId, ttlMs }) =>
        this.client.set(this.keyOf(`de:${id}`), jobId, "PX", ttlMs, "NX"),
      ),
    );
  }

  async finishExport({ settings, window, metrics }: QueueRecord): Promise<void> {
    const transaction = this.client.multi();
    const { paused, ...limits }: Settings = settings;
    const meta = this.keyOf("meta");
    transaction.hdel(meta, EARLY_FIELD, ...SETTING_FIELDS.filter((field) => field !== "paused"));
    if (Object.keys(limits).length > 0) transaction.hset(meta, limits);
    if (window === undefined) transaction.del(this.keyOf("limiter"));
    else transaction.set(this.keyOf("limiter"), window.count, "PX", window.ttlMs);
    for (const [outcome, { count, sinceMs, countBefore, minutes }] of Object.entries(metrics)) {
      const key = this.keyOf(`metrics:${outcome}`);
      transaction.hset(key, { count, prevTS: sinceMs, prevCount: countBefore }).del(`${key}:data`);
      for (const minute of minutes) transaction.rpush(`${key}:data`, minute);
    }
    await repliesOf(transaction);
    if (paused === undefined) await this.run("resume.lua");
  }

  run(file: string, args: object = {}): Promise<unknown> {
    return runScript(this.client, file, { ...args, queue: this.key });
  }

  keyOf(name: string): string {
    return `${this.key}:${name}`;
  }
}

function batchOf(json: unknown): Batch | undefined {
  return typeof json === "string" ? (JSON.parse(json) as Batch) : undefined;
}

export async function repliesOf(pipeline: ChainableCommander): Promise<readonly unknown[]> {
  return ((await pipeline.exec()) ?? []).map(([error, reply]) => {
    if (error) throw error;
    return reply;
  });
}
