// The cost of 50 idle worker processes, compared with BullMQ on Redis and with another build.
// npm run bench -- idle-workers
import { setTimeout as sleep } from "node:timers/promises";
import { Option } from "commander";
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { packageRoot } from "../test/support/built-cli.js";
import {
  ratesOf,
  startWorker,
  workerProgram,
  type WorkerSettings,
} from "./fleet/worker-processes.js";
import { baselineOption, cliEntryOf } from "./measuring/builds.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { cpuTimeOf, type Part } from "./measuring/cpu-time.js";
import { requireProc } from "./measuring/process-memory.js";
import { Results } from "./measuring/results.js";
import { startRedis } from "./systems/redis.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options extends OutputOptions {
  readonly baseline?: string;
  readonly kind: WorkerSettings["kind"];
  readonly processes: number;
  readonly queues: number;
  readonly warmUp: number;
  readonly window: number;
}

interface Servers {
  readonly settings: Pick<WorkerSettings, "checkout" | "nodes" | "redisPort">;
  readonly parts: readonly Part[];
  stop(): Promise<void>;
}

const SETTINGS = { redisSync: "everysec", concurrency: 1, workers: 3 } as const;
const SYSTEMS = { build: "this build", baseline: "baseline", redis: "BullMQ on Redis" };
/** How many processes start concurrently. */
const START_CONCURRENCY = 2;

const METHOD = `
  Connects worker processes to a mesh, and submits nothing. BullMQ workers also run on their own
  Redis backend. Each system is measured once, after the previous one has stopped.

  It reports the CPU usage of the servers and of the workers. For each process, it also counts the
  gRPC messages that it sends, and its wakeups, which are the voluntary context switches of its
  threads. Requires Linux.`;

const command = benchmark("idle-workers", METHOD)
  .addOption(baselineOption())
  .addOption(
    new Option("--kind <name>", "the workers' API").choices(["bullmq", "native"]).default("bullmq"),
  )
  .option("--processes <count>", "worker processes", integerParser("--processes", 1, 500), 50)
  .option("--queues <count>", "queues in each process", integerParser("--queues", 1, 100), 1)
  .option("--warm-up <seconds>", "wait before measuring", integerParser("--warm-up", 1, 600), 20)
  .option("--window <seconds>", "length of the measurement", integerParser("--window", 1, 600), 20)
  .action(async (options: Options) => {
    requireProc();
    const { baseline, kind } = options;
    const results = new Results("Idle workers", Object.values(SYSTEMS));
    await measure(results, SYSTEMS.build, await startMesh(packageRoot), options);
    if (baseline !== undefined)
      await measure(results, SYSTEMS.baseline, await startMesh(baseline), options);
    if (kind === "bullmq") await measure(results, SYSTEMS.redis, await startPlainRedis(), options);
    results.print();
    results.write(options);
  });
await run(command);

async function startMesh(checkout: string): Promise<Servers> {
  const system = await Taskmesh.start(SETTINGS, {}, { entry: cliEntryOf(checkout) });
  const nodes = (await system.mesh.http.cluster()).members.map(({ address }) => address);
  const parts = (await system.parts()).filter(({ name }) => name !== "client");
  return { settings: { checkout, nodes }, parts, stop: () => system.stop() };
}

async function startPlainRedis(): Promise<Servers> {
  const redis = await startRedis(SETTINGS);
  return {
    settings: { checkout: packageRoot, nodes: [], redisPort: redis.port },
    parts: [{ name: "Redis", processes: [[redis.pid]] }],
    stop: () => redis.stop(),
  };
}

async function measure(
  results: Results,
  system: string,
  servers: Servers,
  options: Options,
): Promise<void> {
  const { kind, processes, warmUp, window } = options;
  const queues = Array.from({ length: options.queues }, (_, number) => `queue-${number}`);
  const programs = Array.from({ length: processes }, workerProgram);
  const add = (metric: string, value: number): void =>
    results.add(system, `${processes} idle processes`, metric, value);
  try {
    print(`${system}: starting ${processes} processes`);
    for (let at = 0; at < processes; at += START_CONCURRENCY) {
      const group = programs.slice(at, at + START_CONCURRENCY);
      await Promise.all(
        group.map((one) => startWorker(one, { ...servers.settings, kind, queues })),
      );
    }
    await sleep(1_000 * warmUp);
    const workers = programs.flatMap((program) => program.parts());
    const { messages, wakeups } = await ratesOf(programs, async () => {
      const elapsed = sleep(1_000 * window);
      await Promise.all(
        Object.entries({ servers: servers.parts, workers }).map(async ([name, parts]) => {
          const cpu = await cpuTimeOf(parts, () => elapsed);
          add(`% of a core, ${name}`, (cpu?.totalMs ?? Number.NaN) / window / 10);
        }),
      );
    });
    if (system !== SYSTEMS.redis) add("messages per s and process", messages);
    add("wakeups per s and process", wakeups);
  } finally {
    await Promise.all(programs.map((program) => program.stop()));
    await servers.stop();
  }
}
