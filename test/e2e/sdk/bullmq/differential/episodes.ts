// Parts of a program whose exact outcome depends on timing, even on Redis. Each runs on a queue of its own and
// returns only what every interleaving has in common.
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { waitFor } from "../../../../support/wait-for.js";
import {
  type Application,
  HOUR_MS,
  namesOf,
  type TestJob,
  viewOf,
  waitForCounts,
} from "../application.js";
import type { Backend } from "./backends.js";

export type Episode =
  | { name: "killedProducer"; call: "flow" | "addBulk"; size: number; afterMs: number }
  | { name: "killedWorker"; maxStalledCount: number }
  | { name: "competingWorkers"; size: number; concurrency: number; limit: number }
  | { name: "shortTimers"; size: number };

type Of<Name> = Extract<Episode, { name: Name }>;

export function runEpisode(episode: Episode, app: Application, backend: Backend): Promise<unknown> {
  switch (episode.name) {
    case "killedProducer":
      return killedProducer(episode, app, backend);
    case "killedWorker":
      return killedWorker(episode, app, backend);
    case "competingWorkers":
      return competingWorkers(episode, app, backend);
    case "shortTimers":
      return shortTimers(episode, app);
  }
}

/** Each flow or bulk of a killed producer is stored completely or not at all, and every counted job is listed. */
async function killedProducer(
  { call, size, afterMs }: Of<"killedProducer">,
  app: Application,
  backend: Backend,
): Promise<unknown> {
  await backend.remote("victim").request("produce", app.name, {}, call, size);
  // This selects the moment of the crash.
  await sleep(afterMs);
  await backend.kill("victim");
  const queue = app.queue();
  // The last call can still be in flight.
  const { names, counted } = await waitFor("the count is stable", async () => {
    const counted = await queue.count();
    const names = namesOf(await queue.getJobs());
    return counted === (await queue.count()) && { names, counted };
  });
  const sizes = [...new Set(names)].map((batch) => names.filter((name) => name === batch).length);
  await queue.obliterate();
  return { partial: sizes.filter((one) => one !== size), unlisted: counted - names.length };
}

/** The job of a killed worker stalls, and then runs again or fails. */
async function killedWorker(
  { maxStalledCount }: Of<"killedWorker">,
  app: Application,
  backend: Backend,
): Promise<unknown> {
  const options = { maxStalledCount, lockDuration: 1_000, stalledInterval: 100 };
  const [queue, victim] = [app.queue(), backend.remote("victim")];
  const { id } = await queue.add("stalls", {});
  await victim.request("work", app.name, options, HOUR_MS);
  await waitFor("the job has started", async () => {
    return (await victim.request<string[]>("recorded", app.name)).length > 0;
  });
  await backend.kill("victim");
  app.worker((job) => Promise.resolve(job.stalledCounter), { ...options, lockDuration: 30_000 });
  await waitFor("the job has finished", async () => {
    return (await queue.getJobCountByTypes("completed", "failed")) > 0;
  });
  return viewOf(queue, id);
}

/** Workers in two processes run each job once, within the global concurrency. */
async function competingWorkers(
  { size, concurrency, limit }: Of<"competingWorkers">,
  app: Application,
  backend: Backend,
): Promise<unknown> {
  const [queue, remote] = [app.queue(), backend.remote("peer")];
  await queue.setGlobalConcurrency(limit);
  await remote.request("work", app.name, { concurrency }, 1);
  const started: string[] = [];
  let exceedsLimit = false;
  const run = async ({ name }: { name: string }) => {
    started.push(name);
    if ((await queue.getActiveCount()) > limit) exceedsLimit = true;
  };
  app.worker(run, { concurrency });
  await Promise.all(Array.from({ length: size }, (_, n) => queue.add(`n${n}`, {})));
  await waitForCounts(queue, { completed: size });
  started.push(...(await remote.request<string[]>("recorded", app.name)));
  return { started: started.toSorted(), exceedsLimit };
}

/** Delays, backoffs, a limiter's window and a deduplication key expire, locks are renewed, and no job starts early. */
async function shortTimers({ size }: Of<"shortTimers">, app: Application): Promise<unknown> {
  const [queue, durationMs] = [app.queue(), 40];
  const options = { delay: durationMs, attempts: 2, backoff: durationMs };
  for (let n = 0; n < size; n += 1) {
    await queue.add(`n${n}`, {}, { ...options, deduplication: { id: "d", ttl: durationMs } });
    await waitFor("the key has expired", async () => !(await queue.getDeduplicationJobId("d")));
  }
  const limiter = { max: 1, duration: durationMs };
  const run = async ({ attemptsMade, timestamp }: TestJob): Promise<unknown> => {
    if (attemptsMade === 0) throw new Error("again");
    const isEarly = Date.now() < timestamp + 2 * durationMs;
    await once(worker, "locksRenewed");
    return { isEarly };
  };
  const worker = app.worker(run, { limiter, lockRenewTime: durationMs });
  await waitForCounts(queue, { completed: size });
  return Promise.all(Array.from({ length: size }, (_, n) => viewOf(queue, String(n + 1))));
}
