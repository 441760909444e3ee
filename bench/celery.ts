// One Celery application on a mesh and on Redis: its throughput, the duration of delay(), and the time until
// the task of a killed worker restarts. npm run bench -- celery
import { Option } from "commander";
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import type { RedisServer } from "../test/support/redis-server.js";
import { waitFor } from "../test/support/wait-for.js";
import { Deployment, type Settings } from "./celery/deployment.js";
import { installPython } from "./headline/environments.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "./measuring/interrupted.js";
import { repeatFor, WARM_UP_MS } from "./measuring/loops.js";
import { Results } from "./measuring/results.js";
import { percentile } from "./measuring/statistics.js";
import { startRedis } from "./systems/redis.js";
import { Taskmesh } from "./systems/taskmesh.js";

const WORKLOADS = {
  noop: "no-op tasks",
  sleep_10ms: "10 ms tasks",
  delay: "delay(), Redis with appendfsync always",
  takeover: "a worker is killed, acks_late",
} as const;
type Workload = keyof typeof WORKLOADS;

const DELAY_CALLS = 500;
const TAKEOVER_METRIC = "s until the task restarts";

interface Options extends OutputOptions, Omit<Settings, "python"> {
  readonly workloads: readonly Workload[];
  readonly rounds: number;
  readonly tasks: number;
  readonly python?: string;
}

const command = benchmark("celery", "The same Celery application on a three-node mesh and Redis.")
  .addOption(
    new Option("--workloads <names...>", "run only these workloads")
      .choices(Object.keys(WORKLOADS))
      .default(Object.keys(WORKLOADS), "all"),
  )
  .option("--rounds <count>", "measurements of each system", integerParser("--rounds", 1, 100), 3)
  .option("--tasks <count>", "tasks per backlog", integerParser("--tasks", 100, 10_000), 1_500)
  .option(
    "--concurrency <count>",
    "the worker's processes",
    integerParser("--concurrency", 1, 100),
    10,
  )
  .option("--acks-late", "set acks_late in the throughput workloads too")
  .option("--python <path>", "use this interpreter instead of installing Celery and the SDK")
  .action(main);
await run(command);

async function main(options: Options): Promise<void> {
  const settings = { ...options, python: options.python ?? installPython() };
  const redis = await startRedis({ redisSync: "everysec" });
  stopOnInterrupt(redis);
  const started: { stop(): Promise<void> }[] = [redis];
  try {
    const system = await Taskmesh.start({ workers: 3, concurrency: 1, redisSync: "everysec" });
    started.push(system);
    const [node] = await system.mesh.http.workers();
    const onMesh = new Deployment("Celery on taskmesh", `taskmesh://${node?.address}`, settings);
    const onRedis = new Deployment("Celery on Redis", redis.url, settings);
    started.push(onMesh, onRedis);
    await compare(onMesh, onRedis, redis, options);
  } finally {
    for (const one of started.toReversed()) await one.stop();
    cancelStopOnInterrupt(redis);
  }
}

async function compare(
  onMesh: Deployment,
  onRedis: Deployment,
  redis: RedisServer,
  options: Options,
): Promise<void> {
  const { workloads, rounds, tasks } = options;
  const systems = [onMesh, onRedis];
  const results = new Results("Celery brokers", [onMesh.name, onRedis.name]);
  // Redis waits for its visibility timeout of an hour, so it gets one kill and the whole run to recover.
  const redisTakeover = workloads.includes("takeover") ? await onRedis.killWorker() : undefined;
  print("warming up");
  await warmUp(onRedis, tasks, WARM_UP_MS.peer);
  await warmUp(onMesh, tasks, WARM_UP_MS.mesh);
  for (let round = 0; round < rounds; round += 1) {
    for (const workload of workloads) {
      await redis.set("appendfsync", workload === "delay" ? "always" : "everysec");
      for (const system of round % 2 === 0 ? systems : systems.toReversed()) {
        if (workload === "takeover" && system === onRedis) continue;
        print(`round ${round + 1} of ${rounds}: ${workload}, ${system.name}`);
        for (const [metric, value] of Object.entries(await measure(system, workload, tasks)))
          results.add(system.name, WORKLOADS[workload], metric, value);
      }
    }
  }
  const seconds = redisTakeover?.seconds();
  if (seconds !== undefined)
    results.add(onRedis.name, WORKLOADS.takeover, TAKEOVER_METRIC, seconds);
  results.print();
  if (redisTakeover !== undefined && seconds === undefined) {
    const waited = Math.floor((Date.now() - redisTakeover.killedAtMs) / 1_000);
    print(`On Redis, the killed worker's task had not restarted after ${waited} s.`);
  }
  results.write(options);
}

/** Consecutive calls and 10 ms tasks cover the code of every workload, including early acknowledgements. */
async function warmUp(system: Deployment, tasks: number, minMs: number): Promise<void> {
  await repeatFor(minMs, () => system.throughput("sleep_10ms", tasks, 1));
}

async function measure(
  system: Deployment,
  workload: Workload,
  tasks: number,
): Promise<Record<string, number>> {
  switch (workload) {
    case "noop":
    case "sleep_10ms":
      return { "completed per s": await system.throughput(workload, tasks) };
    case "delay": {
      const delaysMs = await system.delaysMs(DELAY_CALLS);
      return { "p50 ms": percentile(delaysMs, 0.5), "p99 ms": percentile(delaysMs, 0.99) };
    }
    case "takeover": {
      const takeover = await system.killWorker();
      const seconds = await waitFor("the task restarts", () => takeover.seconds());
      await takeover.stop();
      return { [TAKEOVER_METRIC]: seconds };
    }
  }
}
