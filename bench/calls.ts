// The duration of every public call, compared with Redis or with one submission.
// npm run bench -- calls
import path from "node:path";
import { Option } from "commander";
import { integerParser } from "../src/cli/context.js";
import { print, printError } from "../src/cli/terminal/output.js";
import { ExitError } from "../src/tooling/exit.js";
import { packageRoot } from "../test/support/built-cli.js";
import { type InterfaceName, INTERFACES } from "./calls/interfaces.js";
import { type Pair, timeInRounds } from "./calls/pairing.js";
import { printTimings, type Timing } from "./calls/report.js";
import { REQUIREMENTS_METHOD, type Size, SIZES, SUBMISSION } from "./calls/requirements.js";
import { CaseError, Side } from "./calls/side.js";
import { installPython } from "./headline/environments.js";
import { benchmarkWithoutOptions, run } from "./measuring/command.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "./measuring/interrupted.js";
import { repeatFor } from "./measuring/loops.js";
import { machineLines, thisMachine } from "./measuring/machine.js";
import { profile, profileOption, profilingEnv } from "./measuring/profiles.js";
import { startRedis } from "./systems/redis.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options {
  readonly only: readonly InterfaceName[];
  readonly filter: RegExp;
  readonly sizes: readonly Size[];
  readonly rounds: number;
  readonly profile?: string;
  readonly python?: string;
}

const WARM_UP = { ms: 2_000, calls: 10 } as const;
const PROFILE_MS = 1_000;

const PROFILED_PARTS = ["leader", "each follower", "gateway"];

const METHOD = `
  Times each public call of BullMQ, Celery, the TypeScript and Python SDKs, the HTTP API and the CLI.
  Calls are made one at a time, on a queue that starts with ${SIZES.small} jobs and on one with
  ${SIZES.large.toLocaleString("en")}. Most jobs are waiting. What a call needs, such as a job to remove, is
  created before the clock starts. A CLI call includes the start of its process.

  Each round times a call on the mesh, and one submission through the same interface. For BullMQ and
  Celery, it also times the call on a Redis that syncs every write. The table is sorted by the ratio to
  Redis, or else to the submission. "entries" counts the log entries of a call. Slow cases get fewer
  rounds, and the slowest get one.

  ${REQUIREMENTS_METHOD}`;

const names = Object.keys(INTERFACES);
const sizes = Object.keys(SIZES);
const command = benchmarkWithoutOptions("calls", METHOD)
  .addOption(
    new Option("--only <names...>", "time only these interfaces")
      .choices(names)
      .default(names, "all"),
  )
  .addOption(
    new Option("--filter <pattern>", "time only the calls that match this regular expression")
      .argParser((pattern) => new RegExp(pattern, "i"))
      .default(/(?:)/, "all"),
  )
  .addOption(
    new Option("--sizes <names...>", "use only these queues").choices(sizes).default(sizes, "both"),
  )
  .option("--rounds <count>", "most measurements per call", integerParser("--rounds", 1, 100), 3)
  .addOption(profileOption("the nodes and the gateway in an extra round of each call"))
  .option("--python <path>", "use this interpreter instead of installing Celery and the SDK")
  .action(async (options: Options) => {
    for (const line of machineLines(thisMachine(), ["BullMQ"])) print(line);
    let hasTimings = false;
    for (const name of options.only) {
      const timings = await timeInterface(name, options);
      if (timings.length === 0) continue;
      hasTimings = true;
      printTimings(name, timings);
    }
    if (!hasTimings) throw new ExitError("nothing was measured; check --filter");
  });
await run(command);

/** Starts new servers, so that no interface inherits the tasks of another. */
async function timeInterface(name: InterfaceName, options: Options): Promise<readonly Timing[]> {
  const { runtime, args, hasRedis } = INTERFACES[name];
  const program = runtime === "node" ? process.execPath : (options.python ?? installPython());
  const env = {
    ...profilingEnv(options.profile),
    PYTHONPATH: path.join(packageRoot, "clients/python/src"),
  };
  const system = await Taskmesh.start({ workers: 3, concurrency: 1, redisSync: "everysec", env });
  const started: { stop(): Promise<void> }[] = [system];
  const startSide = async (sideName: string, address: NodeJS.ProcessEnv): Promise<Side> => {
    const side = new Side(sideName, { ...env, ...address });
    started.push(side);
    await side.run(program, ...args);
    return side;
  };
  const startRedisSide = async (): Promise<Side> => {
    const redis = await startRedis({ redisSync: "always" });
    stopOnInterrupt(redis);
    started.push({ stop: () => redis.stop().finally(() => cancelStopOnInterrupt(redis)) });
    return startSide("Redis", { BENCH_REDIS_URL: redis.url });
  };
  try {
    const { http } = system.mesh;
    const nodes = (await http.workers()).map(({ address }) => address).join();
    const pair: Pair = {
      mesh: await startSide("taskmesh", { TASKMESH_NODES: nodes, BENCH_GATEWAY_URL: http.url }),
      redis: hasRedis ? await startRedisSide() : undefined,
      commitIndex: async () => (await http.cluster()).commitIndex,
    };
    return await timeCases(name, system, pair, options);
  } finally {
    for (const one of started.toReversed()) await one.stop();
  }
}

async function timeCases(
  interfaceName: InterfaceName,
  system: Taskmesh,
  pair: Pair,
  options: Options,
): Promise<readonly Timing[]> {
  const { requirements } = INTERFACES[interfaceName];
  const sides = [pair.mesh, pair.redis].filter((side) => side !== undefined);
  const { sized, unsized } = await pair.mesh.list();
  const timings: Timing[] = [];
  for (const [at, size] of options.sizes.entries()) {
    const cases = [...(at === 0 ? unsized : []), ...sized].filter((name) =>
      options.filter.test(name),
    );
    if (cases.length === 0) continue;
    print(`${interfaceName}: ${cases.length} calls on the ${size} queue`);
    await Promise.all(sides.map((side) => side.fill(SIZES[size])));
    await repeatFor(WARM_UP.ms, async () => {
      for (const side of sides) await side.time(SUBMISSION, WARM_UP.calls);
    });
    for (const name of cases) {
      const requirement = requirements?.[name];
      const other = requirement?.kind === "like" ? requirement.other : undefined;
      try {
        const rounds = await timeInRounds(pair, name, other, options.rounds);
        const timing = { name, size: sized.includes(name) ? size : undefined, requirement, rounds };
        timings.push(timing);
        if (options.profile !== undefined)
          await profileCase(system, pair.mesh, timing, options.profile);
      } catch (error) {
        if (!(error instanceof CaseError)) throw error;
        printError(`${name} failed on ${error.message}`);
        process.exitCode = 1;
      }
    }
  }
  return timings;
}

async function profileCase(
  system: Taskmesh,
  side: Side,
  { name, size, rounds }: Timing,
  folder: string,
): Promise<void> {
  const parts = (await system.parts()).filter((part) => PROFILED_PARTS.includes(part.name));
  const calls = Math.ceil(PROFILE_MS / (rounds[0]?.meshMs ?? PROFILE_MS));
  const prefix = `${name}-${size ?? "once"}`;
  await side.time(name, calls, (timed) => profile(folder, prefix, parts, timed));
}
