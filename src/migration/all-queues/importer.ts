// Moves every job of every BullMQ queue from Redis to the mesh, once or for as long as Redis gets new ones.
import { setTimeout as sleep } from "node:timers/promises";
import { messageOf } from "../../tooling/exit.js";
import type { ProgressState } from "../../tooling/format.js";
import { BatchMover, bySlot, type QueuePair } from "./batch-mover.js";
import { countBothSides, type Endpoints } from "./endpoints.js";
import { JobNumbers } from "../mesh/job-numbers.js";
import {
  beginImport,
  importClaims,
  importCounters,
  importSettings,
  requireOwner,
} from "../mesh/mesh-settings.js";
import { Openings, stopWatching } from "./openings.js";
import { unavailableSide } from "./outages.js";
import { type Settings, totalOf } from "../model/records.js";
import { type Freeze, MAX_RUNNING_FLOW_JOBS } from "../redis/redis-scripts.js";
import { Tally, type TransferReport } from "./report.js";
import { SchedulerHandover } from "./scheduler-handover.js";
import { resolveCopies } from "./standby-copies.js";

/** While both releases run, Redis may number this many more jobs in each queue. */
const ID_GAP = 100_000_000;
const POLL_MS = 250;
const RECONNECT_MS = 1_000;
const FOLLOWING =
  "following Redis: deploy the new release now, and press Ctrl-C once the old one has stopped";
/** Each round tries again to move a job that stayed. */
const RETRY_MS = 5_000;
/** A scheduler stays until the worker of its job has added the next, which never happens for its last job. */
const SCHEDULER_ROUNDS = 20;
/** A scan for new queues takes at most a tenth of the time. */
const SCAN_PAUSE = { minMs: 1_000, factor: 10 };
const ACTIVE =
  "active, or in a flow with an active job; stop the workers, and wait until their locks expire";
const OLD_WORKERS =
  "the queue has schedulers, and workers only on Redis; deploy the new release, or stop the old workers";
const LARGE_FLOW = `running flows have over ${MAX_RUNNING_FLOW_JOBS.toLocaleString("en")} jobs; stop the workers`;

interface ImportedQueue extends QueuePair {
  /** What Redis had when it was last read. */
  settings: Settings | undefined;
  /** False once the mesh is known to have no standby copy of its schedulers. */
  mayHaveCopies: boolean;
  hasStarted: boolean;
}

export class Importer {
  readonly #endpoints: Endpoints;
  readonly #numbers: JobNumbers;
  readonly #tally = new Tally();
  readonly #mover: BatchMover;
  readonly #handover: SchedulerHandover;
  /** Undefined if every queue moves immediately. */
  readonly #openings: Openings | undefined;
  readonly #queues = new Map<string, ImportedQueue>();
  #total = 0;
  #nextScanMs = 0;

  /** @param isFollowing leaves a gap in the IDs for the jobs that Redis has yet to number */
  constructor(endpoints: Endpoints, isFollowing: boolean) {
    this.#endpoints = endpoints;
    this.#numbers = new JobNumbers(isFollowing ? ID_GAP : 0);
    this.#openings = isFollowing ? new Openings(endpoints) : undefined;
    this.#mover = new BatchMover(this.#numbers, this.#tally);
    this.#handover = new SchedulerHandover(endpoints);
  }

  get progress(): ProgressState {
    const done = this.#tally.jobs + this.#tally.duplicates;
    if (done < this.#total) return { text: "jobs", done, total: this.#total };
    return {
      text: this.#queues.size === 0 ? "finding queues" : `moved ${done.toLocaleString("en")} jobs`,
    };
  }

  /**
   * Moves jobs until the signal aborts, and waits out an outage of either side.
   * @param log reports an outage, and that the IDs are reserved and the backlog has moved or awaits its opening
   */
  async follow(signal: AbortSignal, log: (line: string) => void): Promise<void> {
    let isCaughtUp = false;
    for (let round = 0; !signal.aborted; round += 1) {
      const freezes = await this.#patientRound(signal, log);
      if (freezes === undefined) return;
      const awaitsScheduler = freezes.includes("some schedulers") && round < SCHEDULER_ROUNDS;
      if (!isCaughtUp && !awaitsScheduler && !freezes.includes("none")) {
        isCaughtUp = true;
        log(FOLLOWING);
      }
      const pauseMs = this.#tally.stayed.size === 0 ? POLL_MS : RETRY_MS;
      await sleep(pauseMs, undefined, { signal }).catch(() => undefined);
    }
  }

  /** Moves what Redis has now, and counts both sides. */
  async finish(): Promise<TransferReport> {
    await this.#round("last").catch(async (error: unknown) => {
      // The connection may have been lost since the previous round.
      if (unavailableSide(error) !== "Redis") throw error;
      await this.#restart();
      await this.#round("last");
    });
    const all = [...this.#queues.values()];
    await this.#openings?.abandon(all, (reason, key) => this.#tally.stay(reason, key));
    // A queue that still has workers in Redis keeps its locks, because the old release may try to remove a job.
    const { catalog } = this.#endpoints;
    const countWorkers = await catalog.workers();
    await catalog.unlockMoved(
      all.flatMap(({ redis, mesh }) => (countWorkers(mesh) > 0 ? [] : redis)),
    );
    const queues = await countBothSides(all);
    for (const { queue, redis } of queues)
      if (redis.active > 0 && this.#queues.get(queue)?.hasStarted === true)
        this.#tally.stay(ACTIVE, queue, redis.active);
    for (const { redis } of this.#queues.values())
      if (await redis.isHeld()) this.#tally.paused.add(redis.key);
    return this.#tally.report(queues);
  }

  /** Repeats a round until it succeeds. Undefined if the signal aborts first. */
  async #patientRound(
    signal: AbortSignal,
    log: (line: string) => void,
  ): Promise<readonly Freeze[] | undefined> {
    let awaited: string | undefined;
    while (!signal.aborted) {
      try {
        const freezes = await this.#round("following");
        if (awaited === "Redis") log("Redis is responding again");
        return freezes;
      } catch (error) {
        const side = unavailableSide(error);
        if (side === undefined) throw error;
        if (side !== awaited) log(`waiting for ${side}: ${messageOf(error)}`);
        awaited = side;
        await this.#restart();
        await sleep(RECONNECT_MS, undefined, { signal }).catch(() => undefined);
      }
    }
    return undefined;
  }

  /** The next round resumes like a new import, from the journals and the receipts. */
  async #restart(): Promise<void> {
    await this.#endpoints.catalog.reset();
    this.#queues.clear();
    this.#total = this.#tally.jobs + this.#tally.duplicates;
    this.#nextScanMs = 0;
  }

