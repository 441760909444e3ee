// Runs a mesh of processes under steady load and random faults, heals it and checks its guarantees: every
// acknowledged task finished exactly once, none was lost, and no task had two handlers at a time.
import { setTimeout as sleep } from "node:timers/promises";
import { Prng } from "../../simulation/raft/prng.js";
import { byPosition, EventClient } from "../../support/event-client.js";
import { Journal, journalHandlers } from "../../support/journal.js";
import type { TaskView } from "../../support/mesh-http.js";
import { COMPACTING } from "../../support/compacting.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { RedisGroup } from "../../support/redis-group.js";
import { waitFor } from "../../support/wait-for.js";
import { ApplicationWorkers } from "./application-workers.js";
import { type Fault, FaultRejected, FaultInjection, leaseSettingOf } from "./faults.js";
import { GroupRedis } from "./group-redis.js";
import { JournalChecker, type Violation } from "./journal-check.js";
import { MachineFaults } from "./machine-faults.js";
import { SingleRedis } from "./single-redis.js";
import { ProxyFront, type ProxyKind } from "./proxy-front.js";
import { type Failovers, isGroupFault } from "./redis-faults.js";
import { overHttp, QUEUE, SteadyLoad } from "./steady-load.js";
import { waitForBacklog } from "./wait-for-backlog.js";

/** Longest pause between two faults. */
const MAX_PAUSE_MS = 2_500;
/** Slots per node. Enough to clear the backlog of an outage while the load continues. */
const SLOTS = 60;
/** Number of external workers, which run some of the tasks. */
const WORKERS = 2;
/** From a quick restart, to an outage after which the leader releases the workers' tasks. */
const PROXY_DOWN_MS = [50, 50, 1_000, 3_000, 7_000];

export interface TortureOptions {
  readonly seed: number;
  readonly durationMs: number;
  readonly nodes: number;
  readonly perSecond: number;
  /** Whether to use TLS and tokens. Default false. */
  readonly secured?: boolean;
  /** A proxy for workers and clients, which restarts before every second fault. Default: none. */
  readonly proxy?: ProxyKind | undefined;
  /** A Redis group is started if any of these faults needs one. */
  readonly faults: readonly Fault[];
  /** Receives progress lines. */
  readonly log: (line: string) => void;
}

export interface TortureReport {
  readonly acknowledged: number;
  readonly refused: Readonly<Record<string, number>>;
  /** Number of tasks that external workers completed. */
  readonly byWorkers: number;
  /** Attempts by outcome: shows whether the faults caused any takeovers. */
  readonly attempts: Readonly<Record<string, number>>;
  readonly faults: Readonly<Record<string, number>>;
  /** Undefined without a Redis group. */
  readonly failovers: Failovers | undefined;
  /** Time from the last fault until all tasks had finished. */
  readonly healedMs: number;
  readonly violations: readonly Violation[];
  /** Returns a task's journal events, one per line. */
  readonly timeline: (id: string) => readonly string[];
}

export async function torture(options: TortureOptions): Promise<TortureReport> {
  const group = options.faults.some(isGroupFault) ? await RedisGroup.start() : undefined;
  try {
    return await tortureWith(group, options);
  } finally {
    await group?.stop();
  }
}

async function tortureWith(
  group: RedisGroup | undefined,
  { seed, durationMs, nodes, perSecond, secured = false, proxy, faults, log }: TortureOptions,
): Promise<TortureReport> {
  const random = new Prng(seed);
  const journal = new Journal();
  const machine = new MachineFaults({ JOURNAL_FOLDER: journal.folder });
  // With a compacted log, a Redis that lost writes is restored from a snapshot.
  const raft = random.chance(0.5) ? COMPACTING : {};
  const mesh = await MeshProcess.start({
    nodes,
    ...{ tls: secured, tokens: secured },
    config: {
      ...(group === undefined ? {} : { redis: group.settings }),
      raft,
      worker: { handlers: journalHandlers, concurrency: SLOTS, ...leaseSettingOf(seed) },
      // A long task can lose its worker many times without being the cause.
      retries: { maxLosses: 100, maxLapses: 100 },
      chaos: { enabled: true },
      retention: { completed: { maxCount: 1_000_000 } },
      events: { maxEntries: 1_000_000 },
    },
    env: machine.environment,
  });
  const eventClient = new EventClient(
    `${mesh.http.url}/events?queue=${QUEUE}&only=task`,
    mesh.fetch,
  );
  let workers: ApplicationWorkers | undefined;
  let front: ProxyFront | undefined;
  try {
    front = proxy && (await ProxyFront.start(proxy, mesh));
    workers = await ApplicationWorkers.start(WORKERS, mesh, journal, front?.grpc.address);
    await waitFor("the event stream is open", () => eventClient.isOpen);
    // Separate random streams keep the faults independent of the load's speed.
    const faultRandom = random.fork("faults");
    const load = new SteadyLoad(
      front?.submitters ?? [overHttp(mesh.http)],
      random.fork("load"),
      perSecond,
    );
    const redis =
      group === undefined ? new SingleRedis(mesh, faultRandom) : new GroupRedis(group, faultRandom);
    const faultInjection = new FaultInjection(mesh, workers, redis, machine, faultRandom);
    load.start();
    const endsAtMs = performance.now() + durationMs;
    for (let round = 0; performance.now() < endsAtMs; round += 1) {
      if (front !== undefined && round % 2 === 1) {
        const downMs = faultRandom.pick(PROXY_DOWN_MS) ?? 0;
        log(`the proxy is down for ${downMs} ms`);
        await front.restart(downMs);
      }
      await sleep(faultRandom.below(MAX_PAUSE_MS));
      const fault = faultRandom.pick(faults) ?? "kill-node";
      log(
        `${load.acknowledged.size} acknowledged, ${eventClient.changes.length} changes received: ${fault}`,
      );
      // A fault can fail because an earlier one has already killed its target.
      await faultInjection.injectFault(fault).catch((error: unknown) => {
        if (error instanceof FaultRejected) throw error;
        log(`${fault}: ${String(error)}`);
      });
    }
    const healedFromMs = performance.now();
    await load.stop();
    log(`${load.acknowledged.size} acknowledged; now it may heal`);
    await redis.waitUntilHealthy();
    await waitForBacklog(mesh.http, log);
    await waitFor("Redis is connected", async () => (await mesh.http.cluster()).redis.connected);
    const records = new Map((await mesh.http.tasksOf(QUEUE)).map((record) => [record.id, record]));
    const healedMs = performance.now() - healedFromMs;
    const missingEvents = await findMissingEvents(records, eventClient);
    const { contradictions } = await mesh.http.expectOk<{
      readonly contradictions: readonly { readonly taskId: string | null; readonly text: string }[];
    }>("POST", "/cluster/verify");
    const journalChecker = new JournalChecker(journal.all());
    return {
      acknowledged: load.acknowledged.size,
      refused: load.refused,
      byWorkers: [...records.values()].filter(isByWorker).length,
      attempts: countOutcomes(records),
      faults: faultInjection.done,
      failovers: await redis.failovers(),
      healedMs,
      violations: [
        ...findLostTasks(
          load.acknowledged,
          records,
          journalChecker,
          eventClient,
          faultInjection.mayHaveLostRedisData,
        ),
        ...findDuplicates(records, eventClient),
        ...missingEvents,
        ...workers.violations,
        ...journalChecker.overlaps(faultInjection.frozen),
        ...journalChecker.runsAfterCompletion(records),
        ...contradictions.map(({ taskId, text }) => ({ id: taskId ?? "log", message: text })),
      ],
      timeline: (id) => journalChecker.timeline(id),
    };
  } finally {
    eventClient.close();
    await workers?.close();
    await front?.close();
    await mesh.close();
    machine.remove();
    journal.remove();
  }
}

