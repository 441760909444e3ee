// One BullMQ program on a mesh, on PostgreSQL and on Redis: its throughput, and the time until the jobs of a
// killed worker resume. npm run bench -- bullmq
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { formatAmount, formatRatio } from "./measuring/format.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "./measuring/interrupted.js";
import { Program } from "./measuring/program.js";
import { Results } from "./measuring/results.js";
import { ratioSpreadOf, spreadOf } from "./measuring/statistics.js";
import { findPostgres, startPostgres } from "./systems/postgres.js";
import { startRedis } from "./systems/redis.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options extends OutputOptions {
  readonly rounds: number;
  readonly jobs: number;
  readonly concurrency: number;
  readonly pgPool: number;
  readonly peerTakeover: boolean;
}

interface Server {
  /** Selects the backend of the application. */
  readonly backend: object;
  stop(): Promise<void>;
}

const MESH = "taskmesh";
const POSTGRES = "BullMQ on PostgreSQL";
const REDIS = "BullMQ on Redis";
const SERVERS = {
  [MESH]: startMeshServer,
  [POSTGRES]: startPostgresServer,
  [REDIS]: startRedisServer,
};
type System = keyof typeof SERVERS;
const SYSTEMS = Object.keys(SERVERS) as System[];

const WORKLOADS = {
  backlog: "addBulk in batches of 500, then a worker",
  stream: "concurrent add calls while a worker runs",
};
const THROUGHPUT_METRIC = "completed per s";
const RUNNING_JOBS = 10;
const KILL_WORKLOAD = `kill -9 of a worker with ${RUNNING_JOBS} jobs`;
const TAKEOVER_METRIC = "seconds until all run on another worker";
const TARGET_RATIO = 2;
const TARGET_TAKEOVER_S = 2;

const command = benchmark(
  "bullmq",
  "The same BullMQ program on a three-node mesh, PostgreSQL and Redis. Requires PostgreSQL.",
)
  .option("--rounds <count>", "measurements of each system", integerParser("--rounds", 1, 100), 3)
  .option(
    "--jobs <count>",
    "jobs per workload; its warm-up has half as many",
    integerParser("--jobs", 1, 20_000),
    5_000,
  )
  .option(
    "--concurrency <count>",
    "the worker's concurrency, and add calls in flight",
    integerParser("--concurrency", 1, 1_000),
    100,
  )
  .option(
    "--pg-pool <count>",
    "connections per queue and worker",
    integerParser("--pg-pool", 2, 40),
    10,
  )
  .option(
    "--no-peer-takeover",
    "skip the worker kill on PostgreSQL and Redis, which takes up to 60 s",
  )
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  findPostgres();
  const results = new Results("BullMQ backends", SYSTEMS);
  // These takeovers wait for BullMQ's 30 s locks on separate, idle servers, so the rounds run meanwhile.
  const peers = options.peerTakeover ? SYSTEMS.filter((system) => system !== MESH) : [];
  const takeovers = new Map<System, Promise<number>>();
  try {
    for (const system of peers) {
      print(`killing a worker of ${system}`);
      await new Promise<void>((onKilled, reject) => {
        const takeover = withServer(system, options, (server) =>
          measureTakeoverSeconds(server, onKilled),
        );
        takeovers.set(system, takeover);
        takeover.catch(reject);
      });
    }
    for (let round = 0; round < options.rounds; round += 1) {
      for (const system of round % 2 === 0 ? SYSTEMS : SYSTEMS.toReversed()) {
        print(`round ${round + 1} of ${options.rounds}: ${system}`);
        await withServer(system, options, async (server) => {
          await measureThroughput(results, system, server, options);
          if (system === MESH)
            results.add(
              system,
              KILL_WORKLOAD,
              TAKEOVER_METRIC,
              await measureTakeoverSeconds(server),
            );
        });
      }
    }
  } finally {
    await Promise.allSettled(takeovers.values());
  }
  for (const [system, seconds] of takeovers)
    results.add(system, KILL_WORKLOAD, TAKEOVER_METRIC, await seconds);
  results.print();
  printTargets(results);
  results.write(options);
}

