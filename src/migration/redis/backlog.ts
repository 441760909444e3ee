// Reads the jobs and schedulers of a queue without taking them from BullMQ, and deletes those that have been copied.
// Reading uses no script, so that a Redis user without EVAL can do it.
import { createHash } from "node:crypto";
import {
  flatOf,
  type Hash,
  pairsOf,
  type StoredJob,
  type StoredScheduler,
} from "./redis-format.js";
import { type RedisQueue, repliesOf } from "./redis-queue.js";
import { isSortedSet, type List, LISTS } from "./redis-scripts.js";

/** Suffixes of the keys in which a flow's parent tracks its children and their results. */
const CHILD_KEYS = ["dependencies", "processed", "failed", "unsuccessful"];
const PAGE_IDS = 10_000;
const BATCH_JOBS = 200;
/** Leaves room for the other task fields under 1 MiB, a common request limit of proxies. */
const BATCH_DATA_BYTES = 800_000;

export type JobRef = Pick<StoredJob, "id" | "list" | "score">;

/** Its logs, its children and its follower are not read. */
export interface BacklogJob extends StoredJob {
  readonly logLines: number;
  readonly hasChildren: boolean;
  readonly hasFollower: boolean;
}

/** A scheduler and its next job. Starting that job creates the following one, so the scheduler stops without it. */
export interface BacklogScheduler {
  readonly scheduler: StoredScheduler;
  readonly job: BacklogJob | undefined;
}

/** Whether the queue has ever been used. */
export async function queueExists(queue: RedisQueue): Promise<boolean> {
  return (await queue.client.exists(["meta", "id", ...LISTS].map((name) => queue.keyOf(name)))) > 0;
}

/** Returns the members of a list in the order in which BullMQ would run them. */
export async function readList(queue: RedisQueue, list: List): Promise<JobRef[]> {
  const key = queue.keyOf(list);
  // A job that is added between two pages shifts the list, which repeats an ID.
  const refs = new Map<string, JobRef>();
  for (let from = 0; ; from += PAGE_IDS) {
    const to = from + PAGE_IDS - 1;
    const page = isSortedSet(list)
      ? pairsOf(await queue.client.zrange(key, from, String(to), "WITHSCORES"))
      : (await queue.client.lrange(key, from, to)).map((id) => [id, undefined] as const);
    if (page.length === 0) break;
    for (const [id, score] of page) refs.set(id, { id, list, score });
  }
  if (isSortedSet(list)) return [...refs.values()];
  // BullMQ releases before 5 stored a marker in the list.
  return [...refs.values()].filter(({ id }) => !id.startsWith("0:")).reverse();
}

/** Reads jobs in batches limited by count and bytes. An oversized job gets its own batch. */
export async function* readBatches(
  queue: RedisQueue,
  refs: readonly JobRef[],
): AsyncGenerator<BacklogJob[]> {
  for (let from = 0; from < refs.length; from += BATCH_JOBS) {
    const page = refs.slice(from, from + BATCH_JOBS);
    const pipeline = queue.client.pipeline();
    for (const { id } of page) pipeline.hstrlen(queue.keyOf(id), "data");
    const sizes = (await repliesOf(pipeline)).map(Number);
    let start = 0;
    let bytes = 0;
    for (const [at, size] of sizes.entries()) {
      if (at > start && bytes + size > BATCH_DATA_BYTES) {
        yield await readJobs(queue, page.slice(start, at));
        start = at;
        bytes = 0;
      }
      bytes += size;
    }
    yield await readJobs(queue, page.slice(start));
  }
}

/** Reads job schedulers and repeatable jobs, and finds the next job of each among `refs`. */
export async function* readSchedulers(
  queue: RedisQueue,
  refs: readonly JobRef[],
): AsyncGenerator<BacklogScheduler> {
  const scores = new Map((await readList(queue, "repeat")).map(({ id, score }) => [id, score]));
  // The middle of `repeat:…:time` differs between releases, so match on the `rjk` field.
  const nextRefs = new Map<string, JobRef>();
  for (const ref of refs.filter(({ id, list }) => id.startsWith("repeat:") && list !== "failed")) {
    const owner = await queue.client.hget(queue.keyOf(ref.id), "rjk");
    if (owner !== null && ref.id.endsWith(`:${Number(scores.get(owner))}`))
      nextRefs.set(owner, ref);
  }
  for (const [id, nextMs = ""] of scores) {
    const ref = nextRefs.get(id);
    const [job] = ref === undefined ? [] : await readJobs(queue, [ref]);
    const hash = flatOf(await queue.client.hgetall(queue.keyOf(`repeat:${id}`)));
    yield { scheduler: { id, nextMs, hash }, job };
  }
}

/** Omits the jobs that no longer exist. */
async function readJobs(queue: RedisQueue, refs: readonly JobRef[]): Promise<BacklogJob[]> {
  const pipeline = queue.client.pipeline();
  for (const { id } of refs) {
    const key = queue.keyOf(id);
    const childKeys = CHILD_KEYS.map((suffix) => `${key}:${suffix}`);
    pipeline.hgetall(key).llen(`${key}:logs`).exists(childKeys);
  }
  const replies = await repliesOf(pipeline);
  const jobs = refs.map(async (ref, at): Promise<BacklogJob> => {
    const [hash, logLines, childKeys] = replies.slice(at * 3, at * 3 + 3) as [Hash, number, number];
    const { deid } = hash;
    const claim = deid === undefined ? undefined : await queue.readClaim(deid);
    return {
      ...ref,
      hash: flatOf(hash),
      claimTtlMs: claim?.jobId === ref.id ? claim.ttlMs : undefined,
      logLines,
      hasChildren: childKeys > 0,
      hasFollower: deid !== undefined && (await queue.client.exists(queue.keyOf(`dn:${deid}`))) > 0,
    };
  });
  return (await Promise.all(jobs)).filter(({ hash }) => hash.length > 0);
}

/** @returns how many items were skipped because they changed after they were read */
export async function drain(
  queue: RedisQueue,
  copied: readonly Partial<BacklogScheduler>[],
): Promise<number> {
  const items = copied.map(({ job, scheduler }) => ({
    job: job && withDigests(job),
    scheduler: scheduler && { ...withDigests(scheduler), score: scheduler.nextMs },
  }));
  return Number(await queue.run("drain.lua", { items }));
}

/** SHA-1 is the only digest that Redis scripts can compute. */
function withDigests({ hash, ...rest }: StoredJob | StoredScheduler): object {
  const sha1 = (text: string): string => createHash("sha1").update(text).digest("hex");
  return { ...rest, digests: pairsOf(hash).flatMap(([field, value]) => [field, sha1(value)]) };
}
