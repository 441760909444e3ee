// Times one case on one system, with enough tasks to fill the requested duration.
import { setTimeout as sleep } from "node:timers/promises";
import { type CpuTime, cpuTimeOf } from "../measuring/cpu-time.js";
import type { Case } from "./cases.js";
import type { Contender } from "./contenders.js";

const INITIAL_TASKS = 200;
/** Limits how far one unusually fast run can enlarge the next. */
const MAX_GROWTH = 8;
const MIN_POLL_MS = 5;
const MAX_POLL_MS = 250;
const STALL_TIMEOUT_MS = 60_000;
const SETTLE = { windowMs: 100, maxCpuMs: 40, maxWindows: 30 } as const;

export interface Sample {
  readonly tasks: number;
  readonly elapsedMs: number;
  readonly cpu: CpuTime | undefined;
  /** Empty unless the case measures latency. */
  readonly latenciesMs: readonly number[];
}

/** Wraps the timed part of a run. */
export type Observer = (timed: () => Promise<void>) => Promise<void>;

export class Trial {
  #tasks = INITIAL_TASKS;

  constructor(
    readonly system: Contender,
    readonly workload: Case,
    readonly durationMs: number,
  ) {}

  /** Starts the worker and runs tasks for about `warmUpMs`, which also calibrates the task count. */
  async warmUp(warmUpMs: number): Promise<void> {
    await this.system.prepare(this.workload);
    // This run includes the worker's startup time.
    await this.#run(1);
    for (let remainingMs = warmUpMs; remainingMs > this.durationMs / 3;) {
      remainingMs -= (await this.measure()).elapsedMs;
    }
  }

  async measure(observe?: Observer): Promise<Sample> {
    const sample = await this.#run(this.#tasks, observe);
    this.#tasks = sample.tasks * Math.min(MAX_GROWTH, this.durationMs / sample.elapsedMs);
    return sample;
  }

  async #run(minTasks: number, observe: Observer = (timed) => timed()): Promise<Sample> {
    const { system, workload } = this;
    const tasks = Math.ceil(minTasks / workload.concurrency) * workload.concurrency;
    if (workload.isBacklog) {
      await system.pause();
      await system.submit(workload, tasks);
      while ((await system.unfinished()) === Infinity) await sleep(MIN_POLL_MS);
    }
    const parts = await system.parts();
    let elapsedMs = 0;
    let cpu: CpuTime | undefined;
    await observe(async () => {
      cpu = await cpuTimeOf(parts, async () => {
        const startedMs = performance.now();
        await (workload.isBacklog ? system.resume() : system.submit(workload, tasks));
        await this.#waitUntilFinished(tasks, startedMs);
        elapsedMs = performance.now() - startedMs;
      });
    });
    // Wait for background work, such as a snapshot, so that it does not slow down the next system's
    // measurement.
    for (let window = 0; window < SETTLE.maxWindows; window += 1) {
      const used = await cpuTimeOf(parts, () => sleep(SETTLE.windowMs));
      if ((used?.totalMs ?? 0) <= SETTLE.maxCpuMs) break;
    }
    return { tasks, elapsedMs, cpu, latenciesMs: await system.latenciesMs(workload) };
  }

  /** Polls rarely at first and often near the predicted end, because polling costs CPU time. */
  async #waitUntilFinished(tasks: number, startedMs: number): Promise<void> {
    for (;;) {
      const unfinished = await this.system.unfinished();
      if (unfinished === 0) return;
      const elapsedMs = performance.now() - startedMs;
      if (elapsedMs > this.durationMs + STALL_TIMEOUT_MS) {
        throw new Error(
          `${this.system.name} stalled with ${unfinished} of ${tasks} tasks unfinished`,
        );
      }
      const remainingMs =
        unfinished === Infinity ? 0 : (elapsedMs * unfinished) / Math.max(1, tasks - unfinished);
      await sleep(Math.max(MIN_POLL_MS, Math.min(MAX_POLL_MS, elapsedMs, remainingMs / 3)));
    }
  }
}
