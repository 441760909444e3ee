// The command behind the headline benchmarks: runs cases in interleaved rounds and reports them.
import { type Command, Option } from "commander";
import { integerParser } from "../../src/cli/context.js";
import { ExitError } from "../../src/tooling/exit.js";
import { print, printError } from "../../src/cli/terminal/output.js";
import { baselineOption } from "../measuring/builds.js";
import { benchmark, type OutputOptions } from "../measuring/command.js";
import { formatAmount } from "../measuring/format.js";
import { profile, profileOption, profilingEnv } from "../measuring/profiles.js";
import { repeatFor, WARM_UP_METHOD, WARM_UP_MS } from "../measuring/loops.js";
import { Results } from "../measuring/results.js";
import { percentile } from "../measuring/statistics.js";
import type { Case, Suite } from "./cases.js";
import { type Contender, CONTENDERS, type Host, startTaskmesh } from "./contenders.js";
import {
  HARDWARE,
  type Hardware,
  installPython,
  MissingToolError,
  simulate,
} from "./environments.js";
import { type Sample, Trial } from "./trial.js";

type SystemName = keyof typeof CONTENDERS;

const BASELINE = "baseline";

interface Options extends OutputOptions {
  readonly baseline?: string;
  readonly cases?: readonly string[];
  readonly hardware?: readonly Hardware[];
  readonly only?: readonly SystemName[];
  readonly redisSync?: Host["redisSync"];
  readonly rounds: number;
  readonly durationMs: number;
  readonly warmUpMs: number;
  readonly cpu?: true;
  readonly profile?: string;
  readonly python?: string;
}

interface Comparison {
  readonly name: string;
  readonly title: string;
  /** Describes the workloads and the peers in `--help`. */
  readonly method: string;
  readonly suites: readonly Suite[];
}

export const BULLMQ_METHOD = `
  BullMQ runs on one Redis, on a Redis with two replicas, and on PostgreSQL, which is skipped unless
  it is installed. With replicas, WAIT 1 follows each submission, which confirms receipt but not a
  sync. BullMQ keeps 500,000 completed jobs on Redis and all of them on PostgreSQL. The mesh has its
  default retention.`;

const ROUNDS_METHOD = `
  ${WARM_UP_METHOD} The systems then take turns, and idle while another is measured. A throughput
  measurement ends when the system has stored the outcome of every task. The benchmark fails if a measurement
  overruns by a minute.`;

export function comparisonOf(
  { name, title, method, suites }: Comparison,
  defaults = { rounds: 3, warmUpMs: 3_000 },
): Command {
  const systems: readonly SystemName[] = [
    "taskmesh",
    ...new Set(suites.flatMap(({ peers }) => peers)),
  ];
  const cases = suites.flatMap((suite) => Object.keys(suite.cases));
  const command = benchmark(name, `${method}\n\n${ROUNDS_METHOD}`)
    .addOption(new Option("--cases <names...>", "run only these cases").choices(cases))
    .addOption(
      new Option(
        "--hardware <names...>",
        "slow-disk adds 2 ms to every sync, and links adds 0.5 ms in each direction between processes; " +
          "both preload a library, and require Linux and cc",
      ).choices(Object.keys(HARDWARE)),
    )
    .addOption(new Option("--only <names...>", "measure only these systems").choices(systems))
    .addOption(baselineOption())
    .option(
      "--rounds <count>",
      "measurements per case",
      integerParser("--rounds", 1, 100),
      defaults.rounds,
    )
    .option(
      "--duration-ms <ms>",
      "target length of a measurement",
      integerParser("--duration-ms", 100, 60_000),
      1_500,
    )
    .option(
      "--warm-up-ms <ms>",
      "warm-up per case; 0 also skips that of new servers",
      integerParser("--warm-up-ms", 0, 600_000),
      defaults.warmUpMs,
    )
    .addOption(
      new Option("--redis-sync <when>", "when the Redis servers of the peers sync").choices([
        "everysec",
        "always",
      ]),
    )
    .option("--cpu", "also report CPU time per task for each process")
    .addOption(profileOption("taskmesh's Node.js processes in an extra round"));
  if (systems.includes("Celery")) {
    command.option(
      "--python <path>",
      "use this interpreter instead of installing Celery and the SDK",
    );
  }
  return command.action(async (options: Options) => {
    const results = new Results(title, [...systems, BASELINE]);
    for (const suite of suites) {
      for (const hardware of options.hardware ?? suite.hardware) {
        try {
          await runSuite(suite, hardware, results, options);
        } catch (error) {
          if (!(error instanceof MissingToolError)) throw error;
          printError(`Skipped "${suite.title}" (${HARDWARE[hardware].label}): ${error.message}`);
        }
      }
    }
    if (results.rows.length === 0) throw new ExitError("nothing was measured");
    results.print();
    results.write(options);
  });
}

