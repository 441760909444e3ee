// Durable steps: throughput compared with DBOS on PostgreSQL, a replay, a parent with many children, and the
// memory of nodes and a worker with many sleeping jobs. npm run bench -- steps
import { spawn } from "node:child_process";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { Argument } from "commander";
import { integerParser } from "../src/cli/context.js";
import { ExitError } from "../src/tooling/exit.js";
import { print, printError } from "../src/cli/terminal/output.js";
import { packageRoot, waitForExit } from "../test/support/built-cli.js";
import { MissingToolError } from "./headline/environments.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { killProcess } from "./measuring/kill-process.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "./measuring/interrupted.js";
import { integerList } from "./measuring/number-list.js";
import { requireProc, residentMemory } from "./measuring/process-memory.js";
import { WARM_UP_METHOD, WARM_UP_MS } from "./measuring/loops.js";
import { Results } from "./measuring/results.js";
import { DBOS, installDbos } from "./steps/dbos.js";
import { withPostgres } from "./systems/postgres.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options extends OutputOptions {
  readonly nodes: number;
  readonly rounds: number;
  readonly seconds: number;
  readonly steps: number;
  readonly concurrency: readonly number[];
  readonly dbosPool: number;
  readonly children: readonly number[];
  readonly sleepers: number;
  readonly baseline?: string;
}

const TASKMESH = "taskmesh";
const BASELINE = "baseline";
/** The memory limit for each node and for the worker, with sleeping jobs. */
const MEMORY_LIMIT_MB = 350;
const WORKER_PEAK = "worker, peak, MB";
const APPLICATION = fileURLToPath(new URL("steps/application.mjs", import.meta.url));
const FAN_OUTS = {
  "50 branches": { count: 50 },
  "50 branches, steps with options": { count: 50, variant: "options" },
  "50 branches, steps that use their signal": { count: 50, variant: "signal" },
  "50 branches, steps that use their key": { count: 50, variant: "key" },
  "5 branches": { count: 5 },
};
const CASES = { throughput, parallel, replay, children, sleepers };
type Case = keyof typeof CASES;
/** The memory limit violations, which are reported after the results have been printed. */
const limitViolations: string[] = [];

const METHOD = `
  "throughput" keeps jobs of sequential no-op steps in flight, each from its submission to its
  result, in one process. The peer is ${DBOS} on PostgreSQL, which calls its workflows directly,
  without a queue. The systems take turns on new servers. ${WARM_UP_METHOD} DBOS is installed from
  npm, and is skipped without PostgreSQL.

  "parallel" measures a worker's CPU time per step in parallel branches, over 50,000 steps and after
  as many to warm up. "replay" times a new worker that completes a task with 1,000 committed steps,
  after a deploy that adds, renames and removes a step.

  "children" times a parent and its children on a one-slot worker, once. "sleepers" puts jobs to
  sleep on a worker with 500 slots, and requires Linux. It fails if the peak memory of a node or of
  the worker exceeds ${MEMORY_LIMIT_MB} MB. Any wrong result also fails the benchmark.`;

const command = benchmark("steps", METHOD)
  .addArgument(
    new Argument("[cases...]", "what to measure; all by default").choices(Object.keys(CASES)),
  )
  .option("--nodes <count>", "nodes in the mesh", integerParser("--nodes", 1, 9), 3)
  .option("--rounds <count>", "throughput measurements", integerParser("--rounds", 1, 100), 3)
  .option(
    "--seconds <count>",
    "duration of each measurement",
    integerParser("--seconds", 1, 600),
    4,
  )
  .option("--steps <count>", "sequential steps per job", integerParser("--steps", 1, 1_000), 10)
  .option(
    "--concurrency <counts>",
    "jobs in flight",
    integerList("--concurrency", 1, 1_000),
    [100, 1],
  )
  .option("--dbos-pool <count>", "PostgreSQL connections", integerParser("--dbos-pool", 2, 90), 10)
  .option(
    "--children <counts>",
    "children of a parent",
    integerList("--children", 1, 1e6),
    [10_000, 100_000],
  )
  .option("--sleepers <count>", "sleeping jobs", integerParser("--sleepers", 1, 1e7), 100_000)
  .option(
    "--baseline <folder>",
    "a built checkout whose worker throughput and parallel measure too",
  )
  .action(async (selectedCases: readonly Case[], options: Options) => {
    const cases = selectedCases.length > 0 ? selectedCases : (Object.keys(CASES) as Case[]);
    const systems = cases.includes("throughput") ? [TASKMESH, DBOS] : [TASKMESH];
    if (options.baseline !== undefined) systems.push(BASELINE);
    const results = new Results("Durable steps", systems);
    for (const name of cases) await CASES[name](results, options);
    results.print();
    results.write(options);
    if (limitViolations.length > 0)
      throw new ExitError(`${limitViolations.join(" and ")}; the limit is ${MEMORY_LIMIT_MB} MB`);
  });
await run(command);

