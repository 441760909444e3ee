// Completion throughput while submissions overload the mesh.
// npm run bench -- flood
import { setTimeout as pause } from "node:timers/promises";
import { integer } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { waitFor } from "../test/support/wait-for.js";
import { run } from "./measuring/command.js";
import { Results } from "./measuring/results.js";
import { ofTasks, settled, type WorkOptions } from "./systems/options.js";
import { Taskmesh } from "./systems/taskmesh.js";
import { BATCH, BATCHES_UNDER_WAY, submitInBatches } from "./systems/workloads.js";

interface Options extends WorkOptions {
  readonly seconds: number;
}

const SAMPLES_APART_MS = 250;
/** Of which Redis keeps the record; those after the flood are among them. */
const MOST_COMPLETED = 90_000;
/** By then the mesh is as busy as it will be. */
const BEGINNING_MS = 1_500;

const command = ofTasks(
  settled("flood", "Measures completions while tasks arrive faster than they can run."),
)
  .option("--seconds <count>", "duration of the overload", integer("--seconds", 1, 20), 6)
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  const results = new Results("Throughput under overload", ["taskmesh"]);
  const system = await Taskmesh.start(options);
  try {
    await submitInBatches(system, options.warmUp);
    await system.idle();
    for (let round = 0; round < options.rounds; round += 1) {
      print(`round ${round + 1} of ${options.rounds}`);
      await alone(system, options.tasks, results);
      await flooded(system, options, results);
      await system.idle();
    }
  } finally {
    await system.stop();
  }
  results.print();
  results.write(options);
}

/** Tasks that were submitted before, and nothing else. */
async function alone(system: Taskmesh, tasks: number, results: Results): Promise<void> {
  await system.pause();
  await submitInBatches(system, tasks);
  const startedMs = performance.now();
  await system.resume();
  await system.idle();
  const perSecond = (1_000 * tasks) / (performance.now() - startedMs);
  results.add(system.name, "no submissions", "completed/s", perSecond);
}

async function flooded(system: Taskmesh, options: Options, results: Results): Promise<void> {
  const sinceMs = Date.now() + BEGINNING_MS;
  const untilMs = sinceMs + 1_000 * options.seconds;
  let acknowledged = 0;
  const client = async (): Promise<void> => {
    while (Date.now() < untilMs) {
      await system.submit(BATCH);
      if (Date.now() >= sinceMs) acknowledged += BATCH;
    }
  };
  const clients = Array.from({ length: BATCHES_UNDER_WAY }, client);
  const running: number[] = [];
  await pause(BEGINNING_MS);
  while (Date.now() < untilMs) {
    running.push(await system.running());
    await pause(SAMPLES_APART_MS);
  }
  await Promise.all(clients);
  await waitFor("Redis has every acknowledged task", async () => {
    return (await system.unfinished()) < Infinity;
  });
  const newest = await system.completions(MOST_COMPLETED);
  const completed = newest.filter(({ atMs }) => atMs >= sinceMs && atMs < untilMs).length;
  const add = (figure: string, value: number): void => {
    const work = `batches of ${BATCH}, ${BATCHES_UNDER_WAY} calls in flight`;
    results.add(system.name, work, figure, value);
  };
  add("completed/s", completed / options.seconds);
  add("acknowledged/s", acknowledged / options.seconds);
  const slots = options.workers * options.concurrency;
  const used = running.reduce((sum, one) => sum + one, 0) / running.length;
  add("slots in use, %", (100 * used) / slots);
}
