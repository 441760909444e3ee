// Checks linearizability on a mesh of processes. Nodes are killed, frozen and disconnected while clients
// submit, read, cancel, retry and resubmit. Each call must appear to take effect once, between its start and
// its end.
import { setTimeout as pause } from "node:timers/promises";
import { Prng } from "../simulation/prng.js";
import { COMPACTING } from "../support/compacting.js";
import { MeshProcess } from "../support/mesh-process.js";
import { Journal, journalHandlers } from "../support/journal.js";
import { ApplicationWorkers } from "./application-workers.js";
import {
  type Fault,
  FaultRefused,
  FaultInjection,
  leaseSettingOf,
  WORKER_FAULTS,
} from "./faults.js";
import { type Life, LifeClients } from "./life-clients.js";
import { MACHINE_FAULTS, MachineFaults } from "./machine-faults.js";
import { OwnRedis } from "./own-redis.js";
import { impossibleIn } from "./task-life.js";
import { workedOff } from "./worked-off.js";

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
  readonly say: (line: string) => void;
}

export interface HistoriesReport {
  readonly tasks: number;
  readonly calls: number;
  readonly faults: Readonly<Record<string, number>>;
  /** A multi-line report for each task that is not linearizable, plus the findings of `taskmesh verify`. */
  readonly violations: readonly string[];
}

/** Runs one mesh for the given duration and reports its violations. */
export async function histories(options: HistoriesOptions): Promise<HistoriesReport> {
  const { seed, durationMs, nodes, clients, secured = false, faults, say } = options;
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
    const chance = random.fork("faults");
    const played = new LifeClients(mesh.http, random.fork("clients"));
    const faultInjection = new FaultInjection(
      mesh,
      workers,
      new OwnRedis(mesh, chance),
      machine,
      chance,
    );
    played.start(clients);
    const endsAtMs = performance.now() + durationMs;
    while (performance.now() < endsAtMs) {
      await pause(chance.below(MAX_PAUSE_MS));
      const fault = chance.pick(faults) ?? "kill-node";
      say(`${played.lives.length} tasks, ${played.calls} calls: ${fault}`);
      await faultInjection.injectFault(fault).catch((error: unknown) => {
        if (error instanceof FaultRefused) throw error;
        say(`${fault}: ${String(error)}`);
      });
    }
    await played.stop();
    await workedOff(mesh.http, say);
    await played.lookAtAll();
    const { contradictions } = await mesh.http.expectOk<{
      readonly contradictions: readonly { readonly taskId: string | null; readonly text: string }[];
    }>("POST", "/cluster/verify");
    const told = contradictions.map(({ taskId, text }) => `verify: ${taskId ?? "log"} ${text}`);
    const ended = workers.violations.map(({ id, what }) => `worker ${id} ${what}`);
    const violations = [...played.lives.flatMap(violationOf), ...told, ...ended];
    return {
      tasks: played.lives.length,
      calls: played.calls,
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

function violationOf(life: Life): string[] {
  const stuckAt = impossibleIn(life.operations, life.endsAs);
  if (stuckAt === undefined && life.contradictions.length === 0) return [];
  const startMs = Math.min(...life.operations.map((one) => one.startMs));
  const lines = life.operations.map((one) => {
    const times = [one.startMs, one.endMs].map((ms) => (ms - startMs).toFixed(0).padStart(6));
    const states = one.outcome.kind === "seen" ? ` ${one.outcome.states.join("|")}` : "";
    const mark = one === stuckAt ? "   <- cannot be linearized" : "";
    return `  ${times.join(" to ")} ms  ${one.call} ${one.outcome.kind}${states}${mark}`;
  });
  const head = `task ${life.id ?? "?"}, which ends as ${life.endsAs}`;
  return [[head, ...lines, ...life.contradictions.map((text) => `  ${text}`)].join("\n")];
}
