// BullMQ, Celery and workflows on a mesh from `init` for an hour. Fails if anything keeps growing.
// npm run bench -- soak
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { table } from "../src/cli/terminal/table.js";
import { ExitError } from "../src/tooling/exit.js";
import { packageRoot } from "../test/support/built-cli.js";
import { installPython } from "./headline/environments.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { formatAmount } from "./measuring/format.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "./measuring/interrupted.js";
import { diskMegabytes, requireProc } from "./measuring/process-memory.js";
import { Results } from "./measuring/results.js";
import { quarterMedian } from "./measuring/statistics.js";
import { Machines } from "./restart/machines.js";
import { Applications } from "./soak/applications.js";
import { type Figure, redisUsage, usageOf } from "./soak/usage.js";

interface Options extends OutputOptions {
  readonly minutes: number;
}

const SAMPLES = 40;
/** A higher ratio of the last quarter to the second counts as growth. Caches fill during the first. */
const GROWTH_LIMIT = 1.1;
const DISK_TOLERANCE_MB = 50;
/** The tolerances of the figures whose limits cannot be lowered, and are not reached in an hour. */
const SLOW_TO_FILL: Readonly<Record<string, number>> = {
  // The names of unused queues stay for a week.
  "Redis, queues": Infinity,
  // A worker keeps the last 1,000 suspended runs whose tasks have not returned, at about 20 KB each.
  "Node.js worker, live heap MB": 20,
};
/** The defaults would take days to reach. */
const LIMITS = {
  TASKMESH_RETENTION_COMPLETED_MAX_COUNT: "2000",
  TASKMESH_RETENTION_DEAD_MAX_COUNT: "20",
  TASKMESH_RETENTION_CANCELLED_MAX_COUNT: "20",
  TASKMESH_RAFT_SNAPSHOT_EVERY_ENTRIES: "5000",
  TASKMESH_HISTORY_MAX_BYTES: "200000",
  TASKMESH_EVENTS_MAX_BYTES: "20000000",
};

const command = benchmark(
  "soak",
  "Runs BullMQ jobs and flows, Celery chords, batches, and workflows, live output and shared limits in both " +
    "languages on three machines from init, while workers, queues, tenants and limits come and go. Every second worker is killed. The limits on retention, history, " +
    `events and the log are lowered. Each of ${SAMPLES} samples has the memory, files and threads of every process, the ` +
    `disk usage and the elements in Redis. It fails if a figure grows over ${GROWTH_LIMIT} times from the second ` +
    "quarter to the last, or if a load makes no progress. What expires after a day or a week is exempt.",
)
  .option("--minutes <count>", "duration", integerParser("--minutes", 1, 10_000), 60)
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  requireProc();
  const python = installPython();
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-soak-"));
  const [meshFolder, heapFolder] = [path.join(folder, "mesh"), path.join(folder, "heaps")];
  mkdirSync(heapFolder);
  const probe = {
    NODE_OPTIONS: `--import ${new URL("soak/heap-probe.mjs", import.meta.url).href}`,
    BENCH_HEAP_FOLDER: heapFolder,
  };
  const machines = new Machines(meshFolder, packageRoot);
  await machines.init();
  const applications = new Applications(python, {
    ...probe,
    TASKMESH_CONNECTION_STRING: machines.connectionString,
  });
  const everything = {
    stop: async () => {
      await applications.stop();
      await machines.stop();
      rmSync(folder, { recursive: true, force: true, maxRetries: 3 });
    },
  };
  stopOnInterrupt(everything);
  const samples: Figure[][] = [];
  try {
    machines.start({ ...LIMITS, ...probe });
    await machines.waitUntilReady();
    await applications.start();
    const startMs = performance.now();
    while (samples.length < SAMPLES) {
      const dueMs = startMs + ((samples.length + 1) * options.minutes * 60_000) / SAMPLES;
      await sleep(Math.max(0, dueMs - performance.now()));
      const parts = [...machines.parts(), ...machines.otherParts(), ...applications.parts()];
      samples.push([
        ...parts.flatMap((part) => usageOf(part, heapFolder)),
        { name: "disks, MB", value: diskMegabytes(meshFolder), tolerance: DISK_TOLERANCE_MB },
        ...(await machines.withRedis(redisUsage)),
      ]);
      print(`${samples.length} of ${SAMPLES}: ${await applications.checkProgress()}`);
    }
  } finally {
    await everything.stop();
    cancelStopOnInterrupt(everything);
  }
  report(samples, options);
}

/** @throws ExitError naming what grew */
function report(samples: readonly Figure[][], options: Options): void {
  const results = new Results("A steady load", ["taskmesh"]);
  const figures = new Map(samples.flat().map((figure) => [figure.name, figure]));
  const rows = [...figures.values()].map(({ name, tolerance }) => {
    const values = samples.map((sample) => sample.find((one) => one.name === name)?.value ?? 0);
    for (const value of values) results.add("taskmesh", "under a steady load", name, value);
    const quarters = [0, 1, 2, 3].map((nth) => quarterMedian(values, nth));
    const [, second = 0, , last = 0] = quarters;
    const limit = Math.max(second * GROWTH_LIMIT, second + (SLOW_TO_FILL[name] ?? tolerance));
    return { name, quarters, grows: last > limit };
  });
  const cells = rows.map(({ name, quarters }) => [name, ...quarters.map(formatAmount)]);
  for (const line of table(["Median by quarter", "1", "2", "3", "4"], cells)) print(line);
  results.write(options);
  const grown = rows.filter(({ grows }) => grows).map(({ name }) => name);
  if (grown.length > 0) throw new ExitError(`still growing: ${grown.join("; ")}`);
}