  /** @param pass the last one moves the schedulers without a pause, unless the old release still runs them */
  async #round(pass: "following" | "last"): Promise<readonly Freeze[]> {
    const hasOpened = await this.#openings?.poll([...this.#queues.values()]);
    const scanStartMs = performance.now();
    // A scan looks for new queues, for flows that span queues, and for deduplication IDs without a job.
    const scans = pass === "last" || hasOpened === true || scanStartMs >= this.#nextScanMs;
    if (scans) await this.#scan(pass);
    const scanMs = performance.now() - scanStartMs;
    const all = [...this.#queues.values()];
    const queues = all.filter(({ hasStarted }) => hasStarted);
    await Promise.all(all.map((queue) => this.#importSettings(queue)));
    // An interrupted import may have left frozen jobs. Those that return to BullMQ are tried again below.
    if (scans) for (const group of bySlot(all)) await this.#mover.moveFrozen(group);
    const keeping = new Set(
      await (pass === "last"
        ? this.#handover.abandoned(queues)
        : this.#handover.advance(all, queues)),
    );
    this.#tally.stayed.clear();
    if (pass === "last") for (const key of keeping) this.#tally.stay(OLD_WORKERS, key);
    const freezes: Freeze[] = [];
    for (const group of bySlot(queues)) {
      const [{ redis }] = group as [ImportedQueue];
      const keys = group.map((queue) => queue.redis.key);
      const freeze = await redis.freeze(
        keys,
        keys.filter((key) => keeping.has(key)),
      );
      freezes.push(freeze);
      if (freeze === "none") this.#tally.stay(LARGE_FLOW, redis.key);
      await this.#mover.moveFrozen(group);
    }
    for (const queue of queues)
      if (queue.mayHaveCopies && !keeping.has(queue.redis.key))
        queue.mayHaveCopies = !(await resolveCopies(queue));
    if (!scans) return freezes;
    await this.#moveLooseClaims(queues);
    await this.#openings?.release();
    this.#nextScanMs = performance.now() + Math.max(SCAN_PAUSE.minMs, SCAN_PAUSE.factor * scanMs);
    return freezes;
  }

  /** Finds the queues, and starts those whose turn has come. */
  async #scan(pass: "following" | "last"): Promise<void> {
    await this.#addNewQueues();
    const all = [...this.#queues.values()];
    await this.#openings?.poll(all);
    if (pass === "last") await this.#openings?.openUnused(all);
    await this.#openings?.followFlows(all);
    for (const queue of all) {
      if (queue.hasStarted || this.#openings?.isOpened(queue) === false) continue;
      await importCounters(queue.mesh, await queue.redis.readRecord());
      const counts = await queue.redis.counts();
      this.#total += totalOf(counts) - counts.schedulers - counts.active;
      queue.hasStarted = true;
    }
  }

  async #addNewQueues(): Promise<void> {
    const endpoints = this.#endpoints;
    for (const key of await endpoints.catalog.findQueues()) {
      if (this.#queues.has(key) || !endpoints.isSelected(key)) continue;
      const pair = await endpoints.open(key);
      await requireOwner(pair.mesh, endpoints.catalog.address, true);
      const settings = await beginImport(pair.mesh);
      await (this.#openings?.watch(pair) ?? stopWatching(pair));
      this.#queues.set(key, { ...pair, settings, mayHaveCopies: true, hasStarted: false });
    }
  }

  /** The numbers of removed jobs are reserved too, because the application may have stored them. */
  async #importSettings(queue: ImportedQueue): Promise<void> {
    const { settings, lastJobNumber } = await queue.redis.readSettings();
    await this.#numbers.reserve(queue.mesh, lastJobNumber);
    await importSettings(queue.mesh, settings, queue.settings);
    queue.settings = settings;
  }

  async #moveLooseClaims(pairs: readonly QueuePair[]): Promise<void> {
    const queues = pairs.map(({ redis }) => redis);
    for await (const [redis, ids] of this.#endpoints.catalog.deduplicationIds(queues)) {
      const claims = await redis.looseClaims(ids);
      await importClaims(this.#endpoints.meshQueue(redis.key), claims);
      await redis.deleteClaims(claims);
    }
  }
}
