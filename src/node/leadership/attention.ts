// The leader's report on whether work is getting done. Everything is read on demand and shared between callers.
import { setTimeout as sleep } from "node:timers/promises";
import { PROBLEM_KINDS, type ProblemKind } from "../../contract/resources/attention.js";
import { recentRatesOf, recentRatesRequest } from "../../contract/resources/statistics.js";
import type { GetAttentionResponse } from "../../gen/mesh/v1/attention.js";
import type { WorkerCoverage } from "../../gen/mesh/v1/cluster_service.js";
import type { Registry } from "../../platform/discovery/registry.js";
import { isEligible, type QueuedRequirements, servesQueue } from "../../queue/balancing/policy.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import { isRedisFailure } from "../../queue/redis/errors.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import type { Keyring } from "../../security/encryption/keyring.js";
import type { ClusterReads } from "../api/handlers.js";
import type { TaskDepthReader } from "../reads/task-depths.js";
import { asUnavailable } from "../../queue/redis/api-errors.js";
import { backupProblems } from "./backup-problems.js";
import {
  assessQueue,
  DAY_MS,
  deadTaskProblems,
  evictionProblems,
  scheduleProblems,
} from "../../queue/leader/attention/problems.js";
import { blockedKeyProblems } from "../../queue/leader/attention/blocked-keys.js";
import { StoppedTasks } from "../../queue/leader/attention/stopped-tasks.js";
import { UnservedTasks, workerWaitMsOf } from "../../queue/leader/attention/unserved-tasks.js";

/** A result is reused for this multiple of the time that it took to read, within these limits. */
const REUSE = { factor: 10, minMs: 500, maxMs: 5_000 };
/** Health checks use the previous scan if Redis takes longer. */
const SCAN_WAIT_MS = 100;
/** Nodes are not in the worker table, so a new leader gives them this long to attach. */
const NODE_ATTACH_MS = 1_500;
const MINUTE_MS = 60_000;
/** The most unserved queues and types in a list of workers. */
const MAX_UNSERVED = 2_000;

/** A problem is omitted if its queue also has the one that explains it. */
const EXPLAINED_BY: Partial<Record<ProblemKind, ProblemKind>> = {
  "growing-backlog": "no-worker",
  "failing-queue": "new-errors",
};

export interface AttentionParts {
  readonly machine: QueueMachine;
  readonly reader: TaskReader;
  readonly depths: Pick<TaskDepthReader, "read">;
  readonly statistics: ClusterReads["statistics"];
  readonly keyring: Keyring;
  readonly registry: Registry;
  readonly now: () => number;
}

/** Serves one leader term. */
export class Attention {
  readonly #parts: AttentionParts;
  readonly #leader: QueueLeader;
  readonly #unserved: UnservedTasks;
  readonly #stopped: StoppedTasks;
  readonly #scanLines = shared(() => this.#unserved.scan());
  readonly #sharedReport = shared(() => this.#report());

  constructor(parts: AttentionParts, leader: QueueLeader) {
    this.#parts = parts;
    this.#leader = leader;
    this.#unserved = new UnservedTasks({ ...parts, roster: leader.roster });
    this.#stopped = new StoppedTasks(parts.reader, parts.keyring);
  }

