// Tasks restarted by a freeze, and takeover time after a kill. Leases and locks have their default settings.
// npm run bench -- failover
import { setTimeout as sleep } from "node:timers/promises";
import { InvalidArgumentError } from "commander";
import { messageOf } from "../src/tooling/exit.js";
import { parseSelection, type Selection } from "../test/e2e/deploy/servers/fault-catalogue.js";
import { waitFor } from "../test/support/wait-for.js";
import { faultCases, type Report } from "./failover/machine-pauses.js";
import { measureMachines } from "./failover/machines.js";
import { run } from "./measuring/command.js";
import type { Part } from "./measuring/cpu-time.js";
import { openLoop } from "./measuring/loops.js";
import { Results } from "./measuring/results.js";
import { Applications } from "./systems/applications.js";
import { BullMq } from "./systems/bullmq.js";
import { selectedSystems, comparisonBenchmark, type ComparisonOptions } from "./systems/options.js";
import type { QueueSystem, Task } from "./systems/queue-system.js";
import { Taskmesh } from "./systems/taskmesh.js";
import { measureInRounds } from "./systems/rounds.js";

/** Few enough that the surviving workers have slots for the tasks of the killed one. */
const TASKS = 30;
const TASK_MS = 2_000;
const SUBMISSIONS_PER_SECOND = 50;
const KILL_AFTER_MS = 1_000;
const OBSERVATION_MS = 5_000;
const FREEZES_S = [1, 3, 10];
const RECOVERY_S = 2;
/** Long enough that the tasks are still running after the last freeze. */
const LONG_TASK_MS = 1_000 * FREEZES_S.reduce((sum, seconds) => sum + seconds + RECOVERY_S, 0);

const FREEZE_WORKLOAD = `tasks restarted, of ${TASKS}, by freezes of ${FREEZES_S.join(", ")} s`;
const KILL_WORKLOAD = "seconds until all its tasks run again after kill -9";
const WORKERS = "all workers";
const SERVERS = "all servers (nodes; BullMQ's Redis)";

interface MachineOptions {
  readonly machines?: boolean;
  readonly faults?: readonly Selection[];
}

const METHOD = `
  While ${TASKS} tasks run, all workers, all nodes or the leader are frozen for
  ${FREEZES_S.join(", ")} s in turn, and the restarted tasks are counted. For BullMQ, the workers or
  Redis are frozen. A busy worker or node is also killed. Its takeover is the time until all tasks
  have finished, minus their run time. The leader is killed during ${SUBMISSIONS_PER_SECOND}
  submissions per second, and the slowest is reported. Leases and locks have their default settings.

  Each round starts new servers, and takes about 3.5 minutes. Asynq takes up to 3 more, so it is
  measured only if --only names it, and only with a killed worker. Asynq requires Go.

  With --machines, three machines run the installed package in network namespaces, with 100,000
  tasks waiting. A native, a BullMQ and a Celery application each submit single tasks, 50 ms apart.
  After a warm-up, the benchmark counts the failovers under load and times a rolling restart. Each
  fault then lasts 20 s and by default hits the machine that is both leader and Redis primary, or
  the link between those roles. A pause is the longest time in which none of an application's tasks
  finished. A blackout lasts 43 s, and is timed from its end. The disks are in memory for all faults
  except "stopped", "killed" and "unplugged". The run fails if work has not resumed 150 s after a
  fault.`;

const command = comparisonBenchmark("failover", METHOD, { rounds: 1 })
  .option(
    "--machines",
    "instead, inject faults into machines of `taskmesh server` (requires root on Linux, nft, cc and Python 3.15; " +
      "a round takes about 30 minutes)",
  )
  .option(
    "--faults <a,b:role>",
    "with --machines, only these faults of `npm run torture -- --machines --help`",
    parseFaults,
  )
  .action(async (options: ComparisonOptions & MachineOptions) => {
    const results = await (options.machines === true
      ? measureMachines(options.rounds, faultCases(options.faults))
      : measure(options));
    results.print();
    results.write(options);
  });
await run(command);

function parseFaults(text: string): Selection[] {
  try {
    return text.split(",").map(parseSelection);
  } catch (error) {
    throw new InvalidArgumentError(messageOf(error));
  }
}

