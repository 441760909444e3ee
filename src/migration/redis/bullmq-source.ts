// Reads and drains a BullMQ 5 or 6 queue through its Redis keys.
import { createHash } from "node:crypto";
import type { ChainableCommander, Redis } from "ioredis";
import { SCORE_UNITS_PER_MS } from "./redis-format.js";
import { runScript } from "./redis-scripts.js";

/** The key that holds the job IDs of each state. */
const STATE_KEYS = {
  waiting: "wait",
  paused: "paused",
  prioritized: "prioritized",
  delayed: "delayed",
  failed: "failed",
} as const;
/** Suffixes of the keys in which a flow's parent tracks its children and their results. */
const CHILD_KEYS = ["dependencies", "processed", "failed", "unsuccessful"];
const NO_TTL = -1;
const PAGE_IDS = 10_000;
const BATCH_JOBS = 200;
/** Leaves room for the other task fields under 1 MiB, a common request limit of proxies. */
const BATCH_DATA_BYTES = 800_000;

export type JobState = keyof typeof STATE_KEYS;
type Hash = Readonly<Record<string, string>>;

export interface JobRef {
  readonly id: string;
  readonly state: JobState;
  /** Set in the states that are sorted sets. */
  readonly score?: number;
}

export interface BullJob extends JobRef {
  readonly fields: Hash;
  /** Due time of a delayed job. */
  readonly runAtMs: number | undefined;
  readonly logLines: number;
  readonly hasChildren: boolean;
  /** Whether BullMQ adds another job when this one finishes (`keepLastIfActive`). */
  readonly hasSuccessor: boolean;
}

export interface BullScheduler {
  readonly id: string;
  /** Empty for the repeatable jobs of early BullMQ releases. */
  readonly fields: Hash;
  readonly nextMs: number;
  /** Starting this job creates the following one, so the scheduler stops without it. */
  readonly nextJob: BullJob | undefined;
}

/** The job that holds a deduplication ID. With a TTL, that job may have finished. */
export interface Deduplication {
  readonly jobId: string;
  readonly expiresAtMs: number | undefined;
}

/** What to delete in one atomic step. */
export interface Removal {
  readonly job: BullJob | undefined;
  readonly scheduler?: BullScheduler;
}

export class BullQueue {
  readonly #redis: Redis;
  readonly #prefix: string;
  readonly #name: string;

  constructor(redis: Redis, prefix: string, name: string) {
    this.#redis = redis;
    this.#prefix = prefix;
    this.#name = name;
  }

  get source(): string {
    return `${this.#prefix}:${this.#name}`;
  }