function countOutcomes(records: ReadonlyMap<string, TaskView>): Record<string, number> {
  const counts: Record<string, number> = {};
  for (const { history } of records.values()) {
    for (const { outcome } of history) counts[outcome] = (counts[outcome] ?? 0) + 1;
  }
  return counts;
}

/** Node ids contain no `~`. */
function isByWorker({ status, workerId }: TaskView): boolean {
  return status === "completed" && workerId?.includes("~") === true;
}

/** Returns the acknowledged tasks that did not complete. */
function findLostTasks(
  acknowledged: ReadonlySet<string>,
  records: ReadonlyMap<string, TaskView>,
  journalChecker: JournalChecker,
  eventClient: EventClient,
  mayHaveLostData: boolean,
): Violation[] {
  const reported = new Set(
    eventClient.changes.flatMap(({ id, status }) => (status === "completed" ? id : [])),
  );
  const found: Violation[] = [];
  for (const id of acknowledged) {
    const record = records.get(id);
    if (record?.status === "completed") continue;
    // Only Redis holds a finished task's record, so data loss can remove the record of a task that did
    // complete.
    if (
      record === undefined &&
      mayHaveLostData &&
      (reported.has(id) || journalChecker.hasFinished(id))
    )
      continue;
    found.push({ id, message: `acknowledged, and ${record?.status ?? "not found"}` });
  }
  return found;
}

/**
 * Returns the completions that the event stream did not deliver. After a stream reset, only the last one is
 * required.
 */
async function findMissingEvents(
  records: ReadonlyMap<string, TaskView>,
  eventClient: EventClient,
): Promise<Violation[]> {
  const completions = [...records.values()]
    .filter(({ status }) => status === "completed")
    .sort((a, b) => Date.parse(a.finishedAt ?? "") - Date.parse(b.finishedAt ?? ""));
  const required = eventClient.resets === 0 ? completions : completions.slice(-1);
  const missing = (): readonly TaskView[] => {
    const reported = new Set(
      eventClient.changes.flatMap(({ id, status }) => (status === "completed" ? id : [])),
    );
    return required.filter(({ id }) => !reported.has(id));
  };
  await waitFor(
    "the event stream has delivered every completion",
    () => missing().length === 0,
  ).catch(() => undefined);
  return missing().map(({ id }) => ({
    id,
    message: "completed, but the event stream never delivered the completion",
  }));
}

/** Returns the tasks that completed more than once, or whose events were duplicated or out of order. */
function findDuplicates(
  records: ReadonlyMap<string, TaskView>,
  eventClient: EventClient,
): Violation[] {
  const found: Violation[] = [];
  for (const { id, history } of records.values()) {
    const completions = history.filter(({ outcome }) => outcome === "completed").length;
    if (completions > 1) found.push({ id, message: `completed ${completions} times` });
  }
  const completionCounts = new Map<string, number>();
  eventClient.changes.forEach(({ id, status, at }, position) => {
    if (status === "completed") completionCounts.set(id, (completionCounts.get(id) ?? 0) + 1);
    const previous = eventClient.changes[position - 1];
    if (previous !== undefined && byPosition(previous.at, at) >= 0) {
      found.push({
        id,
        message: `the change at ${at} was delivered after the one at ${previous.at}`,
      });
    }
  });
  for (const [id, count] of completionCounts) {
    if (count > 1) found.push({ id, message: `reported as completed ${count} times` });
  }
  return found;
}