  /** @throws QueueError "redis_unavailable" */
  async report(): Promise<GetAttentionResponse> {
    if (this.#readyInMs > 0) await sleep(this.#readyInMs);
    return this.#sharedReport().catch((error: unknown) => {
      throw asUnavailable(error);
    });
  }

  /** Works without Redis. */
  async coverage(withHistory: boolean): Promise<WorkerCoverage> {
    const { machine, now } = this.#parts;
    const scan = this.#readyInMs > 0 ? Promise.resolve() : this.#scanLines();
    await Promise.race([scan, sleep(SCAN_WAIT_MS, undefined, { ref: false })]).catch(
      (error: unknown) => {
        if (!isRedisFailure(error)) throw error;
      },
    );
    const fromMs = now() - (withHistory ? DAY_MS : MINUTE_MS);
    return {
      unserved: this.#unserved.problems.slice(0, MAX_UNSERVED),
      departed: [...machine.workers.departed.values()]
        .filter(
          ({ id, leftAtMs }) => leftAtMs > fromMs && this.#leader.workers.get(id) === undefined,
        )
        .reverse(),
      types: withHistory ? [...this.#leader.types.names()] : [],
    };
  }

  get #readyInMs(): number {
    return this.#leader.roster.termStartMs + NODE_ATTACH_MS - this.#parts.now();
  }

  async #report(): Promise<GetAttentionResponse> {
    const { machine, reader, keyring, depths, statistics, now } = this.#parts;
    const nowMs = Math.floor(now());
    const [lines, { queues }, recent, deadTasks] = await Promise.all([
      this.#scanLines(),
      depths.read(),
      statistics(recentRatesRequest(nowMs)),
      deadTaskProblems(reader, keyring, nowMs),
    ]);
    const stopped = await this.#stopped.problems(deadTasks);
    const { stepMs, currentMs = stepMs } = recent;
    const rates = recentRatesOf(recent);
    const seriesByQueue = new Map(recent.queues.map((series) => [series.name, series]));
    const workersOf = this.#workerCounter(lines);
    const assessed = Array.from(queues, ([name, depth]) => {
      const { pending = 0, running = 0, scheduled = 0, dead = 0 } = depth;
      const { pendingByMinute: peaks = [], completedPerSecond = 0 } = rates.get(name) ?? {};
      const { completed = [], failed = [] } = seriesByQueue.get(name) ?? {};
      const summary = {
        ...{ name, pending, running, scheduled, dead, completedPerSecond },
        paused: machine.queues.isPaused(name),
        oldestWaitingMs: Math.round(depth.oldestWaitingMs ?? 0),
        workers: workersOf(name),
      };
      const activity = { peaks, stepMs, currentMs, completed: sum(completed), failed: sum(failed) };
      return assessQueue(summary, activity, Math.max(MINUTE_MS, workerWaitMsOf(machine, name)));
    });
    const problems = [
      ...this.#unserved.problems,
      ...assessed.flatMap((one) => one.problems),
      ...deadTasks.problems,
      ...evictionProblems(this.#leader.deadLetterEviction, nowMs),
      ...stopped,
      ...(await blockedKeyProblems(reader, machine.queues)),
      ...scheduleProblems(machine, nowMs),
      ...backupProblems(this.#parts.registry.watch.records(), Date.now()),
    ];
    const found = new Set(problems.map(({ kind, queue }) => `${kind} ${queue}`));
    const reported = problems
      .filter(({ kind, queue }) => !found.has(`${EXPLAINED_BY[kind]} ${queue}`))
      .sort(
        (a, b) =>
          PROBLEM_KINDS.indexOf(a.kind) - PROBLEM_KINDS.indexOf(b.kind) || b.count - a.count,
      );
    const mostUrgent = new Map(reported.toReversed().map(({ queue, kind }) => [queue, kind]));
    return {
      problems: reported,
      queues: assessed
        .map(({ summary }) => ({ ...summary, problem: mostUrgent.get(summary.name) }))
        .sort((a, b) => b.pending - a.pending || (a.name < b.name ? -1 : 1)),
      partial: deadTasks.partial,
    };
  }

  /** Counts the workers that can run a pending or running task of a queue, or that serve it if it is idle. */
  #workerCounter(lines: readonly QueuedRequirements[]): (queue: string) => number {
    const { table, types } = this.#parts.machine;
    const workByQueue = new Map<string, Map<string, QueuedRequirements>>();
    for (const work of [...lines, ...Array.from(table.tasks(), ({ assignment }) => assignment)]) {
      const distinct = workByQueue.get(work.queue) ?? new Map<string, QueuedRequirements>();
      workByQueue.set(work.queue, distinct.set([work.type, ...work.requires].join(), work));
    }
    const available = this.#leader.roster.available();
    // Nodes serve every queue. Once an application has declared types, those with only example handlers do not count.
    const applicationWorkers = available.filter(
      ({ hello }) =>
        types.size === 0 ||
        hello.types.some((type) => hello.examples?.types.includes(type) !== true),
    );
    return (queue) => {
      const work = [...(workByQueue.get(queue)?.values() ?? [])];
      return work.length === 0
        ? applicationWorkers.filter((worker) => servesQueue(worker, queue)).length
        : available.filter((worker) => work.some((one) => isEligible(worker, one))).length;
    };
  }
}

/** Unknown values are NaN. */
function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + (value || 0), 0);
}

/** Shares a read between callers, so that its cost does not grow with their number. */
function shared<T>(read: () => Promise<T>): () => Promise<T> {
  let result: Promise<T> | undefined;
  let expiresAtMs = 0;
  return () => {
    const startMs = performance.now();
    if (result !== undefined && startMs < expiresAtMs) return result;
    expiresAtMs = Infinity;
    result = read();
    result.then(
      () => {
        const endMs = performance.now();
        expiresAtMs =
          endMs + Math.min(REUSE.maxMs, Math.max(REUSE.minMs, (endMs - startMs) * REUSE.factor));
      },
      () => (expiresAtMs = 0),
    );
    return result;
  };
}