  /** Whether the queue has ever been used. */
  async exists(): Promise<boolean> {
    const keys = ["meta", "id", "repeat", ...Object.values(STATE_KEYS)];
    return (await this.#redis.exists(...keys.map((key) => this.#key(key)))) > 0;
  }

  async isPaused(): Promise<boolean> {
    return (await this.#redis.hexists(this.#key("meta"), "paused")) === 1;
  }

  /** Counts the jobs in the states that are never imported. */
  async countUnimportable(): Promise<
    Readonly<Record<"running" | "parents" | "completed", number>>
  > {
    return {
      running: await this.#redis.llen(this.#key("active")),
      parents: await this.#redis.zcard(this.#key("waiting-children")),
      completed: await this.#redis.zcard(this.#key("completed")),
    };
  }

  /** The highest job ID that the queue has generated. */
  async lastJobNumber(): Promise<number> {
    return Number(await this.#redis.get(this.#key("id")));
  }

  /** The queue's settings, such as its global concurrency. */
  meta(): Promise<Hash> {
    return this.#redis.hgetall(this.#key("meta"));
  }

  /** The deduplication IDs in use. BullMQ has no index of them, so this scans the database. */
  async deduplications(): Promise<ReadonlyMap<string, Deduplication>> {
    const start = this.#key("de:");
    const match = `${start.replace(/[\\*?[\]]/g, "\\$&")}*`;
    const found = new Map<string, Deduplication>();
    const pages = this.#redis.scanStream({ match, count: PAGE_IDS }) as AsyncIterable<string[]>;
    for await (const keys of pages) {
      const pipeline = this.#redis.pipeline();
      // Unlike GET, MGET does not fail on the hash of a job whose ID starts with "de:".
      for (const key of keys) pipeline.mget(key).pttl(key);
      const replies = await repliesOf(pipeline);
      for (const [at, key] of keys.entries()) {
        const [[jobId], ttlMs] = replies.slice(at * 2, at * 2 + 2) as [[string | null], number];
        const expiresAtMs = ttlMs === NO_TTL ? undefined : Date.now() + ttlMs;
        if (jobId !== null) found.set(key.slice(start.length), { jobId, expiresAtMs });
      }
    }
    return found;
  }

  /** Lists the jobs of a state in the order in which BullMQ would run them. */
  async list(state: JobState): Promise<readonly JobRef[]> {
    const key = this.#key(STATE_KEYS[state]);
    if (state !== "waiting" && state !== "paused") {
      return Array.from(await this.#readScores(key), ([id, score]) => ({ id, state, score }));
    }
    // A job that is added between two pages shifts the list, which repeats an ID.
    const ids = new Set(await readAllPages((from, to) => this.#redis.lrange(key, from, to)));
    // BullMQ releases before 5 stored a marker in the list.
    return [...ids]
      .filter((id) => !id.startsWith("0:"))
      .map((id) => ({ id, state }))
      .reverse();
  }

  /** Reads jobs in batches limited by count and bytes. An oversized job gets its own batch. */
  async *batches(refs: readonly JobRef[]): AsyncGenerator<readonly BullJob[]> {
    for (let from = 0; from < refs.length; from += BATCH_JOBS) {
      const page = refs.slice(from, from + BATCH_JOBS);
      const pipeline = this.#redis.pipeline();
      for (const { id } of page) pipeline.hstrlen(this.#key(id), "data");
      const sizes = (await repliesOf(pipeline)).map(Number);
      let start = 0;
      let bytes = 0;
      for (const [at, size] of sizes.entries()) {
        if (at > start && bytes + size > BATCH_DATA_BYTES) {
          yield await this.#readJobs(page.slice(start, at));
          start = at;
          bytes = 0;
        }
        bytes += size;
      }
      yield await this.#readJobs(page.slice(start));
    }
  }

  /** Reads job schedulers and repeatable jobs, and finds the next job of each among `refs`. */
  async *schedulers(refs: readonly JobRef[]): AsyncGenerator<BullScheduler> {
    const scores = await this.#readScores(this.#key("repeat"));
    // The middle of `repeat:…:time` differs between releases, so match on the `rjk` field.
    const repeated = refs.filter(({ id, state }) => id.startsWith("repeat:") && state !== "failed");
    const nextRefs = new Map<string, JobRef>();
    for (const ref of repeated) {
      const owner = await this.#redis.hget(this.#key(ref.id), "rjk");
      if (owner !== null && ref.id.endsWith(`:${scores.get(owner)}`)) nextRefs.set(owner, ref);
    }
    for (const [id, nextMs] of scores) {
      const ref = nextRefs.get(id);
      const [nextJob] = ref === undefined ? [] : await this.#readJobs([ref]);
      yield { id, nextMs, nextJob, fields: await this.#redis.hgetall(this.#key(`repeat:${id}`)) };
    }
  }

  /** @returns how many removals were skipped because BullMQ's copy changed after it was read */
  async removeUnchanged(removals: readonly Removal[]): Promise<number> {
    const expected = removals.map(({ job, scheduler }) => ({
      job: job && {
        id: job.id,
        list: STATE_KEYS[job.state],
        score: job.score,
        digests: digestsOf(job.fields),
        logLines: job.logLines,
      },
      scheduler: scheduler && {
        id: scheduler.id,
        score: scheduler.nextMs,
        digests: digestsOf(scheduler.fields),
      },
    }));
    const args = { queue: this.source, items: expected };
    return Number(await runScript(this.#redis, "drain.lua", args));
  }

  /** Reads the jobs in one pipeline, and omits those that no longer exist. */
  async #readJobs(refs: readonly JobRef[]): Promise<readonly BullJob[]> {
    const pipeline = this.#redis.pipeline();
    for (const { id } of refs) {
      pipeline
        .hgetall(this.#key(id))
        .llen(this.#key(`${id}:logs`))
        .exists(this.#childKeys(id));
    }
    const replies = await repliesOf(pipeline);
    const jobs = refs.map(async (ref, at): Promise<BullJob> => {
      const [fields, logLines, childKeys] = replies.slice(at * 3, at * 3 + 3) as [
        Hash,
        number,
        number,
      ];
      const { deid } = fields;
      return {
        ...ref,
        fields,
        runAtMs:
          ref.state === "delayed" ? Math.floor(Number(ref.score) / SCORE_UNITS_PER_MS) : undefined,
        logLines,
        hasChildren: childKeys > 0,
        hasSuccessor: deid !== undefined && (await this.#redis.exists(this.#key(`dn:${deid}`))) > 0,
      };
    });
    return (await Promise.all(jobs)).filter(({ fields }) => Object.keys(fields).length > 0);
  }

  async #readScores(key: string): Promise<ReadonlyMap<string, number>> {
    const flat = await readAllPages((from, to) =>
      this.#redis.zrange(key, from, String(to), "WITHSCORES"),
    );
    return new Map(flat.flatMap((id, at) => (at % 2 === 0 ? [[id, Number(flat[at + 1])]] : [])));
  }

  #childKeys(id: string): string[] {
    return CHILD_KEYS.map((suffix) => this.#key(`${id}:${suffix}`));
  }

  #key(key: string): string {
    return `${this.source}:${key}`;
  }
}

/** Counts a queue's workers in the output of CLIENT LIST. */
export function countWorkers(
  clientLists: readonly string[],
  prefix: string,
  queue: string,
): number {
  const clientName = `${prefix}:${Buffer.from(queue).toString("base64")}`;
  const counts = clientLists.map((clients) => {
    const names = Array.from(clients.matchAll(/ name=(\S+)/g), ([, name = ""]) => name);
    return names.filter((name) => name === clientName || name.startsWith(`${clientName}:w:`))
      .length;
  });
  // On a Redis Cluster, a worker can be connected to several shards.
  return Math.max(0, ...counts);
}

async function readAllPages(
  read: (from: number, to: number) => Promise<string[]>,
): Promise<string[]> {
  const pages: string[][] = [];
  for (let from = 0; ; from += PAGE_IDS) {
    const page = await read(from, from + PAGE_IDS - 1);
    if (page.length === 0) return pages.flat();
    pages.push(page);
  }
}

export async function repliesOf(pipeline: ChainableCommander): Promise<readonly unknown[]> {
  return ((await pipeline.exec()) ?? []).map(([error, reply]) => {
    if (error) throw error;
    return reply;
  });
}

/** SHA-1 is the only digest that Redis scripts can compute. */
function digestsOf(hash: Hash): readonly string[] {
  return Object.entries(hash).flatMap(([field, value]) => [
    field,
    createHash("sha1").update(value).digest("hex"),
  ]);
}
