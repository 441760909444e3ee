// BullMQ jobs with large data and results, compared with another build and with BullMQ on Redis. The systems take
// turns, because one of them can use all of a small machine.
// npm run bench -- large --baseline ../previous
import { Option } from "commander";
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { packageRoot } from "../test/support/built-cli.js";
import { type Additions, Deployment, type Timings } from "./large/deployment.js";
import { baselineOption } from "./measuring/builds.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { cpuTimeOf } from "./measuring/cpu-time.js";
import { requireProc, residentMemory } from "./measuring/process-memory.js";
import { profile, profileOption, profilingEnv } from "./measuring/profiles.js";
import { Results } from "./measuring/results.js";
import { percentile } from "./measuring/statistics.js";

const CASES = ["records", "largest"] as const;
type CaseName = (typeof CASES)[number];

interface Options extends OutputOptions {
  readonly baseline?: string;
  readonly cases: readonly CaseName[];
  readonly rate: number;
  readonly warmUp: number;
  readonly window: number;
  readonly rounds: number;
  readonly profile?: string;
}

interface Case {
  readonly label: string;
  readonly warmUp: Additions;
  readonly measured: Required<Additions>;
}

const RECORDS_BYTES = 100_000;
/** Leaves room for the job's other fields. */
const LARGEST_BYTES = 16 * 1_048_576 - 100;

const METHOD = `
  Runs one BullMQ producer and one worker with ten slots, on a mesh and on Redis. The systems take
  turns, with new servers for every measurement. A job's data is an array of JSON records, and
  completed jobs are removed.

  "records" adds jobs of 100 KB at a fixed rate. "largest" adds ten jobs of 16 MiB at once, after
  one second of that load, and each returns its data as its result. A slow call delays no other, and
  a job's latency counts from the time at which it was due.

  Rejections, reruns, elections, CPU time and peak memory are reported too. The benchmark fails if
  the accepted jobs have not completed two minutes after the last add. Requires Linux.`;

const command = benchmark("large", METHOD)
  .addOption(baselineOption())
  .addOption(new Option("--cases <names...>", "run only these cases").choices(CASES).default(CASES))
  .option("--rate <count>", "jobs per second in records", integerParser("--rate", 1, 2_000), 60)
  .option("--warm-up <seconds>", "load before measuring", integerParser("--warm-up", 1, 600), 10)
  .option("--window <seconds>", "length of a measurement", integerParser("--window", 1, 600), 20)
  .option("--rounds <count>", "measurements per system", integerParser("--rounds", 1, 100), 1)
  .addOption(profileOption("this build's processes in an extra run"))
  .action(async (options: Options) => {
    requireProc();
    const { baseline } = options;
    const checkouts = new Map<string, string | undefined>([["this build", packageRoot]]);
    if (baseline !== undefined) checkouts.set("baseline", baseline);
    checkouts.set("BullMQ on Redis", undefined);
    const results = new Results("Large jobs", [...checkouts.keys()]);
    for (const name of options.cases)
      for (let round = 1; round <= options.rounds; round += 1)
        for (const [system, checkout] of checkouts)
          await measure(name, { system, checkout, results }, options);
    results.print();
    results.write(options);
  });
await run(command);

function caseOf(name: CaseName, { rate, warmUp, window }: Options): Case {
  const records = { name: "count", bytes: RECORDS_BYTES, intervalMs: 1_000 / rate } as const;
  if (name === "records")
    return {
      label: `${rate} jobs per second with 100 KB of records`,
      warmUp: { ...records, jobs: rate * warmUp },
      measured: { ...records, jobs: rate * window },
    };
  return {
    label: "ten simultaneous jobs with 16 MiB of data and of results",
    warmUp: { ...records, jobs: rate },
    measured: { name: "echo", jobs: 10, bytes: LARGEST_BYTES, intervalMs: 0 },
  };
}

interface Subject {
  readonly system: string;
  readonly checkout: string | undefined;
  readonly results: Results;
}

async function measure(name: CaseName, subject: Subject, options: Options): Promise<void> {
  const { system, checkout, results } = subject;
  const { label, warmUp, measured } = caseOf(name, options);
  const profiles = checkout === packageRoot ? options.profile : undefined;
  const deployment = new Deployment(checkout, profilingEnv(profiles));
  const add = (metric: string, value: number): void => results.add(system, label, metric, value);
  print(`${label}: ${system}`);
  try {
    await deployment.start();
    await deployment.run(warmUp);
    const [parts, term] = await Promise.all([deployment.parts(), deployment.term()]);
    let timings: Timings = { callsMs: [], backlog: 0, latenciesMs: [] };
    const cpu = await cpuTimeOf(parts, async () => (timings = await deployment.run(measured)));
    const { callsMs, backlog, latenciesMs } = timings;
    add("jobs rejected", measured.jobs - callsMs.length);
    if (callsMs.length === 0) return;
    // Jobs finish almost in order, so the last one's latency is the time that the run took beyond its schedule.
    const durationMs = (measured.jobs - 1) * measured.intervalMs + (latenciesMs.at(-1) ?? 0);
    add("completed per s", (1_000 * latenciesMs.length) / durationMs);
    add("backlog after the last add", backlog);
    add("add, p50 ms", percentile(callsMs, 0.5));
    add("add until completed, p50 ms", percentile(latenciesMs, 0.5));
    add("add until completed, p99 ms", percentile(latenciesMs, 0.99));
    add("reruns", deployment.reruns);
    add("elections", (await deployment.term()) - term);
    results.addCpu(system, label, cpu, latenciesMs.length);
    for (const { name: part, processes } of parts) {
      const peaks = processes.map(([pid = 0]) => residentMemory(pid).peak);
      add(`peak MB, ${part}`, Math.max(...peaks));
    }
    if (profiles === undefined) return;
    const profiled = parts.filter((part) => part.name !== "Redis");
    await profile(profiles, name, profiled, async () => {
      await deployment.run(measured);
    });
  } finally {
    await deployment.stop();
  }
}
