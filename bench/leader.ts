// CPU time per task in the leader, without network, disk or Redis.
// npm run bench -- leader
import { cpuUsage } from "node:process";
import { setImmediate as nextTurn } from "node:timers/promises";
import { print } from "../src/cli/terminal/output.js";
import { createTaskIdGenerator } from "../src/rpc/transport/task-ids.js";
import { BackoffType, OnDependencyFailure } from "../src/gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../src/gen/mesh/v1/task_service.js";
import type { TaskReport } from "../src/gen/mesh/v1/worker_service.js";
import { type LeaderReader, QueueLeader } from "../src/queue/leader/leader.js";
import type { CommittedEntry } from "../src/queue/state/committed-entry.js";
import { QueueMachine } from "../src/queue/state/queue-machine.js";
import { logIndex, term } from "../src/raft/index.js";

const TASKS = 100_000;
const BATCH = 500;
const CALLS_IN_FLIGHT = 8;
const WORKERS = ["n1", "n2", "n3"];
const SLOTS = 50;
const RUNS = 5;
/** Limits the unfinished tasks, so that the leader holds all of them in memory. */
const MAX_UNFINISHED = 10_000;
/**
 * Simulated disk and network latency, in event loop turns. Commands that arrive meanwhile join the next entry.
 */
const TURNS_PER_COMMIT = 3;

const newId = createTaskIdGenerator();
const noop = (): void => undefined;
const shortRetention = { maxAgeMs: 60_000, maxCount: 100 };

const fail = (cause: unknown): never => {
  throw new Error("the leader failed", { cause });
};

const EMPTY_REDIS: LeaderReader = {
  readAtIndex: (_index, read) => read(),
  uniqueKeyOwners: () => Promise.resolve(new Map()),
  newestWithKey: () => Promise.resolve(new Map()),
  getTask: () => Promise.resolve(undefined),
  existing: () => Promise.resolve(new Set()),
  idempotent: () => Promise.resolve(new Map()),
  nextScheduledAtMs: () => Promise.resolve(undefined),
  pendingLines: () => Promise.resolve([]),
  readLine: () => Promise.resolve({ flows: [], scanned: [] }),
  keyHeads: () => Promise.resolve([]),
  deadlines: () => Promise.resolve({ overdue: [], nextMs: undefined }),
  isSettling: () => Promise.resolve(false),
  finishedSets: () => Promise.resolve([]),
  memory: () => Promise.resolve(undefined),
  reclaimable: () => Promise.resolve({ hasExpiredKeys: false, eventRecords: 0 }),
  byteCutoff: () => Promise.resolve({ endedBeforeMs: undefined, tasksMeasured: 0 }),
};

class Harness {
  readonly #machine = new QueueMachine();
  readonly #leader: QueueLeader;
  #lastIndex = 1;
  #proposed: { readonly bytes: Uint8Array; readonly index: number; readonly commit: () => void }[] =
    [];
  readonly #reports = new Map<string, TaskReport[]>();
  completed = 0;

