// Throughput and CPU time by backlog size and node count.
// npm run bench -- scale
import { print } from "../src/cli/terminal/output.js";
import { integerParser } from "../src/cli/context.js";
import { waitFor } from "../test/support/wait-for.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { cpuTimeOf } from "./measuring/cpu-time.js";
import { closedLoop } from "./measuring/loops.js";
import { integerList } from "./measuring/number-list.js";
import { Results } from "./measuring/results.js";
import { percentile } from "./measuring/statistics.js";
import { Taskmesh } from "./systems/taskmesh.js";
import { BATCH, submitInBatches } from "./systems/workloads.js";

interface Options extends OutputOptions {
  readonly backlogs: readonly number[];
  readonly nodes: readonly number[];
  readonly tasks: number;
  readonly rounds: number;
}

/** One mesh configuration. Omitted fields default to no backlog and three nodes. */
interface MeshSize {
  readonly work: string;
  readonly backlog?: number;
  readonly nodes?: number;
}

const PAGES = 50;
const DRAIN_TIMEOUT_MS = 600_000;

const command = benchmark(
  "scale",
  "Submits tasks while every slot is busy, then runs them. Varies one dimension at a time.",
)
  .option(
    "--backlogs <list>",
    "backlog sizes",
    integerList("--backlogs", 0, 1e7),
    [0, 10_000, 1_000_000],
  )
  .option("--nodes <list>", "node counts", integerList("--nodes", 1, 50), [3, 5, 9])
  .option(
    "--tasks <count>",
    "tasks per measurement",
    integerParser("--tasks", BATCH, 100_000),
    10_000,
  )
  .option("--rounds <count>", "number of rounds", integerParser("--rounds", 1, 100), 1)
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  const sizes: readonly MeshSize[] = [
    ...options.backlogs.map((backlog) => ({
      work: `${formatCount(backlog)} tasks waiting`,
      backlog,
    })),
    ...options.nodes.map((nodes) => ({ work: `${nodes} nodes`, nodes })),
  ];
  const results = new Results("Cost per task at scale", ["taskmesh"]);
  for (let round = 0; round < options.rounds; round += 1) {
    for (const size of sizes) {
      print(`round ${round + 1} of ${options.rounds}: ${size.work}`);
      await measureSize(size, options.tasks, results);
    }
  }
  results.print();
  results.write(options);
}

async function measureSize(
  size: MeshSize,
  requestedTasks: number,
  results: Results,
): Promise<void> {
  const { work: workload, backlog = 0, nodes = 3 } = size;
  const tasks = BATCH * Math.ceil(requestedTasks / BATCH);
  const system = await Taskmesh.start({ workers: nodes, concurrency: 50, redisSync: "everysec" });
  const add = (metric: string, value: number) => {
    results.add(system.name, workload, metric, value);
  };
  try {
    await submitInBatches(system, tasks);
    await system.idle();
    const release = await system.holdSlots();
    if (backlog > 0) await submitInBatches(system, backlog);
    const pageLatenciesMs = await closedLoop(PAGES, 1, () => system.readFirstPage());
    const cpu = await cpuTimeOf(await system.parts(), async () => {
      const startedMs = performance.now();
      await submitInBatches(system, tasks);
      add("acknowledged/s", (1_000 * tasks) / (performance.now() - startedMs));
      await release();
      const releasedMs = performance.now();
      const completed = async () => (await system.unfinished()) <= backlog;
      await waitFor("the measured tasks have completed", completed, DRAIN_TIMEOUT_MS);
      add("completed/s", (1_000 * tasks) / (performance.now() - releasedMs));
    });
    add("first page of tasks, p50 ms", percentile(pageLatenciesMs, 0.5));
    results.addCpu(system.name, workload, cpu, tasks);
  } finally {
    await system.stop();
  }
}

function formatCount(value: number): string {
  return value.toLocaleString("en");
}
