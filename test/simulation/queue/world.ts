// Everything in one run: the mesh, its clients and workers, the reference model and the armed faults.
import { createHash } from "node:crypto";
import { QueueError } from "../../../src/contract/errors.js";
import { BackoffType } from "../../../src/gen/mesh/v1/task.js";
import { isErrorReply } from "../../../src/platform/redis/error-reply.js";
import type { TransactionCall } from "../../../src/queue/leader/scheduler/transaction-queue.js";
import type { CommittedEntry } from "../../../src/queue/state/committed-entry.js";
import { Prng } from "../raft/prng.js";
import { AdmissionChecker } from "./admission-checker.js";
import { Coverage, featuresOf } from "./coverage.js";
import { EntryChecker } from "./entry-checker.js";
import type { Databases } from "./lockstep-redis.js";
import { LossChecker } from "./loss-checker.js";
import { Mesh, type MeshOptions, type Point } from "./mesh.js";
import { Model } from "./model/model.js";
import type { Task } from "./model/tasks.js";
import { SimulatedMemory } from "./redis-memory.js";
import { checkSchedulers } from "./scheduler-checker.js";
import { VerdictChecker } from "./verdict-checker.js";
import { check, checkEqual } from "./violation.js";
import type { VirtualTime } from "./virtual-time.js";
import { oneOf } from "./workload/action.js";
import { Client } from "./workload/client.js";
import { Worker } from "./workload/workers.js";

type Profile = ReturnType<typeof profileOf>;

/** The settings and speeds that vary between seeds. */
function profileOf(random: Prng) {
  return {
    commitMs: oneOf(random, 2, 6, 25),
    redisMs: oneOf(random, 1, 3, 12),
    handlerMs: oneOf(random, 10, 80, 400),
    concurrency: oneOf(random, 1, 2, 4),
    prefetch: oneOf(random, 0, 3),
    responseLoss: oneOf(random, 0, 0.15),
    retentionMs: oneOf(random, 300, 3_600_000),
    hasLittleMemory: random.chance(0.6),
  };
}

function leaderOptions({ retentionMs, hasLittleMemory }: Profile): MeshOptions["leader"] {
  const retention = { maxAgeMs: retentionMs, maxCount: 10_000 };
  const backoff = { type: BackoffType.EXPONENTIAL, delayMs: 20, maxMs: 200, jitter: 0.25 };
  return {
    settings: {
      ...{ leaseMs: 1_000, longLeaseMs: 3_000, handoverMs: 300, agingMs: 200 },
      losses: { maxLosses: 3, maxLapses: 3, delayMs: 20, maxDelayMs: 100 },
      balancer: { policy: "least-loaded", weights: new Map(), affinity: new Map() },
      acceptUnknownTypes: true,
      maxUnappliedBytes: 10_000_000,
      retention: { completed: retention, dead: retention, cancelled: retention },
      defaults: { maxAttempts: 3, backoff, maxDataBytes: 100_000 },
    },
    ...(hasLittleMemory && {
      pendingLimits: { maxTasks: 6, minLineCapacity: 3, lowWater: 2, maxLines: 4 },
      backlogReadLimit: 3,
    }),
  };
}

/** The errors by which a script reports a lost race or lost writes. Any other is a bug. */
const EXPECTED_ERROR = /^(NOSCRIPT|APPLIEDMISMATCH|DUMPLOST|RESTOREINTERRUPTED)\b|\bREBUILDING\b/;
const MAX_PRINTED_BYTES = 80;

/** Omits default values, and shows the start of a buffer as text. */
function abbreviate(this: Record<string, unknown>, key: string, value: unknown): unknown {
  const original = this[key];
  if (Buffer.isBuffer(original))
    return original.toString("utf8", 0, MAX_PRINTED_BYTES) || undefined;
  return Array.isArray(value) && value.length === 0 ? undefined : value || undefined;
}

export class World {
  readonly profile: Profile;
  readonly model: Model;
  readonly memory: SimulatedMemory;
  readonly admission: AdmissionChecker;
  readonly mesh: Mesh;
  readonly client: Client;
  readonly workers: readonly Worker[];
  readonly armed: { readonly point: Point; skips: number; readonly inject: () => Promise<void> }[] =
    [];
  readonly coverage = new Coverage();
  readonly verdicts = new VerdictChecker(this.coverage);
  /** The calls and handlers that have not returned. */
  readonly unfinished = new Set<{ readonly name: string }>();
  /** Called after the model has applied an entry. */
  readonly onEntry = new Set<() => void>();
  /** A hash of every entry, fault and response, with its time. */
  readonly history = createHash("sha256");
  /** The number of actions and handler runs. */
  operations = 0;
  /** When the last fault ends. */
  disturbedUntilMs = 0;
  /** Once it is set, every handler completes. */
  isFinishing = false;
  /** Until it is set, no script may report damage. */
  hasLostKey = false;
  readonly #checker: EntryChecker;
  /** What the leader and the clients knew when each entry was proposed. */
  readonly #proposals = new Map<number, { calls: TransactionCall[]; reportedIndex: number }>();

