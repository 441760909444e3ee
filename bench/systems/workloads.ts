// Defines the workloads that every queue runs, and their metrics.
import { cpuTimeOf } from "../measuring/cpu-time.js";
import { closedLoop } from "../measuring/loops.js";
import { Results } from "../measuring/results.js";
import { percentile } from "../measuring/statistics.js";
import { NOTHING, type LoadedSystem, type Task } from "./queue-system.js";
import type { WorkOptions } from "./options.js";
import { inTurn, type Turns } from "./turns.js";

export const BATCH = 500;
export const BATCHES_UNDER_WAY = 8;
const SINGLE_UNDER_WAY = 64;

/** Submits tasks in batches; resolves once all are acknowledged. */
export async function submitInBatches(
  system: LoadedSystem,
  tasks: number,
  task: Task = NOTHING,
  batch = BATCH,
): Promise<void> {
  await closedLoop(Math.ceil(tasks / batch), BATCHES_UNDER_WAY, () => system.submit(batch, task));
}

/**
 * Compares the systems, then prints and writes the results.
 * @param title the table's title
 */
export async function compare(
  title: string,
  systems: Turns<LoadedSystem>["systems"],
  options: WorkOptions,
): Promise<void> {
  const results = new Results(title, [...systems.keys()]);
  const workloads = new Workloads(results, options);
  await inTurn({
    rounds: options.rounds,
    systems,
    warmUp: (system) => workloads.warmUp(system),
    measure: (system) => workloads.measure(system),
  });
  results.print();
  results.write(options);
}

/** The workloads that each system runs, with their task counts. */
class Workloads {
  readonly #results: Results;
  readonly #tasks: number;
  readonly #warmUp: number;

  /** `tasks` applies to batched runs. Single submissions are slower, so those runs use fewer. */
  constructor(results: Results, { tasks, warmUp }: WorkOptions) {
    this.#results = results;
    this.#tasks = Math.ceil(tasks / BATCH) * BATCH;
    this.#warmUp = warmUp;
  }

  /** V8 optimizes much of the per-task code only after tens of thousands of tasks. */
  async warmUp(system: LoadedSystem): Promise<void> {
    await submitInBatches(system, this.#warmUp);
    await closedLoop(this.#warmUp / 10, SINGLE_UNDER_WAY, () => system.submit(1));
    await system.idle();
    await closedLoop(this.#warmUp / 30, 1, () => system.run());
  }

  async measure(system: LoadedSystem): Promise<void> {
    await this.#endToEnd(system);
    await this.#acknowledgedOnly(system);
    await this.#single(system);
    await this.#oneAtATime(system);
  }

  async #endToEnd(system: LoadedSystem): Promise<void> {
    const work = `batches of ${BATCH}, ${BATCHES_UNDER_WAY} calls in flight, workers running`;
    let acknowledgedMs = 0;
    const startedMs = performance.now();
    let endedMs = 0;
    const cpu = await cpuTimeOf(await system.parts(), async () => {
      await submitInBatches(system, this.#tasks);
      acknowledgedMs = performance.now();
      await system.idle();
      endedMs = performance.now();
    });
    this.#rate(system, work, "completed/s", this.#tasks, endedMs - startedMs);
    this.#rate(system, work, "acknowledged/s", this.#tasks, acknowledgedMs - startedMs);
    this.#results.addCpu(system.name, work, cpu, this.#tasks);
  }

  async #acknowledgedOnly(system: LoadedSystem): Promise<void> {
    const work = `batches of ${BATCH}, ${BATCHES_UNDER_WAY} calls in flight, queue paused`;
    await system.pause();
    const startedMs = performance.now();
    await submitInBatches(system, this.#tasks);
    this.#rate(system, work, "acknowledged/s", this.#tasks, performance.now() - startedMs);
    await system.resume();
    await system.idle();
  }

  async #single(system: LoadedSystem): Promise<void> {
    const work = `single submissions, ${SINGLE_UNDER_WAY} in flight`;
    const tasks = this.#tasks / 5;
    let acknowledgedMs = 0;
    let responsesMs: readonly number[] = [];
    const cpu = await cpuTimeOf(await system.parts(), async () => {
      const startedMs = performance.now();
      responsesMs = await closedLoop(tasks, SINGLE_UNDER_WAY, () => system.submit(1));
      acknowledgedMs = performance.now() - startedMs;
      await system.idle();
    });
    this.#rate(system, work, "acknowledged/s", tasks, acknowledgedMs);
    this.#times(system, work, "acknowledged", responsesMs);
    this.#results.addCpu(system.name, work, cpu, tasks);
  }

  async #oneAtATime(system: LoadedSystem): Promise<void> {
    const work = "sequential";
    const tasks = this.#tasks / 50;
    this.#times(system, work, "acknowledged", await closedLoop(tasks, 1, () => system.submit(1)));
    await system.idle();
    // The first call sets up the client's completion listener.
    await system.run();
    let endsMs: readonly number[] = [];
    const cpu = await cpuTimeOf(await system.parts(), async () => {
      endsMs = await closedLoop(tasks, 1, () => system.run());
    });
    this.#times(system, work, "completed", endsMs);
    this.#results.addCpu(system.name, work, cpu, tasks);
  }

  #rate(system: LoadedSystem, work: string, figure: string, tasks: number, ms: number): void {
    this.#results.add(system.name, work, figure, (1_000 * tasks) / ms);
  }

  #times(system: LoadedSystem, work: string, what: string, tookMs: readonly number[]): void {
    this.#results.add(system.name, work, `${what}, p50 ms`, percentile(tookMs, 0.5));
    this.#results.add(system.name, work, `${what}, p99 ms`, percentile(tookMs, 0.99));
  }
}
