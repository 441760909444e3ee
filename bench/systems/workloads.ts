// Defines the workloads that every queue runs, and their metrics.
import { cpuTimeOf } from "../measuring/cpu-time.js";
import { closedLoop } from "../measuring/loops.js";
import { Results } from "../measuring/results.js";
import { percentile } from "../measuring/statistics.js";
import { NOOP_TASK, type MeasuredSystem, type Task } from "./queue-system.js";
import type { WorkloadOptions } from "./options.js";
import { measureInRounds, type RoundsOptions } from "./rounds.js";

export const BATCH = 500;
export const BATCHES_IN_FLIGHT = 8;
const SINGLES_IN_FLIGHT = 64;

/** Submits tasks in batches; resolves once all are acknowledged. */
export async function submitInBatches(
  system: MeasuredSystem,
  tasks: number,
  task: Task = NOOP_TASK,
  batch = BATCH,
): Promise<void> {
  await closedLoop(Math.ceil(tasks / batch), BATCHES_IN_FLIGHT, () => system.submit(batch, task));
}

/**
 * Compares the systems, then prints and writes the results.
 * @param title the table's title
 */
export async function compare(
  title: string,
  systems: RoundsOptions<MeasuredSystem>["systems"],
  options: WorkloadOptions,
): Promise<void> {
  const results = new Results(title, [...systems.keys()]);
  const workloads = new Workloads(results, options);
  await measureInRounds({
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
  readonly #warmUpTasks: number;

  /** `tasks` applies to batched runs. Single submissions are slower, so those runs use fewer. */
  constructor(results: Results, { tasks, warmUp }: WorkloadOptions) {
    this.#results = results;
    this.#tasks = Math.ceil(tasks / BATCH) * BATCH;
    this.#warmUpTasks = warmUp;
  }

  /** V8 optimizes much of the per-task code only after tens of thousands of tasks. */
  async warmUp(system: MeasuredSystem): Promise<void> {
    await submitInBatches(system, this.#warmUpTasks);
    await closedLoop(this.#warmUpTasks / 10, SINGLES_IN_FLIGHT, () => system.submit(1));
    await system.idle();
    await closedLoop(this.#warmUpTasks / 30, 1, () => system.run());
  }

  async measure(system: MeasuredSystem): Promise<void> {
    await this.#measureEndToEnd(system);
    await this.#measureAcknowledgedOnly(system);
    await this.#measureSingle(system);
    await this.#measureSequential(system);
  }

  async #measureEndToEnd(system: MeasuredSystem): Promise<void> {
    const workload = `batches of ${BATCH}, ${BATCHES_IN_FLIGHT} calls in flight, workers running`;
    let acknowledgedMs = 0;
    const startedMs = performance.now();
    let finishedMs = 0;
    const cpu = await cpuTimeOf(await system.parts(), async () => {
      await submitInBatches(system, this.#tasks);
      acknowledgedMs = performance.now();
      await system.idle();
      finishedMs = performance.now();
    });
    this.#recordRate(system, workload, "completed/s", this.#tasks, finishedMs - startedMs);
    this.#recordRate(system, workload, "acknowledged/s", this.#tasks, acknowledgedMs - startedMs);
    this.#results.addCpu(system.name, workload, cpu, this.#tasks);
  }

  async #measureAcknowledgedOnly(system: MeasuredSystem): Promise<void> {
    const workload = `batches of ${BATCH}, ${BATCHES_IN_FLIGHT} calls in flight, queue paused`;
    await system.pause();
    const startedMs = performance.now();
    await submitInBatches(system, this.#tasks);
    this.#recordRate(
      system,
      workload,
      "acknowledged/s",
      this.#tasks,
      performance.now() - startedMs,
    );
    await system.resume();
    await system.idle();
  }

  async #measureSingle(system: MeasuredSystem): Promise<void> {
    const workload = `single submissions, ${SINGLES_IN_FLIGHT} in flight`;
    const tasks = this.#tasks / 5;
    let acknowledgedMs = 0;
    let ackLatenciesMs: readonly number[] = [];
    const cpu = await cpuTimeOf(await system.parts(), async () => {
      const startedMs = performance.now();
      ackLatenciesMs = await closedLoop(tasks, SINGLES_IN_FLIGHT, () => system.submit(1));
      acknowledgedMs = performance.now() - startedMs;
      await system.idle();
    });
    this.#recordRate(system, workload, "acknowledged/s", tasks, acknowledgedMs);
    this.#recordLatencies(system, workload, "acknowledged", ackLatenciesMs);
    this.#results.addCpu(system.name, workload, cpu, tasks);
  }

  async #measureSequential(system: MeasuredSystem): Promise<void> {
    const workload = "sequential";
    const tasks = this.#tasks / 50;
    this.#recordLatencies(
      system,
      workload,
      "acknowledged",
      await closedLoop(tasks, 1, () => system.submit(1)),
    );
    await system.idle();
    // The first call sets up the client's completion listener.
    await system.run();
    let completionLatenciesMs: readonly number[] = [];
    const cpu = await cpuTimeOf(await system.parts(), async () => {
      completionLatenciesMs = await closedLoop(tasks, 1, () => system.run());
    });
    this.#recordLatencies(system, workload, "completed", completionLatenciesMs);
    this.#results.addCpu(system.name, workload, cpu, tasks);
  }

  #recordRate(
    system: MeasuredSystem,
    workload: string,
    metric: string,
    tasks: number,
    ms: number,
  ): void {
    this.#results.add(system.name, workload, metric, (1_000 * tasks) / ms);
  }

  #recordLatencies(
    system: MeasuredSystem,
    workload: string,
    event: string,
    latenciesMs: readonly number[],
  ): void {
    this.#results.add(system.name, workload, `${event}, p50 ms`, percentile(latenciesMs, 0.5));
    this.#results.add(system.name, workload, `${event}, p99 ms`, percentile(latenciesMs, 0.99));
  }
}
