// Checks linearizability on a mesh of processes. Nodes are killed, frozen and disconnected while clients
// submit, read, cancel, retry and resubmit. Each call must appear to take effect once, between its start and
// its end.
import { setTimeout as sleep } from "node:timers/promises";
import { Prng } from "../../simulation/raft/prng.js";
import { COMPACTING } from "../../support/compacting.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { Journal, journalHandlers } from "../../support/journal.js";
import { ApplicationWorkers } from "./application-workers.js";
import {
  type Fault,
  FaultRejected,
  FaultInjection,
  leaseSettingOf,
  WORKER_FAULTS,
} from "./faults.js";
import { type TaskHistory, HistoryClients } from "./history-clients.js";
import { MACHINE_FAULTS, MachineFaults } from "./machine-faults.js";
import { SingleRedis } from "./single-redis.js";
import { findViolation } from "./task-linearizability.js";
import { waitForBacklog } from "./wait-for-backlog.js";

/** Faults that lose no data that only Redis holds. */
export const HISTORY_FAULTS = [
  "kill-node",
  "kill-leader",
  "freeze-node",
  "freeze-leader",
  "cut-link",
  "isolate-node",
  "partition",
  "cut-redis",
  ...WORKER_FAULTS,
  ...MACHINE_FAULTS,
] as const;

const MAX_PAUSE_MS = 2_500;
/** Number of external workers, which run some of the tasks. */
const WORKERS = 2;

export interface HistoriesOptions {
  readonly seed: number;
  readonly durationMs: number;
  readonly nodes: number;
  readonly clients: number;
  /** Whether to use TLS and tokens. Default false. */
  readonly secured?: boolean;
  readonly faults: readonly Fault[];
  readonly log: (line: string) => void;
}

export interface HistoriesReport {
  readonly tasks: number;
  readonly calls: number;
  readonly faults: Readonly<Record<string, number>>;
  /** A multi-line report for each task that is not linearizable, plus the findings of `taskmesh verify`. */
  readonly violations: readonly string[];
}

/** Runs one mesh for the given duration and reports its violations. */
export async function runHistoryCheck(options: HistoriesOptions): Promise<HistoriesReport> {
  const { seed, durationMs, nodes, clients, secured = false, faults, log } = options;
  const random = new Prng(seed);
  const raft = random.chance(0.5) ? COMPACTING : {};
  const journal = new Journal();
  const machine = new MachineFaults({ JOURNAL_FOLDER: journal.folder });
  const mesh = await MeshProcess.start({
    nodes,
    ...{ tls: secured, tokens: secured },
    env: machine.environment,
    config: {
      raft,
      worker: { handlers: journalHandlers, ...leaseSettingOf(seed) },
      chaos: { enabled: true },
      retention: { completed: { maxCount: 1_000_000 } },
    },
  });
  let workers: ApplicationWorkers | undefined;
  try {
    workers = await ApplicationWorkers.start(WORKERS, mesh, journal);
    const faultRandom = random.fork("faults");
    const historyClients = new HistoryClients(mesh.http, random.fork("clients"));
    const faultInjection = new FaultInjection(
      mesh,
      workers,
      new SingleRedis(mesh, faultRandom),
      machine,
      faultRandom,
    );
    historyClients.start(clients);
    const endsAtMs = performance.now() + durationMs;
    while (performance.now() < endsAtMs) {
      await sleep(faultRandom.below(MAX_PAUSE_MS));
      const fault = faultRandom.pick(faults) ?? "kill-node";
      log(`${historyClients.histories.length} tasks, ${historyClients.calls} calls: ${fault}`);
      await faultInjection.injectFault(fault).catch((error: unknown) => {
        if (error instanceof FaultRejected) throw error;
        log(`${fault}: ${String(error)}`);
      });
    }
    await historyClients.stop();
    await waitForBacklog(mesh.http, log);
    await historyClients.readAll();
    const { contradictions } = await mesh.http.expectOk<{
      readonly contradictions: readonly { readonly taskId: string | null; readonly text: string }[];
    }>("POST", "/cluster/verify");
    const verifyFindings = contradictions.map(
      ({ taskId, text }) => `verify: ${taskId ?? "log"} ${text}`,
    );
    const workerExits = workers.violations.map(({ id, message }) => `worker ${id} ${message}`);
    const violations = [
      ...historyClients.histories.flatMap(violationOf),
      ...verifyFindings,
      ...workerExits,
    ];
    return {
      tasks: historyClients.histories.length,
      calls: historyClients.calls,
      faults: faultInjection.done,
      violations,
    };
  } finally {
    await workers?.close();
    await mesh.close();
    machine.remove();
    journal.remove();
  }
}

function violationOf(history: TaskHistory): string[] {
  const stuckAt = findViolation(history.operations, history.finalStatus);
  if (stuckAt === undefined && history.contradictions.length === 0) return [];
  const startMs = Math.min(...history.operations.map((one) => one.startMs));
  const lines = history.operations.map((one) => {
    const times = [one.startMs, one.endMs].map((ms) => (ms - startMs).toFixed(0).padStart(6));
    const states = one.outcome.kind === "seen" ? ` ${one.outcome.states.join("|")}` : "";
    const mark = one === stuckAt ? "   <- cannot be linearized" : "";
    return `  ${times.join(" to ")} ms  ${one.call} ${one.outcome.kind}${states}${mark}`;
  });
  const head = `task ${history.id ?? "?"}, which ends as ${history.finalStatus}`;
  return [[head, ...lines, ...history.contradictions.map((text) => `  ${text}`)].join("\n")];
}