  constructor(
    seed: number,
    readonly time: VirtualTime,
    readonly databases: Databases,
    readonly print?: (line: string) => void,
  ) {
    const profile = (this.profile = profileOf(new Prng(seed).fork("profile")));
    this.note(JSON.stringify(profile));
    this.model = new Model(profile.retentionMs);
    this.memory = new SimulatedMemory(databases.primary, this.model.tasks);
    this.admission = new AdmissionChecker(this.model.tasks, this.coverage);
    this.#checker = new EntryChecker(databases.faultless, this.model);
    this.client = new Client(this);
    this.workers = [
      new Worker(this, "node", { labels: ["gpu"] }),
      new Worker(this, "app~1", { attachedBy: "node", leaseMs: 1_500 }),
    ];
    const losses = new LossChecker(databases, new Prng(seed).fork("losses"), this.coverage);
    this.mesh = new Mesh({
      time,
      databases,
      leader: leaderOptions(profile),
      commitMs: () => time.random.between(1, profile.commitMs),
      redisMs: () => time.random.between(1, profile.redisMs),
      onPropose: (index, calls) =>
        this.#proposals.set(index, { calls, reportedIndex: this.verdicts.reportedIndex }),
      onCommit: (entry) => this.#committed(entry),
      onPoint: async (point) => {
        const position = this.armed.findIndex((fault) => fault.point === point);
        const fault = this.armed[position];
        if (fault === undefined || (fault.skips -= 1) >= 0) return;
        this.armed.splice(position, 1);
        await fault.inject();
      },
      observer: {
        info: this.memory.info,
        onCall: async (server, [command, script = "", ...args]) => {
          const source = databases.scripts.sourceOf(command, script);
          if (source !== undefined && !this.hasLostKey) await losses.check(server, source, args);
        },
        onError: (error) => {
          if (!isErrorReply(error)) throw error;
          const isDamage = this.hasLostKey && error.message.includes("DAMAGED<");
          check(isDamage || EXPECTED_ERROR.test(error.message), "script error", error.message);
        },
      },
      onMemory: (reading) => this.admission.recordReading(reading),
      onElected: () => {
        this.admission.startTerm();
        for (const worker of this.workers) worker.attach();
      },
      note: (text) => print?.(`${time.elapsedMs} ${text}`),
    });
  }

  note(text: string): void {
    const line = `${this.time.elapsedMs} ${text}`;
    this.history.update(line);
    this.print?.(line);
  }

  disturb(forMs: number): void {
    this.disturbedUntilMs = Math.max(this.disturbedUntilMs, this.time.elapsedMs + forMs);
  }

  /** Runs work in the background. The mesh may reject it, but any other error fails the run. */
  track(name: string, work: unknown): void {
    void this.settle(name, work);
  }

  /** Like `track`, but resolves once the work has finished or was rejected. */
  async settle(name: string, work: unknown): Promise<void> {
    const call = { name };
    this.operations += 1;
    this.unfinished.add(call);
    await Promise.resolve(work)
      .catch((error: unknown) => {
        if (error instanceof QueueError) this.note(`${name} is rejected: ${error.message}`);
        else this.mesh.fail(error);
      })
      .finally(() => this.unfinished.delete(call));
  }

  /** Usually picks a preferred task that has changed recently, so that calls race for the same ones. */
  pick(
    random: Prng,
    prefers: (task: Task) => boolean,
    isEligible = (_task: Task) => true,
  ): Task | undefined {
    const all = this.model.tasks.where(isEligible).sort((a, b) => b.changed.tick - a.changed.tick);
    const preferred = random.chance(0.8) ? all.filter(prefers) : [];
    return random.pick((preferred.length > 0 ? preferred : all).slice(0, oneOf(random, 1, 3, 20)));
  }

  async #committed(entry: CommittedEntry): Promise<void> {
    const { index, batch } = entry;
    for (const command of batch?.commands ?? []) {
      this.print?.(
        `${this.time.elapsedMs} entry ${index} ${command.kind?.$case} ${JSON.stringify(command.kind?.value, abbreviate)}`,
      );
      for (const feature of featuresOf(command)) this.coverage.count(feature);
    }
    const { calls = [], reportedIndex = 0 } = (batch && this.#proposals.get(index)) ?? {};
    const closedQueues = calls.map(({ footprint }) => footprint.closedQueues);
    const results = await this.#checker.apply(entry, { reportedIndex, closedQueues });
    checkEqual(calls.length, results.length, "prediction", "the number of observed calls");
    for (const [position, call] of calls.entries())
      this.verdicts.checkCommitted(call, entry, results[position] ?? []);
    for (const listener of this.onEntry) listener();
    checkSchedulers(this.model.tasks);
    if (batch !== undefined) for (const worker of this.workers) worker.committed(index, batch);
  }
}
