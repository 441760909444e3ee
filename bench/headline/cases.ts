// The workloads of the headline benchmarks.
import type { Settings } from "../systems/queue-system.js";
import { BATCH, BATCHES_IN_FLIGHT } from "../systems/workloads.js";
import type { Hardware } from "./environments.js";

export type Runtime = "node" | "thread" | "asyncio" | "process";

const BULLMQ = ["BullMQ", "BullMQ-replicated", "BullMQ-PostgreSQL"] as const;

type Peer = (typeof BULLMQ)[number] | "Celery" | "JetStream";

export interface Case {
  readonly label: string;
  readonly runtime: Runtime;
  readonly concurrency: number;
  /** Default: `concurrency`. */
  readonly bullMqConcurrency?: number;
  readonly type: "noop" | "batched_noop" | "sleep_10ms";
  readonly bytes: number;
  /** Whether the tasks are submitted before the clock starts. */
  readonly isBacklog: boolean;
  /** Tasks per call. With 1, the producer calls `submit` or `add`. */
  readonly batch: number;
  /** Concurrent calls. */
  readonly inFlight: number;
  /** Reports the time from each submission to this event, instead of throughput. */
  readonly latency?: "acknowledged" | "started";
}

export interface Suite {
  readonly title: string;
  readonly peers: readonly Peer[];
  /** The sync policy of the peers' Redis. taskmesh syncs its logs, so its Redis always uses `everysec`. */
  readonly redisSync?: Settings["redisSync"];
  readonly hardware: readonly Hardware[];
  /** Keyed by the name that `--cases` accepts. */
  readonly cases: Readonly<Record<string, Case>>;
}

function drainCase(concurrency: number, type: Case["type"], runtime: Runtime = "node"): Case {
  const pool = runtime === "node" ? "" : `Python ${runtime}, `;
  const label = `${pool}concurrency ${concurrency}, ${type === "noop" ? "no-op" : "sleeps 10 ms"}`;
  return {
    label,
    runtime,
    concurrency,
    type,
    bytes: 10,
    isBacklog: true,
    batch: BATCH,
    inFlight: BATCHES_IN_FLIGHT,
  };
}

function payloadCase(kilobytes: number): Case {
  const label = `${kilobytes} KB payloads`;
  return {
    ...drainCase(100, "noop"),
    label,
    bytes: kilobytes * 1_024,
    isBacklog: false,
    batch: 100,
  };
}

function batchCase(concurrency: number): Case {
  const label = `concurrency ${concurrency}, batches of 50`;
  return { ...drainCase(concurrency, "batched_noop"), label, bullMqConcurrency: 100 };
}

/** The worker has the default concurrency of `createWorker`. */
function singleSubmitCase(label: string, inFlight: number): Case {
  return { ...drainCase(10, "noop"), label, isBacklog: false, batch: 1, inFlight };
}

export const DRAIN: Suite = {
  title: "One worker drains a backlog",
  peers: BULLMQ,
  hardware: ["local", "slow-disk", "links"],
  cases: {
    "1": drainCase(1, "noop"),
    "10": drainCase(10, "noop"),
    "10-sleep": drainCase(10, "sleep_10ms"),
    "100": drainCase(100, "noop"),
  },
};

export const BATCHES: Suite = {
  title: "One worker drains a backlog in batches",
  peers: ["BullMQ"],
  hardware: ["local"],
  cases: { "10": batchCase(10), "100": batchCase(100) },
};

export const PAYLOADS: Suite = {
  title: "Tasks are submitted in batches while workers run them",
  peers: BULLMQ,
  hardware: ["local"],
  cases: {
    batch: { ...drainCase(100, "noop"), label: "small tasks", isBacklog: false },
    "1kb": payloadCase(1),
    "10kb": payloadCase(10),
  },
};

export const SINGLE_LATENCY: Suite = {
  title: "Sequential submissions",
  peers: BULLMQ,
  redisSync: "always",
  hardware: ["local"],
  cases: {
    acknowledged: { ...singleSubmitCase("sequential submissions", 1), latency: "acknowledged" },
    started: { ...singleSubmitCase("submission to an idle worker", 1), latency: "started" },
  },
};

export const SINGLE_THROUGHPUT: Suite = {
  title: "Concurrent single submissions",
  peers: BULLMQ,
  hardware: ["local"],
  cases: { "64": singleSubmitCase("64 single submissions in flight", 64) },
};

const SMALL_TASKS = drainCase(100, "noop");
const SINGLES = { isBacklog: false, batch: 1, inFlight: 64 } as const;

export const JETSTREAM: Suite = {
  title: "Throughput compared with NATS JetStream",
  peers: ["JetStream"],
  hardware: ["local"],
  cases: {
    "64": { ...SMALL_TASKS, ...SINGLES, label: "small tasks, 64 submissions in flight" },
    "1": { ...SMALL_TASKS, ...SINGLES, inFlight: 1, label: "one awaited submission" },
    "64-10kb": { ...payloadCase(10), ...SINGLES, label: "10 KB tasks, 64 submissions in flight" },
    drain: { ...SMALL_TASKS, label: "draining small tasks" },
    "drain-batch": { ...batchCase(100), label: "draining small tasks with a batch handler" },
    "drain-10kb": { ...payloadCase(10), isBacklog: true, label: "draining 10 KB tasks" },
  },
};

export const PYTHON: Suite = {
  title: "One Python worker drains a backlog",
  peers: ["Celery"],
  hardware: ["local"],
  cases: {
    thread: drainCase(10, "noop", "thread"),
    "thread-sleep": drainCase(10, "sleep_10ms", "thread"),
    asyncio: drainCase(10, "noop", "asyncio"),
    process: drainCase(10, "noop", "process"),
  },
};
