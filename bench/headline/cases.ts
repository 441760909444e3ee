// The workloads of the headline benchmarks.
import type { Setting } from "../systems/queue-system.js";
import { BATCH, BATCHES_UNDER_WAY } from "../systems/workloads.js";
import type { Hardware } from "./environments.js";

export type Runtime = "node" | "thread" | "asyncio" | "process";

const BULLMQ = ["BullMQ", "BullMQ-replicated", "BullMQ-PostgreSQL"] as const;

type Peer = (typeof BULLMQ)[number] | "Celery";

export interface Case {
  readonly label: string;
  readonly runtime: Runtime;
  readonly concurrency: number;
  readonly type: "noop" | "sleep_10ms";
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
  /** For the peers. taskmesh syncs its logs, so its Redis always uses `everysec`. */
  readonly redisSync?: Setting["redisSync"];
  readonly hardware: readonly Hardware[];
  /** By the name that `--cases` accepts. */
  readonly cases: Readonly<Record<string, Case>>;
}

function drain(concurrency: number, type: Case["type"], runtime: Runtime = "node"): Case {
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
    inFlight: BATCHES_UNDER_WAY,
  };
}

function payload(kilobytes: number): Case {
  const label = `${kilobytes} KB payloads`;
  return { ...drain(100, "noop"), label, bytes: kilobytes * 1_024, isBacklog: false, batch: 100 };
}

/** The worker has the default concurrency of `createWorker`. */
function single(label: string, inFlight: number): Case {
  return { ...drain(10, "noop"), label, isBacklog: false, batch: 1, inFlight };
}

export const DRAIN: Suite = {
  title: "One worker drains a backlog",
  peers: BULLMQ,
  hardware: ["local", "slow-disk", "links"],
  cases: {
    "1": drain(1, "noop"),
    "10": drain(10, "noop"),
    "10-sleep": drain(10, "sleep_10ms"),
    "100": drain(100, "noop"),
  },
};

export const PAYLOADS: Suite = {
  title: "Tasks are submitted in batches while workers run them",
  peers: BULLMQ,
  hardware: ["local"],
  cases: {
    batch: { ...drain(100, "noop"), label: "small tasks", isBacklog: false },
    "1kb": payload(1),
    "10kb": payload(10),
  },
};

export const SINGLE_LATENCY: Suite = {
  title: "Sequential submissions",
  peers: BULLMQ,
  redisSync: "always",
  hardware: ["local"],
  cases: {
    acknowledged: { ...single("sequential submissions", 1), latency: "acknowledged" },
    started: { ...single("submission to an idle worker", 1), latency: "started" },
  },
};

export const SINGLE_THROUGHPUT: Suite = {
  title: "Concurrent single submissions",
  peers: BULLMQ,
  hardware: ["local"],
  cases: { "64": single("64 single submissions in flight", 64) },
};

export const PYTHON: Suite = {
  title: "One Python worker drains a backlog",
  peers: ["Celery"],
  hardware: ["local"],
  cases: {
    thread: drain(10, "noop", "thread"),
    "thread-sleep": drain(10, "sleep_10ms", "thread"),
    asyncio: drain(10, "noop", "asyncio"),
    process: drain(10, "noop", "process"),
  },
};
