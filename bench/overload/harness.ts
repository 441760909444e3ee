// A newly started system with one worker process and one load generator. All of them share the
// benchmark's session, so every system gets the same share of a busy machine.
import { setTimeout as sleep } from "node:timers/promises";
import { waitFor } from "../../test/support/wait-for.js";
import { residentMemory } from "../measuring/process-memory.js";
import { Program } from "../measuring/program.js";
import { withBusyProcesses } from "./busy.js";
import type { Pace, Tally } from "./pacing.mjs";
import { type Metrics, prepareProbes } from "./probes.js";
import { type SystemName, type Target, TARGETS } from "./targets.js";

const PROGRAM_OPTIONS = { folder: new URL(".", import.meta.url), detached: false } as const;
const DEFAULT_SLOTS = 100;
const MAX_DRAIN_MS = 120_000;
const DRAIN_POLL_MS = 50;
/** How long after the end of a load its processes may take to report. */
const MAX_REPORT_MS = 120_000;

export interface Setup {
  /** A kind of load in generator.mjs. Default: batches. */
  readonly kind?: string;
  /** Runs generator.py with this interpreter instead. */
  readonly python?: string;
  readonly slots?: number;
}

export interface Load extends Pace {
  /** Tasks per call. Default: 1. */
  readonly batch?: number;
}

export interface LoadResult extends Tally {
  /** No-op tasks and steps that the worker ran during the load. */
  readonly completed: number;
  /** Errors, elections, memory and, if requested, the probes. */
  readonly metrics: Metrics;
}

export class OverloadHarness {
  readonly #worker = new Program("worker", PROGRAM_OPTIONS);
  readonly #generator = new Program("generator", PROGRAM_OPTIONS);

  private constructor(readonly target: Target) {}

  static async start(name: SystemName, setup: Setup = {}): Promise<OverloadHarness> {
    const harness = new OverloadHarness(await TARGETS[name]());
    const { kind = harness.target.batchKind, python, slots = DEFAULT_SLOTS } = setup;
    const endpoints = JSON.stringify(harness.target.place);
    try {
      await harness.#worker.run(process.execPath, "worker.mjs", name, endpoints, String(slots));
      await harness.#worker.request();
      if (python === undefined)
        await harness.#generator.run(process.execPath, "generator.mjs", kind, endpoints);
      else await harness.#generator.run(python, "generator.py", kind, endpoints);
      await harness.#generator.request();
      return harness;
    } catch (error) {
      await harness.stop();
      throw error;
    }
  }

  async apply(load: Load, { busy = 0, probes = false } = {}): Promise<LoadResult> {
    const probe = probes ? await prepareProbes(this.target, load.durationMs) : undefined;
    const termBefore = await this.#term();
    await this.#worker.request();
    const [tally, { completed }, probeMetrics] = await withBusyProcesses(busy, () =>
      withTimeout(
        Promise.all([
          this.#generator.request<Tally>({ batch: 1, ...load }),
          sleep(load.durationMs).then(() => this.#worker.request<{ readonly completed: number }>()),
          probe?.(),
        ]),
        load.durationMs + MAX_REPORT_MS,
      ),
    );
    const termAfter = await this.#term();
    const errors = { outcome_unknown: 0, overloaded: 0, ...tally.errors };
    const metrics: Metrics = {
      elections:
        termBefore === undefined || termAfter === undefined ? undefined : termAfter - termBefore,
      ...Object.fromEntries(
        Object.entries(errors).map(([code, count]) => [`errors: ${code}`, count]),
      ),
      "succeeded after the load ended": tally.late,
      "calls without a response": tally.unanswered,
      ...this.#memoryMetrics(),
      ...probeMetrics,
    };
    return { ...tally, completed, metrics };
  }

  /** Waits until no task is pending or running. */
  async drain(): Promise<void> {
    const deadlineMs = performance.now() + MAX_DRAIN_MS;
    while ((await this.target.backlog().catch(() => Infinity)) > 0) {
      if (performance.now() > deadlineMs) throw new Error("the backlog did not drain");
      await sleep(DRAIN_POLL_MS);
    }
  }

  async stop(): Promise<void> {
    await Promise.all([this.#generator.stop(), this.#worker.stop()]);
    await this.target.stop();
  }

  async #term(): Promise<number | undefined> {
    const { term } = this.target;
    return term && waitFor("the mesh has a leader", term).catch(() => undefined);
  }

  /** Peaks cover each process's whole lifetime. A crashed process's peak is lost. */
  #memoryMetrics(): Metrics {
    const metrics: Metrics = {};
    let crashed = 0;
    for (const [role, pids] of Object.entries(this.target.servers)) {
      const peaks = pids.map(peakMegabytes).filter(Number.isFinite);
      crashed += pids.length - peaks.length;
      metrics[`peak ${role} memory, MB`] = peaks.length > 0 ? Math.max(...peaks) : undefined;
    }
    return { ...metrics, "crashed servers": crashed };
  }
}

function peakMegabytes(pid: number): number {
  try {
    return residentMemory(pid).peak;
  } catch {
    return Number.NaN;
  }
}

function withTimeout<T>(work: Promise<T>, timeoutMs: number): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(
      reject,
      timeoutMs,
      new Error("the worker or generator did not report"),
    );
    void work.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}