async function runSuite(
  suite: Suite,
  hardware: Hardware,
  results: Results,
  options: Options,
): Promise<void> {
  const cases = Object.entries(suite.cases).filter(
    ([name]) => options.cases?.includes(name) ?? true,
  );
  const names = (["taskmesh", ...suite.peers] as const).filter(
    (one) => options.only?.includes(one) ?? true,
  );
  if (cases.length === 0 || names.length === 0) return;
  const host: Host = {
    env: {
      ...simulate(hardware),
      ...profilingEnv(options.profile),
    },
    python: suite.peers.includes("Celery") ? (options.python ?? installPython()) : "",
    redisSync: options.redisSync ?? suite.redisSync ?? "everysec",
  };
  const sync = host.redisSync === "always" ? ", peers with appendfsync always" : "";
  const systems: Contender[] = [];
  try {
    for (const name of names) {
      try {
        systems.push(await CONTENDERS[name](host));
      } catch (error) {
        if (!(error instanceof MissingToolError)) throw error;
        printError(`Skipped ${name}, which ${error.message}`);
      }
    }
    if (options.baseline !== undefined)
      systems.push(await startTaskmesh(BASELINE, options.baseline, host));
    for (const [at, [name, workload]] of cases.entries()) {
      const trials = systems.map((system) => new Trial(system, workload, options.durationMs));
      for (const trial of trials) {
        const isMesh = ["taskmesh", BASELINE].includes(trial.system.name);
        const coldMs = WARM_UP_MS[isMesh ? "mesh" : "peer"];
        await trial.warmUp(options.warmUpMs);
        if (at === 0 && options.warmUpMs > 0)
          await repeatFor(coldMs - options.warmUpMs, () => trial.measure());
      }
      await runRounds(
        trials,
        `${workload.label}, ${HARDWARE[hardware].label}${sync}`,
        results,
        options,
      );
      const meshTrial = trials.find(({ system }) => system.name === "taskmesh");
      if (meshTrial !== undefined && options.profile !== undefined) {
        await runProfiled(meshTrial, options.profile, `${name}-${hardware}`);
      }
    }
  } finally {
    await Promise.all(systems.map((system) => system.stop()));
  }
}

async function runRounds(
  trials: readonly Trial[],
  label: string,
  results: Results,
  options: Options,
): Promise<void> {
  for (let round = 0; round < options.rounds; round += 1) {
    const summaries: string[] = [];
    for (const trial of round % 2 === 0 ? trials : trials.toReversed()) {
      const { name } = trial.system;
      const sample = await trial.measure();
      const metrics = metricsOf(trial.workload, sample);
      for (const [metric, value] of metrics) results.add(name, label, metric, value);
      if (options.cpu) results.addCpu(name, label, sample.cpu, sample.tasks);
      const unit = trial.workload.latency === undefined ? "/s" : " ms";
      summaries.push(`${name} ${formatAmount(metrics[0][1])}${unit}`);
    }
    print(`${label}, round ${round + 1}: ${summaries.join(", ")}`);
  }
}

type Metric = readonly [name: string, value: number];

/** The main metric comes first. */
function metricsOf({ latency }: Case, sample: Sample): readonly [Metric, ...Metric[]] {
  if (latency === undefined) return [["completed/s", (1_000 * sample.tasks) / sample.elapsedMs]];
  return [
    [`${latency}, p50 ms`, percentile(sample.latenciesMs, 0.5)],
    [`${latency}, p99 ms`, percentile(sample.latenciesMs, 0.99)],
  ];
}

async function runProfiled(trial: Trial, folder: string, prefix: string): Promise<void> {
  const names = ["leader", "each follower", "gateway", "producer"];
  if (trial.workload.runtime === "node") names.push("worker");
  const parts = (await trial.system.parts()).filter(({ name }) => names.includes(name));
  const { tasks } = await trial.measure((timed) => profile(folder, prefix, parts, timed));
  print(`Profiled ${tasks} tasks: ${folder}/${prefix}-*`);
}
