// CPU time, log entries, syncs, messages and script calls per task, compared with another build. Both builds run
// at the same time and the same rate, so a change in the machine's speed affects them equally.
// npm run bench -- cost --baseline ../previous
import { Option } from "commander";
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { packageRoot } from "../test/support/built-cli.js";
import { APPLICATION, APPLICATION_METHOD, type Case, CASES } from "./cost/cases.js";
import { Deployment } from "./cost/deployment.js";
import { measureWindow, runLoad } from "./cost/window.js";
import { baselineOption } from "./measuring/builds.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { requireProc } from "./measuring/process-memory.js";
import { profile, profileOption, profilingEnv } from "./measuring/profiles.js";
import { Results } from "./measuring/results.js";

type CaseName = keyof typeof CASES;

interface Options extends OutputOptions {
  readonly baseline?: string;
  readonly cases: readonly CaseName[];
  readonly alternate?: true;
  readonly rate?: number;
  readonly warmUp: number;
  readonly window: number;
  readonly windows: number;
  readonly profile?: string;
}

const BUILDS = ["this build", "baseline"] as const;
/** The first seconds of a turn are not measured, because a build's workers may have become idle. */
const LEAD_IN_SECONDS = 5;
const PROFILED_PARTS = ["leader", "first follower", "second follower", "worker", "producer"];

const METHOD = `
  Measures the CPU time, log entries, syncs, messages and Redis script calls per task at a fixed
  rate. The figures include the mesh's idle work, so compare them only at the same rate. A baseline
  runs at the same time and the same rate, with its own SDK, so a change in the machine's speed
  affects both builds.

  Each case starts new meshes. The leader is n1, and the application first connects to n2. Most
  cases have one queue, one producer and one worker with no-op handlers, and the output names their
  load. The benchmark fails if the leader changes. Requires Linux.

  The cases "application" and "neighbor" have many queues, with ${APPLICATION.concurrency} slots per
  worker. ${APPLICATION_METHOD} In "neighbor", another process also calls addBulk once a second,
  with 500 jobs of 4 KB for a queue without workers.`;

const command = benchmark("cost", METHOD)
  .addOption(baselineOption())
  .addOption(
    new Option("--cases <names...>", "run only these cases").choices(Object.keys(CASES)).default(
      Object.keys(CASES).filter((name) => name !== "outbox"),
      "all except outbox, which needs PostgreSQL",
    ),
  )
  .option(
    "--rate <count>",
    "tasks per second; each case has its own default",
    integerParser("--rate", 1, 20_000),
  )
  .option("--alternate", "load the builds in turn, if the machine cannot run both at the full rate")
  .option("--warm-up <seconds>", "load before measuring", integerParser("--warm-up", 1, 600), 40)
  .option("--window <seconds>", "length of a measurement", integerParser("--window", 1, 600), 10)
  .option("--windows <count>", "measurements per case", integerParser("--windows", 1, 100), 3)
  .addOption(profileOption("this build's processes in an extra window"))
  .action(async (options: Options) => {
    requireProc();
    const results = new Results("Cost per task", BUILDS);
    for (const name of options.cases) await measureCase(name, results, options);
    results.print();
    results.write(options);
  });
await run(command);

/** Starts new meshes, so that no case inherits the data or the compiled code of another. */
async function measureCase(name: CaseName, results: Results, options: Options): Promise<void> {
  const { label, load: defaults }: Case = CASES[name];
  const load = defaults && { ...defaults, rate: options.rate ?? defaults.rate };
  const current = new Deployment(BUILDS[0], packageRoot, load);
  const deployments = [current];
  if (options.baseline !== undefined)
    deployments.push(new Deployment(BUILDS[1], options.baseline, load));
  const env = profilingEnv(options.profile);
  const starts = deployments.map((deployment) => deployment.start(env));
  try {
    await Promise.all(starts);
    print(`${label}: warming up`);
    const turns = options.alternate ? deployments.map((one) => [one]) : [deployments];
    for (const turn of turns) await runLoad(turn, options.warmUp);
    for (let window = 1; window <= options.windows; window += 1) {
      print(`${label}: window ${window} of ${options.windows}`);
      for (const turn of turns) {
        if (turns.length > 1) await runLoad(turn, LEAD_IN_SECONDS);
        for (const [build, metrics] of await measureWindow(turn, options.window))
          for (const [metric, value] of metrics) results.add(build, label, metric, value);
      }
    }
    if (options.profile === undefined) return;
    const parts = current.parts().filter((part) => PROFILED_PARTS.includes(part.name));
    await profile(options.profile, name, parts, async () => {
      await runLoad([current], options.window);
    });
  } finally {
    await Promise.allSettled(starts);
    await Promise.all(deployments.map((deployment) => deployment.stop()));
  }
}