/** Each system is restarted for each measurement, and the order alternates between rounds. */
async function throughput(results: Results, options: Options): Promise<void> {
  const { rounds, steps, seconds, concurrency, dbosPool } = options;
  const measure = async (system: string, target: object): Promise<void> => {
    const warmUpMs = WARM_UP_MS[system === DBOS ? "peer" : "mesh"];
    const variants = system === DBOS ? [undefined] : [undefined, "key"];
    const workloads = variants.flatMap((variant) => concurrency.map((jobs) => ({ variant, jobs })));
    for (const [at, { variant, jobs }] of workloads.entries()) {
      const workload = `jobs of ${steps} steps${variant ? " that use their key" : ""}, ${jobs} at a time`;
      await runApplication(results, system, workload, {
        ...target,
        variant,
        jobs,
        steps,
        seconds,
        warmUpMs: at === 0 ? warmUpMs : WARM_UP_MS.peer,
      });
    }
  };
  const measurements = workersOf(options).map(
    ({ system, folder }) =>
      () =>
        withMesh(options, (nodes) => measure(system, { mode: "steps", nodes, folder })),
  );
  try {
    const dbos = { mode: "dbos", folder: installDbos(), poolSize: dbosPool };
    measurements.push(() => withPostgres((url) => measure(DBOS, { ...dbos, url })));
  } catch (error) {
    if (!(error instanceof MissingToolError)) throw error;
    printError(`skipping ${DBOS}, which ${error.message}`);
  }
  for (let round = 0; round < rounds; round += 1) {
    for (const measurement of round % 2 === 0 ? measurements : measurements.toReversed())
      await measurement();
  }
}

/** The CPU time of a worker that has its process to itself. Each branch has two steps with names of their own. */
async function parallel(results: Results, options: Options): Promise<void> {
  const workers = workersOf(options);
  await withMesh(options, async (nodes) => {
    for (let round = 0; round < options.rounds; round += 1)
      for (const [workload, shape] of Object.entries(FAN_OUTS))
        for (const { system, folder } of round % 2 === 0 ? workers : workers.toReversed())
          await runApplication(results, system, workload, {
            mode: "parallel",
            nodes,
            folder,
            ...shape,
          });
  });
}

function workersOf({ baseline }: Options): { system: string; folder: string }[] {
  const workers = [{ system: TASKMESH, folder: packageRoot }];
  if (baseline !== undefined) workers.push({ system: BASELINE, folder: path.resolve(baseline) });
  return workers;
}

async function replay(results: Results, options: Options): Promise<void> {
  const workload = "1,000 committed steps, after a deploy that changes three";
  await withMesh(options, async (nodes) => {
    for (let round = 0; round < options.rounds; round += 1)
      await runApplication(results, TASKMESH, workload, { mode: "replay", nodes, count: 1_000 });
  });
}

async function children(results: Results, options: Options): Promise<void> {
  for (const count of options.children) {
    const workload = `${count.toLocaleString("en")} children on a one-slot worker`;
    await withMesh(options, (nodes) =>
      runApplication(results, TASKMESH, workload, { mode: "children", nodes, count }),
    );
  }
}

async function sleepers(results: Results, options: Options): Promise<void> {
  requireProc();
  const count = options.sleepers;
  const workload = `${count.toLocaleString("en")} sleeping jobs`;
  await withMesh(options, async (nodes, { mesh }) => {
    const record = (metric: string, field: "now" | "peak"): number => {
      const mb = Math.max(...mesh.nodeIds.map((id) => residentMemory(mesh.nodePid(id))[field]));
      results.add(TASKMESH, workload, `largest node, ${metric}, MB`, mb);
      return mb;
    };
    record("empty", "now");
    const settings = { mode: "sleepers", nodes, count };
    const metrics = await runApplication(results, TASKMESH, workload, settings);
    record("all asleep", "now");
    const peaks = { "a node": record("peak", "peak"), "the worker": metrics[WORKER_PEAK] ?? NaN };
    for (const [processName, mb] of Object.entries(peaks))
      if (!(mb <= MEMORY_LIMIT_MB)) limitViolations.push(`${processName} used ${mb} MB`);
  });
}

async function withMesh(
  { nodes }: Options,
  use: (addresses: readonly string[], system: Taskmesh) => Promise<unknown>,
): Promise<void> {
  const system = await Taskmesh.start({ workers: nodes, concurrency: 1, redisSync: "everysec" });
  try {
    const addresses = (await system.mesh.http.workers()).map(({ address }) => address);
    await use(addresses, system);
  } finally {
    await system.stop();
  }
}

async function runApplication(
  results: Results,
  system: string,
  workload: string,
  settings: object,
): Promise<Record<string, number>> {
  print(`${system}: ${workload}`);
  const child = spawn(process.execPath, [APPLICATION, JSON.stringify(settings)], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const running = { stop: () => killProcess(child) };
  stopOnInterrupt(running);
  const { code, stdout } = await waitForExit(child);
  cancelStopOnInterrupt(running);
  if (code !== 0) throw new Error(`the application exited with ${String(code)}: ${stdout}`);
  const metrics = JSON.parse(stdout.trim().split("\n").at(-1) ?? "") as Record<string, number>;
  for (const [metric, value] of Object.entries(metrics))
    results.add(system, workload, metric, value);
  return metrics;
}
