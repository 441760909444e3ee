// One Celery application on a mesh and on Redis or RabbitMQ: its throughput, the duration of delay(), and its
// recovery from a killed worker or a frozen machine. npm run bench -- celery
import { Option } from "commander";
import { integerParser } from "../src/cli/context.js";
import type { Settings } from "./celery/deployment.js";
import { countLogEntries, type EntriesPlan } from "./celery/log-entries.js";
import { compareWithRabbitMq } from "./celery/production.js";
import { requireRabbitMq } from "./celery/rabbitmq.js";
import { compareWithRedis } from "./celery/redis.js";
import { type Plan, type Workload, WORKLOADS } from "./celery/workloads.js";
import { installPython } from "./headline/environments.js";
import { benchmark, run } from "./measuring/command.js";
import { WARM_UP_METHOD } from "./measuring/loops.js";

interface Options extends Omit<Plan, "workloads">, EntriesPlan, Omit<Settings, "python"> {
  readonly workloads?: readonly Workload[];
  readonly production?: true;
  readonly entries?: true;
  readonly python?: string;
}

const METHOD = `
  Runs one Celery application, without a result backend, on a mesh and on Redis. In "noop" and
  "sleep_10ms", a new prefork worker drains a backlog, of which the first 10% is not timed. "delay"
  times 500 consecutive calls, and its Redis peer syncs every write. "takeover" kills a worker in an
  acks_late task, and times until the task restarts. Redis waits for its visibility timeout, so it
  gets one kill and the whole run to recover.

  With --production, RabbitMQ has quorum queues and publisher confirms, and "freeze" replaces
  "takeover". It suspends the leader's machine while a task is submitted every 50 ms, and reports
  the longest time in which none finished, for up to 90 s. RabbitMQ's clients have a heartbeat and
  read, write and confirm timeouts of 5 s, and retry a connection for 15 s. One more round uses
  Celery's default timeouts. In both cases, net_ticktime is 10 s instead of 60, and Celery declares
  no delay queues.

  ${WARM_UP_METHOD} The systems then take turns. The benchmark fails if a backlog takes over two
  minutes. Requires Python 3.15 with venv and pip. --production also requires Linux, and Debian's
  rabbitmq-server or BENCH_RABBITMQ_BIN set to the directory of RabbitMQ's scripts.`;

const command = benchmark("celery", METHOD)
  .option("--production", "compare three machines from init with three RabbitMQ nodes, over TLS")
  .addOption(
    new Option(
      "--entries",
      "count the log entries of a task and of idle workers instead",
    ).conflicts(["production", "workloads"]),
  )
  .option(
    "--idle-workers <count>",
    "the workers of --entries",
    integerParser("--idle-workers", 1, 200),
    30,
  )
  .addOption(
    new Option("--workloads <names...>", "run only these workloads").choices(
      Object.keys(WORKLOADS),
    ),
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
  const { production } = options;
  const fault = production ? "freeze" : "takeover";
  const workloads = options.workloads ?? ["noop", "sleep_10ms", "delay", fault];
  if (production) requireRabbitMq();
  else if (workloads.includes("freeze"))
    command.error("The freeze workload requires --production.");
  const settings = { ...options, python: options.python ?? installPython() };
  if (options.entries) return countLogEntries(options, settings);
  const compare = production ? compareWithRabbitMq : compareWithRedis;
  await compare({ ...options, workloads }, settings);
}