async function measure(options: ComparisonOptions): Promise<Results> {
  const systems = await selectedSystems({ only: ["taskmesh", "BullMQ"], ...options });
  const results = new Results("Frozen and killed processes", [...systems.keys()]);
  await measureInRounds({
    rounds: options.rounds,
    systems,
    // Once the applications have taken over the task type, the nodes no longer run it.
    alwaysRestarts: true,
    warmUp: async (system) => {
      await system.submit(TASKS);
      await system.idle();
    },
    measure: async (system) => {
      const report: Report = (...row) => results.add(system.name, ...row);
      if (system instanceof Taskmesh) return measureMesh(system, options, report);
      if (system instanceof BullMq) {
        report(
          FREEZE_WORKLOAD,
          WORKERS,
          await countRestarts(system, await partsOf(system, "each worker")),
        );
        report(
          FREEZE_WORKLOAD,
          SERVERS,
          await countRestarts(system, await partsOf(system, "Redis")),
        );
      }
      report(
        KILL_WORKLOAD,
        "a worker",
        await measureTakeoverSeconds(system, () => system.killWorker()),
      );
    },
  });
  return results;
}

async function measureMesh(
  system: Taskmesh,
  { workers, concurrency }: ComparisonOptions,
  report: Report,
): Promise<void> {
  const nodeTakeoverSeconds = await measureTakeoverSeconds(system, () => system.killWorker());
  const outageSeconds = await measureLeaderOutage(system);
  const applications = await Applications.start(system, workers, concurrency);
  try {
    const requires = ["application"];
    report(FREEZE_WORKLOAD, WORKERS, await countRestarts(system, [applications.part], requires));
    const nodes = await partsOf(system, "leader", "each follower");
    report(FREEZE_WORKLOAD, SERVERS, await countRestarts(system, nodes, requires));
    // The first freeze causes an election, so each one needs the current leader.
    report(
      FREEZE_WORKLOAD,
      "the leader",
      await countRestarts(system, () => partsOf(system, "leader"), requires),
    );
    report(
      KILL_WORKLOAD,
      "a worker",
      await measureTakeoverSeconds(system, () => killBusyApplication(system), requires),
    );
  } finally {
    await applications.stop();
  }
  report(KILL_WORKLOAD, "a node that runs tasks", nodeTakeoverSeconds);
  report("leader killed", "slowest submission, s", outageSeconds);
}

async function partsOf(system: QueueSystem, ...names: readonly string[]): Promise<Part[]> {
  return (await system.parts()).filter(({ name }) => names.includes(name));
}

async function killBusyApplication({ mesh }: Taskmesh): Promise<void> {
  const busy = (await mesh.http.workers()).find(({ running }) => running > 0);
  if (busy === undefined) throw new Error("no worker runs a task");
  process.kill(busy.pid, "SIGKILL");
}

async function startTasks(
  system: QueueSystem,
  ms: number,
  requires: Task["requires"],
): Promise<void> {
  await system.submit(TASKS, { type: "sleep", data: { ms }, ...(requires && { requires }) });
  await waitFor("all tasks are running", async () => (await system.running()) === TASKS);
}

/** Counts the running tasks that restart if the processes are frozen for each of `FREEZES_S` in turn. */
async function countRestarts(
  system: Taskmesh | BullMq,
  partsToFreeze: Part[] | (() => Promise<Part[]>),
  requires?: Task["requires"],
): Promise<number> {
  const before = await system.countRestarted();
  await startTasks(system, LONG_TASK_MS, requires);
  for (const seconds of FREEZES_S) {
    const parts = Array.isArray(partsToFreeze) ? partsToFreeze : await partsToFreeze();
    const pids = parts.flatMap(({ processes }) => processes.flat());
    for (const pid of pids) process.kill(pid, "SIGSTOP");
    await sleep(seconds * 1_000);
    for (const pid of pids) process.kill(pid, "SIGCONT");
    await sleep(RECOVERY_S * 1_000);
  }
  await system.idle();
  return (await system.countRestarted()) - before;
}

/** Seconds until the last task that was lost with its worker has started elsewhere. */
async function measureTakeoverSeconds(
  system: QueueSystem,
  kill: () => Promise<void>,
  requires?: Task["requires"],
): Promise<number> {
  await startTasks(system, TASK_MS, requires);
  const killedMs = performance.now();
  await kill();
  await system.idle();
  return (performance.now() - killedMs - TASK_MS) / 1_000;
}

/** The longest submission latency, in seconds, under a steady load while the leader is killed. */
async function measureLeaderOutage(system: Taskmesh): Promise<number> {
  await system.mesh.waitUntilHealthy();
  const killed = sleep(KILL_AFTER_MS).then(() => system.killLeader());
  const latenciesMs = await openLoop(SUBMISSIONS_PER_SECOND, OBSERVATION_MS, () =>
    system.submit(1),
  );
  await killed;
  await system.idle();
  await system.mesh.waitUntilHealthy();
  return Math.max(...latenciesMs) / 1_000;
}