  constructor() {
    const machine = this.#machine;
    const committed: CommittedEntry[] = [];
    machine.apply([{ index: logIndex(1), term: term(1), kind: "noop", data: new Uint8Array() }]);
    this.#leader = new QueueLeader({
      settings: {
        leaseMs: 60_000,
        longLeaseMs: 30_000,
        handoverMs: 0,
        losses: { maxLosses: 3, maxLapses: 3, delayMs: 1_000, maxDelayMs: 60_000 },
        agingMs: 60_000,
        balancer: { policy: "least-loaded", weights: new Map(), affinity: new Map() },
        acceptUnknownTypes: true,
        maxUnappliedBytes: 1e9,
        retention: { completed: shortRetention, dead: shortRetention, cancelled: shortRetention },
        defaults: {
          maxAttempts: 3,
          backoff: { type: BackoffType.EXPONENTIAL, delayMs: 1_000, maxMs: 60_000, jitter: 0.25 },
          maxDataBytes: 100_000,
        },
      },
      startIndex: 1,
      log: {
        nextIndex: () => this.#lastIndex + 1,
        writable: () => true,
        propose: (bytes, batch) => {
          const index = (this.#lastIndex += 1);
          machine.recordProposed({ index, term: 1, batch });
          const done = new Promise<void>((resolve) => {
            this.#proposed.push({ bytes, index, commit: resolve });
          });
          return { kind: "accepted", index, committed: done };
        },
      },
      committedLog: {
        firstIndex: () => 1,
        appliedIndex: () => machine.appliedIndex,
        read: (from) => {
          committed.length = 0;
          for (let at = from; at <= machine.appliedIndex; at += 1) {
            const entry = machine.recentEntry(at);
            if (entry !== undefined) committed.push(entry);
          }
          return committed;
        },
      },
      applier: {
        appliedIndex: () => Promise.resolve(1),
        checkPermissions: () => Promise.resolve(),
        apply: () => nextTurn([]),
      },
      reader: EMPTY_REDIS,
      ...{ table: machine.table, schedules: machine.schedules, queues: machine.queues },
      ...{ operations: machine.operations, drains: machine.drains },
      definitions: machine.definitions,
      now: Date.now,
      random: Math.random,
      toRejection: fail,
      logger: { info: noop, warn: noop, error: fail },
      onLost: fail,
    });
    machine.onApplied(({ changes }) => {
      for (const change of changes) {
        if (change.kind === "finished") this.completed += 1;
        if (change.kind !== "assigned") continue;
        const { nodeId, fence, assignment } = change.running;
        const atMs = Date.now();
        const reports = this.#reports.get(nodeId) ?? [];
        reports.push({
          ...{ taskId: assignment.taskId, fence, startedAtMs: atMs, finishedAtMs: atMs },
          outcome: { $case: "result", value: "null" },
        });
        this.#reports.set(nodeId, reports);
      }
      this.#leader.committed(changes);
    });
    this.#leader.start();
    for (const nodeId of WORKERS) {
      this.#leader.attach({
        ...{ nodeId, concurrency: SLOTS, types: ["process"], labels: [], queues: [], speaks: 1 },
        ...{ address: nodeId, host: "", pid: 1, version: "", draining: false, meshId: "mesh" },
        ...{ startedAtMs: 1, stalls: 0, longestStallMs: 0, heldTypes: [], blockingTypes: [] },
        ...{ handlerTrouble: "", certificateTrouble: "", attachedBy: "", attachment: 0 },
      });
      this.#leader.grantLease(nodeId);
    }
  }

  async run(tasks: number): Promise<void> {
    const targetCompleted = this.completed + tasks;
    let remainingBatches = tasks / BATCH;
    const submitting = Array.from({ length: CALLS_IN_FLIGHT }, async () => {
      while (remainingBatches-- > 0) {
        while (targetCompleted - this.completed - remainingBatches * BATCH > MAX_UNFINISHED)
          await nextTurn();
        const items = Array.from({ length: BATCH }, request);
        await this.#leader.submissions.submit({ items, resend: false, brief: true });
      }
    });
    while (this.completed < targetCompleted) {
      for (let turn = 0; turn < TURNS_PER_COMMIT; turn += 1) await nextTurn();
      for (const { bytes, index, commit } of this.#proposed.splice(0)) {
        this.#machine.apply([
          { index: logIndex(index), term: term(1), kind: "command", data: bytes },
        ]);
        commit();
      }
      await nextTurn();
      for (const [nodeId, reports] of this.#reports) this.#leader.attempts.report(nodeId, reports);
      this.#reports.clear();
    }
    await Promise.all(submitting);
  }

  close(): Promise<void> {
    return this.#leader.close();
  }
}

function request(): SubmitTaskRequest {
  return {
    ...{ id: newId(), type: "process", data: '{"to":"someone@example.org"}', queue: "bench" },
    ...{ priority: undefined, maxAttempts: undefined, backoff: undefined, timeoutMs: undefined },
    ...{ requires: [], idempotencyKey: "", delayMs: undefined, runAtMs: undefined },
    ...{ traceparent: "", deadlineMs: undefined, uniqueKey: "", after: [], parent: "" },
    ...{ onDependencyFailure: OnDependencyFailure.UNSPECIFIED, metadata: {} },
  };
}

const harness = new Harness();
await harness.run(TASKS / 4);
for (let run = 0; run < RUNS; run += 1) {
  const before = cpuUsage();
  await harness.run(TASKS);
  const { user, system } = cpuUsage(before);
  print(`${((user + system) / TASKS).toFixed(1)} µs of CPU per task`);
}
await harness.close();
