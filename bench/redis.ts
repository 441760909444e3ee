// The CPU time and memory that a BullMQ job costs Redis. It compares a mesh with another build, and with BullMQ's own
// backend on Redis. npm run bench -- redis --baseline ../previous
import { Option } from "commander";
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { packageRoot } from "../test/support/built-cli.js";
import { type RedisServer, usedBytes } from "../test/support/redis-server.js";
import { Application, type Target } from "./cost/application.js";
import { APPLICATION, APPLICATION_METHOD } from "./cost/cases.js";
import { redisCounts } from "./cost/counts.js";
import { runLoad } from "./cost/window.js";
import { baselineOption, cliEntryOf } from "./measuring/builds.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { cpuMs } from "./measuring/cpu-time.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "./measuring/interrupted.js";
import { requireProc } from "./measuring/process-memory.js";
import { Program } from "./measuring/program.js";
import { Results } from "./measuring/results.js";
import { startRedis } from "./systems/redis.js";
import { Taskmesh } from "./systems/taskmesh.js";

const SYSTEMS = ["this build", "baseline", "BullMQ on Redis"] as const;
const CASES = { peak: measurePeak, waiting: measureWaiting };
/** Enough that slots do not limit the busy queues. */
const SLOTS = 100;
/** Each busy queue then has the 1,000 completed jobs that it keeps, so every further one removes another. */
const WARM_UP_JOBS = 8_000;

interface Options extends OutputOptions {
  readonly baseline?: string;
  readonly cases: readonly (keyof typeof CASES)[];
  readonly rate: number;
  readonly window: number;
  readonly windows: number;
  readonly jobs: number;
}

interface System {
  readonly name: string;
  readonly redis: RedisServer;
  readonly target: Target;
  stop(): Promise<void>;
}

const METHOD = `
  Measures a mesh's Redis, and that of BullMQ's own backend, under the same BullMQ program. Each
  case starts new servers, and the systems take turns. Requires Linux.

  "peak" reports Redis's CPU time and commands per job, with ${SLOTS} slots per worker.
  ${APPLICATION_METHOD} A warm-up of ${WARM_UP_JOBS.toLocaleString("en")} jobs brings the busy
  queues to that limit.

  "waiting" adds small jobs with a jobId to a queue without workers, and reports the growth of
  Redis's memory per job, including the event stream. It fails if a job is missing.`;

const command = benchmark("redis", METHOD)
  .addOption(baselineOption())
  .addOption(
    new Option("--cases <names...>", "run only these cases")
      .choices(Object.keys(CASES))
      .default(Object.keys(CASES)),
  )
  .option(
    "--rate <count>",
    "peak: jobs offered per second; it should exceed what a mesh runs",
    integerParser("--rate", 1, 20_000),
    2_000,
  )
  .option("--window <seconds>", "peak: length of a window", integerParser("--window", 1, 600), 10)
  .option("--windows <count>", "peak: windows per system", integerParser("--windows", 1, 100), 3)
  .option("--jobs <count>", "waiting: jobs to add", integerParser("--jobs", 1, 1_000_000), 50_000)
  .action(async (options: Options) => {
    requireProc();
    const { baseline } = options;
    const results = new Results("The cost of a BullMQ job to Redis", SYSTEMS);
    for (const name of options.cases) {
      const systems: System[] = [];
      try {
        systems.push(await startMesh(SYSTEMS[0], packageRoot));
        if (baseline !== undefined) systems.push(await startMesh(SYSTEMS[1], baseline));
        systems.push(await startPlainRedis(SYSTEMS[2]));
        await CASES[name](systems, results, options);
      } finally {
        await Promise.all(systems.map((system) => system.stop()));
      }
    }
    results.print();
    results.write(options);
  });
await run(command);

async function startMesh(name: string, checkout: string): Promise<System> {
  const settings = { redisSync: "everysec", concurrency: 1, workers: 3 } as const;
  const system = await Taskmesh.start(settings, {}, { entry: cliEntryOf(checkout) });
  const nodes = (await system.mesh.http.workers()).map(({ address }) => address);
  const target = { checkout, connection: { nodes } };
  return { name, redis: system.redis, target, stop: () => system.stop() };
}

async function startPlainRedis(name: string): Promise<System> {
  const redis = await startRedis({ redisSync: "everysec" });
  stopOnInterrupt(redis);
  const target = { checkout: packageRoot, connection: { url: redis.url } };
  const stop = (): Promise<void> => redis.stop().finally(() => cancelStopOnInterrupt(redis));
  return { name, redis, target, stop };
}

/** The systems take turns, because each uses all the CPU time that it can get. */
async function measurePeak(
  systems: readonly System[],
  results: Results,
  { rate, window, windows }: Options,
): Promise<void> {
  const label = `40 BullMQ queues, ${rate} jobs/s offered`;
  const load = { ...APPLICATION, rate, concurrency: SLOTS };
  const loaded = systems.map((system) => ({ ...system, application: new Application(load) }));
  try {
    for (const { name, target, application } of loaded) {
      print(`${label}: warming up ${name}`);
      await application.start(target);
      for (let jobs = 0; jobs < WARM_UP_JOBS; jobs += rate) await application.runSecond();
      await application.drain();
    }
    for (let round = 1; round <= windows; round += 1) {
      print(`${label}: window ${round} of ${windows}`);
      for (const { name, redis, application } of loaded) {
        const countsBefore = await redisCounts(redis.url);
        const [cpuBeforeMs, startMs] = [cpuMs(redis.pid), performance.now()];
        const jobs = rate * (await runLoad([application], window)).length;
        await application.drain();
        const [usedMs, elapsedMs] = [cpuMs(redis.pid) - cpuBeforeMs, performance.now() - startMs];
        results.add(name, label, "Redis CPU µs per job", (1_000 * usedMs) / jobs);
        for (const [metric, count] of Object.entries(await redisCounts(redis.url)))
          results.add(
            name,
            label,
            `${metric} per job`,
            (count - (countsBefore[metric] ?? 0)) / jobs,
          );
        results.add(name, label, "jobs per s", (1_000 * jobs) / elapsedMs);
      }
    }
  } finally {
    await Promise.all(loaded.map(({ application }) => application.stop()));
  }
}

/** The figure includes the event stream, which a mesh and BullMQ both limit. */
async function measureWaiting(
  systems: readonly System[],
  results: Results,
  { jobs }: Options,
): Promise<void> {
  const label = `${jobs} small waiting jobs with a jobId`;
  for (const { name, redis, target } of systems) {
    print(`${label}: ${name}`);
    const producer = new Program("producer", { folder: new URL("cost/", import.meta.url) });
    try {
      await producer.run(process.execPath, "waiting-jobs.mjs", JSON.stringify(target));
      await producer.request({ tasks: 1 });
      const bytesBefore = await usedBytes(redis);
      const { waiting } = await producer.request<{ waiting: number }>({ tasks: jobs });
      if (waiting !== jobs + 1) throw new Error(`${name} has ${waiting} of ${jobs + 1} jobs`);
      results.add(name, label, "bytes per job", ((await usedBytes(redis)) - bytesBefore) / jobs);
    } finally {
      await producer.stop();
    }
  }
}