async function measureThroughput(
  results: Results,
  system: System,
  server: Server,
  { jobs, concurrency }: Options,
): Promise<void> {
  const application = await startApplication(server);
  try {
    for (const pass of ["warm-up", "measured"]) {
      const count = pass === "warm-up" ? Math.ceil(jobs / 2) : jobs;
      for (const [workload, workloadLabel] of Object.entries(WORKLOADS)) {
        const request = {
          command: workload,
          name: `${pass}-${workload}`,
          jobs: count,
          concurrency,
        };
        const metrics = await application.request<Record<string, number>>(request);
        if (pass === "warm-up") continue;
        for (const [metric, value] of Object.entries(metrics))
          results.add(system, workloadLabel, metric, value);
      }
    }
  } finally {
    await application.stop();
  }
}

/** Both workers have BullMQ's default locks, and the second is connected before the first is killed. */
async function measureTakeoverSeconds(server: Server, onKilled?: () => void): Promise<number> {
  const [victim, survivor] = [await startApplication(server), await startApplication(server)];
  const request = { name: "takeover", jobs: RUNNING_JOBS };
  try {
    for (const step of ["add", "hold", "held"]) await victim.request({ ...request, command: step });
    await survivor.request({ ...request, command: "hold" });
    const killedMs = performance.now();
    await victim.stop();
    onKilled?.();
    await survivor.request({ ...request, command: "held" });
    return (performance.now() - killedMs) / 1_000;
  } finally {
    await Promise.all([victim.stop(), survivor.stop()]);
  }
}

function printTargets({ rows }: Results): void {
  const verdict = (isMet: boolean): string => (isMet ? "met" : "MISSED");
  print();
  for (const { workload: workloadLabel, metric, samples } of rows) {
    const meshSamples = samples.get(MESH) ?? [];
    if (metric === THROUGHPUT_METRIC) {
      const { median } = ratioSpreadOf(meshSamples, samples.get(POSTGRES) ?? []);
      const result = `${formatRatio(median)} times PostgreSQL, target ${TARGET_RATIO}`;
      print(`${workloadLabel}: ${result}: ${verdict(median >= TARGET_RATIO)}`);
    } else if (metric === TAKEOVER_METRIC) {
      const { median } = spreadOf(meshSamples);
      const result = `${formatAmount(median)} s, target ${TARGET_TAKEOVER_S} s`;
      print(`${workloadLabel}: ${result}: ${verdict(median <= TARGET_TAKEOVER_S)}`);
    }
  }
}

async function startApplication({ backend }: Server): Promise<Program> {
  const application = new Program("BullMQ", { folder: new URL("bullmq/", import.meta.url) });
  await application.run(process.execPath, "application.mjs", JSON.stringify(backend));
  return application;
}

/**
 * Starts a new server for each measurement, so that none inherits the data or the background work of another.
 */
async function withServer<T>(
  system: System,
  options: Options,
  use: (server: Server) => Promise<T>,
): Promise<T> {
  const server = await SERVERS[system](options);
  try {
    return await use(server);
  } finally {
    await server.stop();
  }
}

async function startMeshServer(): Promise<Server> {
  const system = await Taskmesh.start({ workers: 3, concurrency: 1, redisSync: "everysec" });
  const nodes = (await system.mesh.http.workers()).map(({ address }) => address);
  return { backend: { nodes }, stop: () => system.stop() };
}

async function startPostgresServer({ pgPool }: Options): Promise<Server> {
  const server = await startPostgres();
  const connection = { connectionString: `${server.url}/postgres`, max: pgPool, migrate: true };
  return { backend: { postgres: connection }, stop: () => server.stop() };
}

async function startRedisServer(): Promise<Server> {
  const server = await startRedis({ redisSync: "everysec" });
  stopOnInterrupt(server);
  const stop = (): Promise<void> => server.stop().finally(() => cancelStopOnInterrupt(server));
  return { backend: { redis: { url: server.url } }, stop };
}
